// Tests of locks that are taken or released while all disks pause for longer than the deadline of a call.
import { lock } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { Deployment } from '../releases/deployment.ts';
import * as product from '../releases/product.ts';

function atSite(roundTripMs: number, body: (site: Deployment) => Promise<void>): Promise<void> {
  const site = new Deployment(product, { seed: 1, roundTripMs });
  return site.run(() => body(site));
}

function pauseDisks(site: Deployment): Promise<void> {
  for (const host of site.hosts) host.pausedUntil = site.now + 20_000;
  return site.sleep(20_000);
}

test('late grants add few writes to a pause, also with a namespace for each call', () =>
  atSite(2, async (site) => {
    const { client } = await site.connect();
    const before = await site.logEntries();
    void pauseDisks(site);
    await Promise.all(Array.from({ length: 50 }, (_, at) => lock(client.namespace(`${at}/`), 'a', { ttlSeconds: 60 })));
    // Each lock has a late grant, its revocation, another grant and an entry.
    expect((await site.logEntries()) - before).toBeLessThan(4.5 * 50);
  }));

test('1,000 far calls that have waited through a pause get their locks together', () =>
  atSite(150, async (site) => {
    const { client } = await site.connect();
    const pause = pauseDisks(site);
    const all = Promise.all(Array.from({ length: 1_000 }, (_, at) => lock(client, `a${at}`, async () => undefined)));
    await pause;
    const resumedAt = site.now;
    await all;
    expect(site.now - resumedAt).toBeLessThan(10_500);
  }));

test.for([1_100, 2_600])('late grants do not stay one at a time on disks that merely take %i ms to flush', (flushMs) =>
  atSite(2, async (site) => {
    const { client } = await site.connect();
    for (const host of site.hosts) host.flushMs = flushMs;
    void pauseDisks(site);
    const all = Array.from({ length: 60 }, (_, at) => lock(client, `a${at}`, { ttlSeconds: 60, timeoutMs: 60_000 }));
    expect((await Promise.allSettled(all)).filter(({ status }) => status === 'rejected')).toEqual([]);
  }),
);

test('a call that waits behind late grants still times out', () =>
  atSite(2, async (site) => {
    const { client } = await site.connect();
    void pauseDisks(site);
    const patient = lock(client, 'a');
    await site.sleep(500);
    await expect(lock(client, 'b', { timeoutMs: 7_000 })).rejects.toMatchObject({ code: 'lock-timeout' });
    expect((await patient).isHeld).toBe(true);
  }));

test('releases that fail in a pause add few writes to it', () =>
  atSite(2, async (site) => {
    const { client } = await site.connect();
    const all = await Promise.all(Array.from({ length: 50 }, (_, at) => lock(client, `a${at}`, { ttlSeconds: 60 })));
    const before = await site.logEntries();
    await Promise.allSettled([pauseDisks(site), ...all.map((held) => held.release())]);
    await site.sleep(5_000);
    expect(await client.lease.list()).toEqual([]);
    // Each lock has a deletion and a revocation.
    expect((await site.logEntries()) - before).toBeLessThan(2.5 * 50);
  }));
