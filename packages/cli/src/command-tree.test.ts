import { EventEmitter } from 'node:events';
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { PassThrough } from 'node:stream';
import { expect, test } from 'vitest';
import { type Command, commonOptions, type Parameters } from './command.ts';
import { conclave, groups } from './command-tree.ts';
import { exitCodes } from './failure.ts';
import { describe, usageOf } from './help.ts';
import { Terminal } from './output/terminal.ts';
import { parse } from './parse.ts';

function withVerbs(command: Command, path: readonly string[]): (readonly [Command, readonly string[]])[] {
  return [[command, path], ...(command.verbs ?? []).flatMap((verb) => withVerbs(verb, [...path, verb.name]))];
}

const all = withVerbs(conclave, ['conclave']);

/** Returns the arguments of each call of `conclave` in a line for a shell. */
function callsIn(line: string): string[][] {
  const calls: string[][] = [];
  let call: string[] | undefined;
  for (const word of line.match(/(?:'[^']*'|"[^"]*"|[^\s'";|&<>()])+|[;|&<>()]/g) ?? []) {
    if (/^[;|&<>()#]$/.test(word)) call = undefined;
    else if (call !== undefined) call.push(word.replace(/'([^']*)'|"([^"]*)"/g, '$1$2'));
    else if (word === 'conclave') {
      call = [];
      calls.push(call);
    }
  }
  return calls;
}

test('every example of the help parses, and each command has one that runs it', () => {
  const streams = { stdin: new PassThrough(), stdout: new PassThrough(), stderr: new PassThrough() };
  const terminal = new Terminal(Object.assign(new EventEmitter(), streams, { env: {}, exit() {} }), () => {});
  for (const [command, path] of all) {
    const reached = command.examples.flatMap(([, line]) => {
      expect(callsIn(line), line).not.toEqual([]);
      return callsIn(line).map((words) => {
        expect(() => parse(words, terminal), line).not.toThrow();
        return Object(parse(words, terminal)).command;
      });
    });
    expect(reached.length, path.join(' ')).toBeGreaterThan(0);
    if (command.verbs === undefined) expect(reached, path.join(' ')).toContain(command);
  }
});

test('no command takes the name of a common option', () => {
  const namesOf = (options: Parameters = {}) => Object.keys(options).flatMap((syntax) => syntax.match(/--[\w-]+/g) ?? []);
  const common = [...namesOf(commonOptions), '--help'];
  expect(all.flatMap(([{ options }]) => namesOf(options)).filter((name) => common.includes(name))).toEqual([]);
});

type Row = readonly [syntax: string, help: string];

function countIn(rows: readonly Row[], [syntax, help]: Row): number {
  return rows.filter((row) => row[0] === syntax && row[1] === help).length;
}

const allOptions = all.flatMap(([{ options }]) => describe(options));

/** Options that mean the same in three or more commands, by their syntax. The page explains them once. */
const sharedOptions = new Map(allOptions.filter((row) => countIn(allOptions, row) >= 3));

/** Pages that explain a command. The reference links to them, and leaves the details to `--help`. */
const explanations: Readonly<Record<string, string>> = {
  ui: '[the dashboard](../guides/dashboard.md)',
  doctor: 'its [findings](../guides/on-call.md#the-doctor) and [exit codes](#exit-codes)',
  apps: '[applications](../guides/on-call.md#which-application-is-in-trouble)',
  forget: '[what the store remembers](../guides/on-call.md#what-should-be-there)',
  leaders: '[listing leaders](../guides/elections.md#listing-leaders)',
  'semaphores set': '[changing the limit](../guides/kit.md#changing-the-limit)',
  'config set': '[changing a setting](../guides/configuration.md#changing-a-setting) and [trials](../guides/trials.md)',
  'config import': '[from git to production](../guides/from-git.md)',
  'flags rollout': '[rolling out a flag](../guides/trials.md#rolling-out-a-flag)',
  'flags import': '[import and export](../guides/from-git.md#the-pipeline)',
  lock: '[running a program](../guides/command.md#running-a-program)',
  lead: '[running a program](../guides/command.md#running-a-program)',
  once: '[running a program](../guides/command.md#running-a-program)',
  export: '[export and import](../guides/command.md#export-and-import)',
  import: '[export and import](../guides/command.md#export-and-import)',
  secret: 'the [production guide](../guides/production.md#start)',
  serve: 'the [production guide](../guides/production.md)',
  'serve restore': 'the [steps of a restore](../guides/backups.md#restore)',
  defrag: '[defragmentation](../guides/upkeep.md#defragmentation)',
  backup: '[backups](../guides/backups.md)',
  'alarms disarm': '[alarms](../guides/upkeep.md#alarms)',
  'access add': '[giving a service access](../guides/access.md)',
  'access rotate': '[rotating a password](../guides/access.md#rotate-a-password)',
};

test('the reference links to explanations only for commands that exist', () => {
  expect(all.map(([, path]) => path.slice(1).join(' '))).toEqual(expect.arrayContaining(Object.keys(explanations)));
});

/** Returns the arguments that neither their name nor an earlier verb of the same command explains. */
function unexplainedArguments(command: Command, path: readonly string[]): readonly Row[] {
  const family = all.filter(([, other]) => other[1] === path[1]).map(([member]) => member);
  const earlier = family.slice(0, family.indexOf(command)).flatMap((member) => describe(member.arguments));
  return describe(command.arguments).filter((row) => !/^(Key|(Name|Id) of the [a-z ]+)$/.test(row[1]) && countIn(earlier, row) === 0);
}

function markdownOf(command: Command, path: readonly string[]): string {
  const options = describe(command.options);
  const shared = options.filter(([syntax, help]) => sharedOptions.get(syntax) === help);
  const own = [...unexplainedArguments(command, path), ...options.filter((row) => !shared.includes(row))];
  const items = own.map(([syntax, help]) => `- \`${syntax}\`: ${prose(help)}`);
  if (shared.length > 0) items.push(`- ${shared.map(([syntax]) => `[\`${syntax.replace(/^-\w, /, '')}\`](#shared-options)`).join(', ')}`);
  const link = explanations[path.slice(1).join(' ')];
  return [
    `${path.length === 2 ? '###' : '####'} \`${usageOf(command, path)}\``,
    `${prose(command.summary)}.${link === undefined ? '' : ` See ${link}.`}`,
    ...(items.length === 0 ? [] : [items.join('\n')]),
  ].join('\n\n');
}

function prose(text: string): string {
  return text.replace(/"(conclave [^"]*)"|(?<![\w`-])(--[a-z][\w-]*)|[<*\\]/g, (found, line, option) =>
    line || option ? `\`${line ?? option}\`` : `\\${found}`,
  );
}

function tableOf(title: string, rows: readonly Row[], convert = prose): string {
  return [
    `| ${title} | meaning |`,
    '| --- | --- |',
    ...rows.map(([name, text]) => `| \`${name}\` | ${convert(text).replaceAll('|', '\\|')} |`),
  ].join('\n');
}

// `npx vitest run packages/cli/src/command-tree.test.ts -u` writes the page from "Exit codes" on.
test('docs/reference/command.md has all commands, options and exit codes', async () => {
  const codes = Object.values(exitCodes).toSorted((one, other) => one.code - other.code);
  const file = resolve('docs', 'reference', 'command.md');
  const [introduction] = readFileSync(file, 'utf8').split('\n\n## Exit codes');
  const page = [
    introduction,
    '## Exit codes',
    tableOf(
      'code',
      [['0', 'Done. Ctrl-C ends a watch with this code too'], ...codes.map(({ code, meaning }) => [`${code}`, meaning] as const)],
      String,
    ),
    '## Options of all commands',
    tableOf('option', describe(commonOptions)),
    '## Shared options',
    'These options mean the same in each command that links to them.',
    tableOf('option', [...sharedOptions]),
    ...Object.entries(groups).flatMap(([title, commands]) => [
      `## ${title}`,
      ...commands.flatMap((command) => withVerbs(command, ['conclave', command.name])).map(([command, path]) => markdownOf(command, path)),
    ]),
  ];
  await expect(`${page.join('\n\n')}\n`).toMatchFileSnapshot(file);
});
