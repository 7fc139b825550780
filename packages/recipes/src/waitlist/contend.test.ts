import { campaign, lock, once } from '@conclave/recipes';
import { readLock, semaphore, writeLock } from '@conclave/recipes/kit';
import { type Client, type KeyValue, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const noWait = { timeoutMs: 0 };
const body = async (): Promise<void> => undefined;
const holdLock = (client: Client) => lock(client, 'a');

test.each([
  { name: 'lock', hold: holdLock, call: (client: Client) => lock(client, 'a', noWait, body) },
  { name: 'lock with several names', hold: holdLock, call: (client: Client) => lock(client, ['b', 'a'], noWait, body) },
  { name: 'readLock', hold: holdLock, call: (client: Client) => readLock(client, 'a', noWait, body) },
  { name: 'writeLock', hold: holdLock, call: (client: Client) => writeLock(client, 'a', noWait, body) },
  {
    name: 'once',
    hold: (client: Client) => lock(client, 'conclave/once/queue/a'),
    call: (client: Client) => once(client, 'a', { ...noWait, keepSeconds: 60 }, body),
  },
  {
    name: 'semaphore',
    hold: (client: Client) => semaphore(client, 'a', { limit: 1 }),
    call: (client: Client) => semaphore(client, 'a', { limit: 1, ...noWait }, body),
  },
  {
    name: 'campaign',
    hold: (client: Client) => campaign(client, 'a'),
    call: (client: Client) => campaign(client, 'a', noWait),
    code: 'campaign-timeout',
  },
])('$name with a timeoutMs of 0 names the holder of a taken place, and gets a free one', async ({ hold, call, code = 'lock-timeout' }) => {
  await using store = await cluster({ delayMs: [50, 50] });
  const client = await store.client();
  const held = await store.run<Awaited<ReturnType<typeof hold>>>(hold(await store.client()));
  await expect(store.run<unknown>(call(client))).rejects.toMatchObject({ code, details: { holder: { key: held.key } } });
  const { kvs } = await store.run(client.list(prefix('')));
  // The key that names the process of a leader is on the same lease.
  const isOfHolder = ({ key, lease }: KeyValue): boolean => key.includes('/candidates/') && held.key.endsWith(lease.toString(16));
  expect(kvs.filter((kv) => !isOfHolder(kv)).map(({ key }) => key)).toEqual([held.key]);
  await store.run(held[Symbol.asyncDispose]());
  await store.run<unknown>(call(client));
});
