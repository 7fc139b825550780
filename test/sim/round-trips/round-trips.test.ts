// Holds the round trips and writes of every public call. After an intended change, `npx vitest run test/sim/round-trips -u` writes the
// new figures to table.md and to the manual.
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { expect, test } from 'vitest';
import { measure } from './measure.ts';
import { operationScenes } from './operation-scenes.ts';
import { excusedCalls, publicCalls } from './public-calls.ts';
import { recipeScenes } from './recipe-scenes.ts';
import { sdkScenes } from './sdk-scenes.ts';

const tablePath = resolve(import.meta.dirname, 'table.md');
const pagePath = resolve('docs', 'reference', 'performance.md');
const head = '| call | case | round trips | writes |\n|---|---|---|---|\n';
const rows = Object.entries({ ...sdkScenes, ...recipeScenes, ...operationScenes }).map(([title, scene]) => {
  const [, call = '', when = ''] = /^([\w.]+)(?:: (.*))?$/.exec(title) ?? [];
  return { call, title, scene, start: `| \`${call}\` | ${when} |` };
});

function linesIn(path: string): string[] {
  return readFileSync(path, 'utf8').split(head)[1]?.split('\n\n')[0]?.trimEnd().split('\n') ?? [];
}

/** Compares the table in a file with `lines`, or with `-u` writes them there. */
async function expectTable(path: string, lines: readonly string[]): Promise<void> {
  const written = readFileSync(path, 'utf8').replace(head + linesIn(path).join('\n'), () => head + lines.join('\n'));
  await expect(written, 'if the change is intended, run `npx vitest run test/sim/round-trips -u`').toMatchFileSnapshot(path);
}

let measured: Promise<string[]> | undefined;
/** The first test that needs the counts runs more than 300 scenes. */
const allScenes = { timeout: 900_000 };

async function measureAll(): Promise<string[]> {
  const lines = [];
  for (const { title, scene, start } of rows) {
    const { roundTrips, writes } = await measure(scene).catch((cause: unknown) => {
      throw new Error(`the scene "${title}" failed`, { cause });
    });
    lines.push(`${start} ${roundTrips} | ${writes} |`);
  }
  return lines;
}

test('every call takes the round trips and writes that table.md says', allScenes, async () => {
  measured ??= measureAll();
  await expectTable(tablePath, await measured);
});

test('the figures in performance.md are those of the table', allScenes, async () => {
  measured ??= measureAll();
  const all = await measured;
  const shown = linesIn(pagePath).map((line) => all[rows.findIndex(({ start }) => line.startsWith(start))] ?? `no such row: ${line}`);
  expect(shown.length).toBeGreaterThan(10);
  expect(shown.filter((line) => !all.includes(line))).toEqual([]);
  await expectTable(pagePath, shown);
});

test('every public call of the SDK and the recipes has a row, or a reason to have none', () => {
  const known = new Set([...rows.map(({ call }) => call), ...excusedCalls]);
  expect([...publicCalls().difference(known)], 'add a scene, or a name in public-calls.ts').toEqual([]);
});

test('the rows and the excuses name only calls that exist', () => {
  const calls = publicCalls();
  expect([...rows.map(({ call }) => call), ...excusedCalls].filter((call) => !calls.has(call))).toEqual([]);
});
