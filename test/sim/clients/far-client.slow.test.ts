// Checks clients whose messages take long, on links that cost one crossing each way.
import { config, lock, schedule } from '@conclave/recipes';
import { prefix, put } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { Deployment } from '../releases/deployment.ts';
import * as product from '../releases/product.ts';

test.for([30, 100, 150])('clients %i ms away with one address keep their locks when their member freezes', async (roundTripMs) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs });
  await deployment.run(async () => {
    const { leader, follower } = deployment;
    const hold = async (at: number): Promise<boolean> => {
      await deployment.sleep(800 * at);
      await using client = (await deployment.connect({ balancer: () => (follower.machine.isPaused ? leader : follower) })).client;
      const held = await lock(client, `lock-${at}`);
      await deployment.sleep(30_000);
      return held.isHeld;
    };
    const holders = Promise.all([0, 1, 2, 3].map(hold));
    await deployment.sleep(17_000);
    await deployment.freeze(follower, 12_000);
    expect(await holders).toEqual([true, true, true, true]);
  });
});

test.for([
  { clientMs: 1, membersMs: 1, staleAfterMs: 1_000, perSecond: 5 },
  { clientMs: 150, membersMs: 150, staleAfterMs: 10_000, perSecond: 1 },
  { clientMs: 100, membersMs: 100, staleAfterMs: 1_000, perSecond: 7 },
  { clientMs: 150, membersMs: 150, staleAfterMs: 1_000, perSecond: 7 },
  { clientMs: 200, membersMs: 200, staleAfterMs: 1_000, perSecond: 25 },
  { clientMs: 450, membersMs: 1, staleAfterMs: 1_000, perSecond: 20 },
  { clientMs: 300, membersMs: 300, staleAfterMs: 2_000, perSecond: 10 },
])('a view $clientMs ms away with staleAfterMs $staleAfterMs stays synced', async ({ clientMs, membersMs, staleAfterMs, perSecond }) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: membersMs });
  await deployment.run(async () => {
    await using client = (await deployment.connect({ roundTripMs: clientMs, balancer: () => deployment.follower })).client;
    await using writer = (await deployment.connect({ roundTripMs: 1, balancer: () => deployment.leader })).client;
    const view = await client.view(prefix('settings/'), { staleAfterMs });
    await deployment.sleep(1_000);
    const states: string[] = [];
    view.status().subscribe(({ state }) => states.push(state));
    const writes = [];
    deployment.requests = 0;
    while (writes.length < 100) {
      writes.push(writer.put('other', ''));
      await deployment.sleep(100);
    }
    const requests = deployment.requests - writes.length;
    await Promise.all(writes);
    expect(states).toEqual(['synced']);
    expect(requests / 10).toBeLessThanOrEqual(perSecond);
  });
});

test.for([
  { trips: [1, 1, 300], bodyMs: 100, everySeconds: 1, workers: 2 },
  { trips: [300, 1, 1], bodyMs: 100, everySeconds: 1, workers: 2 },
  { trips: [1, 1, 100], bodyMs: 700, everySeconds: 1, workers: 2 },
  { trips: [1, 1, 30], bodyMs: 100, everySeconds: 1, workers: 3 },
  { trips: [300, 300, 300], bodyMs: 100, everySeconds: 5, workers: 3 },
])('jobs of $bodyMs ms spread to $workers processes at $trips ms, and skip no run', async ({ trips, bodyMs, everySeconds, workers }) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 1, members: 1 });
  await deployment.run(async () => {
    const runs: { readonly dueAt: number; readonly worker: number }[] = [];
    const clients = [];
    for (const [worker, roundTripMs] of trips.entries()) {
      const { client } = await deployment.connect({ roundTripMs });
      clients.push(client);
      for (const name of ['a', 'b', 'c'])
        await schedule(client, name, `*/${everySeconds} * * * * *`, async (_, dueAt) => {
          runs.push({ dueAt: dueAt.getTime(), worker });
          await deployment.sleep(bodyMs);
        });
      await deployment.sleep(3_000);
    }
    const from = deployment.time.wall();
    await deployment.sleep(23_000);
    await Promise.all(clients.map((client) => client.close()));
    const made = runs.filter(({ dueAt }) => dueAt >= from && dueAt < from + 20_000);
    expect(made).toHaveLength(60 / everySeconds);
    expect(new Set(made.map(({ worker }) => worker)).size).toBe(workers);
  });
});

test.for([undefined, 'one'])('config with the instance %s starts in at most 13 crossings, as a mean', async (instance) => {
  const crossingMs = 20;
  const starts = 6;
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 2 * crossingMs });
  await deployment.run(async () => {
    let totalMs = 0;
    for (let at = 0; at < starts; at++) {
      await using client = (await deployment.connect()).client;
      // Each start begins at another member, right after a write.
      for (let turn = 0; turn <= at; turn++) await client.put('other', '');
      const startedAt = deployment.now;
      await config(client, 'cart', { schema: z.object({}), instance });
      totalMs += deployment.now - startedAt;
    }
    expect(totalMs / starts / crossingMs).toBeLessThanOrEqual(13);
  });
});

test.for([0, 200])('a view reads all its ranges at one revision, beside a follower whose flush takes %i ms', async (flushMs) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 40 });
  await deployment.run(async () => {
    await using client = (await deployment.connect({ roundTripMs: 10 })).client;
    deployment.follower.flushMs = flushMs;
    await using writer = (await deployment.connect({ balancer: () => deployment.leader })).client;
    const keys = 'abcdefghi'.split('');
    const write = () =>
      writer
        .txn()
        .then(...keys.map((key) => put(key, '')))
        .commit();
    await write();
    const writes = Array.from({ length: 100 }, (_, at) => deployment.sleep(10 * at).then(write));
    for (let turn = 0; turn < 3; turn++) {
      // An index sees the list before any event has changed it.
      const revisions: bigint[] = [];
      await using _ = await client.view(['empty', ...keys], { indexes: { seen: ({ modRevision }) => void revisions.push(modRevision) } });
      expect(revisions.slice(0, keys.length)).toEqual(keys.map(() => revisions[0] ?? 0n));
    }
    await Promise.all(writes);
  });
});
