// Runs the patterns that users copy, as printed, with each fault at each of their calls. Asserts what the page promises.

import { once } from 'node:events';
import { lead, lock, schedule } from '@conclave/recipes';
import { queue, shards } from '@conclave/recipes/kit';
import { isConclaveError, prefix, put } from '@conclave/sdk';
import { describe, expect, test } from 'vitest';
import { type Fault, VirtualPage } from './virtual-page.ts';

const guide = (name: string): string => `docs/guides/${name}.md`;
const faults: readonly Fault[] = ['lost request', 'lost response', 'short outage', 'long outage', 'shutdown', 'shutdown in an outage'];
/** Number of calls that get each fault, in a pattern that never stops calling. */
const callsMax = 25;
/** Time after which every outage is over, and every lease of it has expired. */
const recoveryMs = 120_000;

type Scenario = (page: VirtualPage, fault: Fault | undefined) => Promise<void>;

function pattern(title: string, scenario: Scenario, more: readonly Fault[] = []): void {
  const run = async (fault: Fault | undefined, at: number): Promise<boolean> => {
    await using page = await VirtualPage.start(fault && { fault, at });
    try {
      await page.c.run(() => scenario(page, fault), { deadlineMs: 3_600_000 });
      await page.expectCleanEnd();
    } catch (cause) {
      throw new Error(`at call ${at}: ${String(cause)}`, { cause });
    }
    return page.isDisturbed;
  };
  describe(title, () => {
    test('without a fault', async () => expect(await run(undefined, 0)).toBe(false));
    test.for([...faults, ...more])('%s at each call', async (fault) => {
      let at = 1;
      while (at <= callsMax && (await run(fault, at))) at++;
      expect(at, 'the fault has hit a call').toBeGreaterThan(1);
    });
  });
}

/** Returns the result of a call, or the error of Conclave with which it has ended. */
const outcomeOf = <T>(call: Promise<T>) =>
  call.then(
    (value) => ({ value, error: undefined }),
    (error: unknown) => {
      if (!isConclaveError(error)) throw error;
      return { value: undefined, error };
    },
  );

const valuesBelow = async ({ other }: VirtualPage, start: string): Promise<Record<string, string>> =>
  Object.fromEntries((await other.list(prefix(start))).kvs.map(({ key, value }) => [key.slice(start.length), value]));

/** Lets the client's watches break, so that a pattern which only watches has calls to disturb. */
function reconnect(page: VirtualPage): void {
  page.arm();
  page.c.disconnect(page.client);
}

test.for([
  ['lost request', undefined],
  ['lost response', 'b'],
] as const)('the fault "%s" leaves the outcome of a write unknown, also after a silence', async ([fault, stored]) => {
  for (const silenceMs of [0, 60_000]) {
    await using page = await VirtualPage.start({ fault, at: 1 });
    await page.c.advance(silenceMs);
    page.arm();
    const { error } = await page.c.run(outcomeOf(page.client.put('a', 'b')));
    await page.c.advance(1_000);
    expect([error?.outcome, (await page.c.run(page.other.get('a')))?.value]).toEqual(['unknown', stored]);
  }
});

pattern('a cooldown sends at most one reminder', async (page) => {
  const { remind } = await page.run(guide('expiring-keys'), 'function remind', { takes: ['remind'], until: 'console.log' });
  page.arm();
  const answers = await Promise.all([0, 3, 1_000].map((ms) => page.sleep(ms).then(() => outcomeOf(remind('ada')))));
  const sent = answers.filter(({ value }) => value === 'sent').length;
  expect(sent).toBeLessThanOrEqual(1);
  if (answers.every(({ error }) => error === undefined)) expect(sent).toBe(1);
  await page.sleep(recoveryMs);
  expect(await valuesBelow(page, 'cart/')).toEqual({});
});

pattern('an idempotency key keeps a finished result', async (page, fault) => {
  const options = { takes: ['handleOnce'], until: 'console.log' };
  const { handleOnce } = await page.run(guide('expiring-keys'), 'function handleOnce', options);
  const second = await page.run(guide('expiring-keys'), 'function handleOnce', { ...options, given: { client: page.other } });
  let runs = 0;
  const work = (): Promise<string> => page.sleep(10).then(() => `order ${++runs}`);
  page.arm();
  let { value: answer } = await outcomeOf(handleOnce('req-7', work));
  if (runs === 1) expect(answer, 'the sender gets the result of finished work').toBe('order 1');
  // The sender repeats its request at another worker.
  while (answer === undefined) answer = await page.sleep(5_000).then(() => second['handleOnce']('req-7', work));
  expect([answer, runs]).toEqual(['order 1', 1]);
  // The page admits a second run if the result cannot be stored.
  if (fault === 'long outage' || page.isShutDown) return;
  await page.sleep(recoveryMs);
  expect(await second['handleOnce']('req-7', work)).toBe('order 1');
});

pattern('a counter in a window counts no failure twice, and expires', async (page) => {
  const { countFailure } = await page.run(guide('expiring-keys'), 'function countFailure', {
    takes: ['countFailure'],
    until: 'console.log',
  });
  page.arm();
  const answers = await Promise.all([0, 0, 100].map((ms) => page.sleep(ms).then(() => outcomeOf(countFailure('ada')))));
  const counts = answers.flatMap(({ value }) => value ?? []);
  const stored = Number((await page.other.get('cart/failures/ada'))?.version ?? 0);
  expect(new Set(counts).size).toBe(counts.length);
  expect(stored).toBeGreaterThanOrEqual(counts.length);
  expect(stored).toBeLessThanOrEqual(answers.filter(({ error }) => error?.outcome !== 'not-applied').length);
  await page.sleep(recoveryMs);
  expect(await valuesBelow(page, 'cart/')).toEqual({});
});

const startSettings = async (page: VirtualPage) =>
  (await page.run(guide('configuration'), "environment: 'prod'", { takes: ['settings'], until: 'await client.close' }))['settings'];

/** Makes three changes of a setting, of which the last undoes the others. */
async function changeAndUndo(page: VirtualPage, path: string, values: readonly string[]): Promise<void> {
  const key = `conclave/config/1/service/prod/cart/${path}`;
  for (const value of values) await page.other.put(key, value).then(() => page.sleep(300));
  await page.other.delete(key);
}

pattern('a pool follows its setting, and the old one is closed', async (page) => {
  const open = new Set<{ readonly host: string }>();
  let opens = 0;
  const openPool = async ({ host }: { host: string }) => {
    await page.sleep(host === 'far.example' ? 3_000 : 50);
    // A good host fails too, also at the start.
    if (host === 'bad.example' || opens++ % 2 === 0) throw new Error('no such host');
    const pool = { host, end: () => page.sleep(100).then(() => open.delete(pool)) };
    open.add(pool);
    return pool;
  };
  const taken = await page.run(guide('configuration'), 'openPool', {
    given: { settings: await startSettings(page), openPool },
    takes: ['pool'],
  });
  await page.sleep(1_000);
  reconnect(page);
  for (const hosts of [
    ['far.example', 'near.example'],
    ['bad.example', 'far.example'],
  ]) {
    await changeAndUndo(page, 'db.host', hosts);
    await page.sleep(recoveryMs);
    if (!page.isShutDown) expect([taken['pool'].host, open.size]).toEqual(['db.example', 1]);
  }
  page.stop();
  await page.sleep(recoveryMs);
  expect([...open]).toEqual([]);
});

test('an empty variable does not replace a string of the printed schema', async () => {
  await using page = await VirtualPage.start();
  process.env['DB_PASSWORD'] = '';
  await page.c.run(page.other.put('conclave/config/1/service/prod/cart/db.password', 'hunter2'));
  const settings = await page.c.run(startSettings(page)).finally(() => delete process.env['DB_PASSWORD']);
  expect(settings.value.db.password).toBe('hunter2');
  await expect(page.c.run(settings.write('db.host', '', { layer: 'service' }))).rejects.toMatchObject({ code: 'invalid-value' });
});

pattern('a poller follows its interval, never overlaps, and survives a failed poll', async (page) => {
  const starts: number[] = [];
  let running = 0;
  const pollOrders = async (): Promise<void> => {
    starts.push(page.c.runtime.monotonic());
    expect(++running).toBe(1);
    await Promise.all([page.sleep(400), outcomeOf(page.client.get('cart/orders'))]);
    running--;
    if (starts.length === 2) throw new Error('the poll has failed');
  };
  const given = { settings: await startSettings(page), pollOrders };
  page.arm();
  const { poller } = await page.run(guide('configuration'), 'exhaustMap(', { given, takes: ['poller'] });
  page.shutDown = () => Promise.all([poller.unsubscribe(), page.client.close()]);
  await changeAndUndo(page, 'pollMs', ['100', '200']);
  await page.sleep(2 * recoveryMs);
  expect(page.errors.map(String).filter((error) => !error.includes('the poll has failed'))).toEqual([]);
  if (!page.isShutDown) expect((starts.at(-1) as number) - (starts.at(-2) as number)).toBe(60_000);
});

pattern('a routing table ends with the routes of the store', async (page) => {
  const { routes } = await page.run(guide('watches'), 'auditTime(', { given: { prefix }, takes: ['routes'], until: 'await client.put' });
  let table: Map<string, string> | undefined;
  let failure: unknown;
  routes.subscribe({ next: (now: Map<string, string>) => (table = now), error: (error: unknown) => (failure = error) });
  await page.sleep(1_000);
  expect(table?.size).toBe(0);
  page.arm();
  for (const address of ['10.0.0.7', '10.0.0.8', '10.0.0.9', '10.0.0.7'])
    await page.other.put('cart/routes/eu', address).then(() => page.sleep(150));
  await page.sleep(recoveryMs);
  if (!page.isShutDown) expect([failure, table?.get('cart/routes/eu')]).toEqual([undefined, '10.0.0.7']);
});

pattern('a subscriber that pauses its watch goes on after a failed write', async (page) => {
  let inFlight = 0;
  const put = (key: string, value: string): Promise<unknown> => {
    expect(++inFlight).toBe(1);
    return page.client.put(key, value).finally(() => inFlight--);
  };
  await page.run(guide('watches'), '.pause()', { given: { prefix, client: { watch: page.client.watch.bind(page.client), put } } });
  await page.sleep(100);
  page.arm();
  await Promise.all([1, 2, 3].map((id) => page.other.put(`cart/payments/${id}`, 'paid')));
  await page.sleep(recoveryMs);
  if (page.isShutDown) return;
  expect(Object.keys(await valuesBelow(page, 'cart/receipts/')).length + page.errors.length).toBeGreaterThanOrEqual(3);
  page.disarm();
  await page.other.put('cart/payments/4', 'paid').then(() => page.sleep(1_000));
  expect(await valuesBelow(page, 'cart/receipts/')).toHaveProperty('4');
});

pattern(
  'a durable consumer makes its writes exactly once',
  async (page) => {
    const start = async (given: object) => {
      const options = { given: { prefix, ...given }, takes: ['consuming', 'controller'], until: 'for await' };
      const { consuming, controller } = await page.run(guide('watches'), 'client.consume(', options);
      return { ended: outcomeOf(consuming), controller };
    };
    const first = await start({});
    page.caller.signal.addEventListener('abort', () => first.controller.abort());
    page.arm();
    await page.sleep(100);
    const hasStarted = (await page.other.get('cart/billing/cursor')) !== undefined;
    for (const order of ['a pear', 'a plum', 'a pear']) await page.other.put('cart/orders/2', order);
    await page.sleep(recoveryMs);
    const isStopped = page.isShutDown || page.caller.signal.aborted;
    first.controller.abort();
    const { error } = await first.ended;
    if (!isStopped) expect(error).toBeUndefined();
    // The next process goes on. Its block writes the first order again.
    const next = await start({ client: page.other });
    await page.sleep(1_000);
    next.controller.abort();
    await next.ended;
    expect(await valuesBelow(page, 'cart/bills/')).toEqual({ 1: 'two apples', 2: 'a pear' });
    // Only a consumer that has not yet recorded its start may take several changes as one.
    const versions = hasStarted ? [3n] : [1n, 2n, 3n];
    expect(versions).toContain((await page.other.get('cart/bills/2'))?.version);
  },
  ['caller gives up'],
);

pattern(
  'every write through the policy ends, and is applied at most once',
  async (page) => {
    const { store } = await page.run(guide('connections'), 'circuitBreaker(', { takes: ['store'], until: 'await store.put' });
    page.arm();
    const write = (at: number) => outcomeOf(store.put(`app/orders/${at}`, 'paid', { signal: at < 40 ? page.caller.signal : undefined }));
    const writes = await Promise.all(Array.from({ length: 50 }, (_, at) => write(at)));
    await page.sleep(recoveryMs);
    const versions = new Map((await page.other.list(prefix('app/orders/'))).kvs.map(({ key, version }) => [key, version]));
    for (const [at, { error }] of writes.entries()) {
      const allowed = error === undefined ? [1n] : error.outcome === 'unknown' ? [undefined, 1n] : [undefined];
      expect(allowed).toContain(versions.get(`app/orders/${at}`));
    }
    page.disarm();
    if (!page.isShutDown) expect((await write(50)).error).toBeUndefined();
  },
  ['caller gives up'],
);

/** Expects that another process can lead, and then leaves the election again. */
async function expectFree(page: VirtualPage, name: string): Promise<void> {
  const stop = new AbortController();
  await lead(page.other, name, { signal: stop.signal }, async () => stop.abort());
}

pattern("the README's worker survives an outage, and ends at SIGTERM", async (page) => {
  page.arm();
  const worker = page.run('README.md', 'sending mail');
  await page.sleep(recoveryMs);
  const before = page.printed.length;
  await page.sleep(5_000);
  expect(page.printed.length > before).toBe(!page.isShutDown);
  page.stop();
  await worker;
  await expectFree(page, 'cart/mailer');
});

pattern('a leader with a health check goes on writing', async (page) => {
  await page.run(guide('elections'), "'cart/scheduler'");
  await page.sleep(1_000);
  page.arm();
  await page.run(guide('elections'), 'progressAt', { given: { lead, sleep: page.sleep } });
  await page.sleep(recoveryMs);
  const version = async (): Promise<bigint> => (await page.other.get('cart/exported'))?.version ?? 0n;
  const before = await version();
  await page.sleep(5_000);
  expect((await version()) > before).toBe(!page.isShutDown);
  page.stop();
  for (const name of ['cart/scheduler', 'cart/exporter']) await expectFree(page, name);
});

pattern("a leader's pipe waits for its running work, and ends at the shutdown", async (page) => {
  const counts = { begun: 0, ended: 0 };
  const sendMails = async (): Promise<void> => {
    counts.begun++;
    await page.sleep(1_500);
    counts.ended++;
  };
  page.arm();
  await page.run(guide('concepts'), 'exhaustMap', { given: { sendMails, connect: () => page.client }, until: 'setTimeout' });
  await page.sleep(recoveryMs);
  if (!page.isShutDown) expect(counts.begun).toBeGreaterThan(0);
  await page.client.drain({ timeoutMs: 5_000 }).catch(() => undefined);
  expect(counts.ended).toBe(counts.begun);
  page.stop();
  await expectFree(page, 'cart/mailer');
});

pattern('a migration that was recorded does not run again', async (page) => {
  page.arm();
  const first = await outcomeOf(page.run(guide('jobs'), 'keepSeconds: Infinity', { takes: ['ran'] }));
  const runs = (): number => page.printed.filter((line) => line.startsWith('adds a column')).length;
  const runsOfFirst = runs();
  const second = await page.run(guide('jobs'), 'keepSeconds: Infinity', { given: { client: page.other }, takes: ['ran'] });
  if (first.error === undefined) expect([first.value?.['ran'], second['ran']]).toEqual([true, false]);
  expect(runsOfFirst).toBeLessThanOrEqual(1);
  expect(runs()).toBe(runsOfFirst + Number(second['ran']));
  expect(runs()).toBeGreaterThanOrEqual(1);
});

pattern('schedules follow their keys, run no time twice, and leave nothing behind', async (page) => {
  const start = (given: object) => page.run(guide('jobs'), 'function follow', { given: { schedule, ...given }, until: 'await client.put' });
  const jobKeys = async (): Promise<string[]> => Object.keys(await valuesBelow(page, 'conclave/'));
  const write = (name: string, value: string) => page.other.put(`cart/digests/${name}`, value).then(() => page.sleep(2_500));
  await start({});
  await start({ client: page.other });
  page.arm();
  await write('ada', '*/2 * * * * *');
  await page.other.delete('cart/digests/ada');
  await write('bob', '*/2 * * * * *');
  await write('bob', 'no pattern');
  await page.other.delete('cart/digests/bob');
  await write('ada', '*/20 * * * * *');
  await page.sleep(recoveryMs);
  expect((await jobKeys()).filter((key) => key.includes('bob'))).toEqual([]);
  const before = page.printed.length;
  await page.sleep(40_000);
  expect(page.printed.length - before).toBe(2);
  await page.other.delete('cart/digests/ada');
  await page.sleep(recoveryMs);
  expect(await jobKeys()).toEqual([]);
  // A run whose end could not be recorded is repeated, as the page says.
  expect(page.printed.length - new Set(page.printed).size).toBeLessThanOrEqual(Number(page.isDisturbed));
});

pattern('a message reaches every peer, also after a compaction', async (page) => {
  const start = (given: object) => page.run(guide('watches'), 'function evict', { given, takes: ['cache', 'evict'], until: 'await evict' });
  const [own, peer] = [await start({}), await start({ client: page.other })];
  await page.sleep(1_000);
  for (const { cache } of [own, peer]) for (const id of ['a', 'b', 'c', 'kept']) cache.set(id, 'old');
  reconnect(page);
  const sent = outcomeOf(own['evict']('a'));
  await peer['evict']('b');
  await peer['evict']('c');
  await page.sleep(3_000);
  await page.other.compact((await page.other.put('cart/other', '')).revision);
  await page.sleep(recoveryMs);
  if (page.isShutDown) return;
  expect((await sent).error).toBeUndefined();
  expect([...peer['cache'].keys()]).toEqual(['kept']);
  expect([...own['cache'].keys()].filter((id) => id !== 'kept')).toEqual([]);
});

pattern('a guarded write under a lock succeeds or rejects, and the lock becomes free', async (page) => {
  page.arm();
  const { error } = await outcomeOf(page.run(guide('locks'), 'The guard prevents', { until: 'await client.close' }));
  await lock(page.other, 'cart/accounts/42', () => {});
  await page.sleep(recoveryMs);
  const balance = (await page.other.get('cart/balances/42'))?.value;
  if (error === undefined) expect([balance, page.printed]).toEqual(['100', ['true']]);
  expect(await valuesBelow(page, 'cart/accounts/')).toEqual({});
});

pattern('a checkout pays only under its first reservation, and frees the order', async (page, fault) => {
  const given = { lock, put };
  page.arm();
  const { error } = await page.run(guide('locks'), 'async function pay', { given }).then(
    () => ({ error: undefined }),
    (caught: unknown) => ({ error: caught }),
  );
  const { token } = await lock(page.other, 'cart/orders/42', { owner: 'checkout-8', ttlSeconds: 600, timeoutMs: 2 * recoveryMs });
  await page.sleep(recoveryMs);
  const payment = await page.other.get('cart/payments/42');
  if (error === undefined) expect(payment?.value).toBe('checkout-7');
  if (fault === undefined) expect(error).toBeUndefined();
  expect(payment?.modRevision ?? 0n).toBeLessThan(token);
  expect(Object.values(await valuesBelow(page, 'cart/orders/'))).toEqual([expect.stringContaining('checkout-8')]);
});

pattern('a queue runs its item at least once', async (page) => {
  await page.run(guide('kit'), 'mails.consume(', { until: '// Any process' });
  const mails = await queue(page.other, 'cart/mails');
  await page.sleep(1_000);
  page.arm();
  await mails.add('ada@example.com');
  await page.sleep(recoveryMs);
  if (page.isShutDown) await page.run(guide('kit'), 'mails.consume(', { given: { client: page.other }, until: '// Any process' });
  await page.sleep(recoveryMs);
  expect(page.printed).toContainEqual(expect.stringContaining('ada@example.com'));
  expect(JSON.stringify(await valuesBelow(page, 'conclave/queue/'))).not.toContain('ada@example.com');
});

pattern('a shard saves its progress before it moves', async (page, fault) => {
  await page.run(guide('kit'), 'cart/progress/', { given: { shards, once } });
  await page.sleep(10_000);
  page.arm();
  await outcomeOf(page.client.drain({ timeoutMs: 20_000 }));
  if (fault === undefined || fault.startsWith('lost')) expect(await valuesBelow(page, 'cart/progress/')).toEqual({ acme: 'row 1200' });
});
