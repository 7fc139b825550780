// Opens data dirs that earlier releases wrote. `testdata/README.md` explains how they were made.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { listFolder, ScratchDir } from '@conclave/testkit';
import { expect, it } from 'vitest';
import { type StoredContent, storedContent } from './stored-content.ts';

const testdata = join(import.meta.dirname, 'testdata');

function unpack(folder: string, dataDir: string): void {
  for (const file of listFolder(folder, { recursive: true })) {
    if (!file.endsWith('.gz')) continue;
    const path = join(dataDir, file.slice(0, -'.gz'.length));
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    writeFileSync(path, gunzipSync(readFileSync(join(folder, file))), { mode: 0o600 });
  }
}

it.each(['format-1/closed', 'format-1/killed'])('opens the data dir %s with all its content, and writes to it', async (name) => {
  using scratch = new ScratchDir('data-format');
  const dataDir = join(scratch.path, 'data');
  unpack(join(testdata, name), dataDir);
  const expected = JSON.parse(readFileSync(join(testdata, `${name}.json`), 'utf8')) as StoredContent;
  const oldest = BigInt(expected.oldest);
  {
    await using server = await startServer({ dataDir });
    await using client = await connect({ endpoints: 'memory', transport: server.transport });
    expect(await storedContent(client, oldest)).toEqual(expected);
    await expect(client.get('config/0', { revision: oldest - 1n })).rejects.toMatchObject({ code: 'compacted' });
    await client.maintenance.disarm();
    const { revision } = await client.put('later', 'written by this server');
    expect(`${revision - 1n}`).toBe(expected.revision);
  }
  await using server = await startServer({ dataDir });
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  const { now, events, leases } = await storedContent(client, oldest);
  expect(now.filter((row) => !row.startsWith('later ='))).toEqual(expected.now);
  expect([events.slice(0, -1), leases]).toEqual([expected.events, expected.leases]);
});
