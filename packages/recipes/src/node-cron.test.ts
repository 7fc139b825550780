import { runCoordinator } from '@conclave/recipes/node-cron';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

/** Returns the process that gets each of 12 runs. Each process asks 20 ms after the one before it. */
async function winnersAmong(size: number): Promise<number[]> {
  await using c = await cluster({ size: 1, seed: 1 });
  const coordinators = [];
  for (let at = 0; at < size; at++) coordinators.push(runCoordinator(await c.client()));
  const winners: number[] = [];
  for (let second = 0; second < 12; second++) {
    const run = `report:${new Date(second * 1_000).toISOString()}`;
    for (const [at, coordinator] of coordinators.entries()) {
      void coordinator.shouldRun(run, 30_000).then((isClaimed) => isClaimed && winners.push(at));
      await c.advance(20);
    }
    await c.advance(300);
  }
  return winners;
}

test('the process with the fastest clock does not get two runs in a row', async () => {
  const winners = await winnersAmong(3);
  expect(winners).toHaveLength(12);
  expect(winners.filter((winner, at) => winner === winners[at - 1])).toEqual([]);
});

test('a lone process gets every run', async () => {
  expect(await winnersAmong(1)).toHaveLength(12);
});
