// Checks the setup of `npm run sim:releases`.
import { expect, test } from 'vitest';
import { cells, fullLoad } from './cells.ts';
import { Deployment } from './deployment.ts';
import { type Figures, noFigures, worseFigures } from './figures.ts';
import * as product from './product.ts';

test('the cells have every pair of event, load, round trip and addresses', () => {
  const rows = cells.map(({ name }) => name.split(', ')).filter((values) => values.length === 4);
  const count = (...columns: number[]): number => new Set(rows.map((values) => columns.map((at) => values[at]).join())).size;
  expect([0, 1, 2, 3].map((at) => count(at))).toEqual([12, 3, 3, 2]);
  for (let one = 0; one < 4; one++) for (let other = 0; other < one; other++) expect(count(one, other)).toBe(count(one) * count(other));
});

test('a write takes two round trips at the leader, and three at a follower', async () => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 100 });
  const times = await deployment.run(async () => {
    const all: number[] = [];
    for (const host of [deployment.leader, deployment.follower]) {
      const { client } = await deployment.connect({ balancer: () => host });
      const startedAt = deployment.now;
      await client.put('key', 'value');
      all.push(deployment.now - startedAt);
      await client.close();
    }
    return all;
  });
  expect(times).toEqual([200, 300]);
});

test('the full load is about what the disks take', async () => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 1 });
  const perSecond = await deployment.run(async () => {
    await using client = (await deployment.connect({ balancer: () => deployment.leader })).client;
    for (const host of deployment.hosts) host.bytesPerMs = fullLoad.bytesPerMs;
    const startedAt = deployment.now;
    let count = 0;
    const call = async (): Promise<void> => {
      while (deployment.now < startedAt + 15_000) {
        await product.lock(client, `locks/${count++}`.padEnd(fullLoad.keyLength, '-'), async () => undefined);
        await client.put(`puts/${count}`.padEnd(fullLoad.keyLength, '-'), 'paid');
      }
    };
    await Promise.all(Array.from({ length: 50 }, call));
    return (1_000 * count) / (deployment.now - startedAt);
  });
  expect(perSecond / fullLoad.locks).toBeGreaterThan(0.9);
  expect(perSecond / fullLoad.locks).toBeLessThan(1.1);
});

test.for([
  { runs: [1, 1, 0], others: [0, 0, 0], isWorse: true },
  { runs: [1, 0, 0], others: [0, 0, 0], isWorse: false },
  { runs: [1, 1, 0], others: [1, 0, 0], isWorse: false },
  { runs: [9, 9, 9], others: [8, 8, 8], isWorse: false },
])('$runs lost leases are clearly worse than $others: $isWorse', ({ runs, others, isWorse }) => {
  const losing = (count: number): Figures => ({ ...noFigures(), 'lost leases': count });
  expect(worseFigures(runs.map(losing), others.map(losing))).toEqual(isWorse ? ['lost leases'] : []);
});
