import { readFileSync } from 'node:fs';
import { Argument, CommanderError, Option, Command as Parser } from 'commander';
import { type Command, commonOptions, isChange, type Parameter, parametersOf } from './command.ts';
import { conclave, scopeOf } from './command-tree.ts';
import type { CommonInput } from './common-input.ts';
import type { Scope } from './context.ts';
import { exitCodes, Failure, meantBy } from './failure.ts';
import { helpOf, usageOf } from './help.ts';
import type { Terminal } from './output/terminal.ts';

export interface Request {
  readonly command: Command;
  readonly scope: Scope;
  /** Arguments and own options of the command. */
  readonly input: Readonly<Record<string, unknown>>;
  readonly common: CommonInput;
  /** Message for the case that the first argument names nothing, and was probably meant as a verb. */
  readonly doubt: string | undefined;
}

/** Returns the command to run, or an exit code if the line asked for the help or the version, which are then printed. */
export function parse(given: readonly string[], terminal: Terminal): Request | number {
  const words = given[0] === 'help' ? [...given.slice(1), '--help'] : given;
  // After `--`, the name of a verb is an ordinary argument.
  const beforeDashes = words.includes('--') ? words.slice(0, words.indexOf('--')) : words;
  if (beforeDashes.some((word) => /^--password(=|$)/.test(word)))
    throw new Failure(
      'usage',
      'there is no --password, because other users can see arguments: set CONCLAVE_PASSWORD, pass --password-file, or answer the prompt',
    );
  let result: Request | number = 0;

  function build(command: Command, path: readonly string[]): Parser {
    const parser = new Parser(command.name).enablePositionalOptions().allowExcessArguments().helpCommand(false);
    const misuse = (message: string): Failure =>
      new Failure('usage', message, `${command.arguments ? `Usage: ${usageOf(command, path)}. ` : ''}See "${path.join(' ')} --help".`);
    const printHelp = (): void => terminal.print(helpOf(command, path));
    const answerHelp = (): void => {
      const [first = '-'] = parser.args;
      if (command.run === undefined && !first.startsWith('-')) throw misuse(doubtOf(command, first, path) ?? `unknown command "${first}"`);
      printHelp();
    };
    parser.configureOutput({ writeOut: answerHelp, outputError() {} }).configureHelp({ formatHelp: () => '' });
    const dashes = `the program must follow the name and two dashes: ${path.join(' ')} NAME -- PROGRAM`;
    parser.exitOverride((error) => {
      if (command.runsProgram === true && error.code === 'commander.unknownOption' && !words.includes('--')) throw misuse(dashes);
      if (error.exitCode === 0) throw error;
      throw misuse(error.message.replace(/^error: /, '').replace(/\n\(Did (.*)\)$/, ': did $1'));
    });
    for (const [syntax] of parametersOf(command.arguments)) parser.addArgument(new Argument(syntax));
    for (const [syntax, { isRepeatable }] of parametersOf({ ...commonOptions, ...command.options })) {
      const option = new Option(syntax);
      parser.addOption(
        isRepeatable === true ? option.argParser((text, earlier: string[] | undefined) => [...(earlier ?? []), text]) : option,
      );
    }
    // A script may pass --yes to every change, also to those that never ask.
    if (isChange(command) && command.options?.['-y, --yes'] === undefined) parser.option('-y, --yes');
    // Only the named verbs are built, which keeps the start short.
    for (const verb of command.verbs ?? []) if (beforeDashes.includes(verb.name)) parser.addCommand(build(verb, [...path, verb.name]));
    // Lets a mistyped verb be reported before the options that belong to it.
    if (command.run === undefined) parser.allowUnknownOption(words.some((word) => !word.startsWith('-')));
    return parser.action(() => {
      const doubt = doubtOf(command, parser.args[0], path);
      assertNoExcess(command, parser, (message) => misuse(doubt ?? message));
      // Without the dashes, options of the program would be taken for ours.
      if (command.runsProgram === true && (!words.includes('--') || words.length - words.indexOf('--') !== parser.args.length))
        throw misuse(dashes);
      if (command.run !== undefined) result = { ...requestOf(command, parser, (message) => misuse(doubt ?? message)), doubt };
      else {
        printHelp();
        result = path.length === 1 ? 0 : exitCodes.usage.code;
      }
    });
  }

  const root = build(conclave, ['conclave']);
  root.option('-V, --version').on('option:version', () => {
    terminal.print([JSON.parse(readFileSync(new URL('../package.json', import.meta.url), 'utf8')).version]);
    throw new CommanderError(0, 'version', '');
  });
  try {
    root.parse(words, { from: 'user' });
  } catch (error) {
    if (!(error instanceof CommanderError)) throw error;
  }
  return result;
}

type Misuse = (message: string) => Failure;

/** Returns a message if the first argument resembles a verb of the command, or one that other programs have. */
function doubtOf({ verbs = [], verbHints, run }: Command, first: string | undefined, path: readonly string[]): string | undefined {
  if (first === undefined || verbs.length === 0 || verbs.some(({ name }) => name === first)) return undefined;
  const hint = verbHints?.get(first);
  if (hint !== undefined) return `unknown command "${first}": ${hint}`;
  const names = verbs.map(({ name }) => name);
  const meant = meantBy(first, names) ?? (/^(rm|del|delete)$/.test(first) ? names.find((name) => name === 'remove') : undefined);
  if (meant !== undefined) return `unknown command "${first}": did you mean "${meant}"?`;
  const isListing = run !== undefined && /^(ls|list|show|get|status)$/.test(first);
  return isListing ? `unknown command "${first}": "${path.join(' ')}" shows them without it` : undefined;
}

function assertNoExcess({ verbs = [], run }: Command, { args, registeredArguments }: Parser, misuse: Misuse): void {
  if (args.length <= registeredArguments.length || registeredArguments.at(-1)?.variadic === true) return;
  const [first = ''] = args;
  if (run === undefined && first.startsWith('-')) throw misuse(`unknown option '${first}': options of a command follow its name`);
  if (verbs.length > 0) throw misuse(`unknown command "${first}"${registeredArguments.length === 0 ? '' : ', or too many arguments'}`);
  // Does not quote the arguments, which may be secrets.
  throw misuse(`too many arguments: expected ${registeredArguments.length}, but got ${args.length}. Quote a value that has spaces`);
}

function requestOf(command: Command, parser: Parser, misuse: Misuse): Omit<Request, 'doubt'> {
  const commonNames = Object.keys(commonOptions).map((syntax) => new Option(syntax).attributeName());
  const common: Record<string, unknown> = {};
  // An option after the verb wins over the same one before it.
  for (let at: Parser | null = parser; at !== null; at = at.parent) {
    for (const [name, value] of Object.entries(at.opts())) {
      if (!parser.options.some((option) => option.attributeName() === name)) throw misuse(`${command.name} has no option --${name}`);
      common[name] ??= value;
    }
  }
  const input = Object.fromEntries(Object.entries(common).filter(([name]) => !commonNames.includes(name)));
  const convert = (label: string, parameter: Parameter, given: unknown): unknown => {
    const text = given ?? parameter.default;
    if (Array.isArray(text)) return text.map((one) => convert(label, parameter, one));
    if (typeof text !== 'string') return text;
    if (parameter.choices?.includes(text) === false) throw misuse(`${label} must be one of ${parameter.choices.join(', ')}, not "${text}"`);
    try {
      return parameter.parse === undefined ? text : parameter.parse(text);
    } catch (error) {
      throw misuse(`${label}: ${(error as Error).message}`);
    }
  };
  for (const [syntax, parameter] of parametersOf(command.options)) {
    const option = new Option(syntax);
    if (!option.negate) input[option.attributeName()] = convert(option.long ?? syntax, parameter, common[option.attributeName()]);
  }
  for (const [at, [syntax, parameter]] of parametersOf(command.arguments).entries()) {
    const name = new Argument(syntax).name();
    input[name.replace(/-(.)/g, (_, letter: string) => letter.toUpperCase())] = convert(name, parameter, parser.processedArgs[at]);
  }
  return { command, scope: scopeOf(command), input, common };
}
