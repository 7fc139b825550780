import { once } from 'node:events';
import { lead, leader } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { describe, expect, test, vi } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const failure = new Error('no mailbox');
const fails = (): Promise<never> => Promise.reject(failure);

describe('lead with onError', () => {
  test('reports an error, resigns, and leads again after 5 s', async () => {
    await using n = await notedCluster();
    const onError = vi.fn();
    void lead(n.client, 'boss', { onError }, async ({ signal }) => void (await (onError.mock.lastCall ? once(signal, 'abort') : fails())));
    await n.store.advance(4_000);
    expect(await n.store.run(leader(n.other, 'boss'))).toBeUndefined();
    await n.store.advance(2_000);
    expect(await n.store.run(leader(n.other, 'boss'))).toBeDefined();
    expect(onError.mock.calls).toEqual([[failure]]);
    expect(n.warnings).toEqual([]);
  });

  test.each(['drain', 'close'] as const)('ends its pause at client.%s(), and leaves no key', async (end) => {
    await using n = await notedCluster();
    const ended = lead(n.client, 'boss', { onError: vi.fn() }, fails);
    await n.store.advance(6_000);
    await n.store.run(Promise.all([n.client[end](), ended]), { deadlineMs: 1_000 });
    expect(await n.keys()).toEqual([]);
  });

  test('rejects if onError does', async () => {
    await using n = await notedCluster();
    await expect(n.store.run(lead(n.client, 'boss', { onError: fails }, fails))).rejects.toBe(failure);
  });
});

test.each(['an abort', 'a close', 'a crash'])('a rejected lead counts as absent until a clean end: %s', async (end) => {
  await using n = await notedCluster();
  const done = new AbortController();
  const absent = async () => (await n.store.run(operations(n.other).leaders.list())).absent;
  for (let calls = 0; calls < 3; calls++) {
    const call = lead(n.client, 'boss', { signal: done.signal }, () => n.client.get('mailbox').then(fails));
    await expect(n.store.run(call)).rejects.toBe(failure);
  }
  await n.store.advance(15_000);
  expect(await absent()).toHaveLength(1);
  if (end === 'an abort') done.abort();
  else if (end === 'a close') await n.store.run(n.client.close());
  else n.store.crash(n.client);
  await n.store.advance(1_000);
  if (end === 'a crash') expect(await absent()).toHaveLength(1);
  else expect(await n.keys()).toEqual([]);
  expect(n.warnings).toEqual([]);
});
