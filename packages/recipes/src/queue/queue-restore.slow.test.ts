import { once } from 'node:events';
import { join } from 'node:path';
import { queue } from '@conclave/recipes/kit';
import { connect } from '@conclave/sdk';
import { restoreBackup, startServer } from '@conclave/server';
import { eventually, ScratchDir } from '@conclave/testkit';
import { loopback, systemRuntime } from '@conclave/wire';
import { expect, test } from 'vitest';

/** Starts a store that can go back to a backup. */
async function start() {
  const dir = new ScratchDir('queue-restore');
  const live = join(dir.path, 'live');
  const restored = join(dir.path, 'restored');
  const network = loopback({ runtime: systemRuntime() });
  const serve = (dataDir: string) => startServer({ name: 'store', network, dataDir, log: false });
  let server = await serve(live);
  const client = await connect({ endpoints: 'store', transport: network.transport, deadlineMs: 60_000, log: false });
  return {
    client,
    async backUp() {
      await server.close();
      await restoreBackup(live, { dataDir: restored, bumpRevision: 4e15 });
      server = await serve(live);
    },
    async restore() {
      await server.close();
      server = await serve(restored);
    },
    async [Symbol.asyncDispose]() {
      await client.close();
      await server.close();
      dir[Symbol.dispose]();
    },
  };
}

test('a restore that takes a claim away aborts its body', async () => {
  await using store = await start();
  const mails = await queue(store.client, 'mails');
  const signals: AbortSignal[] = [];
  await mails.consume({ ttlSeconds: 600 }, ({ signal }) => signals.push(signal) && (signal.aborted || once(signal, 'abort')));
  await store.backUp();
  await mails.add(1);
  await eventually('the body has started', () => signals.length === 1, 60_000);
  await store.restore();
  await eventually('its signal is aborted', () => signals[0]?.aborted === true, 60_000);
  expect(signals[0]?.reason).toMatchObject({ code: 'claim-lost' });
}, 180_000);

test('a producer counts again after a restore', async () => {
  await using store = await start();
  const mails = await queue(store.client, 'mails', { maxItems: 2 });
  for (const value of [1, 2]) await mails.add(value);
  await store.backUp();
  const consumer = await mails.consume({ ttlSeconds: 600 }, () => undefined);
  await expect.poll(() => mails.counts(), { timeout: 60_000 }).toMatchObject({ waiting: 0, running: 0 });
  await consumer.close();
  await mails.add(3);
  await store.restore();
  await expect(mails.add(4)).rejects.toMatchObject({ code: 'queue-full' });
}, 180_000);
