import { counter, ids } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Middleware, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';

const times = <T>(count: number, make: () => T): T[] => Array.from({ length: count }, make);
const sorted = (numbers: readonly number[]): number[] => numbers.toSorted((one, other) => one - other);
const upTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);
const noting =
  (calls: string[], onCall?: (method: string) => void): Middleware =>
  ({ kind, service, method }, next) => {
    if (kind === 'unary' && service.endsWith('KV')) calls.push(method);
    onCall?.(method);
    next();
  };

onEveryTarget('counters and ids', (target) => {
  test('gives each addition and each id of several clients its own number', async () => {
    const spaces = await Promise.all(times(3, async () => (await target.connect()).namespace(target.space)));
    const counters = await Promise.all(spaces.map((space) => counter(space, 'a/b')));
    expect(sorted(await Promise.all(counters.flatMap((one) => times(10, () => one.add()))))).toEqual(upTo(30));
    expect(await counters[0]?.add(-40)).toBe(-10);
    expect((await target.namespace.get('conclave/counter/1/a%2Fb/value'))?.value).toBe('-10');
    const sources = await Promise.all(spaces.map((space) => ids(space, 'orders', { batch: 4 })));
    expect(new Set(await Promise.all(sources.flatMap((one) => times(10, () => one.next())))).size).toBe(30);
  });
});

test('merges 1,000 concurrent additions of a client into one read and one write', async () => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const client = await c.client({ middleware: [noting(calls)] });
  expect(await c.run(Promise.all(times(1_000, async () => (await counter(client, 'sold')).add())))).toEqual(upTo(1_000));
  expect(calls).toEqual(['Range', 'Txn']);
});

test('counts once when the response is lost, although others add and the history is compacted', async () => {
  await using c = await cluster({ size: 1, delayMs: [10, 10] });
  let isArmed = true;
  const lose = (method: string): void => {
    if (method !== 'Txn' || !isArmed) return;
    isArmed = false;
    // The request has arrived by then, and the response has not.
    client.runtime.timer(25, () => {
      c.disconnect(client);
      c.isolate(client);
    });
  };
  const calls: string[] = [];
  const client = await c.client({ middleware: [noting(calls, lose)] });
  const other = await counter(await c.client(), 'sold');
  const adding = (await counter(client, 'sold')).add(5);
  await c.until(async () => (await other.get()) === 5);
  await c.run(other.add(1));
  await c.compact();
  c.heal();
  expect([await c.run(adding), await c.run(other.get())]).toEqual([5, 6]);
  expect(calls).toEqual(['Range', 'Txn', 'Txn']);
});

test('reports the outcome unknown only for an addition that was sent', async () => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const client = await c.client({
    middleware: [noting(calls, (method) => method === 'Txn' && c.isolate(client))],
  });
  const sold = await counter(client, 'sold');
  const sent = sold.add(1, { timeoutMs: 500 }).catch((error: unknown) => error);
  await c.until(() => calls.includes('Txn'));
  await expect(c.run(sold.add(10, { timeoutMs: 100 }))).rejects.toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
  expect(await c.run(sent)).toMatchObject({ code: 'deadline-exceeded', outcome: 'unknown' });
  c.heal();
  await c.advance(5_000);
  expect(await c.run(sold.get())).toBe(1);
});

test('refuses an overflow without the other additions of its write, and a value written by hand', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const sold = await counter(client, 'sold');
  expect(await c.run(Promise.allSettled([sold.add(Number.MAX_SAFE_INTEGER), sold.add(1), sold.add(-1)]))).toMatchObject([
    { value: Number.MAX_SAFE_INTEGER },
    { reason: { code: 'counter-overflow', outcome: 'not-applied' } },
    { value: Number.MAX_SAFE_INTEGER - 1 },
  ]);
  await c.run(client.put('conclave/counter/1/sold/value', '1.5'));
  for (const call of [() => sold.add(), () => sold.get(), () => sold.watch()[Symbol.asyncIterator]().next()])
    await expect(c.run<unknown>(call)).rejects.toMatchObject({ code: 'invalid-value' });
});

test('waits 30 s for the value of a counter', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  c.isolate(client);
  const reading = (await counter(client, 'sold')).get().catch((error: unknown) => error);
  await c.advance(20_000);
  c.heal();
  expect(await c.run(reading)).toBe(0);
});

test('follows a counter until the client closes', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const sold = await counter(client, 'sold');
  const seen: unknown[] = [];
  sold.watch().subscribe({ next: (value) => seen.push(value), complete: () => seen.push('end') });
  await c.until(() => seen.length === 1);
  await c.run(sold.add(3));
  await c.until(() => seen.length === 2);
  await c.run(client.close());
  expect(seen).toEqual([0, 3, 'end']);
});

test('completes the feed of a counter if the client closes before the first value', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const seen: unknown[] = [];
  (await counter(client, 'sold')).watch().subscribe({ error: (error) => seen.push(error), complete: () => seen.push('end') });
  await c.run(client.close());
  await c.until(() => seen.length > 0);
  expect(seen).toEqual(['end']);
});

test('reserves ids ahead with two calls a batch, and uses them while the store is down', async () => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const client = await c.client({ middleware: [noting(calls)] });
  const orders = await ids(client, 'orders', { batch: 100 });
  for (const id of upTo(60)) expect(await c.run(orders.next())).toBe(id);
  await c.advance(1_000);
  expect(calls).toHaveLength(4);
  c.isolate(client);
  for (const id of upTo(140)) expect(await orders.next()).toBe(60 + id);
  await expect(c.run(orders.next({ timeoutMs: 2_000 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
  c.heal();
  expect(await c.run(orders.next())).toBeGreaterThan(200);
});

test('refuses ids after their key went back, until it is raised', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const stored = 'conclave/ids/1/orders/reserved';
  const wentBack = { code: 'ids-went-back', outcome: 'not-applied' };
  const orders = await ids(client, 'orders', { batch: 10 });
  await c.run(orders.next());
  await c.run(client.delete(stored));
  for (const id of [2, 3, 4, 5, 6]) expect(await orders.next()).toBe(id);
  await c.advance(1_000);
  await expect(c.run(orders.next())).rejects.toMatchObject(wentBack);
  expect((await c.run(client.get(stored)))?.value).toBe('10');
  await expect(c.run((await ids(client, 'orders')).next())).rejects.toMatchObject(wentBack);
  await expect(c.run(orders.next())).rejects.toMatchObject(wentBack);
  await c.run(client.put(stored, '5000'));
  expect(await c.run(orders.next())).toBe(5_001);
});

test('takes the write-back of another process for no raise', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const fleet = [await ids(client, 'orders', { batch: 1 }), await ids(await c.client(), 'orders', { batch: 1 })];
  for (const orders of [...fleet, fleet[1]!]) await c.run(orders.next());
  await c.advance(1_000);
  await c.run(client.put('conclave/ids/1/orders/reserved', '0'));
  // Each has one id in reserve.
  for (const orders of fleet) await c.run(orders.next());
  for (const orders of [...fleet, ...fleet]) await expect(c.run(orders.next())).rejects.toMatchObject({ code: 'ids-went-back' });
  await c.run(operations(client).counters.raise('orders', 100));
  expect(await c.run(fleet[0]!.next())).toBe(101);
  expect(await c.run(operations(client).counters.list())).toMatchObject({ ids: [{ name: 'orders' }], problems: [] });
});

test('refuses wrong arguments of counters and ids before anything is written', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const sold = await counter(client, 'sold');
  for (const call of [
    () => counter(client, ''),
    () => counter(undefined, 'a'),
    () => sold.add(0.5),
    () => sold.add(1n as never),
    () => sold.add(1, { timeoutMs: -1 }),
    () => ids(client, 'a', { batch: 0 }),
    () => counter(client, 'a', 5 as never),
    () => ids(client, 'a', 5 as never),
    () => sold.add(1, 5 as never),
    async () => (await ids(undefined, 'a', { fixed: true })).next({ timeoutMs: -1 }),
    async () => (await counter(undefined, 'a', { fixed: 0 })).get({ timeoutMs: -1 }),
  ])
    await expect(call()).rejects.toMatchObject({ code: 'invalid-argument' });
  await expect(sold.add(1, { signal: AbortSignal.abort() })).rejects.toMatchObject({ code: 'cancelled', outcome: 'not-applied' });
  expect((await c.run(client.list(prefix('conclave/')))).count).toBe(0);
});

test('fixed counters and ids need no client', async () => {
  const sold = await counter(undefined, 'sold', { fixed: 7 });
  const orders = await ids(undefined, 'orders', { fixed: true });
  const seen: number[] = [];
  sold.watch().subscribe((value) => seen.push(value));
  expect([await sold.add(2), await sold.get(), await orders.next(), await orders.next(), seen]).toEqual([9, 9, 1, 2, [7, 9]]);
});
