import { once } from 'node:events';
import { join } from 'node:path';
import { shards } from '@conclave/recipes/kit';
import { connect, prefix } from '@conclave/sdk';
import { restoreBackup, startServer } from '@conclave/server';
import { eventually, ScratchDir } from '@conclave/testkit';
import { loopback, systemRuntime } from '@conclave/wire';
import { expect, test } from 'vitest';

test('a grant that a restore brings back starts no body, so tokens keep rising', async () => {
  using dir = new ScratchDir('shards-restore');
  const live = join(dir.path, 'live');
  const restored = join(dir.path, 'restored');
  const network = loopback({ runtime: systemRuntime() });
  const start = (dataDir: string) => startServer({ name: 'store', network, dataDir, log: false });
  let server = await start(live);
  const client = await connect({ endpoints: 'store', transport: network.transport, deadlineMs: 60_000, log: false });
  try {
    const tokens: number[] = [];
    const bodies = (count: number) => eventually(`body ${count} has started`, () => tokens.length >= count, 60_000);
    await shards(client, 'tenants', 1, { ttlSeconds: 600 }, async ({ token, signal }) => {
      tokens.push(Number(token));
      await once(signal, 'abort');
    });
    await bodies(1);
    await server.close();
    await restoreBackup(live, { dataDir: restored, bumpRevision: 4e15 });
    server = await start(live);
    const [grant] = (await client.list(prefix('conclave/shards/1/tenants/grants/'))).kvs;
    await client.delete(grant?.key ?? '');
    await bodies(2);
    await server.close();
    server = await start(restored);
    await bodies(3);
    expect(tokens[2]).toBeGreaterThan(1_000);
  } finally {
    await client.close();
    await server.close();
  }
}, 180_000);
