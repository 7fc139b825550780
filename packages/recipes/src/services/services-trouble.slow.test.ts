// Tests of services under failures of the store, the network and the instances, with real servers in virtual time.
import { type Discovery, discover, goEndpoints, type Registration, type RegistrationStatus, register } from '@conclave/recipes';
import { type Client, prefix } from '@conclave/sdk';
import { cluster, Random } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import { expect, test } from 'vitest';

const ttlMs = 10_000;

const fresh = ({ instances }: Discovery): readonly string[] => instances.filter(({ isStale }) => !isStale).map(({ id }) => id);
const stale = ({ instances }: Discovery): readonly string[] => instances.filter(({ isStale }) => isStale).map(({ id }) => id);

test.each(['the server is down', 'the instances are cut off'])(
  '50 registrations are back within 2 s after an outage of three TTLs (%s)',
  async (outage) => {
    await using c = await cluster({ seed: 50 });
    const watcher = await c.client();
    const clients = await Promise.all(Array.from({ length: 50 }, () => c.client()));
    await c.run(async () => {
      const cart = await discover(watcher, 'cart');
      const instances = await Promise.all(clients.map((client, at) => register(client, 'cart', { address: `10.0.0.${at}:80` })));
      await c.until(() => fresh(cart).length === 50);
      const leases = async (): Promise<readonly bigint[]> => {
        const { kvs } = await watcher.list(prefix('conclave/services/1/cart/instances/'));
        return kvs.map(({ lease }) => lease);
      };
      const statuses: (RegistrationStatus | undefined)[] = instances.map(() => undefined);
      for (const [at, instance] of instances.entries())
        instance.status().subscribe((status) => {
          statuses[at] = status;
        });
      const before = new Set(await leases());
      if (outage === 'the server is down') c.crash(1);
      else for (const client of clients) c.isolate(client);
      await c.advance(3 * ttlMs);
      // Callers keep using the last known instances.
      expect(cart.instances).toHaveLength(50);
      expect(cart.pick().address).toContain('10.0.0.');
      if (outage === 'the server is down') await c.restart();
      else c.heal();
      const healedAt = c.runtime.monotonic();
      await c.until(() => statuses.every((status) => status?.isSynced));
      expect(c.runtime.monotonic() - healedAt).toBeLessThan(2_000);
      // A restarted store still has the leases.
      expect((await leases()).filter((lease) => before.has(lease))).toHaveLength(outage === 'the server is down' ? 50 : 0);
      await c.advance(100);
      expect(fresh(cart)).toHaveLength(50);
    });
  },
);

test('most instances vanishing at once are kept as stale until the store confirms it', async () => {
  await using c = await cluster({ seed: 3 });
  const watcher = await c.client();
  const clients = await Promise.all(Array.from({ length: 6 }, () => c.client()));
  await c.run(async () => {
    const cart = await discover(watcher, 'cart');
    await Promise.all(clients.map((client, at) => register(client, 'cart', { address: `i${at}` })));
    await c.until(() => fresh(cart).length === 6);
    // Removes a minority immediately.
    c.crash(clients[0] as Client);
    c.crash(clients[1] as Client);
    await c.advance(ttlMs + 2_000);
    expect([fresh(cart), stale(cart)]).toEqual([['i2', 'i3', 'i4', 'i5'], []]);
    c.crash(clients[2] as Client);
    c.crash(clients[3] as Client);
    await c.advance(ttlMs + 2_000);
    expect([fresh(cart), stale(cart)]).toEqual([
      ['i4', 'i5'],
      ['i0', 'i1', 'i2', 'i3'],
    ]);
    // Nothing can be confirmed without a connection.
    c.isolate(watcher);
    await c.advance(60_000);
    expect(stale(cart)).toHaveLength(4);
    c.heal();
    await c.advance(10_000);
    expect([fresh(cart), stale(cart)]).toEqual([['i4', 'i5'], []]);
  });
});

test('a service is empty as soon as all instances were closed', async () => {
  await using c = await cluster({ seed: 4 });
  const client = await c.client();
  await c.run(async () => {
    const cart = await discover(client, 'cart');
    const instances = await Promise.all(['a', 'b', 'c'].map((address) => register(client, 'cart', { address })));
    await c.until(() => fresh(cart).length === 3);
    await Promise.all(instances.map((instance) => instance.close()));
    await c.advance(100);
    expect(cart.instances).toEqual([]);
  });
});

test('a rolling restart with new addresses leaves no stale instances, also without draining', async () => {
  await using c = await cluster({ seed: 5 });
  const client = await c.client();
  await c.run(async () => {
    const options = { layout: goEndpoints, drainMs: 0 };
    const cart = await discover(client, 'cart', { layout: goEndpoints });
    const old = await Promise.all(['a', 'b', 'c'].map((address) => register(client, 'cart', { address, ...options })));
    for (const [at, instance] of old.entries()) {
      await instance.close();
      await c.advance(100);
      expect([fresh(cart).length, stale(cart)]).toEqual([2, []]);
      await register(client, 'cart', { address: `new ${at}`, ...options });
    }
    await c.until(() => fresh(cart).length === 3);
  });
});

interface Actor {
  readonly client: Client;
  readonly registration: Registration;
}

/** Compares the result of random events with a model that only tracks the expected instances. */
test.each(Array.from({ length: repetitions(3, 12) }, (_, seed) => seed + 1))(
  'random joins, leaves, crashes, changes and overrides lead to the expected instances (seed %i)',
  async (seed) => {
    await using c = await cluster({ size: seed % 2 === 0 ? 3 : 1, seed, delayMs: [0, 10] });
    const random = new Random(seed);
    const watcher = await c.client();
    const operator = await c.client();
    await c.run(async () => {
      const cart = await discover(watcher, 'cart');
      const model = new Map<string, { state: string; weight: number }>();
      const overrides = new Map<string, { weight: number }>();
      const actors = new Map<string, Actor>();
      const ids = ['a', 'b', 'c', 'd', 'e', 'f'];
      const join = async (id: string): Promise<void> => {
        const client = await c.client();
        const weight = 1 + random.below(5);
        actors.set(id, { client, registration: await register(client, 'cart', { address: `${id}:80`, id, weight }) });
        model.set(id, { state: 'up', weight });
      };
      const steps: Record<string, (id: string) => Promise<void> | void> = {
        join: async (id) => {
          if (!actors.has(id)) await join(id);
        },
        leave: async (id) => {
          await actors.get(id)?.registration.close();
          actors.delete(id);
          model.delete(id);
        },
        crash: (id) => {
          const actor = actors.get(id);
          if (actor !== undefined) c.crash(actor.client);
          actors.delete(id);
          model.delete(id);
        },
        restart: async (id) => {
          const actor = actors.get(id);
          if (actor !== undefined) c.crash(actor.client);
          await join(id);
        },
        change: async (id) => {
          const state = random.below(2) === 0 ? 'up' : 'starting';
          await actors.get(id)?.registration.update({ state });
          const known = model.get(id);
          if (known !== undefined) known.state = state;
        },
        override: async (id) => {
          const weight = random.below(3);
          await operator.put(`conclave/services/1/cart/overrides/${id}`, JSON.stringify({ weight }));
          overrides.set(id, { weight });
        },
        relieve: async (id) => {
          await operator.delete(`conclave/services/1/cart/overrides/${id}`);
          overrides.delete(id);
        },
        disconnect: () => c.disconnect(watcher),
        miss: async () => {
          c.isolate(watcher);
          c.disconnect(watcher);
          await operator.put('anything', '');
          await c.compact();
          c.heal();
        },
        wait: () => c.advance(random.below(8_000)),
      };
      const names = Object.keys(steps);
      for (let round = 0; round < 4; round++) {
        const done: string[] = [];
        for (let step = 0; step < 10; step++) {
          const name = names[random.below(names.length)] as string;
          const id = ids[random.below(ids.length)] as string;
          done.push(`${name} ${id}`);
          await steps[name]?.(id);
        }
        // Leaves time for crashed instances to expire and to be confirmed as gone.
        await c.advance(60_000);
        const expected = [...model].map(([id, { state, weight }]) => ({ id, state, weight: overrides.get(id)?.weight ?? weight }));
        const found = cart.instances.map(({ id, state, weight }) => ({ id, state, weight }));
        expect(found, done.join(', ')).toEqual(expected.sort((one, other) => (one.id < other.id ? -1 : 1)));
        expect(stale(cart)).toEqual([]);
        const callable = expected.filter(({ state, weight }) => state === 'up' && weight > 0).map(({ id }) => id);
        const picked = new Set<string>();
        for (let call = 0; call < 60 && callable.length > 0; call++) {
          const instance = cart.pick();
          picked.add(instance.id);
          instance.done();
        }
        expect([...picked].sort()).toEqual(callable);
        if (callable.length === 0) expect(() => cart.pick()).toThrow(expect.objectContaining({ code: 'no-instance' }));
      }
    });
  },
);
