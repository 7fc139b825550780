// How soon clients get on after a fault, in virtual time. The tests on real servers check only that they do.
import { lock } from '@conclave/recipes';
import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const losses = ['crashes', 'is paused', 'is cut off from the client', 'is cut off from the other members'] as const;

test.each(losses.flatMap((loss) => ['the leader', 'a follower'].map((who) => ({ loss, who }))))(
  'while $who $loss, no read fails, 99% of reads take less than 2 s, and watches lag less than 3.5 s',
  async ({ loss, who }) => {
    await using c = await cluster({ size: 3, seed: 1 });
    const leader = await c.leader();
    const victim = who === 'the leader' ? leader : (leader % 3) + 1;
    const others = [1, 2, 3].filter((member) => member !== victim);
    const client = await c.client();
    const writer = await c.client({ members: others });
    const now = (): number => c.runtime.monotonic();
    const { revision } = await c.run(writer.put('tick', 'first'));
    const received: { readonly value: string; readonly at: number }[] = [];
    const watchers = 6;
    for (let n = 0; n < watchers; n++) {
      const watch = client.watch('tick', { startRevision: revision + 1n });
      // After a pause a watch gets its own stream. This spreads the watches over all members.
      watch.pause();
      watch.subscribe(({ value }) => received.push({ value, at: now() }));
      watch.resume();
    }
    await c.advance(1_000);
    if (loss === 'crashes') c.crash(victim);
    else if (loss === 'is paused') c.pause(victim);
    else c.partition([victim], loss === 'is cut off from the client' ? [client] : others);
    const endAt = now() + 8_000;
    const repeat = async (work: (startedAt: number) => Promise<unknown>): Promise<void> => {
      while (now() < endAt) {
        await work(now());
        await new Promise<void>((resolve) => c.runtime.timer(50, resolve));
      }
    };
    const readMs: number[] = [];
    const writtenAt = new Map<string, number>();
    const read = (startedAt: number) => client.get('tick').then(() => readMs.push(now() - startedAt));
    // A write may be lost with its leader.
    const write = (startedAt: number) => writer.put('tick', `${startedAt}`).then(() => writtenAt.set(`${startedAt}`, now()), String);
    await c.run(() => Promise.all([repeat(read), repeat(read), repeat(write)]));
    const acknowledged = () => received.filter(({ value }) => writtenAt.has(value));
    await c.until(() => acknowledged().length === watchers * writtenAt.size);
    expect(writtenAt.size).toBeGreaterThan(20);
    expect(readMs.filter((ms) => ms >= 2_000).length).toBeLessThanOrEqual(readMs.length / 100);
    expect(Math.max(...acknowledged().map(({ value, at }) => at - writtenAt.get(value)!))).toBeLessThan(3_500);
  },
);

test('a lease reports its loss within a renewal interval when another client revokes it', async () => {
  await using c = await cluster();
  const holder = await c.client();
  const other = await c.client();
  const lease = await c.run(holder.lease.grant({ ttlSeconds: 3 }));
  await c.run(other.lease.revoke(lease.id));
  await c.advance(1_500);
  expect(lease.signal.reason).toMatchObject({ code: 'lease-lost' });
});

test('a waiter for a lock is rejected within a second when its lease is revoked', async () => {
  await using c = await cluster();
  const client = await c.client();
  const other = await c.client();
  await c.run(lock(other, 'a'));
  const lease = await c.run(client.lease.grant({ ttlSeconds: 30 }));
  const ended = lock(client, 'a', { lease }).catch((error: unknown) => error);
  await c.until(async () => (await other.list(prefix('a/'))).count === 2);
  await c.run(other.lease.revoke(lease.id));
  expect(await c.run(ended, { deadlineMs: 1_000 })).toMatchObject({ code: 'lock-lost' });
});
