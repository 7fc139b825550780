// Tests of keys without a lease in a queue.
import { once as onceEvent } from 'node:events';
import { campaign, lead, leader, lock, observe, once, schedule, tryLock } from '@conclave/recipes';
import { readLock, semaphore, trySemaphore, writeLock } from '@conclave/recipes/kit';
import type { Client } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const body = async (): Promise<string> => 'ran';
const places = 'conclave/semaphores/1/places/stock';
const calls: readonly [title: string, queue: string, call: (client: Client) => Promise<unknown>][] = [
  ['lock', 'stock', (client) => lock(client, 'stock', body)],
  ['lock on a session', 'stock', async (client) => await lock(client, 'stock', { session: await client.session() }, body)],
  ['lock without a wait', 'stock', (client) => lock(client, 'stock', { timeoutMs: 0 }, body)],
  ['lock of several names', 'stock', (client) => lock(client, ['cart', 'stock'], body)],
  ['tryLock', 'stock', (client) => tryLock(client, 'stock', body)],
  ['tryLock of several names', 'stock', (client) => tryLock(client, ['cart', 'stock'], body)],
  ['readLock', 'stock', (client) => readLock(client, 'stock', body)],
  ['readLock without a wait', 'stock', (client) => readLock(client, 'stock', { timeoutMs: 0 }, body)],
  ['writeLock', 'stock', (client) => writeLock(client, 'stock', body)],
  ['semaphore', places, (client) => semaphore(client, 'stock', { limit: 1 }, body)],
  ['trySemaphore', places, (client) => trySemaphore(client, 'stock', { limit: 1 }, body)],
  ['once', 'conclave/once/queue/stock', (client) => once(client, 'stock', { keepSeconds: 60 }, body)],
  ['campaign', 'stock', (client) => campaign(client, 'stock')],
  ['leader', 'stock', (client) => leader(client, 'stock')],
];
const refusal = (key: string) => ({
  code: 'conflict',
  outcome: 'not-applied',
  message: expect.stringContaining(`the key ${key} has no lease`),
});
const blocked = expect.stringMatching(/^CONCLAVE_QUEUE_BLOCKED.*stock\/42 has no lease/);

test.each(calls)('%s rejects for data below its name, leaves no place, and ignores data beside it', async (_, queue, call) => {
  await using n = await notedCluster();
  await n.store.run(n.other.put(`${queue}/42`, '1'));
  await expect(n.store.run(call(n.client))).rejects.toMatchObject(refusal(`${queue}/42`));
  expect((await n.keys()).filter((key) => !key.startsWith('conclave/session/'))).toEqual([`${queue}/42`]);
  await n.store.run(Promise.all([n.other.delete(`${queue}/42`), n.other.put(`${queue}-42`, '1')]));
  await n.store.run(call(n.client));
  expect(n.warnings).toEqual([]);
});

test('all calls reject that queue behind a holder and its data', async () => {
  await using n = await notedCluster();
  await n.store.run(lock(n.other, 'stock'));
  await n.store.run(n.other.put('stock/42', '1'));
  const ends = await n.store.run(Promise.allSettled(Array.from({ length: 6 }, () => lock(n.client, 'stock', body))));
  expect(ends).toMatchObject(Array(6).fill({ reason: refusal('stock/42') }));
});

test('a semaphore does not take the limit of an operator for data', async () => {
  await using n = await notedCluster();
  await n.store.run(n.other.put('conclave/semaphores/1/limits/stock', '1'));
  await n.store.run(semaphore(n.other, 'stock', { limit: 1 }));
  expect(await n.store.run(trySemaphore(n.client, 'stock', { limit: 1 }))).toBeUndefined();
});

test('lead and observe warn of data, and go on once it is gone', async () => {
  await using n = await notedCluster();
  await n.store.run(n.other.put('stock/42', '1'));
  const seen: unknown[] = [];
  observe(n.client, 'stock').subscribe((one) => seen.push(one?.value));
  await n.store.advance(1_000);
  expect(n.warnings).toEqual([blocked]);
  void lead(n.client, 'stock', { value: 'web-1' }, async ({ signal }) => void (await onceEvent(signal, 'abort')));
  await n.store.run(n.other.put('stock/42', '2'));
  await n.store.advance(20_000);
  expect(n.warnings).toEqual([blocked, blocked]);
  await n.store.run(n.other.delete('stock/42'));
  await n.store.advance(1_000);
  expect(seen).toEqual([undefined, 'web-1']);
});

test.each(['before', 'after'])('a job warns of a key that is written %s its start, and runs once it is gone', async (when) => {
  await using n = await notedCluster();
  const key = 'conclave/schedule/queue/stock/42';
  let runs = 0;
  if (when === 'before') await n.store.run(n.other.put(key, '1'));
  const job = await n.store.run(schedule(n.client, 'stock', { intervalMs: 10_000 }, () => void runs++));
  await n.store.run(n.other.put(key, '1'));
  await n.store.advance(15_000);
  expect(runs).toBe(0);
  expect(n.warnings).toContainEqual(blocked);
  await n.store.run(n.other.delete(key));
  await n.store.advance(2_000);
  expect(runs).toBe(1);
  expect(job.state.issues).toEqual([]);
});
