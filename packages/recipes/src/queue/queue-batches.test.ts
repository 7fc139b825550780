import { queue } from '@conclave/recipes/kit';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

/** Works off a backlog of 320 items, 32 at a time. */
async function workOff(bodyMs: (item: number) => number): Promise<{ calls: number; mostRunning: number }> {
  await using rig = await notedCluster();
  const { store, client, calls } = rig;
  const mails = await store.run(queue<number>(client, 'mails'));
  await store.run(Promise.all(Array.from({ length: 320 }, (_, at) => mails.add(at))));
  calls.length = 0;
  let started = 0;
  let done = 0;
  let mostRunning = 0;
  const body = async (): Promise<void> => {
    mostRunning = Math.max(mostRunning, ++started - done);
    await new Promise<void>((resolve) => store.runtime.timer(bodyMs(started), resolve));
    done++;
  };
  await store.run(mails.consume(body, { concurrency: 32 }));
  await store.until(() => done === 320);
  return { calls: calls.length, mostRunning };
}

test('32 quick items of a backlog cost about two transactions', async () => {
  expect((await workOff(() => 1)).calls).toBeLessThanOrEqual(2 * 10 + 5);
});

test('a consumer with quick and slow items keeps to its concurrency', async () => {
  expect((await workOff((item) => (item <= 8 ? 1 : 200))).mostRunning).toBe(32);
});
