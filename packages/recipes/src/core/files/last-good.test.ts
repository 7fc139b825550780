import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { VirtualRuntime } from '@conclave/testing';
import { systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { LastGood } from './last-good.ts';

let dir: string;
let warnings: string[];
const log = { debug() {}, info() {}, error() {}, warn: (_: object, message: string) => void warnings.push(message) };
const runtime = systemRuntime(log);

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), 'conclave-last-good-'));
  warnings = [];
});

afterEach(() => rmSync(dir, { recursive: true, force: true }));

test('stores the last state in a file for this user only, and leaves no other files', async () => {
  const path = join(dir, 'below', 'state.json');
  const state = new LastGood(path, runtime);
  expect(await state.read('the state', String)).toBeUndefined();
  for (let at = 0; at <= 100; at++) state.save(`state ${at}`);
  await state.saved();
  expect(await new LastGood(path, runtime).read('the state', String)).toBe('state 100');
  expect((statSync(path).mode & 0o777).toString(8)).toBe('600');
  state.save('grüße');
  await state.saved();
  expect([readFileSync(path, 'utf8'), readdirSync(join(dir, 'below')), warnings]).toEqual(['grüße', ['state.json'], []]);
});

test('continues without a file that cannot be read or written, and logs warnings', async () => {
  writeFileSync(join(dir, 'file'), '');
  const state = new LastGood(join(dir, 'file', 'state.json'), runtime);
  expect(await state.read('the state', String)).toBeUndefined();
  state.save('x');
  await state.saved();
  expect(warnings).toEqual([expect.stringContaining('cannot be read'), expect.stringContaining('cannot be saved')]);
});

test('holds virtual time until the file is written', async () => {
  const path = join(dir, 'state.json');
  const virtual = new VirtualRuntime();
  new LastGood(path, virtual).save('state');
  await virtual.advance(1);
  expect(readFileSync(path, 'utf8')).toBe('state');
});
