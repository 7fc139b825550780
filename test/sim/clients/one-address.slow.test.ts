// Checks clients whose only address falls silent. It may be a load balancer with a frozen member, or a single server that pauses.
import { lock } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { Capacity } from '../fleet/capacity.ts';
import { type ClientPlace, Deployment, type Host } from '../releases/deployment.ts';
import * as product from '../releases/product.ts';

const size = 20;

/** Starts clients that hold a lock each, with their renewals spread over the interval. */
async function startHolders(deployment: Deployment, place: ClientPlace) {
  const start = async (at: number) => {
    await deployment.sleep(167 * at);
    const { client } = await deployment.connect(place);
    return { client, held: await lock(client, `lock-${at}`) };
  };
  const holders = await Promise.all(Array.from({ length: size }, (_, at) => start(at)));
  await deployment.sleep(8_000);
  return { clients: holders.map(({ client }) => client), countLost: () => holders.filter(({ held }) => !held.isHeld).length };
}

test.for([
  { roundTripMs: 1, isReading: false },
  { roundTripMs: 1, isReading: true },
  { roundTripMs: 30, isReading: false },
  { roundTripMs: 60, isReading: false },
])('no lock is lost if the balancer chooses the frozen member three more times: %j', async ({ roundTripMs, isReading }) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs });
  await deployment.run(async () => {
    const { leader, follower } = deployment;
    const hold = async (at: number): Promise<boolean> => {
      let connections = 0;
      await deployment.sleep(800 * at);
      await using client = (await deployment.connect({ balancer: () => (connections++ < 4 ? follower : leader) })).client;
      const held = await lock(client, `lock-${at}`);
      await deployment.sleep(12_000);
      if (isReading) await client.get('key', { deadlineMs: 10_000 });
      await deployment.sleep(12_000);
      return held.isHeld;
    };
    const holders = Promise.all([0, 1, 2, 3].map(hold));
    await deployment.sleep(12_000);
    await deployment.freeze(follower, 20_000);
    expect(await holders).toEqual([true, true, true, true]);
  });
});

test.for([
  { name: 'far clients', roundTripMs: 150, weight: 0, pauseMs: 5_500 },
  { name: 'clients that load it like 1,000', roundTripMs: 1, weight: 1_000 / size, pauseMs: 4_000 },
  { name: 'clients that load it like 1,000', roundTripMs: 1, weight: 1_000 / size, pauseMs: 5_000 },
])('a single server that pauses for $pauseMs ms costs $name no lock', async ({ roundTripMs, weight, pauseMs }) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs, members: 1 });
  await deployment.run(async () => {
    const capacity = new Capacity(deployment.time);
    const { countLost } = await startHolders(deployment, { wrap: (connection) => capacity.limit(connection) });
    capacity.costs = { handshakeMs: 5 * weight, messageMs: 0.2 * weight, loginMs: 0 };
    await deployment.freeze(deployment.leader, pauseMs);
    await deployment.sleep(15_000);
    expect(countLost()).toBe(0);
  });
});

test.for([1, 3])('writes succeed that begin in the last 2 s of the pause of their member, of %d', async (members) => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 1, members });
  await deployment.run(async () => {
    const { leader, follower } = deployment;
    const { clients } = await startHolders(deployment, { balancer: () => (follower.machine.isPaused ? leader : follower) });
    void deployment.freeze(follower, 5_000);
    await deployment.sleep(3_000);
    const writes = await Promise.allSettled(clients.map((client) => client.put('key', '')));
    expect(writes.filter(({ status }) => status === 'rejected')).toEqual([]);
  });
});

test('overdue renewals at a member that answers pings cause no further connection', async () => {
  const deployment = new Deployment(product, { seed: 1, roundTripMs: 1 });
  await deployment.run(async () => {
    const { follower, hosts } = deployment;
    let connections = 0;
    const balancer = (): Host => {
      connections++;
      return follower;
    };
    await startHolders(deployment, { balancer });
    await Promise.all(hosts.filter((host) => host !== follower).map((host) => deployment.freeze(host, 5_000)));
    expect(connections).toBe(size);
  });
});
