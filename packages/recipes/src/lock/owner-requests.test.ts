// Tests of the requests with which an owner takes and ends a lock: their number, and what can happen between them.
import { lock, unlock } from '@conclave/recipes';
import { type Middleware, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const ada = { owner: 'ada', ttlSeconds: 120 };

/** Returns a store with two clients. The requests of `client` are noted, and can be kept back. */
async function fleet() {
  const c = await cluster({ size: 1, delayMs: [20, 20] });
  const calls: string[] = [];
  let trap: { method: string; skips: number; spring(send: () => void): void } | undefined;
  const intercept: Middleware = async ({ kind, method }, next) => {
    if (kind === 'unary') calls.push(method);
    if (trap?.method === method && trap.skips-- === 0) await new Promise<void>(trap.spring);
    next();
  };
  const client = await c.client({ middleware: [intercept] });
  const other = await c.client();
  await c.run(Promise.all([client.get('connected'), other.get('connected')]));
  const timeOf = async (call: () => Promise<unknown>): Promise<number> => {
    const startedAt = c.runtime.monotonic();
    return (await c.run(call().then(() => c.runtime.monotonic()))) - startedAt;
  };
  const roundTripMs = await timeOf(() => client.get('connected'));
  calls.length = 0;
  return {
    c,
    client,
    other,
    calls,
    keys: async () => (await c.run(other.list(prefix('')))).kvs,
    leases: () => c.run(other.lease.list()),
    /** Keeps back a request, after `skips` others of its method. Resolves with a function that sends it. */
    keepBack: (method: string, skips = 0) => new Promise<() => void>((spring) => (trap = { method, skips, spring })),
    roundTrips: async (call: () => Promise<unknown>) => Math.round((await timeOf(call)) / roundTripMs),
    [Symbol.asyncDispose]: () => c.close(),
  };
}

test('an unlock takes two round trips', async () => {
  await using it = await fleet();
  const { c, client, roundTrips } = it;
  await c.run(lock(client, 'cart', ada));
  expect(await roundTrips(() => unlock(client, 'cart', ada))).toBe(2);
});

test('a client that closes right after an unlock still revokes its lease', async () => {
  await using it = await fleet();
  const { c, client, keys, leases, keepBack } = it;
  await c.run(lock(client, 'cart', ada));
  const [held] = await keys();
  const revocation = keepBack('LeaseRevoke');
  const closed = unlock(client, 'cart', ada).then(() => client.close());
  const send = await c.run(revocation);
  await c.advance(500);
  send();
  await c.run(closed);
  expect(await leases()).not.toContain(held?.lease);
});
