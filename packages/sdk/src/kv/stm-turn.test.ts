import type { Client, Middleware, StmOptions } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import { cluster, type TestCluster } from '@conclave/testing';
import { afterEach, beforeEach, expect, test } from 'vitest';

let store: TestCluster;
let client: Client;
let transactions: number;
/** Time of a write. */
let roundTripMs: number;

const countTransactions: Middleware = ({ method }, next) => {
  if (method === 'Txn') transactions++;
  next();
};

beforeEach(async () => {
  store = await cluster({ size: 1, delayMs: [1, 1] });
  client = await store.client({ middleware: [countTransactions] });
  await store.run(client.put('count', '0'));
  const startedAt = store.runtime.monotonic();
  await store.run(client.put('count', '0'));
  roundTripMs = store.runtime.monotonic() - startedAt;
  transactions = 0;
});

afterEach(() => store.close());

interface Increment extends StmOptions {
  readonly by?: Client;
  /** Runs between the read and the write, with the number of the attempt. */
  work?(attempt: number): Promise<void> | undefined;
}

function increment({ by = client, work, ...options }: Increment = {}): Promise<number> {
  let attempts = 0;
  return by.stm(async (tx) => {
    const next = Number(await tx.get('count')) + 1;
    await work?.(++attempts);
    tx.put('count', `${next}`);
    return next;
  }, options);
}

const times = <T>(count: number, make: (at: number) => T): T[] => Array.from({ length: count }, (_, at) => make(at));
const slowFromSecond = (attempt: number): Promise<void> | undefined => (attempt > 1 ? pause(store, 1_000) : undefined);

async function roundTripsOf(calls: readonly Promise<unknown>[]): Promise<number> {
  const startedAt = store.runtime.monotonic();
  await store.run(Promise.all(calls));
  return (store.runtime.monotonic() - startedAt) / roundTripMs;
}

test.each<StmOptions>([{}, { isolation: 'serializable' }, { isolation: 'repeatableReads' }])(
  '200 calls on one key take two round trips each, in their order (%j)',
  async (options) => {
    const calls = times(200, () => increment(options));
    expect(await roundTripsOf(calls)).toBeLessThanOrEqual(420);
    expect(await Promise.all(calls)).toEqual(times(200, (at) => at + 1));
    expect(transactions).toBeLessThan(600);
  },
);

test('calls that only read a changed key do not wait for each other', async () => {
  const copy = (at: number): Promise<void> => client.stm(async (tx) => tx.put(`copy/${at}`, `${await tx.get('count')}`));
  expect(await roundTripsOf([...times(50, copy), client.put('count', '1')])).toBeLessThanOrEqual(4);
  expect(transactions).toBe(100);
});

test('slow bodies ahead of a call delay it by a few round trips at most', async () => {
  const first = increment();
  const slow = times(5, () => increment({ work: slowFromSecond, deadlineMs: 60_000 }));
  expect(await roundTripsOf([first, increment()])).toBeLessThanOrEqual(12);
  await store.run(Promise.all(slow));
  expect((await store.run(client.get('count')))?.value).toBe('7');
});

test('a body that throws passes its turn on', async () => {
  const work = (attempt: number): Promise<void> | undefined => (attempt > 1 ? Promise.reject(new Error('no funds')) : undefined);
  const calls = [increment(), increment({ work }).catch(() => 'failed'), increment()];
  expect(await roundTripsOf(calls)).toBeLessThanOrEqual(5);
  expect(await Promise.all(calls)).toEqual([1, 'failed', 2]);
});

test.each(['returns', 'throws'])('calls whose body %s without a write after a conflict do not wait for each other', async (end) => {
  const claim = (): Promise<void> =>
    client.stm(async (tx) => {
      if ((await tx.get('count')) === '0') tx.put('count', '1');
      else if (end === 'throws') throw new Error('taken');
    });
  expect(await roundTripsOf(times(200, () => claim().catch(() => undefined)))).toBeLessThanOrEqual(4);
});

test('calls that delete a key which is gone already do not wait for each other', async () => {
  const take = (): Promise<string | undefined> =>
    client.stm(async (tx) => {
      const value = await tx.get('count');
      tx.delete('count');
      return value;
    });
  expect(await roundTripsOf(times(200, take))).toBeLessThanOrEqual(6);
});

test('calls that find a stock sold out do not wait for each other, although an earlier body has thrown', async () => {
  const refused = (attempt: number): Promise<void> | undefined => (attempt > 1 ? Promise.reject(new Error('no funds')) : undefined);
  const buy = (): Promise<void> =>
    client.stm(async (tx) => {
      const sold = Number(await tx.get('count'));
      if (sold < 5) tx.put('count', `${sold + 1}`);
    });
  const calls = [buy(), increment({ work: refused }).catch(() => undefined), ...times(200, buy)];
  expect(await roundTripsOf(calls)).toBeLessThanOrEqual(20);
});

test('bodies that throw among those that write cost the others few attempts', async () => {
  const refused = (attempt: number): Promise<void> | undefined => (attempt > 1 ? Promise.reject(new Error('no funds')) : undefined);
  const calls = times(200, (at) => (at % 2 === 0 ? increment({ attemptsMax: 4 }) : increment({ work: refused }).catch(() => undefined)));
  await store.run(Promise.all(calls));
  expect((await store.run(client.get('count')))?.value).toBe('100');
});

test('a call that waits for its turn ends at its deadline or signal, and the others go on', async () => {
  const caller = new AbortController();
  store.runtime.timer(20, () => caller.abort());
  const ahead = times(20, () => increment());
  const ended = [{ deadlineMs: 20 }, { signal: caller.signal }].map((options) => increment(options).catch((error: unknown) => error));
  const last = increment();
  await store.advance(21);
  expect(await Promise.all(ended)).toMatchObject([
    { code: 'deadline-exceeded', outcome: 'not-applied' },
    { code: 'cancelled', outcome: 'not-applied' },
  ]);
  await store.run(Promise.all(ahead));
  expect(await store.run(last)).toBe(21);
});

test('calls that wait behind a slow body end as soon as their client closes', async () => {
  void Promise.allSettled([increment(), increment({ work: slowFromSecond })]);
  const waiting = times(3, () => increment().catch((error: unknown) => error));
  await store.advance(3 * roundTripMs);
  void client.close();
  expect(await roundTripsOf(waiting)).toBe(0);
  expect(await Promise.all(waiting)).toMatchObject(times(3, () => ({ code: 'client-closed' })));
});

test.each([1, 2, 3])('a process with one caller is not starved by one with ten (seed %i)', async (seed) => {
  await store.close();
  store = await cluster({ size: 1, delayMs: [1, 3], seed });
  const busy = await store.client();
  const lone = await store.client();
  await store.run(busy.put('count', '0'));
  const endAt = store.runtime.monotonic() + 2_000;
  const loop = async (by: Client): Promise<number> => {
    let done = 0;
    for (; store.runtime.monotonic() < endAt; done++) await increment({ by });
    return done;
  };
  const counts = await store.run(Promise.all([loop(lone), ...times(10, () => loop(busy))]));
  const total = counts.reduce((sum, one) => sum + one);
  expect((await store.run(lone.get('count')))?.value).toBe(`${total}`);
  expect(Math.min(...counts)).toBeGreaterThan(total / counts.length / 2);
});
