import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { LmdbBackend } from './lmdb.ts';
import { checkLmdb } from './lmdb-check.ts';

const dir = new ScratchDir('lmdb-check');
const intact = join(dir.path, 'intact');
/** Offset of the third byte of a row's size, from the start of its key. */
const sizeOffset = -6;

beforeAll(async () => {
  const backend = new LmdbBackend({ path: intact, runtime: systemRuntime() });
  const row = (key: string, value: string) => ({ table: 'head', key: Buffer.from(key), value: Buffer.from(value) }) as const;
  const rows = Array.from({ length: 500 }, (_, at) => row(`key ${1000 + at}`, `value ${1000 + at}`));
  await backend.commit({ rows: [...rows, row('\0', ''), row('long'.repeat(2000), 'large'.repeat(20_000))] });
  await backend.close();
});

afterAll(() => dir[Symbol.dispose]());

test('passes an intact database, and leaves its file as it is', async () => {
  const before = readFileSync(join(intact, 'data.mdb'));
  await checkLmdb(intact);
  expect(readFileSync(join(intact, 'data.mdb')).equals(before)).toBe(true);
});

test('passes values of all sizes, which the engine returns in different kinds of buffers', async () => {
  const path = join(dir.path, 'large');
  const backend = new LmdbBackend({ path, runtime: systemRuntime() });
  const sizes = [0, 5_000, 70_000, 1_500_000, 17_000_000, 10];
  await backend.commit({ rows: sizes.map((size, at) => ({ table: 'log', key: Uint8Array.of(at), value: Buffer.alloc(size, 'v') })) });
  await backend.close();
  await expect(checkLmdb(path)).resolves.toBeUndefined();
});

test('passes a database that does not exist yet', async () => {
  await expect(checkLmdb(join(dir.path, 'missing'))).resolves.toBeUndefined();
});

test.for([
  { place: 'a value', text: 'value 1234', offset: 0, message: /does not match its checksum/ },
  { place: 'a key', text: 'key 1234', offset: 0, message: /out of order|cannot be found/ },
  { place: 'the name of a table', text: 'head', offset: 3, message: /table head is missing/ },
  // The engine then reads beyond the value, and perhaps beyond its memory.
  { place: 'the size of a row', text: 'key 1234', offset: sizeOffset, message: /ends a process with SIG|checksum/ },
])('finds a flipped bit in $place', async ({ place, text, offset, message }) => {
  const path = join(dir.path, place);
  cpSync(intact, path, { recursive: true });
  const bytes = readFileSync(join(path, 'data.mdb'));
  for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at + 1)) bytes[at + offset]! ^= 0x10;
  writeFileSync(join(path, 'data.mdb'), bytes);
  await expect(checkLmdb(path)).rejects.toMatchObject({ code: 'state-corrupt', message: expect.stringMatching(message) });
});

test('finds nothing when it is aborted', async () => {
  await expect(checkLmdb(intact, AbortSignal.abort())).resolves.toBeUndefined();
});
