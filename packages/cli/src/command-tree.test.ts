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

function markdownOf(command: Command, path: readonly string[]): string {
  const parameters = [...describe(command.arguments), ...describe(command.options)];
  return [
    `${path.length === 2 ? '###' : '####'} \`${usageOf(command, path)}\``,
    [`${command.summary}.`, ...(command.details ?? [])].map(prose).join(' '),
    ...(parameters.length === 0 ? [] : [tableOf('parameter', parameters)]),
  ].join('\n\n');
}

function prose(text: string): string {
  return text.replace(/"(conclave [^"]*)"|(?<![\w`-])(--[a-z][\w-]*)|[<*\\]/g, (found, line, option) =>
    line || option ? `\`${line ?? option}\`` : `\\${found}`,
  );
}

function tableOf(title: string, rows: readonly (readonly [string, string])[], convert = prose): string {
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
    ...Object.entries(groups).flatMap(([title, commands]) => [
      `## ${title}`,
      ...commands.flatMap((command) => withVerbs(command, ['conclave', command.name])).map(([command, path]) => markdownOf(command, path)),
    ]),
  ];
  await expect(`${page.join('\n\n')}\n`).toMatchFileSnapshot(file);
});
