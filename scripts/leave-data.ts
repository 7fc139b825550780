/**
 * Creates the data dirs in test/product/e2e/server/testdata with the server of an earlier commit, which it builds from the history.
 *
 *     node --conditions=@conclave/source scripts/leave-data.ts COMMIT FOLDER [full-disk]
 *
 * FOLDER receives the data dir of a server that was shut down and that of a server that was killed, with compressed files. A JSON
 * file next to each lists the content as that server returns it. With `full-disk`, it also receives one whose disk was full.
 */
import { spawn } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { AlarmRequest_AlarmAction, AlarmType, Maintenance } from '@conclave/protocol';
import { type Client, connect, del, prefix, put } from '@conclave/sdk';
import { eventually, freePort, RawClient, ScratchDir } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { pack } from '../test/product/e2e/server/frozen-folder.ts';
import { storedContent } from '../test/product/e2e/server/stored-content.ts';
import { buildRelease } from '../test/release/upgrade/release.ts';

const [commit = '', folder = '', kind] = process.argv.slice(2);
const release = await buildRelease(commit);
if (release === undefined || folder === '') throw new Error('usage: leave-data.ts COMMIT FOLDER [full-disk]');
const { script, entryVersion } = release;

interface Started {
  readonly address: string;
  end(signal: NodeJS.Signals): Promise<void>;
}

async function start(dataDir: string, env: NodeJS.ProcessEnv = process.env): Promise<Started> {
  const port = await freePort();
  const urls = ['--listen-client-urls', `http://127.0.0.1:${port}`, '--advertise-client-urls', `http://127.0.0.1:${port}`];
  const child = spawn(process.execPath, [script, '--data-dir', dataDir, '--listen-peer-urls', 'http://127.0.0.1:0', ...urls], { env });
  const exited = new Promise<void>((done) => child.once('exit', () => done()));
  await new Promise<void>((ready, fail) => {
    let output = '';
    const hear = (chunk: Buffer): void => {
      output += String(chunk);
      if (output.includes('ready to serve client requests')) ready();
    };
    child.stdout.on('data', hear);
    child.stderr.on('data', hear);
    void exited.then(() => fail(new Error(output)));
  });
  // Up to 0.9.0, a new data dir begins in format 1.
  if (entryVersion >= 4) await eventually('it has format 2', () => readFileSync(join(dataDir, 'FORMAT'), 'utf8').endsWith('2\n'));
  return {
    address: `127.0.0.1:${port}`,
    end(signal) {
      child.kill(signal);
      return exited;
    },
  };
}

/** Writes keys, leases and history of all kinds. Returns the compacted revision. */
async function fill(client: Client): Promise<bigint> {
  const hour = await client.lease.grant({ ttlSeconds: 3_600 });
  const year = await client.lease.grant({ ttlSeconds: 31_536_000 });
  const over = await client.lease.grant({ ttlSeconds: 60 });
  await client.put('sessions/over', 'gone with its lease', { lease: over });
  await over.revoke();
  for (let at = 0; at < 10; at++) await client.put(`sessions/${at}`, `${at}`, { lease: at % 3 === 0 ? hour : year });
  await client.put('sessions/0', 'under the other lease', { lease: year });
  await client.put('sessions/1', 'under none');
  await client.put('empty', '');
  await client.put(Uint8Array.of(0, 255, 128, 0), Uint8Array.of(0, 1, 254));
  await client.put(Uint8Array.of(255, 255), 'the last key');
  const long = `long/${'k'.repeat(3_000)}`;
  for (const end of ['', 'a', 'b', 'c']) await client.put(long + end, `of a long key ${end}`);
  await client.delete(`${long}a`);
  await client.put(`${long}b`, 'again');
  for (let at = 0; at < 60; at++) await client.put(`config/${at % 20}`, `${at}`);
  const oldest = await client.put('config/compacted', 'the history before this is gone');
  for (let at = 0; at < 15; at++)
    await client
      .txn()
      .then(put(`orders/${at}`, 'open'), put('orders/last', `${at}`), del(`orders/${at - 2}`))
      .commit();
  await client.delete(prefix('config/1'));
  await client.put('config/1', 'a second life');
  await client.compact(oldest.revision, { physical: true });
  return oldest.revision;
}

async function raiseAlarm({ address }: Started): Promise<void> {
  const connection = grpcTransport({ runtime: systemRuntime() })(address);
  const alarm = { action: AlarmRequest_AlarmAction.ACTIVATE, memberId: 7n, alarm: AlarmType.NOSPACE };
  await new RawClient(connection).unary(Maintenance.methods.alarm, alarm);
  connection.close();
}

/** Writes more than one log segment, faster than LMDB commits, so that the last writes are only in the log. */
async function hurry(client: Client): Promise<void> {
  for (let round = 0; round < 6; round++) {
    const puts = Array.from({ length: 4 }, (_, at) => client.put(`large/${at}`, `${round}`.repeat(120_000)));
    await Promise.all(puts);
  }
  await client.put('large/last', 'acknowledged just before the end');
}

async function leave(name: string, signal: NodeJS.Signals): Promise<void> {
  using scratch = new ScratchDir('leave-data');
  const dataDir = join(scratch.path, 'data');
  const server = await start(dataDir);
  const client = await connect({ endpoints: server.address });
  const oldest = await fill(client);
  await hurry(client);
  if (signal !== 'SIGKILL') await raiseAlarm(server);
  await server.end(signal);
  client.close().catch(() => undefined);
  pack(dataDir, join(folder, name));
  const copy = join(scratch.path, 'copy');
  cpSync(dataDir, copy, { recursive: true });
  const again = await start(copy);
  await using reader = await connect({ endpoints: again.address });
  writeFileSync(join(folder, `${name}.json`), `${JSON.stringify(await storedContent(reader, oldest), undefined, 1)}\n`);
  await again.end('SIGTERM');
}

/** Makes the server see no free space, and writes until it raises its alarm. A restart would clear that. */
async function leaveFullDisk(): Promise<void> {
  using scratch = new ScratchDir('leave-data');
  const dataDir = join(scratch.path, 'data');
  const preload = join(scratch.path, 'full-disk.cjs');
  writeFileSync(
    preload,
    `const fs = require('node:fs');
    const { statfsSync } = fs;
    fs.statfsSync = (path) => ({ ...statfsSync(path), ...(fs.existsSync(__filename + '.on') && { bavail: 0 }) });`,
  );
  const server = await start(dataDir, { ...process.env, NODE_OPTIONS: `--require ${preload}` });
  const client = await connect({ endpoints: server.address });
  const oldest = await fill(client);
  writeFileSync(`${preload}.on`, '');
  await eventually('the alarm is raised', async () => {
    // The alarm refuses the last write.
    await client.put('large/last', 'x'.repeat(50_000)).catch(() => undefined);
    return (await client.maintenance.alarms()).length > 0;
  });
  await raiseAlarm(server);
  writeFileSync(join(folder, 'full-disk.json'), `${JSON.stringify(await storedContent(client, oldest), undefined, 1)}\n`);
  await server.end('SIGKILL');
  pack(dataDir, join(folder, 'full-disk'));
}

mkdirSync(resolve(folder), { recursive: true });
await leave('closed', 'SIGTERM');
await leave('killed', 'SIGKILL');
if (kind === 'full-disk') await leaveFullDisk();
process.exit();
