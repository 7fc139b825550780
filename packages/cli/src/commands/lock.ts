import { constants, hostname } from 'node:os';
import { basename } from 'node:path';
import type { ProcessInfo } from '@conclave/recipes';
import type { Client, ConclaveError } from '@conclave/sdk';
import type { Command, Parameters } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, failureOf } from '../failure.ts';
import { duration, shellWord } from '../output/text.ts';
import type { Program } from '../program/program.ts';
import { parseDuration } from '../values.ts';

interface Input {
  readonly name: string;
  readonly command: readonly string[];
  readonly ttl: number;
  /** False for `--no-wait`. */
  readonly wait?: number | false;
  readonly leaveRunning?: boolean;
}

/** Wait for a lock or a leadership, and the program to run afterwards. */
interface Turn {
  readonly client: Client;
  readonly program: Pick<Program, 'run'>;
  readonly options: { readonly ttlSeconds: number; readonly signal: AbortSignal; readonly timeoutMs: number | undefined };
}

interface Holder {
  readonly process?: ProcessInfo | null;
  readonly owner?: string;
  /** Value of a leader. */
  readonly value?: string;
}

const parameters = (name: string): Parameters => ({ '<name>': name, '<command...>': 'Program and its arguments, after --' });

const options: Parameters = {
  '--wait <duration>': { help: 'Give up after this time, with the exit code 75. Default: no limit', parse: parseWait },
  '--no-wait': 'Give up if another process has the turn, with the exit code 75',
  '--ttl <duration>': { help: 'Time after which the next one gets its turn if this machine fails', default: '10s', parse: parseTtl },
  '--leave-running': 'Spare all processes that the program leaves behind when it ends by itself',
};

const details = [
  'The program gets the fencing token in CONCLAVE_TOKEN, and your input, output and signals. Its exit code becomes that of the command.',
  'When the program ends by itself, the processes that it leaves behind are ended, except those that have left its session, as daemons do.',
  'If the turn is lost, or conclave is killed or stopped, the program and all that it has started get SIGTERM, and SIGKILL after a fifth of --ttl (at most 10s). The exit code is then 76.',
];

export const lock: Command<Input> = {
  name: 'lock',
  summary: 'Run a program while holding a lock',
  details,
  examples: [
    ['Deploy from one machine at a time', 'conclave lock deploy -- ./deploy.sh'],
    ['Skip a backup while another one runs', 'conclave lock backup --no-wait -- ./backup.sh'],
  ],
  arguments: parameters('Name of the lock'),
  options,
  runsProgram: true,
  run: (input, cli) =>
    takeTurn(`the lock "${input.name}"`, input, cli, async ({ client, program, options }) => {
      const recipes = await import('@conclave/recipes');
      const { ttlSeconds, signal } = options;
      const held = await (input.wait === false
        ? recipes.tryLock(client, input.name, { ttlSeconds, signal })
        : recipes.lock(client, input.name, options));
      if (held === undefined) {
        const { locks } = await (await cli.operations()).locks.list({ name: input.name, signal });
        throw taken(`the lock "${input.name}"`, input, locks[0]?.holder ?? {});
      }
      return await program.run(held).finally(() => held[Symbol.asyncDispose]());
    }),
};

export const lead: Command<Input & { readonly value?: string }> = {
  name: 'lead',
  summary: 'Run a program once elected, and resign when it ends',
  details: [...details, 'The command runs the program for one term. Let a service manager start it again.'],
  examples: [['Run one scheduler, with the others on standby', 'conclave lead scheduler -- node scheduler.js']],
  arguments: parameters('Name of the election'),
  options: { '--value <text>': 'Value to publish as the leader. Default: the host name and the process id', ...options },
  runsProgram: true,
  run: (input, cli) =>
    takeTurn(`the leadership of "${input.name}"`, input, cli, async ({ client, program, options }) => {
      const { campaign } = await import('@conclave/recipes');
      const held = await campaign(client, input.name, { ...options, value: input.value ?? `${hostname()}, pid ${process.pid}` });
      return await program.run(held).finally(() => held[Symbol.asyncDispose]());
    }),
};

export const once: Command<Input & { readonly keep?: number }> = {
  name: 'once',
  summary: 'Run a program on only one of the machines that try',
  details: [
    'The others wait until it has succeeded, and exit with 0. A run that fails is not remembered, so the next one runs.',
    ...details,
  ],
  examples: [['Migrate once, however many instances start', 'conclave once migrations/42 --keep forever -- ./migrate.sh']],
  arguments: parameters('Name of the work'),
  options: {
    '--keep <duration>': { help: 'Least time to remember a success, or "forever". Required', parse: parseKeep },
    ...options,
  },
  runsProgram: true,
  async run(input, cli) {
    const { keep: keepSeconds } = input;
    if (keepSeconds === undefined)
      throw new Failure(
        'usage',
        `once needs --keep, the time after which "${input.name}" may run again`,
        'Pass --keep forever for a migration, or --keep 1d for one day.',
      );
    await takeTurn(`the turn to run "${input.name}"`, input, cli, async ({ client, program, options }) => {
      const recipes = await import('@conclave/recipes');
      let code: number | undefined;
      try {
        const { ran } = await recipes.once(client, input.name, { ...options, keepSeconds }, async (held) => {
          code = await program.run(held);
          if (code !== 0) throw new Error('the program failed');
        });
        if (!ran) await reportEarlierRun(input.name, cli);
        return 0;
      } catch (error) {
        if (code === undefined) throw error;
        if (code !== 0) return code;
        const { message } = failureOf(error, cli.address);
        throw new Failure(
          'unknown-outcome',
          `the program succeeded, but may run again, because that could not be recorded: ${message}`,
          '"conclave jobs once" shows whether it is remembered.',
        );
      }
    });
  },
};

async function reportEarlierRun(name: string, cli: Context): Promise<void> {
  // The work is done, so a failure to read its time must not fail the command.
  const list = await (await cli.operations()).jobs.listOnce(cli.request).catch(() => undefined);
  const endedAt = list?.runs.find((run) => run.name === name)?.endedAt;
  cli.terminal.say(
    `"${name}" has run already${endedAt ? `, at ${endedAt}` : ''}, so the program was not started.`,
    cli.withConnection(`To let it run again: conclave jobs forget ${name.startsWith('-') ? '-- ' : ''}${shellWord(name)}`),
  );
}

/** Runs `contend`, which resolves with the exit code, and puts the ways in which waiting ends into the words of the command. */
async function takeTurn(subject: string, input: Input, cli: Context, contend: (turn: Turn) => Promise<number>): Promise<void> {
  const { command: words, ttl: ttlMs, wait, leaveRunning } = input;
  const [client, { Program }] = await Promise.all([
    cli.connect({ identity: { application: basename(words[0] ?? '') || 'conclave' } }),
    import('../program/program.ts'),
  ]);
  const program = new Program(cli, client, { words, subject, ttlMs, leaveRunning });
  const { signal } = program;
  const notice = client.runtime.timer(1_500, () => wait !== false && cli.terminal.say(`Waiting for ${subject}.`));
  const run: Program['run'] = (held) => {
    notice.cancel();
    return program.run(held);
  };
  // The time limit of the recipes includes their requests, so it cannot be 0.
  const timeoutMs = wait === undefined ? undefined : Math.max(wait || 0, 1_000);
  try {
    cli.exitCode = await contend({ client, program: { run }, options: { ttlSeconds: ttlMs / 1_000, signal, timeoutMs } });
  } catch (error) {
    const { code, details } = Object(error) as Partial<ConclaveError>;
    if (signal.aborted) cli.exitCode = 128 + constants.signals[signal.reason as NodeJS.Signals];
    else if (details?.['holder'] !== undefined) throw taken(subject, input, await cli.forPeople(details['holder'] as Holder));
    else if (code === 'lock-timeout' || code === 'campaign-timeout')
      throw new Failure(
        'unavailable',
        `the store did not grant ${subject} in time, so the program was not started`,
        '"conclave status" shows its members. A longer --wait outlasts an outage.',
      );
    else if (code === 'lock-lost' || code === 'leadership-lost')
      throw new Failure(
        'lost',
        `the place in the queue for ${subject} was lost, so the program was not started`,
        'Run the command again. A longer --ttl outlasts longer outages.',
      );
    else if (code === 'permission-denied' && !('keep' in input)) {
      // Names the lock's prefix, because the key in the SDK's error differs with each attempt.
      const keys = shellWord(`${cli.namespace ?? ''}${input.name}/`);
      const command = details?.['accessCommand'];
      const other = typeof command === 'string' ? `, or from "${command}" with the options that it had before` : '';
      const prefix = details?.['namePrefix'];
      const start = typeof prefix === 'string' ? `if this user is a service, begin the name with "${prefix}". Otherwise ` : '';
      throw new Failure(
        'denied',
        `permission denied: ${start}${subject} needs "readwrite ${keys} --prefix", from "conclave roles grant"${other}`,
      );
    } else throw error;
  } finally {
    notice.cancel();
  }
}

function taken(subject: string, { wait }: Input, { process: asker, owner, value }: Holder): Failure {
  const other = asker ? `${asker.application} on ${asker.host}, pid ${asker.pid}` : value || 'another process';
  const holder = owner === undefined ? other : `the owner ${owner}`;
  const state = wait ? `after ${duration(wait)}, ${subject} is still held` : `${subject} is held`;
  return new Failure('taken', `${state} by ${holder}, so the program was not started`, 'Try again later, or allow more time with --wait.');
}

function parseWait(text: string): number | false {
  const ms = parseDuration(text);
  if (ms > 24 * 86_400_000) throw new Error('it must be at most 24d. Leave it out to wait without a limit');
  return ms > 0 && ms;
}

function parseTtl(text: string): number {
  const ms = parseDuration(text);
  if (ms < 2_000 || ms > 86_400_000 || ms % 1_000 !== 0) throw new Error('it must be whole seconds, from 2s to 1d');
  return ms;
}

function parseKeep(text: string): number {
  return text === 'forever' ? Number.POSITIVE_INFINITY : Math.max(1, Math.ceil(parseDuration(text) / 1_000));
}
