// Consumers of the last release meet items that today's producers replace and remove.
import { once } from 'node:events';
import { type QueueItem, queue } from '@conclave/recipes/kit';
import type { operations } from '@conclave/recipes/operations';
import { connect, isConclaveError, prefix } from '@conclave/sdk';
import { eventually, testTargets } from '@conclave/testkit';
import { describe, type TestContext, test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

const root = 'conclave/queue/1/timers/';
const patienceMs = 60_000;
const release = await loadRecipes<{ queue: typeof queue; operations: typeof operations }>(
  lastRelease,
  "export { queue } from '@conclave/recipes/kit'; export { operations } from '@conclave/recipes/operations';",
);

test.for(testTargets().filter(({ skip }) => skip === undefined))(
  'consumers of the last release run exactly the timers that stay, and leave no key behind, on $name',
  async ({ start }, { skip, expect }) => {
    const earlier = release ?? skip(`the checkout lacks ${lastRelease}`);
    await using server = await start();
    await using old = await earlier.connect({ endpoints: server.address, deadlineMs: patienceMs });
    await using client = await connect({ endpoints: server.address, deadlineMs: patienceMs });
    const oldTimers = await earlier.queue<string>(old, 'timers');
    const timers = await queue<string>(client, 'timers');
    const ran: string[] = [];
    const expected: string[] = [];
    const consume = () => oldTimers.consume({ concurrency: 4, ttlSeconds: 60 }, ({ value }) => ran.push(value));
    const consumers = [await consume(), await consume()];

    await timers.add('far', { id: 'far', at: new Date('9999-12-31') });
    const oldOps = earlier.operations(old);
    expect((await oldOps.queues.items('timers', { state: 'delayed' })).items).toMatchObject([{ dueAt: '9999-12-31T00:00:00.000Z' }]);

    // Most timers are changed at about their time, so that the call races with the consumers.
    const change = async (step: number): Promise<void> => {
      const id = `${step}`;
      await (step % 2 === 0 ? oldTimers : timers).add(`old ${id}`, { id, delayMs: step % 5 === 0 ? 3_600_000 : step % 23 });
      if (step % 3 === 0) {
        if (!(await timers.remove(id)).isRemoved) expected.push(`old ${id}`);
        return;
      }
      try {
        const { isNew } = await timers.add(`new ${id}`, { id, at: new Date(Date.now() + 50 * (step % 4)), replace: true });
        expected.push(`new ${id}`, ...(isNew ? [`old ${id}`] : []));
      } catch (error) {
        if (!isConclaveError(error, 'conflict')) throw error;
        expected.push(`old ${id}`);
      }
    };
    for (let step = 0; step < 200; step += 4) await Promise.all([0, 1, 2, 3].map((offset) => change(step + offset)));
    await timers.add('near', { id: 'far', delayMs: 100, replace: true });
    expected.push('near');

    await eventually('the empty queue', async () => Object.values(await timers.counts()).every((count) => count === 0), patienceMs);
    expect(ran.toSorted()).toEqual(expected.toSorted());
    for (const consumer of consumers) await consumer.close();
    const { kvs } = await client.list(prefix('conclave/'));
    expect(kvs.filter(({ lease }) => lease === 0n).map(({ key }) => key)).toEqual([`${root}added`, `${root}tails/0`]);
  },
);

describe.for(testTargets().filter(({ skip }) => skip === undefined))('the replacement of a running item, on $name', ({ start }) => {
  const consuming = { ttlSeconds: 60, retryDelayMs: 0 };

  /** Starts a consumer of today, and waits until it runs the item `old`. That attempt lasts until `finish` or `die`. */
  async function setUp({ skip }: TestContext) {
    const earlier = release ?? skip(`the checkout lacks ${lastRelease}`);
    await using stack = new AsyncDisposableStack();
    const server = stack.use(await start());
    const options = { endpoints: server.address, deadlineMs: patienceMs, log: false } as const;
    const oldTimers = await earlier.queue<string>(stack.use(await earlier.connect(options)), 'timers');
    const client = stack.use(await connect(options));
    const timers = await queue<string>(client, 'timers');
    const began = Promise.withResolvers<void>();
    const ended = Promise.withResolvers<void>();
    const owner = await timers.consume(consuming, ({ signal }) => {
      began.resolve();
      return Promise.race([ended.promise, once(signal, 'abort')]);
    });
    const [ownerKey] = (await client.list(prefix(`${root}consumers/`))).kvs;
    await timers.add('old', { id: 'a' });
    await began.promise;
    const ran: string[] = [];
    let dueMs = 0;
    const cleanUp = stack.move();
    return {
      timers,
      oldTimers,
      ran,
      note: ({ value }: QueueItem<string>) => void ran.push(value === 'new' && Date.now() < dueMs ? 'early' : value),
      replace(delayMs = 2_000) {
        dueMs = Date.now() + delayMs;
        return timers.add('new', { id: 'a', at: new Date(dueMs), replace: true });
      },
      async finish() {
        const closing = owner.close();
        ended.resolve();
        await closing;
      },
      async die() {
        const closing = owner.close();
        await client.lease.revoke(ownerKey?.lease ?? 0n);
        await closing;
      },
      async untilEmpty() {
        const isItem = ({ key }: { key: string }): boolean => /^(values|replacements|waiting|claims|dead)\//.test(key.slice(root.length));
        await eventually('the empty queue', async () => !(await client.list(prefix(root))).kvs.some(isItem), patienceMs);
      },
      [Symbol.asyncDispose]: () => cleanUp.disposeAsync(),
    };
  }

  test('is refused only while the queue has a consumer of the last release', async (context) => {
    await using scene = await setUp(context);
    const old = await scene.oldTimers.consume(consuming, scene.note);
    await context
      .expect(scene.replace())
      .rejects.toMatchObject({ code: 'conflict', outcome: 'not-applied', details: { state: 'running' } });
    await old.close();
    context.expect(await scene.replace()).toMatchObject({ state: 'running' });
  });

  test('is run by the last release after a rollback in which the owner drains', async (context) => {
    await using scene = await setUp(context);
    await scene.replace();
    await scene.oldTimers.consume(consuming, scene.note);
    await scene.finish();
    await scene.untilEmpty();
    context.expect(scene.ran).toEqual(['new']);
  });

  test('is run by the last release if the owner was already dead', async (context) => {
    await using scene = await setUp(context);
    await scene.die();
    await scene.replace();
    await scene.oldTimers.consume(consuming, scene.note);
    await scene.untilEmpty();
    context.expect(scene.ran).toEqual(['new']);
  });

  test.for([
    ['has finished the old item', {}, { delayed: 0, dead: 0 }, ['old', 'new']],
    ['has delayed its retry', { retryDelayMs: 3_600_000 }, { delayed: 1, dead: 0 }, ['new']],
    ['has made it a dead letter', { maxAttempts: 1 }, { delayed: 0, dead: 1 }, ['new']],
  ] as const)('runs at its time after the owner has died, and the last release %s', async ([, options, counts, expected], context) => {
    await using scene = await setUp(context);
    await scene.replace();
    await scene.oldTimers.consume({ ...consuming, ...options }, scene.note);
    await scene.die();
    await context.expect.poll(() => scene.timers.counts(), { timeout: patienceMs }).toEqual({ waiting: 0, running: 0, ...counts });
    await scene.timers.consume(consuming, scene.note);
    await scene.untilEmpty();
    context.expect(scene.ran).toEqual(expected);
  });

  test('waits for a retry that the last release is running', async (context) => {
    await using scene = await setUp(context);
    const retry = Promise.withResolvers<void>();
    await scene.replace(0);
    await scene.oldTimers.consume(consuming, (item) => {
      scene.note(item);
      return retry.promise;
    });
    await scene.die();
    await eventually('the retry', () => scene.ran.length > 0, patienceMs);
    await scene.timers.consume(consuming, scene.note);
    // A consumer looks for replacements before it takes its first item.
    await scene.timers.add('other');
    await eventually('the other item', () => scene.ran.includes('other'), patienceMs);
    scene.ran.push('retry ends');
    retry.resolve();
    await scene.untilEmpty();
    context.expect(scene.ran).toEqual(['old', 'other', 'retry ends', 'new']);
  });

  test('gives way to a timer that the last release sets afterwards', async (context) => {
    await using scene = await setUp(context);
    await scene.replace(0);
    const old = await scene.oldTimers.consume(consuming, scene.note);
    await scene.die();
    await eventually('the retry', () => scene.ran.length > 0, patienceMs);
    await old.close();
    await scene.oldTimers.add('newest', { id: 'a', replace: true });
    await scene.timers.consume(consuming, scene.note);
    await scene.untilEmpty();
    context.expect(scene.ran).toEqual(['old', 'newest']);
  });
});
