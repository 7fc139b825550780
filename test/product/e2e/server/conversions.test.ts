// Opens data dirs that 0.8.0 left in a change of format. `testdata/conversions/README.md` describes them.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { listFolder, ScratchDir } from '@conclave/testkit';
import { expect, it } from 'vitest';
import { Crossings } from '../../../../packages/server/test/index-check.ts';
import { checkStoredIndex } from '../../../faults/crash/stored-index.ts';
import { type StoredContent, storedContent } from './stored-content.ts';

const testdata = join(import.meta.dirname, 'testdata', 'conversions');

function unpack(folder: string, dataDir: string): void {
  for (const file of listFolder(folder, { recursive: true })) {
    if (!file.endsWith('.gz')) continue;
    const path = join(dataDir, file.slice(0, -'.gz'.length));
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    writeFileSync(path, gunzipSync(readFileSync(join(folder, file))), { mode: 0o600 });
  }
}

it.each([
  { name: 'only-in-log', conversions: [] },
  { name: 'to-format-1', conversions: ['conversion to 1'] },
  { name: 'to-format-2', conversions: ['conversion to 2'] },
  { name: 'downgraded', conversions: [] },
])('opens the data dir $name with all its content, and takes it to format 2', async ({ name, conversions }) => {
  using scratch = new ScratchDir('conversions');
  const dataDir = join(scratch.path, 'data');
  unpack(join(testdata, name), dataDir);
  const expected = JSON.parse(readFileSync(join(testdata, `${name}.json`), 'utf8')) as StoredContent;
  const oldest = BigInt(expected.oldest);
  const found = new Crossings();
  await checkStoredIndex(dataDir, found);
  expect(Object.keys(found.counts).filter((stage) => stage.startsWith('conversion'))).toEqual(conversions);
  {
    await using server = await startServer({ dataDir });
    await using client = await connect({ endpoints: 'memory', transport: server.transport });
    expect(await storedContent(client, oldest)).toEqual(expected);
    expect((await client.maintenance.at('memory').status()).downgradeVersion).toBeUndefined();
    expect(readFileSync(join(dataDir, 'FORMAT'), 'utf8')).toBe('conclave data format 2\n');
    await client.put('later', 'written by this server');
  }
  await checkStoredIndex(dataDir);
  await using server = await startServer({ dataDir });
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  const { now, before, events, leases } = await storedContent(client, oldest);
  expect(now.filter((row) => !row.startsWith('later ='))).toEqual(expected.now);
  expect([before, events.slice(0, -1), leases]).toEqual([expected.before, expected.events, expected.leases]);
});

it('raises FORMAT above rows of format 2, even in a start that is refused', async () => {
  using scratch = new ScratchDir('conversions');
  const dataDir = join(scratch.path, 'data');
  unpack(join(testdata, 'to-format-2'), dataDir);
  writeFileSync(join(dataDir, 'FORMAT'), 'conclave data format 1\n');
  await expect(startServer({ dataDir, entryVersion: 3 })).rejects.toThrow('this program knows 3');
  expect(readFileSync(join(dataDir, 'FORMAT'), 'utf8')).toBe('conclave data format 2\n');
});
