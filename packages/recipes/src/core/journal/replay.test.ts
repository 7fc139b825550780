import { type Client, ConclaveError, prefix, type WatchEvent } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import { cluster } from '@conclave/testing';
import { expect, test, vi } from 'vitest';
import { replayHistory } from './replay.ts';

/** Replays the history of a key that was created and deleted, from a server that takes this long to read it. */
async function replayWithDelay(delayMs: number): Promise<readonly string[]> {
  await using c = await cluster({ size: 1 });
  return await c.run(async () => await replayOn(await c.client(), delayMs));
}

async function replayOn(client: Client, delayMs: number): Promise<readonly string[]> {
  await client.put('orders/1', 'paid');
  await client.delete('orders/1');
  const { revision: upTo } = await client.put('other', '');
  const target = prefix('orders/');
  const watch = client.watch(target, { startRevision: 2n, prevKv: true });
  const readyAt = client.runtime.monotonic() + delayMs;
  const slowWatch = {
    subscribe(observer: { next(event: WatchEvent): void }) {
      client.runtime.timer(delayMs, () => watch.subscribe(observer));
      return { unsubscribe: () => watch.close() };
    },
    async requestProgress() {
      await pause(client, 5_000);
      if (client.runtime.monotonic() > readyAt) return await watch.requestProgress();
      throw new ConclaveError({ code: 'deadline-exceeded', message: 'no progress', outcome: 'not-applied' });
    },
  };
  vi.spyOn(client, 'watch').mockReturnValue(slowWatch as never);
  const types: string[] = [];
  await replayHistory(client, { targets: [target], after: 1n, upTo, add: ({ type }) => types.push(type), restart() {} }, {});
  return types;
}

test.for([0, 8_000])('a history that the server sends after %i ms is complete', async (delayMs) => {
  expect(await replayWithDelay(delayMs)).toEqual(['put', 'delete']);
});

test('a history that the server does not send is an error', async () => {
  await expect(replayWithDelay(600_000)).rejects.toThrow('has stopped sending its history');
});

test.for([0n, 2n])('a history after revision %d begins after a compacted change, whose previous value is gone', async (after) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  await c.run(client.put('k', 'a'));
  const { revision: compacted } = await c.run(client.put('k', 'b'));
  await c.compact();
  const { revision: upTo } = await c.run(client.put('k', 'c'));
  const previous: unknown[] = [];
  const history = { targets: ['k'], after, upTo, add: ({ prevKv }: WatchEvent) => previous.push(prevKv?.value), restart() {} };
  expect(await c.run(replayHistory(client, history, {}))).toBe(compacted);
  expect(previous).toEqual(['b']);
});
