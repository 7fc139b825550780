import { campaign, lock } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const options = { ttlSeconds: 60 };
const takers = {
  lock: (client: Client) => lock(client, 'a', options),
  'lock of several names': (client: Client) => lock(client, ['a', 'b'], options),
  leadership: (client: Client) => campaign(client, 'a', options),
};

test.each(Object.entries(takers).flatMap(([name, take]) => [7, 100].map((seconds) => [name, seconds, take] as const)))(
  'a %s that is released in an outage of %i s is free soon after it',
  async (_, seconds, take) => {
    await using rig = await notedCluster();
    const { store, client, keys } = rig;
    const held = await store.run<AsyncDisposable>(take(client));
    store.crash(1);
    const startedAt = store.runtime.monotonic();
    await store.run(Promise.resolve(held[Symbol.asyncDispose]()));
    expect(store.runtime.monotonic() - startedAt).toBeLessThan(5_600);
    await store.advance((seconds - 5) * 1_000);
    await store.restart(1);
    await store.advance(3_000);
    expect(await keys()).toEqual([]);
  },
);

test('300 locks and a waiter that end in an outage are gone soon after it, and a held lock stays', async () => {
  await using rig = await notedCluster();
  const { store, client, calls, keys } = rig;
  const kept = await store.run(lock(client, 'kept', options));
  const all = await store.run(Promise.all(Array.from({ length: 300 }, (_, at) => lock(client, `a${at}`, options))));
  const waiter = lock(client, 'kept', { ...options, timeoutMs: 1_000 });
  await store.advance(100);
  store.crash(1);
  await store.run(Promise.allSettled([waiter, ...all.map((held) => held.release())]));
  calls.length = 0;
  await store.advance(5_000);
  // A call would keep the process alive.
  expect(calls).toEqual([]);
  await store.restart(1);
  await store.advance(3_000);
  expect(await keys()).toEqual([kept.key]);
});

test("a release in an outage leaves a caller's lease alone", async () => {
  await using rig = await notedCluster();
  const { store, client, keys } = rig;
  const lease = await store.run(client.lease.grant(options));
  await store.run(client.put('other', '', { lease }));
  const held = await store.run(lock(client, 'a', { lease }));
  store.crash(1);
  const released = held.release();
  await store.advance(7_000);
  await store.restart(1);
  await store.run(released);
  await store.advance(3_000);
  expect(await keys()).toEqual(['other']);
});

const waits: [string, (client: Client, timeoutMs: number) => Promise<unknown>][] = [
  ['a lock', (client, timeoutMs) => lock(client, 'a', { timeoutMs })],
  ["an owner's lock", (client, timeoutMs) => lock(client, 'a', { ...options, owner: 'ada', timeoutMs })],
  ['a campaign', (client, timeoutMs) => campaign(client, 'a', { timeoutMs })],
];
const learnerError = 'etcdserver: rpc not supported for learner';

test.each(waits.flatMap(([name, wait]) => [1_000, 12_000].map((timeoutMs) => [name, timeoutMs, wait] as const)))(
  '%s that times out after %i ms on a learner names its error',
  async (_, timeoutMs, wait) => {
    const { client, script, runtime } = await scriptedClient();
    script.onCall = (call) => call.end(9, { message: learnerError });
    await expect(runtime.run(wait(client, timeoutMs))).rejects.toMatchObject({
      message: expect.stringContaining(`within ${timeoutMs} ms; the last error was: ${learnerError}`),
      cause: { code: 'not-supported-for-learner' },
    });
  },
);

test('a lock that times out on a silent store names no error of an earlier call', async () => {
  const { client, script, runtime } = await scriptedClient();
  script.onCall = (call) => call.end(9, { message: learnerError });
  await expect(runtime.run(client.get('a'))).rejects.toThrow(learnerError);
  script.onCall = () => {};
  await runtime.advance(1);
  await expect(runtime.run(lock(client, 'a', { timeoutMs: 1_000 }))).rejects.toThrow(/no server has answered in that time$/);
});
