import { constants } from 'node:os';
import { isChange } from './command.ts';
import { namesStore } from './connection.ts';
import { Context } from './context.ts';
import { exitCodes, Failure, failureOf, Interruption, Misspelling, Unaccepted, Unreachable, withoutTypedSecrets } from './failure.ts';
import { plainHelp } from './help.ts';
import { line } from './output/layout.ts';
import { type Host, Terminal } from './output/terminal.ts';
import { tinted } from './output/text.ts';

const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;
/** Exit codes which show that the store answers, so that one more request does not delay the end. */
const answerCodes = [0, ...(['not-found', 'incomplete', 'warning', 'unfinished', 'differs'] as const).map((kind) => exitCodes[kind].code)];

/** Runs a command line, and returns its exit code. */
export async function run(words: readonly string[], host: Host): Promise<number> {
  const interruption = new AbortController();
  const terminal = new Terminal(host, () => interruption.abort('output'));
  const report = async (error: unknown): Promise<number> => {
    const failure = failureOf(error, cli?.address);
    const { message, hints, kind } =
      failure.kind === 'not-found' && doubt !== undefined && !(failure instanceof Misspelling) ? new Failure('not-found', doubt) : failure;
    if (failure instanceof Unaccepted && cli?.options.json === true) terminal.printJson(failure.result);
    // Only a command that has connected can quote stored text.
    const shown = cli?.address === undefined ? message : (await cli.forPeople({ code: kind, message })).message;
    terminal.say(
      line(tinted('bad', 'error: '), withoutTypedSecrets(shown)),
      ...hints.map((hint) => withoutTypedSecrets(cli?.withConnection(hint) ?? hint)),
      failure instanceof Unreachable &&
        !namesStore(cli?.options ?? {}, host.env) &&
        'Name the store with --url or CONCLAVE_URL. "conclave dev" starts a local one.',
    );
    return exitCodes[kind].code;
  };
  const finish = async (code: number): Promise<number> => {
    await terminal.flush();
    return terminal.outputError === undefined ? code : await report(terminal.outputError);
  };
  let cli: Context | undefined;
  let doubt: string | undefined;
  let isRead = true;
  let code: number;
  try {
    const help = plainHelp(words);
    if (help !== undefined) terminal.print(help);
    const request = help === undefined ? (await import('./parse.ts')).parse(words, terminal) : 0;
    if (typeof request === 'number') return await finish(request);
    cli = new Context(request.common, terminal, interruption.signal);
    cli.scope = request.scope;
    doubt = request.doubt;
    isRead = !isChange(request.command) || request.common.dryRun === true;
    showWarnings(host, terminal);
    if (request.command.runsProgram !== true && request.command.ownsSignals !== true) abortOnSignals(host, interruption);
    await request.command.run?.(request.input as never, cli);
    code = cli.exitCode;
  } catch (error) {
    terminal.endLive();
    const { aborted, reason } = interruption.signal;
    if (reason !== 'output') code = await report(error);
    else code = isRead || terminal.outputError !== undefined ? 0 : await report(cutShort(failureOf(error, cli?.address)));
    if (aborted && reason !== 'output') code = 128 + constants.signals[reason as NodeJS.Signals];
  }
  terminal.endLive();
  if (cli !== undefined && answerCodes.includes(code)) {
    cli.soundsComplete ||= code === exitCodes['not-found'].code;
    await cli.nameOtherNamespaces();
  }
  await cli?.close();
  return await finish(code);
}

/** Returns the error for a change whose output nobody reads any more. */
function cutShort(failure: Failure): Failure {
  const { kind, message, hints } = failure;
  const consequence = failure instanceof Interruption && failure.consequence !== undefined ? `: ${failure.consequence}` : '';
  const cause = kind === 'interrupted' ? `the output was closed before the command was done${consequence}` : message;
  return new Failure('output-closed', cause, ...(hints.length > 0 ? hints : ['Changes that it has made so far stay.']));
}

/** Prints the warnings of the SDK and the recipes as plain lines, in place of Node's form. */
function showWarnings(host: Host, terminal: Terminal): void {
  host.removeAllListeners('warning');
  host.on('warning', ({ message, code }: Error & { code?: string }) =>
    terminal.warn(code === undefined ? message : `${message} [${code}]`),
  );
}

/** Lets the first signal end the work in good order, and a second Ctrl-C end the process. */
function abortOnSignals(host: Host, interruption: AbortController): void {
  for (const name of signals) {
    if (name === 'SIGHUP' && host.ignoresHangUp === true) continue;
    host.on(name, () => {
      if (interruption.signal.aborted && name === 'SIGINT') host.exit(exitCodes.interrupted.code);
      interruption.abort(name);
    });
  }
}
