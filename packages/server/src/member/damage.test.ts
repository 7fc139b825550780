import { KV, Lease, Maintenance, Watch } from '@conclave/protocol';
import { captureWarnings } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import type { Table } from '../storage/backend/backend.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { ServerOptions } from './server-options.ts';

const key = Uint8Array.of(1);
const three = ['a', 'b', 'c'];

let world: VirtualCluster;
let warnings: ReturnType<typeof captureWarnings>;
let failures: Record<string, string>;
beforeEach(() => {
  world = new VirtualCluster();
  warnings = captureWarnings();
  failures = {};
});
afterEach(async () => {
  await world.close();
  warnings[Symbol.dispose]();
});

/** Starts members with one key on lease 1, and waits until its rows are stored. */
async function start(names: readonly string[], options: ServerOptions = {}): Promise<void> {
  await world.start(names, (name) => ({ ...world.onDisk(name), ...options }));
  for (const name of names) {
    world.at(name).failed.catch((error: unknown) => {
      failures[name] = messageWithCauses(error);
    });
  }
  await world.ask('a', Lease.methods.leaseGrant, { id: 1n, ttl: 10_000 });
  await world.ask('a', KV.methods.put, { key, lease: 1n });
  await world.runtime.advance(12_000);
}

async function hideFirstRow(name: string, table: Table): Promise<void> {
  const backend = world.backendOf(name);
  const [row] = backend.scan(table, new Uint8Array(0), undefined, { limit: 1 });
  await backend.commit({ rows: [{ table, key: row!.key, value: undefined }] });
}

async function alarms(): Promise<readonly bigint[]> {
  const name = three.find((one) => !(one in failures))!;
  return (await world.ask(name, Maintenance.methods.alarm, {})).alarms.map(({ memberId }) => memberId);
}

describe('a contradiction that a read meets', () => {
  it.each([
    ['one key', () => world.call('a', KV.methods.range, { key })],
    ['a range', () => world.call('a', KV.methods.range, { key, rangeEnd: Uint8Array.of(0) })],
    ['a condition', () => world.call('a', KV.methods.txn, { compare: [{ key, target: 3, value: key }] })],
  ])('stops the member, with cause and cure: %s', async (_, read) => {
    await start(['a']);
    await hideFirstRow('a', 'log');
    expect(await read()).toBeTypeOf('string');
    await world.runtime.advance(1);
    expect(failures).toEqual({ a: expect.stringContaining('table log has no row at revision 2') });
    expect(warnings.all).toEqual([{ code: 'CONCLAVE_MEMBER_FAILED', message: expect.stringContaining('replace the member') }]);
  });

  it('stops the member, but not its process, in a watch from the past', async () => {
    await start(['a']);
    await world.ask('a', KV.methods.put, { key });
    await hideFirstRow('a', 'log');
    const { path, input } = Watch.methods.watch;
    const stream = world.network.transport('a').stream(path, {}, { onMessage() {}, onEnd() {} });
    stream.write(input.encode({ createRequest: { key, startRevision: 3, prevKv: true } }));
    await world.runtime.advance(100);
    expect(Object.keys(failures)).toEqual(['a']);
  });
});

it('scrubs a small database within a minute, slowly and again and again, and stops at damage', async () => {
  await start(['a']);
  let steps = 0;
  let isDamaged = false;
  const scrub = (table: Table, [at = 0]: Uint8Array): Uint8Array | undefined => {
    if (table !== 'log') return undefined;
    steps++;
    if (at < 99) return Uint8Array.of(at + 1);
    if (isDamaged) throw new StateCorruptionError('a bit has flipped');
    return undefined;
  };
  Object.assign(world.backendOf('a'), { scrub });
  await world.runtime.advance(60_000);
  expect(steps).toBe(100);
  expect(failures).toEqual({});
  isDamaged = true;
  await world.runtime.advance(60_000);
  expect(failures).toEqual({ a: 'a bit has flipped' });
});

describe.each(['leader', 'follower'] as const)('a %s that stays one revision behind', (role) => {
  async function fallBehind(table: Table): Promise<string> {
    await start(three, { corruptCheckMs: 5_000 });
    const name = world[role];
    await hideFirstRow(name, table);
    await world.ask('a', Lease.methods.leaseRevoke, { id: 1n });
    await world.runtime.advance(50_000);
    return name;
  }

  it('stops alone, without an alarm, if it fails its own check', async () => {
    const name = await fallBehind('head');
    expect(failures).toEqual({ [name]: expect.stringContaining('the index of keys contradicts their history') });
    expect(await alarms()).toEqual([]);
  });

  it('is named by the alarm if it passes its own check', async () => {
    const name = await fallBehind('leaseKeys');
    expect(failures).toEqual({});
    expect(await alarms()).toEqual([world.at(name).memberId]);
  });
});

it('stops two members with the same damage, and not the one that they outvote', async () => {
  await start(three, { corruptCheckMs: 5_000 });
  const good = world.follower;
  const damaged = three.filter((name) => name !== good);
  for (const name of damaged) await hideFirstRow(name, 'head');
  await world.ask('a', KV.methods.put, { key });
  await world.runtime.advance(50_000);
  expect(Object.keys(failures).sort()).toEqual(damaged);
  expect(warnings.codes()).not.toContain('CONCLAVE_DATA_CORRUPT');
});

it('serves no snapshot whose index lacks a key, also after a restart', async () => {
  await start(three, { snapshotCatchUpEntries: 1 });
  const { follower, leader } = world;
  await world.stop(follower);
  await hideFirstRow(leader, 'head');
  for (let put = 0; put < 5; put++) {
    await world.ask(leader, KV.methods.put, { key: Uint8Array.of(2) });
    await world.runtime.advance(1_000);
  }
  for (let attempt = 0; attempt < 2; attempt++) {
    const failure = await world.start([follower], (name) => world.onDisk(name)).catch(messageWithCauses);
    expect(failure).toContain('The leader that sent it may be damaged');
  }
});
