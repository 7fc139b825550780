// Opens data dirs that earlier releases wrote. `testdata/README.md` explains how they were made.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually, ScratchDir } from '@conclave/testkit';
import { expect, it } from 'vitest';
import { testdata, unpack } from './frozen-folder.ts';
import { type StoredContent, storedContent } from './stored-content.ts';

const dataDirs = ['0.0.0', 'format-1', '0.2.0', '0.3.0', '0.4.0', '0.8.0'].flatMap((folder) => [`${folder}/closed`, `${folder}/killed`]);

it.each(dataDirs)('opens the data dir %s with all its content, and writes to it', async (name) => {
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

it('clears the alarm that 0.8.0 raised for a full disk, and keeps that of an operator', async () => {
  using scratch = new ScratchDir('data-format');
  const dataDir = join(scratch.path, 'data');
  unpack(join(testdata, '0.8.0/full-disk'), dataDir);
  const expected = JSON.parse(readFileSync(join(testdata, '0.8.0/full-disk.json'), 'utf8')) as StoredContent;
  await using server = await startServer({ dataDir });
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  await eventually('an alarm is cleared', async () => (await client.maintenance.alarms()).length < expected.alarms.length);
  const alarms = expected.alarms.filter((alarm) => alarm.startsWith('7 '));
  expect(await storedContent(client, BigInt(expected.oldest))).toEqual({ ...expected, alarms });
});
