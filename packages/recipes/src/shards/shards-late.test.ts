// Sends every transaction of a group a second time, much later, as a network may do with a request that the client has given up on.
import { once } from 'node:events';
import { KV } from '@conclave/protocol';
import { shards } from '@conclave/recipes/kit';
import { connect, prefix, preload } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { loopback, type Transport } from '@conclave/wire';
import { expect, test } from 'vitest';

/** Starts a store whose client keeps a copy of each transaction. Of those that `holdsBack` selects, only the copy is sent. */
async function start(holdsBack = (_request: string) => false) {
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
      if (holdsBack(Buffer.from(bytes).toString())) return unary(path, new Uint8Array(), options, () => undefined);
      return unary(path, request, options, done);
    };
    return connection;
  };
  const server = await run(startServer({ name: 'store', runtime, network, log: false }));
  const client = await run(connect({ endpoints: 'store', runtime, transport }));
  const join = (items = 2) =>
    run(shards(client, 'tenants', items, { settleMs: 0 }, ({ signal }) => signal.aborted || once(signal, 'abort')));
  const expectNoEffect = async (): Promise<void> => {
    await runtime.advance(1_000);
    const before = await run(client.list(prefix('conclave/shards/')));
    for (const send of copies) send();
    await runtime.advance(1_000);
    expect((await run(client.list(prefix('conclave/shards/')))).revision).toBe(before.revision);
  };
  const close = () => run(client.close().then(() => server.close()));
  return { runtime, run, client, copies, join, expectNoEffect, [Symbol.asyncDispose]: close };
}

test('late copies of the grants, marks and releases of a group change nothing', async () => {
  await using store = await start();
  const { run, copies, join, expectNoEffect } = store;
  const first = await join();
  await expectNoEffect();
  const second = await join();
  await expectNoEffect();
  expect(first.state.owned).toHaveLength(1);
  await run(second.close());
  await expectNoEffect();
  expect(first.state.owned).toHaveLength(2);
  expect(copies.length).toBeGreaterThanOrEqual(5);
});

test('the first grant of a replaced coordinator changes nothing, although the turn is missing again', async () => {
  let isHolding = true;
  await using store = await start((request) => isHolding && request.includes('grants/turn'));
  const { runtime, run, client, join, expectNoEffect } = store;
  const first = await join(0);
  const second = await join(0);
  const intended = await join(1);
  await runtime.advance(1_000);
  const other = await join(1);
  await runtime.advance(1_000);
  isHolding = false;
  // Its lease lives on, so the store could still apply its grant.
  await run(client.delete(`conclave/shards/1/tenants/roster/members/${first.id}`));
  await runtime.advance(1_000);
  await run(second.close());
  expect(await run(client.get('conclave/shards/1/tenants/grants/turn'))).toBeUndefined();
  await expectNoEffect();
  // The random ids decide which of the two has the item.
  expect([...intended.state.owned, ...other.state.owned]).toEqual(['0']);
});
