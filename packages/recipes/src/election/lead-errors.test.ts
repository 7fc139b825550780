import { once } from 'node:events';
import { lead, leader } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { describe, expect, test, vi } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const failure = new Error('no mailbox');
const fails = (): Promise<never> => Promise.reject(failure);

describe('lead without onError', () => {
  test('warns of an error of its body, resigns, and leads again after 5 s', async () => {
    await using n = await notedCluster();
    void lead(n.client, 'boss', async ({ signal }) => void (await (n.warnings.length > 0 ? once(signal, 'abort') : fails())));
    await n.store.advance(4_000);
    expect(await n.store.run(leader(n.other, 'boss'))).toBeUndefined();
    await n.store.advance(2_000);
    expect(await n.store.run(leader(n.other, 'boss'))).toBeDefined();
    expect(n.warnings).toEqual([expect.stringMatching(/^CONCLAVE_LEADER_FAILED: leading "boss"/)]);
  });

  test('rejects if its campaign is refused', async () => {
    await using n = await notedCluster({ middleware: [({ method }, next) => (/grant/i.test(method) ? expect.fail('no leases') : next())] });
    await expect(n.store.run(lead(n.client, 'boss', fails))).rejects.toMatchObject({ code: 'refused' });
  });

  test('rejects with the error of its body with fixed', async () => {
    await expect(lead(undefined, 'boss', { fixed: true }, fails)).rejects.toBe(failure);
  });
});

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

  test('counts as absent if onError closes the client', async () => {
    await using n = await notedCluster();
    await n.store.run(lead(n.client, 'boss', { onError: () => n.client.close() }, () => n.client.get('mailbox').then(fails)));
    await n.store.advance(15_000);
    expect((await n.store.run(operations(n.other).leaders.list())).absent).toHaveLength(1);
  });

  test('rejects if onError does', async () => {
    await using n = await notedCluster();
    await expect(n.store.run(lead(n.client, 'boss', { onError: fails }, fails))).rejects.toBe(failure);
  });
});

test.each(['an abort', 'an abort and a close', 'a close', 'a drain', 'a crash'])(
  'a rejected lead counts as absent until its signal aborts: %s',
  async (end) => {
    await using n = await notedCluster();
    const done = new AbortController();
    const absent = async () => (await n.store.run(operations(n.other).leaders.list())).absent;
    for (let calls = 0; calls < 3; calls++) {
      const call = lead(n.client, 'boss', { signal: done.signal, onError: fails }, () => n.client.get('mailbox').then(fails));
      await expect(n.store.run(call)).rejects.toBe(failure);
    }
    await n.store.advance(15_000);
    expect(await absent()).toHaveLength(1);
    if (end.includes('an abort')) done.abort();
    if (end.includes('a close')) await n.store.run(n.client.close());
    if (end === 'a drain') await n.store.run(n.client.drain());
    if (end === 'a crash') n.store.crash(n.client);
    await n.store.advance(1_000);
    if (done.signal.aborted) expect(await n.keys()).toEqual([]);
    else expect(await absent()).toHaveLength(1);
    done.abort();
    await n.store.advance(3_000);
    expect(n.warnings).toEqual([]);
  },
);
