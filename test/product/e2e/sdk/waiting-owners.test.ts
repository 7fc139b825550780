import { lock, unlock } from '@conclave/recipes';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import type { Transport } from '@conclave/wire';
import { expect, test } from 'vitest';

/** Returns the bytes of all responses to a client in which owners wait for one name, and then take it in turn. */
async function bytesFor(count: number, arrival: 'together' | 'one by one'): Promise<number> {
  await using server = await startServer();
  let bytes = 0;
  const transport: Transport = (address) => {
    const connection = server.transport(address);
    const send = connection.unary.bind(connection);
    connection.unary = (path, request, options, done) =>
      send(path, request, options, (end, response) => {
        bytes += response?.length ?? 0;
        done(end, response);
      });
    return connection;
  };
  await using direct = await connect({ endpoints: 'memory', transport: server.transport, deadlineMs: 60_000 });
  await using client = await connect({ endpoints: 'memory', transport, deadlineMs: 60_000 });
  const holder = await lock(direct, 'seat', { ttlSeconds: 600 });
  const waiting = async (): Promise<number> => (await direct.list(prefix('seat/'), { countOnly: true })).count - 1;
  const checkOuts: Promise<unknown>[] = [];
  while (checkOuts.length < count) {
    const options = { owner: `checkout-${checkOuts.length}`, ttlSeconds: 600 };
    checkOuts.push(lock(client, 'seat', options).then(() => unlock(client, 'seat', options)));
    if (arrival === 'one by one' || checkOuts.length === count)
      await expect.poll(waiting, { interval: 1, timeout: 60_000 }).toBe(checkOuts.length);
  }
  await holder.release();
  await Promise.all(checkOuts);
  return bytes;
}

test.each(['together', 'one by one'] as const)('owners that come %s receive bytes in proportion to their number', async (arrival) => {
  const few = await bytesFor(30, arrival);
  expect(await bytesFor(300, arrival)).toBeLessThan(15 * few);
});
