// Tests of what all recipes do about a mistaken, hung or interrupted function of the user, in virtual time.
import { once as onceEvent } from 'node:events';
import { lead, lock, once, schedule, tryLock } from '@conclave/recipes';
import { queue, readLock, semaphore, shards, writeLock } from '@conclave/recipes/kit';
import type { Client } from '@conclave/sdk';
import { describe, expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

type Body = (held: { readonly signal: AbortSignal }) => Promise<never>;
type Start = (client: Client, body: Body) => Promise<unknown>;

const calls: Record<string, Start> = {
  lock: (client, body) => lock(client, 'work', body),
  tryLock: (client, body) => tryLock(client, 'work', body),
  readLock: (client, body) => readLock(client, 'work', body),
  writeLock: (client, body) => writeLock(client, 'work', body),
  semaphore: (client, body) => semaphore(client, 'work', { limit: 1 }, body),
  once: (client, body) => once(client, 'work', { keepSeconds: 86_400 }, body),
};
const loops: Record<string, Start> = {
  lead: (client, body) => lead(client, 'work', body),
  schedule: async (client, body) => await (await schedule(client, 'work', '0 3 29 2 *', body)).run(),
  shards: (client, body) => shards(client, 'work', 1, body),
  async consume(client, body) {
    const items = await queue(client, 'work');
    await items.add(1);
    await items.consume(body);
  },
};

const sleep = ({ runtime }: Client, delayMs: number) => new Promise<void>((resolve) => runtime.timer(delayMs, resolve));

/** Runs a body for a second. `loseLeases` then revokes all leases, and waits for 40 s. */
async function running(start: Start, body: (signal: AbortSignal, client: Client) => Promise<unknown>) {
  const scene = await notedCluster();
  const { store, client, other, warnings } = scene;
  const ended = start(client, ({ signal }) => body(signal, client) as Promise<never>).catch((error: unknown) => error);
  await store.advance(1_000);
  return {
    ...scene,
    ended,
    warned: (pattern: RegExp) => warnings.filter((line) => pattern.test(line)),
    async loseLeases() {
      await store.run(async () => await Promise.all((await other.lease.list()).map((id) => other.lease.revoke(id))));
      await store.advance(40_000);
    },
  };
}

describe.each(Object.entries({ ...calls, ...loops }))('a body of %s', (_, start) => {
  test('causes a warning 30 s after its signal has aborted, and none before', async () => {
    await using s = await running(start, () => new Promise(() => undefined));
    await s.store.advance(40_000);
    expect(s.warned(/STUCK/)).toEqual([]);
    await s.loseLeases();
    expect(s.warned(/STUCK/)).toEqual([expect.stringContaining('work')]);
  });

  test('learns of a loss with the outcome unknown, and may take 20 s to end', async () => {
    const reasons: unknown[] = [];
    await using s = await running(start, async (signal, client) => {
      await onceEvent(signal, 'abort');
      reasons.push(signal.reason);
      await sleep(client, 20_000);
    });
    await s.loseLeases();
    expect(reasons).toMatchObject([{ outcome: 'unknown' }]);
    expect(s.warned(/STUCK/)).toEqual([]);
  });
});

describe.each(Object.entries(calls))('%s', (_, start) => {
  test('rejects with the outcome unknown if the loss cancels a call of its body', async () => {
    await using s = await running(start, (signal, client) => onceEvent(signal, 'abort').then(() => client.put('paid', '', { signal })));
    await s.loseLeases();
    expect(await s.ended).toMatchObject({ code: 'cancelled', outcome: 'unknown' });
  });

  test('passes on the error of a body that has lost nothing', async () => {
    await using s = await running(start, (_signal, client) => client.put('', ''));
    expect(await s.ended).toMatchObject({ outcome: 'not-applied' });
  });
});

test('a waiter that loses its lease rejects with the outcome not-applied', async () => {
  const behindHolder: Start = (client, body) => lock(client, 'work').then(() => lock(client, 'work', body));
  await using s = await running(behindHolder, async () => undefined);
  s.store.isolate(s.client);
  expect(await s.store.run(s.ended)).toMatchObject({ code: 'lock-lost', outcome: 'not-applied' });
});

test('once rejects with the outcome unknown after its time limit', async () => {
  const limited: Start = (client, body) => once(client, 'work', { keepSeconds: 86_400, timeLimitMs: 100 }, body);
  await using s = await running(limited, (signal) => onceEvent(signal, 'abort'));
  expect(await s.ended).toMatchObject({ code: 'job-timeout', outcome: 'unknown' });
});

test('a body of lead that keeps returning starts at most every 250 ms after its warning', async () => {
  const starts: number[] = [];
  await using s = await running(loops['lead']!, async (_, client) => void starts.push(client.runtime.monotonic()));
  await s.store.advance(4_000);
  const gaps = starts.slice(5).map((at, index) => at - starts[index + 4]!);
  expect(Math.min(...gaps)).toBeGreaterThanOrEqual(250);
  expect(gaps.length).toBeGreaterThan(10);
});

test.for([
  { bodyMs: 50, count: 1 },
  { bodyMs: 500, count: 0 },
])('a body of lead that keeps returning after $bodyMs ms causes $count warnings', async ({ bodyMs, count }) => {
  await using s = await running(loops['lead']!, (_, client) => sleep(client, bodyMs));
  await s.store.advance(4_000);
  expect(s.warnings).toEqual(Array(count).fill(expect.stringMatching(/^CONCLAVE_LEADER_RETURNED.*signal/)));
});
