import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import type { Feed } from './feed.ts';
import { LiveValue, liveState } from './live-value.ts';

function record<T>(feed: Feed<T>): unknown[] {
  const seen: unknown[] = [];
  feed.subscribe({ next: (value) => seen.push(value), error: (error) => seen.push(error), complete: () => seen.push('end') });
  return seen;
}

test('a value that a subscriber replaces does not reach later subscribers', async () => {
  await using store = await cluster({ size: 1 });
  const client = await store.client();
  const live = new LiveValue(0);
  live.subscribe((value) => value === 1 && live.set(2));
  const seen = record(live.everyValue(client));
  live.set(1);
  expect(seen).toEqual([0, 2]);
});

test('a state skips repeats and ends with a final one, also for a late subscriber', async () => {
  await using store = await cluster({ size: 1 });
  const client = await store.client();
  const live = liveState({ state: 'open' }, ['closed']);
  const seen = record(live.everyValue(client));
  for (const state of ['open', 'closed', 'open']) live.set({ state });
  expect(seen).toEqual([{ state: 'open' }, { state: 'closed' }, 'end']);
  expect(record(live.everyValue(client))).toEqual([{ state: 'closed' }, 'end']);
  expect(live.hasListeners).toBe(false);
});
