import { allKeys, type Init, KV, Lease, type RequestOp } from '@conclave/protocol';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import type { ServerOptions } from './server-options.ts';

const names = ['a', 'b', 'c'];
const tooMany = /^too many keys to delete in one request; the limit is 3: .*--max-delete-keys/;
const leaseIsFull = /^too many keys attached to the lease; the limit is 3: .*--max-delete-keys/;

let world: VirtualCluster;
beforeEach(() => {
  world = new VirtualCluster();
});
afterEach(() => world.close());

/** Starts members, or starts them again, each with its options. */
async function start(options: Record<string, ServerOptions>): Promise<void> {
  for (const name of Object.keys(options)) if (world.servers.has(name)) await world.stop(name);
  await world.start(Object.keys(options), (name) => ({ ...world.onDisk(name), ...options[name] }));
  await world.runtime.advance(1000);
}

const puts = (keys: string, lease = 0n): Init<RequestOp>[] =>
  keys.split('').map((key) => ({ requestPut: { key: Buffer.from(key), lease } }));
const del = (key: string, end = ''): Init<RequestOp> => ({ requestDeleteRange: { key: Buffer.from(key), rangeEnd: Buffer.from(end) } });
const txn = (...success: Init<RequestOp>[]): Promise<unknown> => world.call('a', KV.methods.txn, { success });

async function expectKeys(expected: string): Promise<void> {
  for (const name of names) {
    const { kvs } = await world.ask(name, KV.methods.range, allKeys());
    expect(Buffer.concat(kvs.map(({ key }) => key)).toString(), name).toBe(expected);
  }
}

test('all members refuse by the lowest limit, until its member starts with a higher one', async () => {
  await start({ a: {}, b: { maxDeleteKeys: 3 }, c: { maxDeleteKeys: 5 } });
  await txn(...puts('1234'));
  for (const name of names) expect(await world.call(name, KV.methods.deleteRange, allKeys())).toMatch(tooMany);
  await world.stop('b');
  expect(await txn(del('1', '5'))).toMatch(tooMany);
  // It applies that entry with its new setting.
  await start({ b: {} });
  await expectKeys('1234');
  await txn(del('1', '5'));
  await expectKeys('');
});

test('the deletions of a txn count together, each key once, and a refused txn writes nothing', async () => {
  await start({ a: { maxDeleteKeys: 3 }, b: {}, c: {} });
  await txn(...puts('12345'));
  expect(await txn(...puts('0'), del('4', '\0'), { requestTxn: { success: [del('1', '3')] } })).toMatch(tooMany);
  expect(await txn(del('1'), del('2'), del('3'), del('4'))).toMatch(tooMany);
  await expectKeys('12345');
  await txn(del('2', '4'), del('1', '3'), del('2'), del('9', '1'), { requestTxn: { failure: [del('0', '\0')] } });
  await expectKeys('45');
});

test('a full lease takes new values but no new keys, also on a member that has restarted', async () => {
  const options = { maxDeleteKeys: 3 };
  await start({ a: options, b: options, c: options });
  await world.ask('a', Lease.methods.leaseGrant, { id: 1n, ttl: 600 });
  await world.stop('c');
  expect(await txn(...puts('1234', 1n))).toMatch(leaseIsFull);
  await txn(...puts('123', 1n));
  await start({ c: options });
  expect(await world.call('c', KV.methods.put, { key: Buffer.from('4'), lease: 1n })).toMatch(leaseIsFull);
  expect(await txn(...puts('123', 1n))).toMatchObject({ succeeded: true });
  await txn(del('1'), ...puts('2'));
  await txn(...puts('45', 1n));
  await expectKeys('2345');
});

test('no limit holds beside a member of an older release, and a lease from that time still expires', async () => {
  await start({ a: { maxDeleteKeys: 3 }, b: {}, c: { entryVersion: 2 } });
  await world.ask('a', Lease.methods.leaseGrant, { id: 1n, ttl: 20 });
  await txn(...puts('12345678', 1n));
  await txn(del('1', '5'));
  await start({ c: {} });
  expect(await txn(del('5', '9'))).toMatch(tooMany);
  await expectKeys('5678');
  await world.runtime.advance(25_000);
  await expectKeys('');
});
