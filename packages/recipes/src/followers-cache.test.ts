// Tests of the time for which a start with a cache waits for the store.
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { join } from 'node:path';
import { config, discover, flags } from '@conclave/recipes';
import { connect, type Namespace } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { eventually, ScratchDir } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';

type Open = (client: Namespace, cache: string) => Promise<{ readonly state: { readonly isSynced: boolean }; close(): Promise<void> }>;

describe.each<[string, Open]>([
  ['config', (client, cache) => config(client, 'cart', { schema: z.object({}), cache })],
  ['flags', (client, cache) => flags(client, 'cart', { cache })],
  ['discover', (client, cache) => discover(client, 'cart', { cache })],
])('%s with a cache', (_, open) => {
  async function cachedStore(delayMs: number) {
    const dir = new ScratchDir('cache');
    const c = await cluster({ size: 1, delayMs: [delayMs, delayMs] });
    const start = async (client: Namespace) => {
      const began = client.runtime.monotonic();
      const opened = await open(client.namespace('shop/'), join(dir.path, 'cache.json'));
      const result = { isSynced: opened.state.isSynced, tookMs: Math.round(client.runtime.monotonic() - began) };
      await opened.close();
      return result;
    };
    const client = await c.client({ deadlineMs: 30_000 });
    await c.run(client.put('shop/conclave/services/1/cart/instances/a', '{"address":"a:1"}'));
    await c.run(start(client));
    return { c, client, start, [Symbol.asyncDispose]: () => c.close().finally(() => dir[Symbol.dispose]()) };
  }

  test('starts from a healthy store that is far away', async () => {
    await using store = await cachedStore(150);
    const { c, start } = store;
    expect(await c.run(start(await c.client({ lazy: true })))).toMatchObject({ isSynced: true });
  });

  test.each([
    [1, 60],
    [150, 450],
    [800, 2_000],
  ])('waits for an absent store that was %i ms away for %i ms', async (delayMs, tookMs) => {
    await using store = await cachedStore(delayMs);
    const { c, start } = store;
    // A paused member of a test cluster accepts no connection.
    c.pause(1);
    const client = await c.client({ lazy: true });
    expect(await c.run(start(client))).toEqual({ isSynced: false, tookMs });
  });

  test('waits for 5 s if the server has accepted the connection and hangs', async () => {
    await using store = await cachedStore(1);
    const { c, client, start } = store;
    c.pause(1);
    expect(await c.run(start(client))).toEqual({ isSynced: false, tookMs: 5_000 });
  });

  test('does not count a stall of its own process', async () => {
    await using store = await cachedStore(1);
    const { c, start } = store;
    c.pause(1);
    const client = await c.client({ lazy: true });
    const started = start(client);
    await c.advance(15);
    c.pause(client);
    await c.advance(500);
    c.resume(client);
    await c.advance(15);
    c.resume(1);
    expect(await c.run(started)).toMatchObject({ isSynced: true });
  });
});

test.each(['built-in', 'grpc-js'] as const)('a server counts as there before its handshake (%s)', async (grpc) => {
  const silent = createServer((socket) => socket.on('error', () => undefined).resume()).listen(0, '127.0.0.1');
  using _ = { [Symbol.dispose]: () => void silent.close() };
  await once(silent, 'listening');
  await using client = await connect(`127.0.0.1:${(silent.address() as AddressInfo).port}`, { lazy: true, grpc });
  await eventually('the connection is accepted', () => client.context.isAccepted);
  expect(client.state.state).not.toBe('ready');
});
