import { type QueueItem, queue, type WorkQueue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, type Middleware, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

const root = 'conclave/queue/1/mails/';
const empty = { waiting: 0, delayed: 0, running: 0, dead: 0 };
const hourMs = 3_600_000;
const fail = (): never => {
  throw new Error('no smtp');
};

describe('in virtual time', () => {
  let c: TestCluster;
  let warnings: ReturnType<typeof captureWarnings>;
  let client: Client;
  let began: QueueItem<unknown>[];

  const open = (options = {}) => queue<unknown>(client, 'mails', options);
  const after = (ms: number): Date => new Date(client.runtime.wall() + ms);
  const wait = (ms: number): Promise<void> => new Promise((resolve) => client.runtime.timer(ms, resolve));
  const values = () => began.map(({ value }) => value);

  beforeEach(async () => {
    warnings = captureWarnings();
    began = [];
    c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000 });
    client = await c.client();
  });

  afterEach(async () => {
    await c.close();
    warnings[Symbol.dispose]();
  });

  describe.each([false, true])('with fixed: %s', (fixed) => {
    test('remove deletes a waiting or delayed item, and says what it found', async () => {
      const mails = await open({ fixed });
      await c.run(mails.add('stays', { id: 'x/a', delayMs: 1_000 }));
      await c.run(mails.add('delayed', { id: 'a', delayMs: 1_000 }));
      await c.run(mails.add('waiting', { id: 'b/c' }));
      expect(await c.run(mails.remove('a'))).toEqual({ isRemoved: true, state: 'delayed' });
      expect(await c.run(mails.remove('b/c'))).toEqual({ isRemoved: true, state: 'waiting' });
      expect(await c.run(mails.remove('a'))).toEqual({ isRemoved: false, state: 'gone' });
      await c.run(mails.consume((item) => began.push(item)));
      await c.advance(5_000);
      expect(values()).toEqual(['stays']);
      expect(await c.run(mails.counts())).toEqual(empty);
    });

    test('a running item is not removed, and a dead one is not replaced', async () => {
      const mails = await open({ fixed });
      await c.run(mails.add(1, { id: 'a' }));
      await c.run(mails.consume({ maxAttempts: 1 }, () => wait(5_000).then(fail)));
      await c.advance(1_000);
      expect(await c.run(mails.remove('a'))).toEqual({ isRemoved: false, state: 'running' });
      await c.advance(5_000);
      const refusal = { code: 'conflict', outcome: 'not-applied', details: { state: 'dead' } };
      await expect(c.run(mails.add(2, { id: 'a', replace: true }))).rejects.toMatchObject(refusal);
      expect(await c.run(mails.remove('a'))).toEqual({ isRemoved: true, state: 'dead' });
      expect(await c.run(mails.counts())).toEqual(empty);
    });

    test.each([
      ['later', 2_000, 20_000],
      ['earlier', hourMs, 20_000],
      ['to the same time', 20_000, 20_000],
      ['into the past', hourMs, -hourMs],
    ])('replace moves a timer %s, also in a full queue', async (_, fromMs, toMs) => {
      const mails = await open({ fixed, maxItems: 1 });
      const times: number[] = [];
      await c.run(mails.consume((item) => began.push(item) && times.push(client.runtime.wall())));
      const from = after(fromMs);
      const at = after(toMs);
      const dueMs = after(Math.max(0, toMs)).getTime();
      expect(await c.run(mails.add('old', { id: 'a', at: from, replace: true }))).toEqual({ id: 'a', isNew: true });
      await expect(c.run(mails.add('other', { id: 'b', replace: true }))).rejects.toMatchObject({ code: 'queue-full' });
      expect(await c.run(mails.add('new', { id: 'a', at, replace: true }))).toEqual({ id: 'a', isNew: false, state: 'waiting' });
      await c.advance(30_000);
      expect(values()).toEqual(['new']);
      expect(Math.floor(((times[0] ?? 0) - dueMs) / 1_000)).toBe(0);
      expect(await c.run(mails.counts())).toEqual(empty);
    });

    test('an item that waits for a retry starts anew when it is replaced', async () => {
      const mails = await open({ fixed });
      await c.run(mails.add('old', { id: 'a', priority: 5 }));
      await c.run(mails.consume({ retryDelayMs: 10_000 }, (item) => began.push(item) === 1 && fail()));
      await c.advance(1_000);
      await c.run(mails.add('new', { id: 'a', replace: true }));
      await c.advance(20_000);
      expect(began.slice(1)).toMatchObject([{ value: 'new', attempt: 1, priority: 0 }]);
    });

    test('calls for one id apply in the order in which they were made', async () => {
      const mails = await open({ fixed });
      const replace = (value: number) => mails.add(value, { id: 'a', replace: true });
      await c.run(Promise.all([replace(1), replace(2), mails.remove('a'), replace(3), replace(4)]));
      await c.run(mails.consume((item) => began.push(item)));
      await c.advance(1_000);
      expect(values()).toEqual([4]);
    });

    test('a plain add keeps its place among the calls for its id', async () => {
      const mails = await open({ fixed });
      const add = (value: number) => mails.add(value, { id: 'a', delayMs: 1_000 });
      await c.run(add(1));
      const results = await c.run(Promise.all([mails.remove('a'), add(2), mails.remove('a'), add(3), add(4)]));
      expect(results).toMatchObject([{ isRemoved: true }, { isNew: true }, { isRemoved: true }, { isNew: true }, { isNew: false }]);
      await c.run(mails.consume((item) => began.push(item)));
      await c.advance(2_000);
      expect(values()).toEqual([3]);
    });

    test('an item can be due after more than a year', async () => {
      const mails = await open({ fixed });
      await c.run(mails.consume((item) => began.push(item)));
      await c.run(mails.add(1, { delayMs: 100_000 * hourMs }));
      await c.run(mails.add(2, { at: new Date('9999-12-31') }));
      await c.advance(130_000);
      expect(await c.run(mails.counts())).toEqual({ ...empty, delayed: 2 });
    });
  });

  test('a burst of plain adds of one id takes no longer than a few', async () => {
    const mails = await open();
    const timeOf = async (count: number): Promise<number> => {
      const startedAt = client.runtime.monotonic();
      await c.run(Promise.all(Array.from({ length: count }, () => mails.add(1, { id: 'reindex' }))));
      return client.runtime.monotonic() - startedAt;
    };
    await timeOf(1);
    const oneMs = await timeOf(1);
    expect(await timeOf(30)).toBeLessThan(5 * oneMs);
  });

  test('an add does not wait for the calls for another id', async () => {
    const mails = await open();
    const ended: string[] = [];
    const moves = [1, 2, 3].map((value) => mails.add(value, { id: 'a', replace: true }));
    await c.run(Promise.all([...moves, mails.add(4, { id: 'b' })].map((adding) => adding.then(({ id }) => ended.push(id)))));
    expect(ended.at(-1)).toBe('a');
  });

  test('a call that races with the consumer either takes the item from it or says that it has not', async () => {
    const mails = await open();
    await c.run((await queue(await c.client(), 'mails')).consume((item) => began.push(item) && wait(100)));
    const expected: string[] = [];
    const seen = new Set<string | undefined>();
    for (let step = 0; step < 120; step++) {
      const id = `${step}`;
      const at = after(200);
      await c.run(mails.add(id, { id, at }));
      await c.advance(at.getTime() - client.runtime.wall() - 30 + step / 2);
      const replace = () => mails.add(`${id} new`, { id, replace: true }).then(({ state }) => state);
      const found = await c.run(step % 2 === 0 ? mails.remove(id).then(({ state }) => state) : replace());
      seen.add(found);
      if (found === 'running') expected.push(id);
      if (step % 2 === 1) expected.push(`${id} new`);
      await c.advance(300);
    }
    expect(values()).toEqual(expected);
    expect([...seen]).toEqual(expect.arrayContaining(['delayed', 'running', 'waiting']));
    expect((await c.run(client.list(prefix(`${root}values/`)))).count).toBe(0);
  });

  test('processes that replace one id at the same time leave one item, also in the last free place', async () => {
    const all = await Promise.all([1, 2, 3, 4].map(async () => await queue(await c.client(), 'mails', { maxItems: 1 })));
    const results = await c.run(Promise.all(all.map((mails, at) => mails.add(at, { id: 'a', delayMs: hourMs + at, replace: true }))));
    expect(results.filter(({ isNew }) => isNew)).toHaveLength(1);
    expect(await c.run((await open()).counts())).toEqual({ ...empty, delayed: 1 });
  });

  const removing = (mails: WorkQueue<unknown>) => mails.remove('a', { timeoutMs: 30_000 });
  const replacing = (mails: WorkQueue<unknown>) => mails.add(2, { id: 'a', replace: true, timeoutMs: 30_000 });

  test.each([
    ['remove', 'kept', removing, { isRemoved: true }],
    ['remove', 'compacted', removing, { isRemoved: true }],
    ['replace', 'kept', replacing, { isNew: false }],
    ['replace', 'compacted', replacing, { isNew: false }],
  ])(
    'a %s whose response is lost reports what it did, and leaves the next item, with the history %s',
    async (_, history, change, result) => {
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
      const mails = await open();
      await c.run(mails.add(1, { id: 'a', delayMs: hourMs }));
      isArmed = true;
      const changing = change(await queue(producer, 'mails'));
      await c.until(async () => (await mails.counts()).delayed === 0);
      await c.run(mails.add(3, { id: 'a', delayMs: hourMs, replace: true }));
      if (history === 'compacted') await c.compact();
      c.disconnect(producer);
      c.heal();
      expect(await c.run<unknown>(changing)).toMatchObject(result);
      expect(await c.run(mails.counts())).toEqual({ ...empty, delayed: 1 });
    },
  );

  test('a purge leaves an item that was replaced after the operator had looked', async () => {
    const mails = await open();
    await c.run(mails.add(1, { id: 'a', delayMs: hourMs }));
    const { queues } = operations(client);
    const { revision } = await c.run(queues.get('mails'));
    await c.run(mails.add(2, { id: 'a', delayMs: hourMs, replace: true }));
    expect(await c.run(queues.purge('mails', { seenAt: revision }))).toMatchObject({ count: 0 });
  });

  test('a ready item that is moved to a later time is not reported as waiting for a consumer', async () => {
    const mails = await open();
    await c.run(mails.add(1, { id: 'a' }));
    await c.run(mails.add(1, { id: 'a', delayMs: hourMs, replace: true }));
    await c.advance(40_000);
    expect(warnings.codes()).toEqual([]);
  });
});

onEveryTarget('timers in a namespace', (target) => {
  test('are replaced and removed, also after they have moved, and leave no key and no entry in the journal', async () => {
    const client = await target.connect({ namespace: target.space, log: false });
    const mails = await queue<number>(client, 'mails');
    const at = new Date('2200-01-01');
    for (const id of ['a', 'b']) await mails.add(1, { id, at });
    await mails.add(2, { id: 'a', at, replace: true });
    expect(await mails.remove('a')).toEqual({ isRemoved: true, state: 'delayed' });
    expect((await client.list(prefix(''))).kvs.filter(({ key }) => !key.startsWith(root))).toEqual([]);
    await operations(client).queues.runItem('mails', 'b');
    expect(await mails.remove('b')).toEqual({ isRemoved: true, state: 'waiting' });
    const { kvs } = await client.list(prefix(root));
    expect(kvs.filter(({ lease }) => lease === 0n).map(({ key }) => key)).toEqual([`${root}added`, `${root}tails/9`]);
  });
});

test('refuses null for at, which would run the timer now', async () => {
  const timers = await queue<string>(undefined, 'timers', { fixed: true });
  await expect(timers.add('a', { at: null as never })).rejects.toThrow('at must be a valid Date');
});
