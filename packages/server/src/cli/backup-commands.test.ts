import { hash } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { gzipSync } from 'node:zlib';
import { connect } from '@conclave/sdk';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { boltImage } from '../backup/bolt-writer.ts';
import { startServer } from '../member/server.ts';
import { restoredText, runBackupCommand } from './backup-commands.ts';

const dir = new ScratchDir('backup-commands');
afterAll(() => dir[Symbol.dispose]());

let backup: Buffer;
let paths = 0;

beforeAll(async () => {
  await using server = await startServer();
  await using client = await connect({ endpoints: server.name, transport: server.transport });
  await client.put('greeting', 'hello');
  backup = await buffer(client.maintenance.at(server.name).snapshot());
});

function newPath(): string {
  return join(dir.path, `path ${paths++}`);
}

function saved(bytes: Uint8Array | string): string {
  const path = newPath();
  writeFileSync(path, bytes);
  return path;
}

function withChecksum(database: Buffer): Buffer {
  return Buffer.concat([database, hash('sha256', database, 'buffer')]);
}

function replaced(text: string, by: string): Buffer {
  return Buffer.from(backup.toString('latin1').replace(text, by), 'latin1');
}

test('verify prints hash, revision, keys and size', async () => {
  expect(await runBackupCommand('verify', [saved(backup)])).toEqual({ code: 0, text: expect.stringMatching(/^[\da-f]+, 2, 3, 57 kB\n$/) });
  const { text } = await runBackupCommand('verify', ['-w', 'json', '--skip-hash-check', saved(backup.subarray(0, -32))]);
  expect(JSON.parse(text)).toMatchObject({ revision: 2, totalKey: 3, totalSize: backup.length - 32 });
});

test.for<[string, number, () => string | Promise<string>]>([
  ['no such file', 1, newPath],
  ['it is a folder', 1, () => dir.path],
  ['it is empty', 4, () => saved('')],
  ['is not a backup', 1, () => saved('<html>Not found</html>')],
  ['compressed with gzip: unpack it first', 1, () => saved(gzipSync(backup))],
  ['big-endian', 1, () => saved(Buffer.from(backup).swap32())],
  ['no valid meta page', 4, () => saved(backup.subarray(0, 40))],
  ['it ends after 32768 of 57344 bytes', 4, () => saved(backup.subarray(0, 32_768))],
  ['bytes are missing or were added', 4, () => saved(backup.subarray(0, -1))],
  ['add --skip-hash-check', 1, () => saved(backup.subarray(0, -32))],
  ['does not match its SHA-256', 4, () => saved(replaced('hello', 'jello'))],
  ['bucket "key" has an invalid row', 4, () => saved(withChecksum(replaced('\x05hello', '\x7fhello').subarray(0, -32)))],
  ['contradicts its place in history', 4, () => saved(withChecksum(replaced('\x18\x02', '\x18\x09').subarray(0, -32)))],
  ['not one of etcd', 1, async () => saved(withChecksum(await buffer((await boltImage(new Map([['logs', () => []]]))).pages)))],
])('verify and restore answer "%s" with exit code %i, and leave nothing behind', async ([reason, code, make]) => {
  const file = await make();
  const dataDir = newPath();
  const expected = { code, text: expect.stringContaining(reason) };
  expect(await runBackupCommand('verify', [file])).toEqual(expected);
  expect(await runBackupCommand('restore', [file, '--data-dir', dataDir])).toEqual(expected);
  expect(existsSync(dataDir)).toBe(false);
});

test.for([
  ['--help', 0, '--bump-revision'],
  ['other.db', 2, 'exactly one file'],
  ['--wal-dir wal', 2, 'not defined: -wal-dir'],
  ['--bump-revision 5 --mark-compacted=false', 1, 'leave out --mark-compacted'],
  ['--bump-revision 0 --mark-compacted', 1, 'leave out --mark-compacted'],
  ['--initial-cluster default=http://localhost:2380,b=http://b:2380', 1, 'restore each with --bump-revision'],
  ['--mark-compacted --bump-revision -5', 2, 'invalid value'],
  ['--mark-compacted --bump-revision 9007199254740991', 1, 'choose a smaller one'],
  ['--name a --initial-cluster b=http://b:2380', 1, 'couldn\'t find local name "a"'],
] as const)('restore %s exits with %i and writes nothing', async ([flags, code, text]) => {
  const dataDir = newPath();
  const result = await runBackupCommand('restore', ['--data-dir', dataDir, saved(backup), ...flags.split(' ')]);
  expect(result).toEqual({ code, text: expect.stringContaining(text) });
  expect(existsSync(dataDir)).toBe(false);
});

test('restore needs no --initial-cluster for a single member with its own peer URL', async () => {
  const flags = ['--data-dir', newPath(), '--initial-advertise-peer-urls', 'http://127.0.0.1:32051'];
  expect(await runBackupCommand('restore', [saved(backup), ...flags])).toEqual({
    code: 0,
    text: expect.stringContaining('Restored member'),
  });
});

test('restore fills the root of a new volume, and never a folder that has data', async () => {
  const file = saved(backup);
  const dataDir = newPath();
  mkdirSync(join(dataDir, 'lost+found'), { recursive: true, mode: 0o755 });
  const restore = (path: string) => runBackupCommand('restore', [file, `--data-dir=${path}`, '--bump-revision=10', '--mark-compacted']);
  expect(await restore(dataDir)).toEqual({ code: 0, text: expect.stringMatching(/^Restored member 8e9e05c52164694d .* at revision 12 /) });
  if (systemHas('posix')) expect(statSync(dataDir).mode & 0o777).toBe(0o700);
  expect(await restore(dataDir)).toEqual({ code: 1, text: expect.stringContaining('is not empty') });
  expect(readdirSync(dataDir).sort()).toEqual(['FORMAT', 'lost+found', 'member']);
  expect(await restore(file)).toEqual({ code: 1, text: expect.stringContaining('is a file') });
  expect(readFileSync(file).equals(backup)).toBe(true);
});

test('restore prints the quota that the data needs, and whether the default is enough', async () => {
  const { text } = await runBackupCommand('restore', [saved(backup), `--data-dir=${newPath()}`]);
  expect(text).toMatch(/needs --quota-backend-bytes \d+ or more\. The default of 2 GiB is enough/);
  const large = { memberId: 1n, clusterId: 2n, revision: 3, sizeBytes: 3e9, neededQuotaBytes: 6e9 };
  expect(restoredText(large, 'data')).toContain(
    'takes 3.0 GB, and needs --quota-backend-bytes 6000000000 or more. The default of 2 GiB is too small',
  );
});

test.for([
  [[], /at revision \d{15} /],
  [['--bump-revision=0'], /at revision 2 /],
  [['--bump-revision=5'], /at revision 7 /],
] as const)('restore of a single member with %j ends %s', async ([flags, revision]) => {
  expect((await runBackupCommand('restore', [saved(backup), `--data-dir=${newPath()}`, ...flags])).text).toMatch(revision);
});

test('the bump that a refusal prints gives several members one cluster and a high revision', async () => {
  const restore = async (name: string, ...flags: string[]): Promise<string> => {
    const own = [`--name=${name}`, `--initial-advertise-peer-urls=http://${name}:2380`, `--data-dir=${newPath()}`];
    return (await runBackupCommand('restore', [saved(backup), '--initial-cluster=a=http://a:2380,b=http://b:2380', ...own, ...flags])).text;
  };
  const flags = /--bump-revision \d+/.exec(await restore('a'))![0].split(' ');
  const [cluster] = /of cluster \w+ at revision \d{15} /.exec(await restore('a', ...flags))!;
  expect(await restore('b', ...flags)).toContain(cluster);
});
