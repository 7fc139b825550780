// Tests of the way that a lock's writes take, and of their copies. A crossing is one message over one link.
import { campaign, lock } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { describe, expect, test } from 'vitest';
import { Deployment } from '../releases/deployment.ts';
import * as product from '../releases/product.ts';

const crossingMs = 20;
const meanOf = (all: readonly number[]): number => all.reduce((sum, one) => sum + one) / all.length;
const medianOf = (all: readonly number[]): number => all.toSorted((one, other) => one - other)[all.length >> 1] as number;

class Site extends Deployment {
  #names = 0;

  /** Connects a client, and takes a few locks with it. */
  async client(): Promise<Client> {
    const { client } = await this.connect();
    for (let count = 0; count < 3; count++) await this.lockMs(client);
    return client;
  }

  async msOf(work: Promise<unknown>): Promise<number> {
    const startedAt = this.now;
    await work;
    return this.now - startedAt;
  }

  /** Takes and releases a free lock, and returns the time until it was held. */
  lockMs(client: Client): Promise<number> {
    const startedAt = this.now;
    return lock(client, `free/${this.#names++}`, async () => this.now - startedAt);
  }
}

function atSite(roundTripMs: number, body: (site: Site) => Promise<void>, seed = 1): Promise<void> {
  const site = new Site(product, { seed, roundTripMs });
  return site.run(() => body(site));
}

async function repeated(count: number, step: () => Promise<number>): Promise<number[]> {
  const all: number[] = [];
  while (all.length < count) all.push(await step());
  return all;
}

describe.for([1, 2, 3])('mean crossings (seed %i)', (seed) => {
  const far = (body: (site: Site) => Promise<void>) => atSite(2 * crossingMs, body, seed);
  const crossings = async (count: number, step: () => Promise<number>) => meanOf(await repeated(count, step)) / crossingMs;

  test('are at most 4.3 for a lock right after another, also after an election', () =>
    far(async (site) => {
      const client = await site.client();
      expect(await crossings(100, () => site.lockMs(client))).toBeLessThanOrEqual(4.3);
      await site.freeze(site.leader, 2_500);
      await site.sleep(200);
      await repeated(3, () => site.lockMs(client));
      expect(await crossings(20, () => site.lockMs(client))).toBeLessThanOrEqual(4.3);
    }));

  test('are at most 4.3 for a lock every 15 s, and 8.6 with its release', () =>
    far(async (site) => {
      const client = await site.client();
      const later = (step: () => Promise<number>) => () => site.sleep(15_000).then(step);
      const take = later(() => site.lockMs(client));
      const takeAndRelease = later(() => site.msOf(site.lockMs(client)));
      await take();
      expect(await crossings(16, take)).toBeLessThanOrEqual(4.3);
      expect(await crossings(16, takeAndRelease)).toBeLessThanOrEqual(8.6);
    }));

  test('are at most 8.6 for a campaign', () =>
    far(async (site) => {
      const client = await site.client();
      expect(await crossings(20, () => site.msOf(campaign(client, `election/${site.now}`)))).toBeLessThanOrEqual(8.6);
    }));

  test('are at most 9.2 from a release to the next holder in another process', () =>
    far(async (site) => {
      const holder = await site.client();
      const handOver = async (): Promise<number> => {
        await using waiter = await site.client();
        const held = await lock(holder, 'shared');
        const waiting = lock(waiter, 'shared');
        await site.sleep(25 * crossingMs);
        return await site.msOf(held.release().then(() => waiting));
      };
      expect(await crossings(18, handOver)).toBeLessThanOrEqual(9.2);
    }));
});

test.for([30, 80, 300])('most locks avoid a leader whose flushes take %i ms, and return when it is well', (flushMs) =>
  atSite(2, async (site) => {
    const client = await site.client();
    const medianMs = async (count: number) => medianOf(await repeated(count, () => site.sleep(50).then(() => site.lockMs(client))));
    site.leader.flushMs = flushMs;
    expect(await medianMs(20)).toBe(6);
    site.leader.flushMs = 0;
    expect(await medianMs(200)).toBe(4);
  }),
);

test.for([
  { fault: 'a frozen follower', limitMs: 300, strike: (site: Site) => site.follower.machine.pause() },
  { fault: 'a frozen leader', limitMs: 2_000, strike: (site: Site) => site.leader.machine.pause() },
  { fault: 'a leader whose disk stalls', limitMs: 300, strike: (site: Site) => Object.assign(site.leader, { pausedUntil: 1e6 }) },
])('no lock of a busy client takes more than $limitMs ms beside $fault', ({ limitMs, strike }) =>
  atSite(2, async (site) => {
    const client = await site.client();
    const callers = Array.from({ length: 20 }, () => repeated(40, () => site.sleep(20).then(() => site.lockMs(client))));
    await site.sleep(100);
    strike(site);
    expect(Math.max(...(await Promise.all(callers)).flat())).toBeLessThanOrEqual(limitMs);
  }),
);

test.for([
  { fault: 'pause for 4 s', disk: (site: Site) => ({ pausedUntil: site.now + 4_000 }) },
  { fault: 'take 0.3 s a flush', disk: () => ({ flushMs: 300 }) },
  { fault: 'take about 1.2 s a flush', disk: (site: Site) => ({ flushMs: 1_000 + site.random.below(400) }) },
])('a fleet of quiet clients sends no copies while all disks $fault', ({ disk }) =>
  atSite(2, async (site) => {
    const clients = await Promise.all(Array.from({ length: 30 }, () => site.client()));
    await site.sleep(15_000);
    const before = await site.logEntries();
    for (const host of site.hosts) Object.assign(host, disk(site));
    await Promise.all(clients.map((client, at) => site.sleep(100 * at).then(() => lock(client, `held/${at}`, { ttlSeconds: 100 }))));
    await site.sleep(5_000);
    expect((await site.logEntries()) - before).toBe(2 * clients.length);
  }),
);
