// Sends every transaction of a group a second time, much later, as a network may do with a request that the client has given up on.
import { once } from 'node:events';
import { KV } from '@conclave/protocol';
import { shards } from '@conclave/recipes/kit';
import { connect, prefix, preload } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { loopback, type Transport } from '@conclave/wire';
import { expect, test } from 'vitest';

test('late copies of the grants, marks and releases of a group change nothing', async () => {
  await preload();
  const runtime = new VirtualRuntime();
  const run = <T>(work: Promise<T>): Promise<T> => runtime.run(work, { deadlineMs: 600_000 });
  const network = loopback({ runtime });
  const copies: (() => void)[] = [];
  const transport: Transport = (address) => {
    const connection = network.transport(address);
    const unary = connection.unary.bind(connection);
    connection.unary = (path, request, options, done) => {
      const bytes = request.slice();
      if (path === KV.methods.txn.path) copies.push(() => unary(path, bytes, { deadline: runtime.monotonic() + 3_000 }, () => undefined));
      return unary(path, request, options, done);
    };
    return connection;
  };
  const server = await run(startServer({ name: 'store', runtime, network, log: false }));
  const client = await run(connect({ endpoints: 'store', runtime, transport }));
  const join = () => run(shards(client, 'tenants', 2, { settleMs: 0 }, ({ signal }) => once(signal, 'abort')));
  const expectNoEffect = async (): Promise<void> => {
    await runtime.advance(1_000);
    const before = await run(client.list(prefix('conclave/shards/')));
    for (const send of copies) send();
    await runtime.advance(1_000);
    expect((await run(client.list(prefix('conclave/shards/')))).revision).toBe(before.revision);
  };

  const first = await join();
  await expectNoEffect();
  const second = await join();
  await expectNoEffect();
  expect(first.state.owned).toHaveLength(1);
  await run(second.close());
  await expectNoEffect();
  expect(first.state.owned).toHaveLength(2);
  expect(copies.length).toBeGreaterThanOrEqual(5);
  await run(client.close());
  await run(server.close());
});
