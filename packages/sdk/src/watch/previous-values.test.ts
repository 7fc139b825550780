// Tests of watches with `prevKv` that start at the compacted revision.
import { type Client, prefix, type WatchOptions } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

/** Compacts at a change, and returns what a watch gets from that change on. */
async function watched(change: (client: Client) => Promise<{ revision: bigint }>, options: WatchOptions = {}): Promise<string[]> {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  await c.run(client.put('k/old', 'a'));
  const { revision: startRevision } = await c.run(change(client));
  await c.compact();
  const seen: string[] = [];
  client.watch(prefix('k/'), { startRevision, prevKv: true, ...options }).subscribe({
    next: (event) => void seen.push('key' in event ? `${event.type} ${event.key}` : 'resync'),
    error: ({ code, details }) => void seen.push(`${code} ${details.compactRevision - startRevision}`),
  });
  await c.advance(1_000);
  await c.run(client.put('k/later', ''));
  await c.advance(1_000);
  return seen;
}

test('ends with compacted at a put or a deletion whose previous value is gone', async () => {
  expect(await watched((client) => client.put('k/old', 'b'))).toEqual(['compacted 0']);
  expect(await watched((client) => client.delete('k/old'))).toEqual(['compacted 0']);
});

test('relists if it may, and then goes on', async () => {
  expect(await watched((client) => client.put('k/old', 'b'), { onCompacted: 'relist' })).toEqual(['resync', 'put k/old', 'put k/later']);
});

test('goes on if the compacted change has created its key, or is not watched', async () => {
  expect(await watched((client) => client.put('k/new', ''))).toEqual(['put k/new', 'put k/later']);
  expect(await watched((client) => client.put('other', ''))).toEqual(['put k/later']);
});
