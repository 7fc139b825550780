import { type RateLimit, rateLimit } from '@conclave/recipes/kit';
import type { Middleware } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';

const rate = { limit: 100, perMs: 1_000 };
const slow = { limit: 10, perMs: 3_600_000, batch: 10 };
const noting =
  (calls: string[]): Middleware =>
  ({ kind, service, method }, next) => {
    if (kind === 'unary' && service.endsWith('KV')) calls.push(method);
    next();
  };
const takeAll = (limit: RateLimit, most = 1_000): number => {
  let taken = 0;
  while (taken < most && limit.tryTake()) taken++;
  return taken;
};

onEveryTarget('a rate limit', (target) => {
  test('counts the tokens of one process against the next', async () => {
    await using first = await rateLimit(target.namespace, 'mail', slow);
    await first.take(6);
    await eventually(
      'the tokens are reported',
      async () => (await target.namespace.get('conclave/rate-limit/1/mail/bucket')) !== undefined,
    );
    await using second = await rateLimit(target.namespace, 'mail', slow);
    expect(takeAll(second)).toBe(4);
  });
});

test('reports its last tokens when it closes', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const first = await c.run(rateLimit(client, 'mail', slow));
  await c.run(first.take());
  await first.take(2);
  await c.run(first.close());
  expect(takeAll(await c.run(rateLimit(client, 'mail', slow)))).toBe(7);
});

test.each([
  ['lowered', { limit: 1_000, perMs: 1_000 }, { limit: 10, perMs: 60_000 }],
  ['raised', { limit: 10, perMs: 86_400_000 }, { limit: 1_000, perMs: 1_000 }],
])('serves at once after the limit was %s', async (_, before, after) => {
  using _warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const old = await c.run(rateLimit(client, 'mail', { ...before, batch: before.limit }));
  takeAll(old);
  await c.run(old.close());
  await c.advance(2_000);
  expect(takeAll(await c.run(rateLimit(client, 'mail', { ...after, batch: after.limit })))).toBe(after.limit);
});

test.each([
  [{ limit: 50, perMs: 1_000 }, 100 * 11 + 20],
  [{ limit: 500, perMs: 60_000 }, 100 * 11 + 20 + 500 + 84],
])('holds a greedy fleet in which one process has %o', async (other, bound) => {
  using _warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const stop = new AbortController();
  let taken = 0;
  const limits = [];
  for (const one of [rate, other]) limits.push(await c.run(rateLimit(await c.client(), 'mail', { ...one, batch: 10 })));
  const loops = limits.map(async (limit) => {
    for (; ; taken++) await limit.take(1, { signal: stop.signal });
  });
  await c.advance(10_000);
  stop.abort();
  await Promise.allSettled(loops);
  expect(taken).toBeLessThanOrEqual(bound);
});

test('does not take lost races for a store that is down', async () => {
  await using c = await cluster({ size: 1, delayMs: [20, 20] });
  const rival = await c.client();
  let isRacing = true;
  const racing: Middleware = async ({ method }, next) => {
    const bucket = JSON.stringify({ ...rate, used: 0, clockMs: 0, wallMs: 0 });
    if (method === 'Txn' && isRacing) await rival.put('conclave/rate-limit/1/mail/bucket', bucket);
    next();
  };
  const limit = await c.run(
    rateLimit(await c.client({ middleware: [racing] }), 'mail', { ...rate, offlineLimit: Number.POSITIVE_INFINITY }),
  );
  takeAll(limit);
  await c.advance(10_000);
  expect([limit.state.isSynced, takeAll(limit)]).toEqual([true, 0]);
  isRacing = false;
  await c.run(limit.take());
});

test('holds a greedy fleet to its limit, shares it, and makes a few calls for each batch, whatever the clocks do', async () => {
  await using c = await cluster({ size: 1 });
  const calls = [] as string[];
  const taken = [0, 0, 0];
  const stop = new AbortController();
  const clients = [];
  for (const at of taken.keys()) {
    const client = await c.client({ middleware: [noting(calls)] });
    const limit = await c.run(rateLimit(client, 'mail', { limit: 100, perMs: 1_000, batch: 20 }));
    clients.push({ client, limit, at });
  }
  const loops = clients.map(async ({ limit, at }) => {
    for (;;) {
      await limit.take(1, { signal: stop.signal });
      taken[at] = (taken[at] ?? 0) + 1;
    }
  });
  await c.advance(2_000);
  for (const { client, at } of clients) c.stepWall(client, (at - 1) * 3_600_000);
  await c.advance(8_000);
  stop.abort();
  await Promise.allSettled(loops);
  const sum = taken.reduce((one, other) => one + other);
  expect(sum).toBeGreaterThan(1_050);
  expect(sum).toBeLessThanOrEqual(100 * 11 + 3 * 20);
  expect(Math.min(...taken)).toBeGreaterThan(200);
  expect(calls.length).toBeLessThan(sum / 4);
});

test.for([0, 1_000])('holds a small limit in a fleet of idle processes that take %i ms after each other', async (gapMs) => {
  await using c = await cluster({ size: 1 });
  let granted = 0;
  const fleet = [];
  for (let at = 0; at < 11; at++) fleet.push(await c.run(rateLimit(await c.client(), 'sms', { limit: 5, perMs: 60_000 })));
  for (const limit of fleet) {
    void limit.take().then(() => granted++);
    if (gapMs > 0) await c.advance(gapMs);
  }
  await c.advance(11_500 - 11 * gapMs);
  expect(granted).toBe(5);
  await c.advance(12_000);
  expect(granted).toBe(6);
  await c.advance(61_000);
  expect(granted).toBe(11);
});

test.for([
  ['a timeout', () => ({ timeoutMs: 1_000 })],
  ['a signal', (abortLater: () => AbortSignal) => ({ signal: abortLater() })],
] as const)('keeps the rate of an overloaded fleet whose calls give up by %s', async ([, optionsOf]) => {
  await using c = await cluster({ size: 1 });
  const abortLater = (): AbortSignal => {
    const controller = new AbortController();
    c.runtime.timer(1_000, () => controller.abort());
    return controller.signal;
  };
  const fleet = [];
  for (let at = 0; at < 12; at++) fleet.push(await c.run(rateLimit(await c.client(), 'sms', { limit: 5, perMs: 60_000 })));
  let granted = 0;
  for (let second = 0; second < 300; second += 10) {
    for (const limit of fleet) void Promise.allSettled([limit.take(1, optionsOf(abortLater)).then(() => granted++)]);
    await c.advance(10_000);
  }
  expect(granted).toBeGreaterThanOrEqual(27);
  expect(granted).toBeLessThanOrEqual(30);
});

test('gives a call with a signal its turn among others that wait without one', async () => {
  await using c = await cluster({ size: 1 });
  const fleet = [];
  for (let at = 0; at < 6; at++) fleet.push(await c.run(rateLimit(await c.client(), 'sms', { limit: 1, perMs: 10_000 })));
  const loop = async (limit: RateLimit): Promise<void> => {
    for (;;) await limit.take();
  };
  for (const limit of fleet.slice(1)) loop(limit).catch(() => undefined);
  await c.advance(30_000);
  await expect(c.run(fleet[0]!.take(1, { signal: new AbortController().signal }), { deadlineMs: 180_000 })).resolves.toBeUndefined();
});

test('counts the token of a script that dies at once', async () => {
  await using c = await cluster({ size: 1 });
  const script = await c.client();
  await c.run((await c.run(rateLimit(script, 'mail', slow))).take());
  c.crash(script);
  expect(takeAll(await c.run(rateLimit(await c.client(), 'mail', slow)))).toBe(9);
});

test('never makes a busy process wait for a store that is 150 ms away', async () => {
  await using c = await cluster({ size: 1, delayMs: [75, 75] });
  const limit = await c.run(rateLimit(await c.client(), 'mail', { limit: 100_000, perMs: 1_000 }));
  await c.run(limit.take());
  let granted = 0;
  for (let asked = 1; asked <= 500; asked++) {
    void limit.take().then(() => granted++);
    await c.advance(10);
    expect(granted).toBe(asked);
  }
});

test('serves a hundred busy processes far below the limit, although their reports conflict', async () => {
  await using c = await cluster({ size: 1, delayMs: [3, 6] });
  const fleet = [];
  for (let at = 0; at < 100; at++) fleet.push(await c.run(rateLimit(await c.client(), 'mail', { limit: 100_000, perMs: 60_000 })));
  await c.run(Promise.all(fleet.map((limit) => limit.take())));
  const takes: Promise<void>[] = [];
  for (let round = 0; round < 15; round++) {
    takes.push(...fleet.map((limit) => limit.take(1, { timeoutMs: 200 })));
    for (const take of takes) take.catch(() => undefined);
    await c.advance(200);
  }
  await expect(Promise.all(takes)).resolves.toHaveLength(1_500);
});

test.each([10, 200])('gives no credit to new processes that race for a limit of %d', async (limit) => {
  await using c = await cluster({ size: 1, delayMs: [3, 6] });
  const options = { limit, perMs: 86_400_000, batch: limit };
  const script = async (): Promise<void> => {
    const client = await c.client();
    await (await rateLimit(client, 'mail', options)).take();
    c.crash(client);
  };
  await c.run(Promise.all(Array.from({ length: 8 }, script)));
  expect(takeAll(await c.run(rateLimit(await c.client(), 'mail', options)))).toBe(limit - 8);
});

test('serves an idle process beside greedy ones that keep the bucket in debt', async () => {
  await using c = await cluster({ size: 1 });
  const stop = new AbortController();
  const loops = [];
  for (let at = 0; at < 5; at++) {
    const limit = await c.run(rateLimit(await c.client(), 'mail', rate));
    const loop = async (): Promise<void> => {
      for (;;) await limit.take(1, { signal: stop.signal });
    };
    loops.push(loop().catch(() => undefined));
  }
  const idle = await c.run(rateLimit(await c.client(), 'mail', rate));
  for (let round = 0; round < 5; round++) {
    await c.advance(2_000);
    await expect(c.run(idle.take(1, { timeoutMs: 1_500 }))).resolves.toBeUndefined();
  }
  stop.abort();
  await Promise.all(loops);
});

test('lets tryTake have the rest of the batch while take waits for the store', async () => {
  await using c = await cluster({ size: 1 });
  const limit = await c.run(rateLimit(await c.client(), 'mail', rate));
  const taking = limit.take(3);
  expect(takeAll(limit)).toBe(7);
  await c.run(taking);
});

test.for([
  { offlineLimit: 0, ended: 'rate-limit-timeout' },
  { offlineLimit: 1, ended: undefined },
])('with the offlineLimit $offlineLimit, take of an idle process ends with $ended in an outage', async ({ offlineLimit, ended }) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const limit = await c.run(rateLimit(client, 'mail', { ...rate, offlineLimit }));
  c.isolate(client);
  expect(await c.run(limit.take(1, { timeoutMs: 5_000 }).catch(({ code }) => code))).toBe(ended);
});

test('never refuses a light user, writes once for half a batch, and calls nothing while idle', async () => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const limit = await c.run(rateLimit(await c.client({ middleware: [noting(calls)] }), 'mail', rate));
  for (let request = 0; request < 10; request++) {
    expect(limit.tryTake()).toBe(true);
    await c.advance(3_000);
  }
  expect(calls).toHaveLength(1 + 2 * 2);
});

test('calls nothing while exhausted, and serves waiters in order past one that gave up', async () => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const limit = await c.run(rateLimit(await c.client({ middleware: [noting(calls)] }), 'mail', { ...slow, perMs: 10_000 }));
  expect(takeAll(limit)).toBe(10);
  await c.advance(100);
  const before = calls.length;
  const order = [] as string[];
  const served = Promise.all([
    limit.take(9, { timeoutMs: 1_500 }).catch(({ code }) => order.push(code)),
    limit.take(3).then(() => order.push('three')),
    limit.take(1).then(() => order.push('one')),
  ]);
  await c.advance(1_200);
  expect([limit.tryTake(), calls.length]).toEqual([false, before]);
  await c.run(served);
  expect(order).toEqual(['rate-limit-timeout', 'three', 'one']);
});

test('lets a new process see that the bucket has drained', async () => {
  await using c = await cluster({ size: 1 });
  const options = { ...slow, perMs: 10_000 };
  const first = await c.client();
  takeAll(await c.run(rateLimit(first, 'mail', options)));
  await c.run(first.close());
  await c.advance(5_200);
  expect(takeAll(await c.run(rateLimit(await c.client(), 'mail', options)))).toBe(5);
});

test.each([
  [undefined, 0],
  [3, 3],
  [Number.POSITIVE_INFINITY, 1_000],
])('with the offlineLimit %s, allows %i while the store is down, warns and recovers', async (offlineLimit, allowed) => {
  using warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const limit = await c.run(rateLimit(client, 'mail', { ...rate, offlineLimit }));
  c.isolate(client);
  expect(takeAll(limit)).toBe(10);
  await c.advance(2_100);
  expect([limit.state.isSynced, takeAll(limit)]).toEqual([false, allowed]);
  c.heal();
  await c.until(() => limit.state.isSynced);
  expect([limit.tryTake(), warnings.codes()]).toEqual([true, ['CONCLAVE_RATE_LIMIT_OFFLINE']]);
});

test('tells both processes that disagree about the limit, and replaces a record written by hand', async () => {
  using warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  await c.run(client.put('conclave/rate-limit/1/mail/bucket', '{"used":"many"}'));
  const one = await c.run(rateLimit(client, 'mail', rate));
  expect(one.state.issues).toEqual([expect.stringContaining('is not a rate limit')]);
  const other = await c.run(rateLimit(await c.client(), 'mail', { ...rate, limit: 50 }));
  for (const limit of [one, other, one]) {
    takeAll(limit);
    await c.advance(100);
  }
  expect([one.state.issues, other.state.issues]).toEqual([
    [expect.stringContaining('another has 50 in 1000 ms')],
    [expect.stringContaining('another has 100 in 1000 ms')],
  ]);
  expect(warnings.codes()).toEqual(['CONCLAVE_RATE_LIMIT_DIFFERS']);
});

test('rejects waiting and later calls when the client closes', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const limit = await c.run(rateLimit(client, 'mail', slow));
  takeAll(limit);
  const waiting = limit.take();
  await c.run(client.close());
  await expect(waiting).rejects.toMatchObject({ code: 'client-closed' });
  expect(() => limit.tryTake()).toThrow('is closed');
});

test('refuses wrong arguments of a rate limit, and needs no client when fixed', async () => {
  for (const wrong of [{ limit: 0 }, { perMs: undefined }, { batch: 101 }, { offlineLimit: -1 }, { fixed: 'yes' }])
    await expect(rateLimit(undefined, 'a', { ...rate, fixed: true, ...wrong } as never)).rejects.toMatchObject({
      code: 'invalid-argument',
    });
  const open = await rateLimit(undefined, 'a', { ...rate, fixed: true });
  const full = await rateLimit(undefined, 'a', { ...rate, fixed: 'exhausted' });
  expect([takeAll(open), takeAll(full)]).toEqual([1_000, 0]);
  expect(() => open.tryTake(11)).toThrow('batch');
  await expect(full.take()).rejects.toMatchObject({ code: 'rate-limit-timeout' });
});

test.each([1, 3])('a strict limit is never exceeded in any period by %i processes with different clocks', async (processes) => {
  await using c = await cluster({ size: 1 });
  const times: number[] = [];
  const takeForAMinute = async (at: number): Promise<void> => {
    const client = await c.client();
    c.stepWall(client, 20_000 * at);
    const supplier = await rateLimit(client, 'supplier', { limit: 100, perMs: 6_000, strict: true });
    while (c.runtime.monotonic() < 60_000) {
      await supplier.take();
      times.push(c.runtime.monotonic());
    }
  };
  await c.run(() => Promise.all(Array.from({ length: processes }, (_, at) => takeForAMinute(at))), { deadlineMs: 600_000 });
  const most = Math.max(...times.map((from) => times.filter((time) => time >= from && time <= from + 6_000).length));
  expect(most).toBe(100);
  expect(times.length).toBeGreaterThan(750);
});

test('a strict limit counts the tokens of a process that has ended, and refuses what it cannot promise', async () => {
  await using c = await cluster({ size: 1 });
  const strict = { limit: 10, perMs: 60_000, strict: true };
  await c.run(async () => {
    const first = await rateLimit(await c.client(), 'supplier', strict);
    await first.take(10);
    await first.close();
    const client = await c.client();
    const second = await rateLimit(client, 'supplier', strict);
    await expect(second.take(1, { timeoutMs: 59_000 })).rejects.toMatchObject({ code: 'rate-limit-timeout' });
    await second.take(10, { timeoutMs: 5_000 });
    expect(() => second.tryTake()).toThrow('use take');
    await expect(rateLimit(client, 'supplier', { ...strict, offlineLimit: 1 })).rejects.toThrow('strict cannot be combined');
  });
});
