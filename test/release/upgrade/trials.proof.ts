// Processes, operations and the command of earlier releases share a store with a trial of settings.
import { EventEmitter } from 'node:events';
import { rmSync } from 'node:fs';
import { dirname } from 'node:path';
import { PassThrough, Readable } from 'node:stream';
import { pathToFileURL } from 'node:url';
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { captureWarnings, eventually, launchServer } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import { versions } from '../versions.ts';
import { buildRecipes, type RecipesRelease } from './release.ts';

type Release = RecipesRelease & {
  readonly operations: typeof operations;
  run(words: readonly string[], host: object): Promise<number>;
};

const moreExports = "export { operations } from '@conclave/recipes/operations'; export { run } from './packages/cli/src/run.ts';";
// The schema is strict, so that it refuses any new key that an earlier release takes for a setting.
const schema = z.strictObject({ max: z.number().default(1), login: z.string().default('') });
const options = { schema, secret: ['login'], report: true };
const secrets = /hunter2|opensesame/;

async function commandOf({ run }: Release, url: string, line: string): Promise<string> {
  const output = new PassThrough();
  const streams = { stdin: Readable.from([]), stdout: output, stderr: output };
  const code = await run(line.split(' '), Object.assign(new EventEmitter(), streams, { env: { CONCLAVE_URL: url }, exit() {} }));
  const text = `${output.read() ?? ''}`;
  expect(code, `${line}: ${text}`).toBe(0);
  return text;
}

test('processes of 0.2.0 get the value of a trial at its end, and its command shows only what is written', async ({ skip }) => {
  const module = (await buildRecipes(versions['0.2.0'], moreExports)) ?? skip('the checkout lacks 0.2.0');
  onTestFinished(() => rmSync(dirname(module), { recursive: true }));
  const earlier: Release = await import(pathToFileURL(module).href);
  using warnings = captureWarnings();
  await using server = await launchServer();
  await using oldClient = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const { trials } = operations(client, { by: 'ada' });
  const oldOps = earlier.operations(oldClient, { by: 'bob' });
  const old = await earlier.config(oldClient, 'cart', options);
  const current = await config(client, 'cart', { ...options, verify: ({ max }) => max !== 66 });
  await eventually('both have reported', async () => (await oldOps.config.progress('cart')).total === 2);
  const seen: number[] = [];
  old.select(({ max }) => max).subscribe((max) => seen.push(max));
  const command = (line: string): Promise<string> => commandOf(earlier, server.address, line);
  const expectShown = async (max: number, changes: number): Promise<void> => {
    await eventually('both have accepted', async () => (await oldOps.config.progress('cart')).isComplete);
    const lists = [await oldOps.config.list(), await oldOps.config.get('cart'), await oldOps.changes.list()] as const;
    expect(lists.flatMap(({ problems }) => problems)).toEqual([]);
    expect(lists[2].changes).toHaveLength(changes);
    expect([old.value.max, old.state.issues]).toEqual([max, []]);
    const lines = ['config', 'config show cart', 'config why cart max', 'config progress cart', 'config history cart', 'changes'];
    const texts = await Promise.all(lines.map(command));
    expect(texts[1]).toMatch(new RegExp(`^max +${max} `, 'm'));
    expect(texts.join()).not.toMatch(/[./]trial|trial-|warning/);
    expect(JSON.stringify([lists, texts, await command('get conclave/ --prefix')])).not.toMatch(secrets);
  };
  const start = async (max: number, login: string) => {
    const trial = await trials.start('cart', { max, login }, { stages: ['100%'], soakMs: 600_000 });
    await eventually('the trial soaks or has ended', () => trial.state.phase !== 'applying');
    return trial;
  };
  await oldOps.config.set('cart', 'max', 2);

  const good = await start(3, 'opensesame');
  expect(current.value).toEqual({ max: 3, login: 'opensesame' });
  expect(good.state.processes.map(({ state }) => state).sort()).toEqual(['trying', 'unsupported']);
  await expectShown(2, 1);
  await trials.promote('cart');
  expect((await good.result).outcome).toBe('completed');
  await expectShown(3, 2);
  expect(old.value.login).toBe('opensesame');

  expect((await (await start(66, 'hunter2')).result).outcome).toBe('failed');
  await expectShown(3, 2);

  // The undo passes over the failed trial to the completed one, and ends the running one as any change does.
  const superseded = await start(4, 'hunter2');
  await command('config undo cart --yes');
  expect((await superseded.result).outcome).toBe('superseded');
  await expectShown(2, 3);
  expect(current.value).toEqual({ max: 2, login: '' });
  expect(seen).toEqual([1, 2, 3, 2]);
  expect(warnings.all).toEqual([]);
});
