import { type QueueBody, type QueueConsumeOptions, type QueueItem, queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, type Middleware, type Namespace, prefix, put } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

const root = 'conclave/queue/1/mails/';
const empty = { waiting: 0, delayed: 0, running: 0, dead: 0 };
const numbers = (length: number): number[] => Array.from({ length }, (_, at) => at);
const wait = (client: Namespace, ms: number): Promise<void> => new Promise((resolve) => client.runtime.timer(ms, resolve));
const aborted = ({ signal }: QueueItem<unknown>): Promise<void> =>
  new Promise((resolve) => signal.addEventListener('abort', () => resolve()));
const fail = (): never => {
  throw new Error('no smtp://app:hunter2@mail');
};

describe('in virtual time', () => {
  let c: TestCluster;
  let warnings: ReturnType<typeof captureWarnings>;
  let client: Client;
  let began: QueueItem<unknown>[];
  let calls: number;

  const counting: Middleware = (call, next) => {
    if (call.service.endsWith('KV')) calls++;
    next();
  };
  const open = async (options = {}) => await queue<unknown>(client, 'mails', options);
  const add = async (value: unknown, options = {}) => await c.run((await open()).add(value, options));
  const counts = async () => await c.run((await open()).counts());
  const drained = (dead = 0) => c.until(async () => Object.values(await (await open()).counts()).join() === `0,0,0,${dead}`);
  const values = () => began.map(({ value }) => value);

  async function join(body: QueueBody<unknown> = () => undefined, options: QueueConsumeOptions = {}) {
    const own = await c.client({ middleware: [counting] });
    const noting: QueueBody<unknown> = (item) => began.push(item) && body(item);
    return { own, consumer: await c.run((await queue<unknown>(own, 'mails')).consume(options, noting)) };
  }

  beforeEach(async () => {
    [warnings, began, calls] = [captureWarnings(), [], 0];
    c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000, bcryptCost: 4 });
    client = await c.client();
  });

  afterEach(async () => {
    await c.close();
    warnings[Symbol.dispose]();
  });

  describe.each([false, true])('with fixed: %s', (fixed) => {
    test('hands out by priority, then by arrival, and a delayed item at its time', async () => {
      const mails = await open({ fixed });
      const startedAt = c.runtime.monotonic();
      await c.run(mails.add('late', { delayMs: 200_000, priority: 9 }));
      for (const [id, priority] of Object.entries({ z: 0, y: 5, x: 0, w: 5, v: 9 })) await c.run(mails.add(id, { id, priority }));
      expect(await c.run(mails.counts())).toEqual({ ...empty, waiting: 5, delayed: 1 });
      const consumer = await c.run(mails.consume((item) => began.push(item)));
      await c.until(() => began.length === 6, { deadlineMs: 300_000 });
      expect(values()).toEqual(['v', 'y', 'w', 'z', 'x', 'late']);
      expect((c.runtime.monotonic() - startedAt) / 1_000).toBeCloseTo(200, 0);
      await c.run(consumer.close());
      expect([await c.run(mails.counts()), warnings.codes()]).toEqual([empty, []]);
    });

    test('an urgent item that falls due while the consumer is busy goes first', async () => {
      const mails = await open({ fixed });
      await c.run(mails.add('busy'));
      await c.run(mails.consume((item) => began.push(item) && wait(client, 5_000)));
      await c.run(mails.add('urgent', { priority: 9, delayMs: 1_000 }));
      await c.run(mails.add('plain'));
      await c.advance(16_000);
      expect(values()).toEqual(['busy', 'urgent', 'plain']);
    });

    test('retries with growing waits, then keeps a dead letter, which counts towards the limit', async () => {
      const mails = await open({ fixed, maxItems: 1 });
      const times: number[] = [];
      await c.run(mails.consume({ maxAttempts: 4, retryDelayMs: 1_000 }, () => times.push(c.runtime.monotonic()) && fail()));
      expect(await c.run(mails.add(1, { id: 'a/b' }))).toEqual({ id: 'a/b', isNew: true });
      await c.advance(20_000);
      const shares = times.slice(1).map((time, at) => (time - (times[at] ?? 0)) / (1_000 * 2 ** at));
      expect(shares.map((share) => share >= 0.5 && share < 1.1)).toEqual([true, true, true]);
      expect([await c.run(mails.counts()), warnings.codes()]).toEqual([{ ...empty, dead: 1 }, ['CONCLAVE_QUEUE_DEAD_LETTER']]);
      expect(await c.run(mails.add(2, { id: 'a/b' }))).toEqual({ id: 'a/b', isNew: false, state: 'dead' });
      const full = { code: 'queue-full', outcome: 'not-applied', message: expect.stringContaining('dead letters (1)') };
      await expect(c.run(mails.add(2))).rejects.toMatchObject(full);
    });

    test('repeats an item as often as the option retries says', async () => {
      const mails = await open({ fixed });
      await c.run(mails.add(1, { deadlineMs: 5_000 }));
      await c.run(mails.consume({ retries: 1, timeoutMs: 0 }, (item) => began.push(item) && fail()));
      await c.advance(5_000);
      expect(began.map(({ attempt }) => attempt)).toEqual([1, 2]);
      expect(await c.run(mails.counts({ timeoutMs: 5_000 }))).toEqual({ ...empty, dead: 1 });
    });

    test('runs as many bodies as the concurrency allows, and close waits for them', async () => {
      const mails = await open({ fixed });
      for (const value of numbers(25)) await c.run(mails.add(value));
      const consumer = await c.run(mails.consume({ concurrency: 20 }, () => wait(client, 5_000)));
      await c.advance(1_000);
      expect(consumer.state).toEqual({ isSynced: true, issues: [], running: 20 });
      await c.run(consumer.close());
      expect([await c.run(mails.counts()), consumer.state.running]).toEqual([{ ...empty, waiting: 5 }, 0]);
    });
  });

  test('producers that add at the same time never exceed the limit', async () => {
    const producers = await Promise.all(numbers(3).map(async () => await queue(await c.client(), 'mails', { maxItems: 10 })));
    const results = await c.run(Promise.allSettled(producers.flatMap((mails) => numbers(8).map((value) => mails.add(value)))));
    expect([results.filter(({ status }) => status === 'fulfilled').length, (await counts()).waiting]).toEqual([10, 10]);
  });

  test('an add whose response is lost does not add again, although the item is done by then', async () => {
    await join();
    let isArmed = false;
    const cutting: Middleware = (call, next) => {
      if (isArmed && call.method === 'Txn' && !call.isRepeatable) {
        isArmed = false;
        // The request takes 1 ms to arrive.
        c.runtime.timer(1.5, () => c.isolate(producer));
      }
      next();
    };
    const producer = await c.client({ middleware: [cutting] });
    isArmed = true;
    const adding = (await queue(producer, 'mails')).add('once', { timeoutMs: 30_000 });
    let isAnswered = false;
    void adding.then(() => {
      isAnswered = true;
    });
    await c.until(() => began.length === 1);
    await drained();
    expect(isAnswered).toBe(false);
    c.disconnect(producer);
    c.heal();
    expect((await c.run(adding)).isNew).toBe(true);
    await c.advance(1_000);
    expect(values()).toEqual(['once']);
  });

  test('a crash counts as an attempt, so an item that kills its consumers becomes a dead letter', async () => {
    const options = { maxAttempts: 2, ttlSeconds: 8 };
    for (const _ of numbers(3)) {
      const { own } = await join(() => new Promise(() => c.crash(own)), options);
    }
    await add('poison');
    await drained(1);
    const { deadLetters } = await c.run(operations(client).queues.get('mails'));
    expect(began.map(({ attempt }) => attempt)).toEqual([1, 2]);
    expect(deadLetters).toMatchObject([{ attempts: 2, error: 'the consumer died, or lost its lease', value: '"poison"' }]);
  });

  test('a consumer that is cut off is told before another gets its item, its guard fails, and it comes back', async () => {
    const { own, consumer } = await join(aborted);
    await add(1);
    await c.until(() => began.length === 1);
    const first = began[0] as QueueItem<unknown>;
    const guarded = async () => (await c.run(client.txn().if(first.guard).then(put('sent', '1')).commit())).succeeded;
    expect(await guarded()).toBe(true);
    const reasons: unknown[] = [];
    await join(() => reasons.push(first.signal.reason));
    c.isolate(own);
    await c.advance(60_000);
    expect(reasons).toMatchObject([{ code: 'claim-lost' }]);
    expect([began[1]?.attempt, (began[1]?.token ?? 0n) > first.token, await guarded()]).toEqual([2, true, false]);
    expect(consumer.state).toMatchObject({ isSynced: false, issues: [{ code: expect.any(String) }] });
    expect(warnings.codes()).toEqual(expect.arrayContaining(['CONCLAVE_QUEUE_INTERRUPTED', 'CONCLAVE_QUEUE_STALLED']));
    c.heal();
    await c.until(() => consumer.state.isSynced);
  });

  test('a consumer whose key is deleted loses its item, and registers again', async () => {
    await join((item) => item.attempt === 1 && aborted(item));
    await add(1);
    await c.until(() => began.length === 1);
    await c.run(client.delete(prefix(`${root}consumers/`)));
    await drained();
    expect(began.map(({ signal }) => signal.reason?.code)).toEqual(['claim-lost', undefined]);
  });

  test('a body that passes its time limit has failed, even if it returns', async () => {
    await join(aborted, { timeLimitMs: 500, maxAttempts: 1 });
    await add(1);
    await drained(1);
    expect(began[0]?.signal.reason).toMatchObject({ code: 'item-timeout' });
    expect(warnings.codes()).toContain('CONCLAVE_QUEUE_TIMED_OUT');
  });

  test('a closing client hands its items back without using up an attempt, and leaves no key', async () => {
    const { own } = await join(aborted, { maxAttempts: 1 });
    await add(1);
    await c.until(() => began.length === 1);
    await c.run(own.close());
    for (const part of ['claims/', 'consumers/']) expect((await c.run(client.list(prefix(root + part)))).kvs).toEqual([]);
    await join(undefined, { maxAttempts: 1 });
    await drained();
    expect([began.map(({ attempt }) => attempt), warnings.codes()]).toEqual([[1, 1], []]);
  });

  test('a start without the store fails, unless it is lazy, and a signal closes the consumer', async () => {
    const mails = await open();
    const stop = new AbortController();
    c.isolate(client);
    await expect(c.run(mails.consume(fail, { timeoutMs: 1_000 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
    await expect(c.run(mails.consume(fail))).rejects.toMatchObject({ code: expect.stringMatching(/unavailable|deadline/) });
    await expect(c.run(mails.consume(fail, { signal: AbortSignal.abort() }))).rejects.toMatchObject({ code: 'cancelled' });
    const consumer = await c.run(mails.consume(fail, { lazy: true, signal: stop.signal }));
    c.heal();
    await c.until(() => consumer.state.isSynced);
    stop.abort();
    await c.until(async () => (await client.list(prefix(root))).count === 0);
  });

  test('needs only its prefix, and a consumer that is refused says so and goes on afterwards', async () => {
    const permit = (admin: Client, type: 'read' | 'readwrite') => admin.roles.grantPermission('mailer', { type, target: prefix(root) });
    await c.run(async () => {
      await client.roles.add('mailer');
      await permit(client, 'readwrite');
      for (const username of ['root', 'mailer']) {
        await client.users.add(username, { password: 'secret' });
        await client.users.grantRole(username, username);
      }
      await client.auth.enable();
    });
    const login = (username: string) => c.client({ credentials: { username, password: 'secret' } });
    const admin = await login('root');
    const own = await login('mailer');
    await expect(c.run((await queue(own, 'other')).consume(fail))).rejects.toMatchObject({ code: 'permission-denied' });
    const mails = await queue(own, 'mails');
    const consumer = await c.run(mails.consume((item) => began.push(item) && wait(own, 1_000)));
    await c.run(mails.add(1));
    await c.until(() => began.length === 1);
    await c.run(permit(admin, 'read'));
    await c.advance(2_000);
    expect([consumer.state.issues[0]?.code, warnings.codes()]).toEqual(['permission-denied', ['CONCLAVE_QUEUE_STALLED']]);
    await c.run(permit(admin, 'readwrite'));
    await c.until(() => consumer.state.isSynced);
    expect([began.length, await c.run(mails.counts())]).toEqual([1, empty]);
    expect((await c.run(operations(own).queues.list())).queues).toMatchObject([{ name: 'mails' }]);
  });

  test.each([0, 1])('a refused consumer that holds %i items leaves the line to the others', async (held) => {
    let isRefusing = false;
    const refusing: Middleware = ({ method }, next) => (isRefusing && method === 'Txn' ? fail() : next());
    const refused = await queue(await c.client({ middleware: [refusing] }), 'mails');
    await c.run(refused.consume({ concurrency: 2 }, aborted));
    if (held > 0) await add('held');
    await c.advance(1_000);
    await join();
    isRefusing = true;
    await add('new');
    await c.advance(held > 0 ? 30_000 : 1_000);
    expect(values()).toContain('new');
    expect(warnings.codes()).toContain('CONCLAVE_QUEUE_STALLED');
  });

  test('an idle consumer closes in an outage without waiting for its lease', async () => {
    const { own, consumer } = await join(undefined, { ttlSeconds: 3_600 });
    await add(1, { delayMs: 2_000 });
    await c.advance(1_000);
    c.isolate(own);
    await c.advance(2_000);
    await c.run(consumer.close(), { deadlineMs: 120_000 });
    expect(consumer.state).toEqual({ isSynced: false, issues: [], running: 0 });
  });

  test('the timeout of an add covers its wait for other adds', async () => {
    const mails = await open();
    c.isolate(client);
    const others = Promise.allSettled(numbers(32).map((value) => mails.add(value)));
    const startedAt = c.runtime.monotonic();
    await expect(c.run(mails.add(1, { timeoutMs: 100 }))).rejects.toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
    expect(c.runtime.monotonic() - startedAt).toBeLessThan(200);
    await c.run(others);
  });

  test('adds that overlap share one read and one count', async () => {
    await add('first');
    const mails = await queue(await c.client({ middleware: [counting] }), 'mails');
    await c.run(Promise.all(numbers(20).map((value) => mails.add(value))));
    expect(calls).toBe(20 + 2);
  });

  test('the doctor reports an item that waits long for busy consumers, and does not count its delay', async () => {
    const codes = async () => (await c.run(operations(client).doctor.check())).findings.filter(({ area }) => area === 'queues');
    await join(aborted, { ttlSeconds: 600 });
    const mails = await open();
    await c.run(Promise.all(numbers(2).map((value) => mails.add(value, { delayMs: 310_000 }))));
    await c.advance(320_000);
    expect(await codes()).toEqual([]);
    await c.advance(300_000);
    expect(await codes()).toMatchObject([{ code: 'queue-slow' }]);
  });

  test('a purge that fails halfway says how far it came', async () => {
    const mails = await open();
    await c.run(Promise.all(numbers(70).map((value) => mails.add(value))));
    const stop = new AbortController();
    const stopping = client.watch(prefix(`${root}values/`)).subscribe(() => c.runtime.timer(0.5, () => stop.abort()));
    await c.advance(100);
    const purging = operations(client).queues.purge('mails', { signal: stop.signal });
    await expect(c.run(purging)).rejects.toMatchObject({ outcome: 'unknown', message: expect.stringContaining('after 64 items') });
    stopping.unsubscribe();
  });

  test('items without a consumer reach the producer and the doctor', async () => {
    await add(1);
    await c.advance(31_000);
    const { findings } = await c.run(operations(client).doctor.check());
    expect(warnings.codes()).toEqual(['CONCLAVE_QUEUE_NO_CONSUMER']);
    expect(findings.filter(({ area }) => area === 'queues')).toMatchObject([
      { code: 'queue-unattended', command: 'conclave queues mails' },
    ]);
  });

  test('a consumer that comes and goes between two adds restarts the time until the warning', async () => {
    const mails = await open();
    await c.run(mails.add(1));
    const { consumer } = await join();
    await drained();
    await c.run(consumer.close());
    await c.advance(20_000);
    await c.run(mails.add(2));
    await c.advance(25_000);
    expect(warnings.codes()).toEqual([]);
    await c.advance(20_000);
    expect(warnings.codes()).toEqual(['CONCLAVE_QUEUE_NO_CONSUMER']);
  });

  test('records written by hand become dead letters, and stop nothing', async () => {
    await add('first');
    const junk = ['waiting/0/000000000000000.00/a', 'waiting/later/0/b', 'claims/nobody/0', 'consumers/nobody', 'tails/x'];
    for (const key of junk) await c.run(client.put(root + key, key.startsWith('consumers') ? '{"wants":9}' : 'not JSON'));
    await join();
    await add('second');
    await drained(3);
    expect(values()).toEqual(['first', 'second']);
  });

  test('goes on after a compaction, and after all its keys were deleted', async () => {
    const { own } = await join();
    c.isolate(own);
    await add(1);
    await add(2);
    await c.compact();
    c.disconnect(own);
    c.heal();
    await drained();
    await c.run(client.delete(prefix(root)));
    await add(3);
    await drained();
    expect(values()).toEqual([1, 2, 3]);
  });

  test('keeps the order in a backlog that is longer than a consumer looks ahead', async () => {
    const mails = await open();
    await c.run(async () => {
      for (const value of numbers(900)) await mails.add(value);
    });
    // Leaves a gap that is wider than a window.
    const { kvs } = await c.run(client.list(prefix(`${root}waiting/0/`), { keysOnly: true }));
    await c.run(client.delete({ kind: 'range', start: kvs[60]?.keyBytes as Uint8Array, end: kvs[850]?.keyBytes }));
    await join(undefined, { concurrency: 4 });
    await drained();
    expect(values()).toEqual(numbers(900).filter((value) => value < 60 || value >= 850));
  });

  test('an add takes two calls, and idle consumers make none', async () => {
    const mails = await queue(await c.client({ middleware: [counting] }), 'mails');
    for (const _ of numbers(3)) await join();
    for (const value of numbers(2)) await c.run(mails.add(value));
    await c.advance(130_000);
    calls = 0;
    await c.run(mails.add(1, { delayMs: 3_600_000 }));
    await c.advance(130_000);
    // The first in line reads the item, and a minute later its time.
    expect(calls).toBe(2 + 2);
    await c.advance(300_000);
    expect(calls).toBe(4);
  });

  test.each([1, 12])(
    '%i consumers make at most three calls for an item of a backlog, and five for one that they wait for',
    async (size) => {
      const mails = await open();
      await c.run(Promise.all(numbers(150).map((value) => mails.add(value))));
      const joining = numbers(size).map(async () => {
        const own = await c.client({ middleware: [counting] });
        return await queue<unknown>(own, 'mails');
      });
      const consumers = await Promise.all(joining);
      await c.run(Promise.all(consumers.map((one) => one.consume((item) => began.push(item) && wait(client, 20)))));
      await drained();
      expect(calls / 150).toBeLessThan(3);
      calls = 0;
      for (const value of numbers(20)) {
        await c.run(mails.add(value));
        await c.advance(100);
      }
      expect([began.length, calls / 20 <= 5]).toEqual([170, true]);
    },
  );

  test('an operator retries, discards and purges, with entries in the journal', async () => {
    const ops = operations(client, { by: 'ada' });
    const { consumer } = await join(fail, { maxAttempts: 1, concurrency: 16 });
    const mails = await open();
    await c.run(Promise.all(numbers(70).map((value) => mails.add(value, { id: `m/${value}` }))));
    await drained(70);
    await c.run(consumer.close());
    const { deadLetters } = await c.run(ops.queues.get('mails'));
    expect([deadLetters.length, deadLetters[0]]).toMatchObject([50, { id: 'm/0', value: '0', error: 'Error: no smtp://app:***@mail' }]);
    await expect(ops.queues.discard('mails', ['m/0'] as never)).rejects.toMatchObject({ code: 'invalid-argument' });
    expect(await c.run(ops.queues.discard('mails', { ids: [] }))).toEqual({ revision: '0', count: 0 });
    expect((await c.run(ops.queues.discard('mails', { ids: ['m/0', 'none'] }))).count).toBe(1);
    expect((await c.run(ops.queues.retry('mails', { reason: 'mended' }))).count).toBe(69);
    expect(await counts()).toEqual({ ...empty, waiting: 69 });
    await add('more');
    expect((await c.run(ops.queues.purge('mails'))).count).toBe(70);
    expect([await counts(), (await c.run(client.list(prefix(`${root}values/`)))).count]).toEqual([empty, 0]);
    expect((await c.run(ops.changes.list({ recordedOnly: true }))).changes).toMatchObject([
      { kind: 'queue', subject: 'mails', action: 'purge', by: 'ada' },
      { action: 'retry', reason: 'mended' },
      { action: 'discard' },
    ]);
  });

  test('the list has each queue once, whatever the names, and its feed follows', async () => {
    const names = ['a', 'a-b', 'a/b', 'a0'];
    await c.run(client.put('conclave/queue/1/junk', ''));
    for (const name of names) await c.run((await queue(client, name)).add(1));
    const seen: string[] = [];
    const feed = operations(client).queues.watch();
    const subscription = feed.subscribe(({ queues }) => seen.push(queues.map(({ name, waiting }) => `${name} ${waiting}`).join()));
    await c.until(() => seen.length === 1);
    for (const value of numbers(3)) await c.run((await queue(client, 'a')).add(value));
    await c.advance(2_000);
    subscription.unsubscribe();
    expect([seen[0], seen.at(-1)]).toEqual(['a 1,a-b 1,a/b 1,a0 1', 'a 4,a-b 1,a/b 1,a0 1']);
  });

  test.each([false, true])('tells the state of the item that has the id, with fixed: %s', (fixed) =>
    c.run(async () => {
      const mails = await open({ fixed });
      const again = async () => (await mails.add(2, { id: 'a' })).state;
      await mails.add(1, { id: 'a' });
      expect(await again()).toBe('waiting');
      await mails.consume({ maxAttempts: 1 }, () => wait(client, 1_000).then(fail));
      await c.advance(500);
      expect(await again()).toBe('running');
      await c.advance(1_000);
      expect(await again()).toBe('dead');
    }),
  );

  test.each([2, 5])('finishes the neighbours of an item that kills its process, with %i attempts', async (maxAttempts) => {
    const done: unknown[] = [];
    for (const value of ['a', 'poison', 'b', 'c']) await add(value);
    for (let start = 0; start < 10 && done.length + (await counts()).dead < 4; start++) {
      let isCrashing = false;
      const { own } = await join(
        async ({ value }) => {
          isCrashing ||= value === 'poison';
          await wait(client, 20_000);
          if (!isCrashing) done.push(value);
        },
        { concurrency: 4, maxAttempts, ttlSeconds: 2, retryDelayMs: 0 },
      );
      await c.until(async () => isCrashing || done.length + (await (await open()).counts()).dead === 4, { deadlineMs: 600_000 });
      await c.advance(200);
      if (isCrashing) c.crash(own);
      await c.advance(4_000);
    }
    expect(done).toEqual(expect.arrayContaining(['a', 'b', 'c']));
    expect(await counts()).toMatchObject({ dead: 1 });
  });

  test('hands out a delayed item on time after the clock of the consumer was corrected', async () => {
    const own = await c.client();
    c.stepWall(own, -3_600_000);
    await c.run((await queue<unknown>(own, 'mails')).consume({ ttlSeconds: 600 }, (item) => began.push(item)));
    await add(1, { delayMs: 600_000 });
    await c.advance(120_000);
    c.stepWall(own, 3_600_000);
    await c.advance(500_000);
    expect(values()).toEqual([1]);
  });

  test('puts at most 128 marks of adds on one lease', async () => {
    const mails = await open();
    await c.run(Promise.all(numbers(300).map((value) => mails.add(value))));
    const { kvs } = await c.run(client.list(prefix(`${root}conclave/once/`)));
    expect(new Set(kvs.map(({ lease }) => lease)).size).toBe(3);
  });

  test('records why an item has failed', async () => {
    await add(1);
    await join(() => Promise.reject({ message: 'card declined', cause: new Error('no funds') }), { maxAttempts: 1 });
    await drained(1);
    const { deadLetters } = await c.run(operations(client).queues.get('mails'));
    expect(deadLetters[0]?.error).toBe('card declined: no funds');
  });

  test('refuses wrong arguments before it sends anything', async () => {
    const own = await c.client({ middleware: [counting] });
    const mails = await queue<unknown>(own, 'mails');
    const wrong = [
      () => queue(undefined, 'mails'),
      () => queue(own, ''),
      ...[{ maxItems: 0 }, { fixed: 1 }].map((options) => () => queue(own, 'mails', options as never)),
      ...[undefined, 1n, 'x'.repeat(65_536)].map((value) => () => mails.add(value)),
      ...[{ priority: 10 }, { delayMs: -1 }, { id: '' }, { id: 7 }, 5].map((options) => () => mails.add(1, options as never)),
      ...[{ at: 5 }, { at: new Date(Number.NaN) }, { at: new Date(), delayMs: 0 }, { replace: true }].map(
        (options) => () => mails.add(1, options as never),
      ),
      ...[{ at: new Date('+010000-01-01') }, { delayMs: Number.POSITIVE_INFINITY }].map((options) => () => mails.add(1, options)),
      ...['', 7, undefined, { id: 'a' }].map((id) => () => mails.remove(id as never)),
      () => mails.remove('a', { force: true } as never),
      ...[{ concurrency: 0 }, { maxAttempts: 1.5 }, { timeLimitMs: 0 }, { retries: 2, maxAttempts: 2 }].map(
        (options) => () => mails.consume(fail, options as never),
      ),
      () => mails.consume({}, undefined as never),
    ];
    for (const call of wrong) await expect(call(), String(call)).rejects.toMatchObject({ code: 'invalid-argument' });
    expect(calls).toBe(0);
  });
});

test('a fixed queue works without a client', async () => {
  const mails = await queue<string>(undefined, 'mails', { fixed: true });
  const seen: string[] = [];
  await using _ = await mails.consume(({ value }) => seen.push(value));
  await mails.add('ada');
  await expect.poll(() => seen, { timeout: 60_000 }).toEqual(['ada']);
});

onEveryTarget('a queue in a namespace', (target) => {
  test('takes full batches of items, retries them, and lets their guards write', async () => {
    const client = await target.connect({ namespace: target.space, log: false });
    const mails = await queue<number>(client, 'mails');
    await Promise.all(numbers(60).map((value) => mails.add(value, { priority: value % 10, delayMs: value % 3 })));
    await using _ = await mails.consume({ concurrency: 40, retryDelayMs: 1, ttlSeconds: 60 }, async ({ value, attempt, guard }) => {
      if (attempt === 1) fail();
      await client
        .txn()
        .if(guard)
        .then(put(`sent/${value}`, ''))
        .commit();
    });
    await expect.poll(() => mails.counts(), { timeout: 60_000 }).toEqual(empty);
    expect((await client.list(prefix('sent/'))).count).toBe(60);
    expect((await operations(client).queues.list()).queues).toMatchObject([{ name: 'mails', consumers: [{ concurrency: 40 }] }]);
  });
});
