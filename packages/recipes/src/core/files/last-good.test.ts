import {
  constants,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { VirtualRuntime } from '@conclave/testing';
import { systemHas } from '@conclave/testkit';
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
  if (systemHas('posix')) expect((statSync(path).mode & 0o777).toString(8)).toBe('600');
  state.save('grüße');
  await state.saved();
  expect([readFileSync(path, 'utf8'), readdirSync(join(dir, 'below')), warnings]).toEqual(['grüße', ['state.json'], []]);
});

test('continues without a file that cannot be read or written, and logs warnings', async () => {
  mkdirSync(join(dir, 'folder'));
  const state = new LastGood(join(dir, 'folder'), runtime);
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

test('does not mix the states of two writers with one pid, such as threads', async () => {
  const path = join(dir, 'state.json');
  const slow = new LastGood(path, runtime);
  const quick = new LastGood(path, runtime);
  let isOvertaken = false;
  function* parts(): Generator<string> {
    quick.save('quick');
    void quick.saved().then(() => (isOvertaken = true));
    while (!isOvertaken) yield 's';
  }
  slow.save(parts());
  await slow.saved();
  expect(warnings).toEqual([]);
  expect(readFileSync(path, 'utf8')).toMatch(/^s+$/);
});

test('removes its old temporary files, and keeps recent ones and other files', async () => {
  const old = ['other.json.0123abcd.tmp', 'state.json.0123abcd.tmp', 'state.json.mine.tmp'];
  for (const name of [...old, 'state.json.89abcdef.tmp']) writeFileSync(join(dir, name), '');
  for (const name of old) utimesSync(join(dir, name), new Date('2020-01-01'), new Date('2020-01-01'));
  const state = new LastGood(join(dir, 'state.json'), runtime);
  state.save('state');
  await state.saved();
  expect(readdirSync(dir).sort()).toEqual(['other.json.0123abcd.tmp', 'state.json', 'state.json.89abcdef.tmp', 'state.json.mine.tmp']);
});

test.runIf(systemHas('linux'))('writes through to the disk before it renames the file', async () => {
  const state = new LastGood(join(dir, 'state.json'), runtime);
  let flags = 0;
  function* parts(): Generator<string> {
    const isUnfinished = (link: string): boolean => existsSync(link) && /state\.json\.\w+\.tmp$/.test(readlinkSync(link));
    const fd = readdirSync('/proc/self/fd').find((one) => isUnfinished(`/proc/self/fd/${one}`));
    flags = Number(`0o${/flags:\s*(\d+)/.exec(readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8'))?.[1]}`);
    yield 'state';
  }
  state.save(parts());
  await state.saved();
  expect(flags & constants.O_SYNC).toBe(constants.O_SYNC);
});
