import { cpSync, existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect, prefix } from '@conclave/sdk';
import { eventually, ScratchDir, systemHas } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { runBackupCommand } from '../cli/backup-commands.ts';
import { type ConclaveServer, startServer } from './server.ts';

const dir = new ScratchDir('downgrade-data-dir');
afterAll(() => dir[Symbol.dispose]());

const formatOf = (dataDir: string): string => readFileSync(join(dataDir, 'FORMAT'), 'utf8').trim().slice(-1);
const downgrade = (dataDir: string): ReturnType<typeof runBackupCommand> => runBackupCommand('downgrade', [dataDir]);
const clientOf = ({ name, transport }: ConclaveServer): ReturnType<typeof connect> => connect({ endpoints: name, transport });

async function read(dataDir: string, entryVersion: number): Promise<unknown> {
  await using server = await startServer({ dataDir, entryVersion });
  await using client = await clientOf(server);
  await eventually('the format is that of the release', () => formatOf(dataDir) === (entryVersion === 4 ? '2' : '1'));
  return (await client.list(prefix('key'))).kvs.map(({ value }) => value);
}

test.runIf(systemHas('posix'))(
  'returns a single member to format 1, also from its log alone and repeatedly, until this release starts again',
  async () => {
    const dataDir = join(dir.path, 'single');
    const killed = join(dir.path, 'killed');
    const values = ['a', 'b'.repeat(1000)];
    {
      await using server = await startServer({ dataDir, storage: { bounds: { flushDelayMs: 3_600_000 } } });
      await using client = await clientOf(server);
      await eventually('the format has risen', () => formatOf(dataDir) === '2');
      await client.maintenance.at(server.name).defragment();
      for (const [at, value] of values.entries()) await client.put(`key${at}`, value);
      expect(await downgrade(dataDir)).toEqual({ code: 1, text: expect.stringContaining('is in use') });
      cpSync(dataDir, killed, { recursive: true });
    }
    for (const path of [dataDir, killed]) {
      await expect(startServer({ dataDir: path, entryVersion: 3 })).rejects.toThrow('this program knows 3');
      for (let round = 0; round < 2; round++) expect(await downgrade(path)).toEqual({ code: 0, text: expect.stringContaining('format 1') });
      expect(formatOf(path)).toBe('1');
      expect(await read(path, 3)).toEqual(values);
      expect(await read(path, 4)).toEqual(values);
    }
  },
);

test('refuses a member whose cluster has not agreed, and leaves its format', async () => {
  const dataDir = join(dir.path, 'clustered');
  {
    await using server = await startServer({ dataDir });
    await using client = await clientOf(server);
    await eventually('the format has risen', () => formatOf(dataDir) === '2');
    await client.cluster.addLearner(['http://127.0.0.1:23001']);
  }
  expect(await downgrade(dataDir)).toEqual({ code: 1, text: expect.stringContaining('conclave members downgrade 3.7.0-format1') });
  expect(formatOf(dataDir)).toBe('2');
});

test('refuses a folder that is no data dir, and creates nothing', async () => {
  const path = join(dir.path, 'missing');
  expect(await downgrade(path)).toEqual({ code: 1, text: expect.stringContaining('is not a data dir') });
  expect(existsSync(path)).toBe(false);
});

test('says what is wrong with the argument', async () => {
  const dataDir = join(dir.path, 'running');
  await using _server = await startServer({ dataDir });
  writeFileSync(join(dir.path, 'file'), '');
  expect((await downgrade(dataDir)).text).toContain('stop the member first');
  expect((await downgrade(join(dataDir, 'member'))).text).toContain(`Pass ${dataDir}\n`);
  expect((await downgrade(join(dir.path, 'file'))).text).toContain('it is a file');
  expect((await downgrade(join(dir.path, 'missing'))).text).toContain('it does not exist');
  expect((await runBackupCommand('downgrade', [])).text).toContain('exactly one data directory');
  expect((await downgrade('--help')).text).toContain('downgrade DATA_DIR');
});

test('a start raises FORMAT above rows of format 2', async () => {
  const dataDir = join(dir.path, 'marked');
  // The rows are converted after FORMAT has risen, so a member that stops early still has rows of format 1.
  await eventually('a start that is refused has raised FORMAT', async () => {
    await read(dataDir, 4);
    writeFileSync(join(dataDir, 'FORMAT'), 'conclave data format 1\n');
    await expect(startServer({ dataDir, entryVersion: 3 })).rejects.toThrow('this program knows 3');
    return formatOf(dataDir) === '2';
  });
});
