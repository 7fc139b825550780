// Tests of `select` with rules that read the time, in virtual time.
import { flags } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

async function setUp() {
  const n = await notedCluster();
  const shop = await n.store.run(flags(n.client, 'shop'));
  const startsAt = Math.floor(n.store.runtime.wall() / 1_000) + 600;
  const targeting = { if: [{ '>=': [{ var: '$flagd.timestamp' }, startsAt] }, 'on', 'off'] };
  await n.store.run(shop.set('sale', { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'off', targeting }));
  await n.store.run(shop.set('dark', true));
  await n.store.advance(100);
  /** Subscribes to a flag, and counts the calls of the selector. */
  const follow = (name: string) => {
    const seen = { values: [] as boolean[], calls: 0 };
    const feed = shop.select((now) => {
      seen.calls++;
      return now.boolean(name, false);
    });
    return { seen, subscription: feed.subscribe((value) => seen.values.push(value)) };
  };
  return { ...n, shop, follow, startsInMs: startsAt * 1_000 - n.store.runtime.wall() };
}

test('emits within a second of the start time of a rule, and leaves other selectors alone', async () => {
  await using n = await setUp();
  const sale = n.follow('sale');
  const dark = n.follow('dark');
  await n.store.advance(n.startsInMs - 1);
  expect(sale.seen.values).toEqual([false]);
  await n.store.advance(1_000);
  expect(sale.seen.values).toEqual([false, true]);
  expect(dark.seen.calls).toBe(1);
});

test('keeps one timer, however often the flags change', async () => {
  await using n = await setUp();
  const { seen } = n.follow('sale');
  for (const size of [1, 2, 3]) await n.store.run(n.shop.set('size', size));
  await n.store.advance(100);
  const before = seen.calls;
  await n.store.advance(10_000);
  expect(seen.calls - before).toBe(10);
});

test.for(['unsubscribe', 'close', 'a plain value'])('stops calling the selector after %s', async (end) => {
  await using n = await setUp();
  const { seen, subscription } = n.follow('sale');
  if (end === 'unsubscribe') subscription.unsubscribe();
  else await n.store.run<unknown>(end === 'close' ? n.shop.close() : n.shop.set('sale', true));
  await n.store.advance(1_000);
  const before = seen.calls;
  await n.store.advance(10_000);
  expect(seen.calls).toBe(before);
});
