import { type Command, commonOptions, type Parameters, parametersOf } from './command.ts';
import { conclave, groups } from './command-tree.ts';
import { details, paragraph, type View } from './output/layout.ts';
import { tinted } from './output/text.ts';

/** Returns the help of a command, which begins with its examples. That of `conclave` itself begins with the commands for a newcomer. */
export function helpOf(command: Command, path: readonly string[]): View {
  const isRoot = command === conclave;
  const [firstVerbs, ...otherVerbs] = Object.entries(isRoot ? groups : { Commands: command.verbs ?? [] }).map(([title, commands]) =>
    rows(
      title,
      commands.map(({ name, summary }) => [name, summary]),
    ),
  );
  const examples = section(
    isRoot ? 'Examples for on call' : 'Examples',
    command.examples.flatMap(([purpose, line]) => [tinted('dim', `  # ${purpose}`), `  ${line}`]),
  );
  const usage = [
    section('Usage', [command.run && `  ${usageOf(command, path)}`, command.verbs && `  ${path.join(' ')} <command> …`]),
    command.details?.map((text) => ['', paragraph(text)]),
  ];
  return [
    paragraph(`${command.summary}.`),
    isRoot ? [usage, firstVerbs, examples] : [examples, usage, firstVerbs],
    otherVerbs,
    rows('Arguments', describe(command.arguments)),
    rows('Options', describe(command.options)),
    isRoot &&
      rows(
        'Options of all commands',
        describe({ ...commonOptions, '-h, --help': 'Show the help of a command', '-V, --version': 'Print the version' }),
      ),
    !isRoot && ['', paragraph('"conclave --help" has the options of all commands, such as --url and --json.')],
  ];
}

/** Returns the help for a line that has only verbs and `--help`. Loading the parser for that would take a third of the time. */
export function plainHelp(words: readonly string[]): View {
  const path = words.slice(0, -1);
  const command = path.reduce<Command | undefined>((parent, word) => parent?.verbs?.find(({ name }) => name === word), conclave);
  return command !== undefined && /^(--help|-h)$/.test(words.at(-1) ?? '') ? helpOf(command, ['conclave', ...path]) : undefined;
}

export function usageOf(command: Command, path: readonly string[]): string {
  const words = [...path, ...Object.keys(command.arguments ?? {})];
  return (command.runsProgram === true ? words.toSpliced(-1, 0, '--') : words).join(' ');
}

/** Returns the syntax of each parameter, and its help with choices and default. */
export function describe(parameters: Parameters | undefined): (readonly [string, string])[] {
  return parametersOf(parameters).map(([syntax, { help, choices, default: fallback, isRepeatable }]) => [
    syntax,
    `${help}${choices ? `: ${choices.join(', ')}` : ''}${isRepeatable ? '. Can be repeated' : ''}${fallback ? `. Default: ${fallback}` : ''}`,
  ]);
}

function section(title: string, body: View): View {
  return ['', tinted('strong', title), body];
}

function rows(title: string, pairs: readonly (readonly [string, string])[]): View {
  return (
    pairs.length > 0 &&
    section(
      title,
      details(
        pairs.map(([name, help]) => [`  ${name}`, help]),
        'plain',
      ),
    )
  );
}
