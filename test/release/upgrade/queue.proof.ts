// Consumers of the last release meet items that today's producers replace and remove.
import { queue } from '@conclave/recipes/kit';
import type { operations } from '@conclave/recipes/operations';
import { connect, isConclaveError, prefix } from '@conclave/sdk';
import { eventually, testTargets } from '@conclave/testkit';
import { test } from 'vitest';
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
