import { type QueueItem, queue } from '@conclave/recipes/kit';
import { type Client, type Middleware, prefix, put } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

const root = 'conclave/queue/1/mails/';
const empty = { waiting: 0, delayed: 0, running: 0, dead: 0 };
const replacing = { id: 'a', replace: true };
const fail = (): never => {
  throw new Error('no smtp');
};

describe('in virtual time', () => {
  let c: TestCluster;
  let warnings: ReturnType<typeof captureWarnings>;
  let client: Client;
  let startedAt: number;
  /** Attempts that have begun, with the whole seconds since the start of the test. */
  let began: { value: unknown; attempt: number; priority: number; second: number }[];

  const open = (options = {}) => queue<unknown>(client, 'mails', options);
  const wait = (ms: number): Promise<void> => new Promise((resolve) => client.runtime.timer(ms, resolve));
  const values = () => began.map(({ value }) => value);
  const note = ({ value, attempt, priority }: QueueItem<unknown>): void =>
    void began.push({ value, attempt, priority, second: Math.floor((client.runtime.monotonic() - startedAt) / 1_000) });
  /** Returns a body that takes 10 s for the value `old`, and then ends in the given way. */
  const slowly = (end: () => unknown = () => undefined) => {
    return async (item: QueueItem<unknown>): Promise<void> => {
      note(item);
      if (item.value === 'old') await wait(10_000).then(end);
    };
  };
  const storedKeys = async (): Promise<string[]> => {
    const { kvs } = await c.run(client.list(prefix(root)));
    return kvs.map(({ key }) => key.slice(root.length)).filter((key) => !/^(added|tails|consumers|conclave\/once)/.test(key));
  };

  beforeEach(async () => {
    warnings = captureWarnings();
    began = [];
    c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000 });
    client = await c.client();
    await c.run(client.put('elected', ''));
    startedAt = client.runtime.monotonic();
  });

  afterEach(async () => {
    await c.close();
    warnings[Symbol.dispose]();
  });

  describe.each([false, true])('with fixed: %s', (fixed) => {
    test.each([
      ['at once', 0, 10],
      ['during the attempt', 3_000, 10],
      ['after the attempt', 20_000, 21],
    ])('the last replacement that is due %s runs after both, also in a full queue', async (_, delayMs, second) => {
      const mails = await open({ fixed, maxItems: 1 });
      await c.run(mails.consume({ concurrency: 2 }, slowly()));
      await c.run(mails.add('old', { id: 'a' }));
      await c.advance(1_000);
      await c.run(mails.add('dropped', replacing));
      expect(await c.run(mails.add('new', { ...replacing, delayMs, priority: 3 }))).toEqual({ id: 'a', isNew: false, state: 'running' });
      expect(await c.run(mails.add('duplicate', { id: 'a' }))).toEqual({ id: 'a', isNew: false, state: 'running' });
      expect(await c.run(mails.counts())).toEqual({ ...empty, running: 1 });
      await c.advance(30_000);
      expect(began.slice(1)).toEqual([{ value: 'new', attempt: 1, priority: 3, second }]);
      expect(await storedKeys()).toEqual([]);
    });

    test.each([
      ['retries', 5],
      ['dead letter', 1],
    ])('a replacement takes the place of the %s, and the failure is logged', async (_, maxAttempts) => {
      const logged: string[] = [];
      const ignore = (): void => undefined;
      const log = { debug: ignore, info: ignore, error: ignore, warn: (_: object, message: string) => void logged.push(message) };
      const mails = await queue<unknown>(await c.client({ log }), 'mails', { fixed });
      await c.run(mails.consume({ maxAttempts }, slowly(fail)));
      await c.run(mails.add('old', { id: 'a' }));
      await c.advance(1_000);
      await c.run(mails.add('new', { ...replacing, delayMs: 20_000 }));
      await c.advance(30_000);
      expect(began.slice(1)).toEqual([{ value: 'new', attempt: 1, priority: 0, second: 21 }]);
      expect(logged).toEqual(['an attempt at an item of the queue "mails" has failed']);
      expect(await c.run(mails.counts())).toEqual(empty);
    });

    test('remove cancels a replacement, and the running item keeps its retries', async () => {
      const mails = await open({ fixed });
      await c.run(mails.consume({ maxAttempts: 2 }, slowly(fail)));
      await c.run(mails.add('old', { id: 'a' }));
      await c.advance(1_000);
      await c.run(mails.add('new', replacing));
      expect(await c.run(mails.remove('a'))).toEqual({ isRemoved: false, state: 'running' });
      await c.advance(30_000);
      expect(values()).toEqual(['old', 'old']);
      expect(warnings.codes()).toEqual(['CONCLAVE_QUEUE_DEAD_LETTER']);
    });

    test('a reminder that sets its next timer runs once for each, until it is removed', async () => {
      const mails = await open({ fixed });
      await c.run(
        mails.consume(async (item) => {
          note(item);
          await mails.add(Number(item.value) + 1, { ...replacing, delayMs: 10_000 });
        }),
      );
      await c.run(mails.add(0, { id: 'a' }));
      await c.advance(75_000);
      expect(await c.run(mails.remove('a'))).toEqual({ isRemoved: true, state: 'delayed' });
      await c.advance(30_000);
      expect(began).toEqual([0, 1, 2, 3, 4, 5, 6, 7].map((value) => ({ value, attempt: 1, priority: 0, second: 10 * value })));
    });
  });

  test('a consumer that closes leaves the replacement as an ordinary timer', async () => {
    const mails = await open();
    const consumer = await c.run(mails.consume(slowly()));
    await c.run(mails.add('old', { id: 'a' }));
    await c.advance(1_000);
    await c.run(mails.add('new', { ...replacing, delayMs: 60_000 }));
    await c.run(consumer.close());
    expect(await storedKeys()).toEqual(['values/a', expect.stringMatching(/^waiting\/later\/\d+\/a$/)]);
  });

  test('a reminder that runs while its client drains sets its next timer', async () => {
    const worker = await c.client();
    const mails = await queue<unknown>(worker, 'mails');
    await c.run(mails.consume(slowly(() => mails.add('new', { ...replacing, delayMs: 60_000 }))));
    await c.run(mails.add('old', { id: 'a' }));
    await c.advance(9_000);
    await c.run(worker.drain());
    await c.run((await open()).consume(note));
    await c.advance(70_000);
    expect(began.slice(1)).toEqual([{ value: 'new', attempt: 1, priority: 0, second: 70 }]);
  });

  test.each([
    ['before', 0],
    ['after', 15_000],
  ])('a replacement that is set %s the lease of a dead consumer ends runs at its time, without a retry', async (_, waitMs) => {
    const mails = await open();
    const dying = await c.client();
    await c.run((await queue<unknown>(dying, 'mails')).consume(slowly()));
    await c.run(mails.add('old', { id: 'a' }));
    await c.advance(1_000);
    c.crash(dying);
    await c.advance(waitMs);
    await c.run(mails.add('new', { ...replacing, delayMs: 40_000 - waitMs }));
    await c.run(mails.consume(note));
    await c.advance(60_000);
    expect(began.slice(1)).toEqual([{ value: 'new', attempt: 1, priority: 0, second: 41 }]);
    expect(await storedKeys()).toEqual([]);
  });

  test('a call that races with the end of the attempt neither loses nor repeats an item', async () => {
    const mails = await open();
    const body = (item: QueueItem<unknown>) => {
      note(item);
      return String(item.value).endsWith('old') ? wait(100) : undefined;
    };
    await c.run((await queue<unknown>(await c.client(), 'mails')).consume(body));
    const expected: string[] = [];
    const seen = new Set<string>();
    for (let step = 0; step < 160; step++) {
      const id = `${step}`;
      const removes = step % 2 === 1;
      await c.run(mails.add(`${id} old`, { id }));
      await c.until(() => values().includes(`${id} old`));
      const add = () => mails.add(`${id} new`, { id, delayMs: 300, replace: true });
      if (removes) await c.run(add());
      await c.advance((removes ? 70 : 80) + step / 4);
      const { state = 'new' } = await c.run<{ state?: string }>(removes ? mails.remove(id) : add());
      seen.add(`${removes ? 'remove' : 'replace'} ${state}`);
      expected.push(`${id} old`, ...(removes ? [] : [`${id} new`]));
      await c.advance(500);
    }
    expect(values()).toEqual(expected);
    expect([...seen].sort()).toEqual(['remove delayed', 'remove running', 'replace new', 'replace running']);
    expect(await storedKeys()).toEqual([]);
  });

  test.each([1, 2, 3, 4])('a consumer that loses the response to request %i after the attempt runs the replacement once', async (nth) => {
    let left = Number.POSITIVE_INFINITY;
    const cutting: Middleware = (call, next) => {
      // The request takes 1 ms to arrive.
      if (call.method === 'Txn' && --left === 0) c.runtime.timer(1.5, () => c.disconnect(worker));
      next();
    };
    const worker = await c.client({ middleware: [cutting] });
    const mails = await open();
    const armAndFail = (): never => {
      left = nth;
      return fail();
    };
    await c.run((await queue<unknown>(worker, 'mails')).consume({ maxAttempts: 1 }, slowly(armAndFail)));
    await c.run(mails.add('old', { id: 'a' }));
    await c.advance(1_000);
    await c.run(mails.add('new', replacing));
    await c.advance(30_000);
    expect(values()).toEqual(['old', 'new']);
    expect(warnings.codes()).toEqual([]);
    expect(await storedKeys()).toEqual([]);
  });

  // test/release/upgrade/queue.proof.ts has the real consumers of 0.9.0.
  describe('after a consumer of 0.9.0 has settled the claim', () => {
    const leaveBehind = () => {
      const dueMs = Math.ceil(client.runtime.wall()) + 20_000;
      return c.run(client.put(`${root}replacements/a`, JSON.stringify({ priority: 2, dueMs, text: '"new"' })));
    };

    test('the next consumer runs the replacement at its time', async () => {
      const mails = await open();
      await leaveBehind();
      expect(await c.run(mails.add('duplicate', { id: 'a' }))).toEqual({ id: 'a', isNew: false, state: 'waiting' });
      await c.run(mails.consume(note));
      await c.advance(30_000);
      expect(began).toEqual([{ value: 'new', attempt: 1, priority: 2, second: 20 }]);
      expect(await storedKeys()).toEqual([]);
    });

    test('remove deletes the replacement', async () => {
      await leaveBehind();
      expect(await c.run((await open()).remove('a'))).toEqual({ isRemoved: true, state: 'delayed' });
      expect(await storedKeys()).toEqual([]);
    });

    test('replace supersedes the replacement', async () => {
      const mails = await open();
      await leaveBehind();
      await c.run(mails.add('newer', replacing));
      expect(await storedKeys()).toEqual(['values/a', expect.stringMatching(/^waiting\/0\//)]);
    });
  });
});

onEveryTarget('a running item', (target) => {
  test('keeps its guard when it is replaced, and the replacement follows it', async () => {
    const client = await target.connect({ namespace: target.space, log: false });
    const mails = await queue<string>(client, 'mails');
    const large = '"'.repeat(32_000);
    const followed = Promise.withResolvers<string>();
    let hasHeld = false;
    await using _consumer = await mails.consume({ concurrency: 2, ttlSeconds: 120 }, async ({ value, guard }) => {
      if (value !== 'old') return followed.resolve(value);
      await mails.add(large, replacing);
      hasHeld = (await client.txn().if(guard).then(put('sent', '')).commit()).succeeded;
    });
    await mails.add('old', { id: 'a' });
    expect(await followed.promise).toBe(large);
    expect(hasHeld).toBe(true);
  });
});
