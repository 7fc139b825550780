// Restarts a store of limited capacity under the clients of bench/fleet, each on a machine of its own. CROWD=1000 is the full size.
import { config, discover, flags, register, schedule } from '@conclave/recipes';
import { type Client, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test, vi } from 'vitest';
import { z } from 'zod';
import { SimulatedCalls } from '../../../packages/testing/src/simulated-calls.ts';
import { Capacity } from './capacity.ts';

const size = Number(process.env['CROWD'] ?? 20);
/** A smaller fleet pays more for each request, so that it loads the store as 1,000 clients do. */
const weight = 1_000 / size;
/** A message costs five times what bench/fleet measures at rest. */
const costs = { handshakeMs: 5 * weight, messageMs: 0.5 * weight, loginMs: 100 * weight };
const credentials = { username: 'service', password: 'for the test' };
const schema = z.object({ limit: z.number().default(0) });
const members = [1, 2, 3];

async function enableLogins({ users, roles, auth }: Client): Promise<void> {
  await users.add('root', { password: credentials.password });
  await users.grantRole('root', 'root');
  await roles.add('services');
  await roles.grantPermission('services', { type: 'readwrite', target: prefix('conclave/') });
  await users.add(credentials.username, { password: credentials.password });
  await users.grantRole(credentials.username, 'services');
  await auth.enable();
}

async function startInstance(client: Client, at: number) {
  const service = (step: number): string => `service-${(at + step) % Math.max(3, Math.ceil(size / 20))}`;
  const settings = await config(client, service(0), { schema, report: true });
  await flags(client, 'shop');
  for (const step of [1, 2]) await discover(client, service(step));
  await schedule(client, service(0), '0 0 29 2 *', () => undefined);
  await register(client, service(0), { address: `host-${at}.example:8080` });
  return settings;
}

test(`a fleet of ${size} with logins is quiet at rest, and loses no registration in a restart`, { timeout: 1_200_000 }, async () => {
  await using store = await cluster({ size: 3, seed: 1, bcryptCost: 4 });
  await store.run(enableLogins(await store.client()));
  const operator = await store.client({ credentials, log: false });
  const shared = await store.run(config(operator, 'operator', { schema }));
  const registrations = async (): Promise<string[]> => {
    const { kvs } = await store.run(operator.list(prefix('conclave/services/'), { keysOnly: true }));
    return kvs.map(({ key, createRevision }) => `${key} ${createRevision}`);
  };
  const capacity = new Capacity(store.runtime);
  const { transportOf } = SimulatedCalls.prototype;
  using _ = vi.spyOn(SimulatedCalls.prototype, 'transportOf').mockImplementation(function (this: SimulatedCalls, machine) {
    const transport = transportOf.call(this, machine);
    return (address) => capacity.limit(transport(address));
  });
  const clients: Client[] = [];
  const starts = [];
  for (let at = 0; at < size; at++) {
    const client = await store.client({ credentials, log: false });
    clients.push(client);
    starts.push(startInstance(client, at));
    await store.advance(Math.ceil(10 * weight));
  }
  const fleet = await store.run(Promise.all(starts));
  capacity.costs = costs;
  await store.advance(25_000);
  const before = await registrations();
  expect(before).toHaveLength(size);
  capacity.requests = 0;
  await store.advance(10_000);
  const atRest = capacity.requests / size;
  expect(atRest).toBeLessThanOrEqual(18);

  for (const downMs of [1_000, 12_000]) {
    for (const member of members) store.crash(member);
    await store.advance(downMs);
    await store.restart(...members);
    const backAt = store.runtime.monotonic();
    await store.run(shared.set('limit', downMs, { layer: 'shared' }));
    for (let step = 0; step < 120 && fleet.some(({ value }) => value.limit !== downMs); step++) await store.advance(250);
    const settingMs = store.runtime.monotonic() - backAt;
    await store.advance(20_000);
    const figures = { size, atRest, downMs, settingMs, longestWaitMs: capacity.longestWaitMs };
    if (process.env['CROWD'] !== undefined) process.stdout.write(`${JSON.stringify(figures)}\n`);
    expect(await registrations()).toEqual(before);
    expect(settingMs).toBeLessThan(30_000);
  }
  // An orderly end of all takes longer than the test.
  for (const client of clients) store.crash(client);
});
