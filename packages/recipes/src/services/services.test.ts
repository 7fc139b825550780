import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type Discovery, discover, goEndpoints, register } from '@conclave/recipes';
import { type Client, type JsonValue, prefix } from '@conclave/sdk';
import { eventually, heldTimers } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeAll, beforeEach, describe, expect, test } from 'vitest';

interface Logged {
  readonly fields: Readonly<Record<string, unknown>>;
  readonly message: string;
}

interface WrittenByGo {
  readonly address: string;
  readonly metadata?: JsonValue;
  readonly written: string;
}

/** Entries written by etcd's Go client. See testdata/README.md. */
const writtenByGo = JSON.parse(readFileSync('packages/recipes/src/services/testdata/go-endpoints.json', 'utf8')) as readonly WrittenByGo[];

const idsOf = ({ instances }: Discovery): readonly string[] => instances.map(({ id }) => id);

onEveryTarget('services', (target) => {
  let client: Client;
  let other: Client;
  let names = 0;
  let mine: string;
  const warnings: Logged[] = [];
  const log = {
    debug() {},
    info() {},
    error() {},
    warn: (fields: object, message: string) => void warnings.push({ fields: { ...fields }, message }),
  };

  beforeAll(async () => {
    client = target.client;
    other = await target.connect({ log });
  });
  beforeEach(() => {
    mine = `cart-${++names}`;
    warnings.length = 0;
  });

  const keyOf = (id: string): string => `conclave/services/1/${mine}/instances/${id}`;

  /** Records the states of all further entries of this test's service. */
  async function watched(): Promise<readonly string[]> {
    const seen: string[] = [];
    let isThere = false;
    other.watch(prefix(`conclave/services/1/${mine}/instances/`), { notifyCreated: true }).subscribe((event) => {
      if (event.type === 'created') isThere = true;
      else seen.push(event.type === 'put' ? JSON.parse(event.value).state : 'gone');
    });
    await eventually('the watch is created', () => isThere);
    return seen;
  }

  describe('an instance', () => {
    test('is discovered with all its attributes, and can change them', async () => {
      await using cart = await discover(other, mine);
      expect(cart.instances).toEqual([]);
      const values = { address: '10.0.0.7:8080', zone: 'eu-1', weight: 2, tags: ['canary'], version: '1.4', metadata: { cpu: 8 } };
      await using instance = await register(client, mine, { ...values, drainMs: 0 });
      await eventually('the instance is discovered', () => cart.instances.length === 1);
      expect(cart.instances).toEqual([{ ...values, id: '10.0.0.7:8080', state: 'up', isStale: false }]);
      await instance.update({ weight: 5, version: '1.5', metadata: undefined, tags: undefined, state: 'starting' });
      await eventually('the change arrives', () => cart.instances[0]?.weight === 5);
      const changed = { address: '10.0.0.7:8080', zone: 'eu-1', weight: 5, tags: [], version: '1.5', metadata: undefined };
      expect(cart.instances).toEqual([{ ...changed, id: '10.0.0.7:8080', state: 'starting', isStale: false }]);
      await instance.update({ address: '10.0.0.9:8080', state: 'up' });
      await eventually(
        'the new address arrives',
        () => cart.instances[0]?.address === '10.0.0.9:8080' && idsOf(cart)[0] === '10.0.0.7:8080',
      );
    });

    test('takes over its old entry after a restart, without deleting it', async () => {
      const lease = await other.lease.grant({ ttlSeconds: 60 });
      await other.put(keyOf('cart-7'), '{"address":"10.0.0.7:1"}', { lease });
      await using cart = await discover(other, mine);
      const seen = await watched();
      await using instance = await register(client, mine, { id: 'cart-7', address: '10.0.0.7:2', drainMs: 0 });
      expect((await other.get(keyOf('cart-7')))?.value).toContain('10.0.0.7:2');
      await instance.update({ weight: 2 });
      await eventually('the change arrives', () => cart.instances[0]?.weight === 2);
      expect(seen).not.toContain('gone');
      await lease.revoke();
      expect(await other.get(keyOf('cart-7'))).toBeDefined();
    });

    test('is replaced by a later one with the same id, until that one leaves', async () => {
      await using first = await register(client, mine, { id: 'port-80', address: 'first', drainMs: 0 });
      const second = await register(client, mine, { id: 'port-80', address: 'second', drainMs: 0 });
      await first.update({ weight: 3 });
      expect(JSON.parse((await other.get(keyOf('port-80')))?.value ?? '{}')).toMatchObject({ address: 'second' });
      await second.close();
      await eventually('the first instance is back', async () => (await other.get(keyOf('port-80')))?.value.includes('first'));
    });

    test.each(['up', undefined] as const)('stays draining if it gets the state %s while it closes', async (state) => {
      const seen = await watched();
      const instance = await register(client, mine, { address: 'a:1', drainMs: 300 });
      // The update may find that the instance has left.
      await Promise.allSettled([instance.close(), instance.update({ state, metadata: { load: 1 } })]);
      await eventually('the entry is deleted', () => seen.includes('gone'));
      expect(seen.lastIndexOf('up')).toBe(0);
    });

    test('returns to traffic after a drain if it is not closing', async () => {
      await using instance = await register(client, mine, { address: 'a:1', drainMs: 0 });
      await instance.drain();
      await instance.update({ state: 'up' });
      expect(instance.state).toBe('up');
    });

    test.each(['signal', 'close', 'dispose', 'the client'])('drains before it leaves (%s)', async (way) => {
      const seen = await watched();
      const own = await target.connect();
      const controller = new AbortController();
      const instance = await register(own, mine, { address: 'a:1', drainMs: 300, signal: controller.signal });
      const startedAt = performance.now();
      if (way === 'signal') controller.abort();
      else if (way === 'close') await instance.close();
      else if (way === 'dispose') await instance[Symbol.asyncDispose]();
      else await own.close();
      await eventually('the entry is deleted', () => seen.includes('gone'));
      expect(seen).toEqual(['up', 'draining', 'gone']);
      expect(performance.now() - startedAt).toBeGreaterThan(290);
      await own.close();
    });

    test('does not close a session that was passed to it', async () => {
      await using session = await client.session();
      const instance = await register(client, mine, { address: 'a:1', session, drainMs: 0 });
      expect((await other.get(keyOf('a:1')))?.lease).toBe(session.lease.id);
      await instance.close();
      expect(await other.get(keyOf('a:1'))).toBeUndefined();
      expect(session.state.state).toBe('live');
      await expect(instance.update({ weight: 2 })).rejects.toMatchObject({ code: 'hold-released' });
    });

    test('puts its entry again when another client deletes it', async () => {
      await using _ = await register(client, mine, { address: 'a:1', drainMs: 0 });
      await other.delete(keyOf('a:1'));
      await eventually('the entry is back', async () => (await other.get(keyOf('a:1'))) !== undefined);
    });
  });

  describe('an override', () => {
    test('applies until it is deleted, also after restarts of the instance', async () => {
      const override = `conclave/services/1/${mine}/overrides/cart-7`;
      await using cart = await discover(other, mine);
      await other.put(override, '{"state":"down"}');
      const first = await register(client, mine, { id: 'cart-7', address: 'a:1', drainMs: 0 });
      await eventually('the instance is discovered', () => cart.instances.length === 1);
      expect(() => cart.pick()).toThrow(`no instance of ${mine} can be called: cart-7 is down`);
      await first.close();
      await using _ = await register(client, mine, { id: 'cart-7', address: 'a:2', drainMs: 0 });
      await eventually('the restarted instance is discovered', () => cart.instances[0]?.address === 'a:2');
      expect(cart.instances[0]?.state).toBe('down');
      await other.delete(override);
      await eventually('the instance is up', () => cart.instances[0]?.state === 'up');
      expect(cart.pick().address).toBe('a:2');
    });

    test('or entry that is invalid is reported, and does not affect other instances', async () => {
      await using _ = await register(client, mine, { address: 'a:1', drainMs: 0 });
      await using cart = await discover(other, mine);
      const { revision } = await other.put(keyOf('b:1'), '{"address":"b:1","weight":"2"}');
      await other.put(`conclave/services/1/${mine}/overrides/a:1`, 'down');
      await eventually('both are reported', () => cart.invalid().length === 2);
      expect(idsOf(cart)).toEqual(['a:1']);
      expect(cart.pick().address).toBe('a:1');
      const found = cart.invalid().find(({ key }) => key === keyOf('b:1'));
      expect(found?.error).toMatchObject({
        code: 'invalid-value',
        message: `invalid value of ${keyOf('b:1')}: weight must be a number of 0 or more, not "2"`,
        details: { revision },
      });
      expect(warnings.filter(({ message }) => message.includes('cannot be read'))).toHaveLength(2);
      expect(warnings[0]?.fields).toMatchObject({ service: mine, key: keyOf('b:1'), revision: `${revision}` });
      await other.delete(keyOf('b:1'));
      await eventually('the entry is no longer reported', () => cart.invalid().length === 1);
      await other.put(`conclave/services/1/${mine}/overrides/a:1`, '{"wieght":0}');
      const misspelt = 'an instance has no wieght: it has address, state, weight, zone, tags, version, metadata';
      await eventually('the misspelt attribute is reported', () => cart.invalid()[0]?.error.message.endsWith(misspelt));
    });
  });

  test('can have any name, and never share instances', async () => {
    const services = [mine, `${mine}/b`, `${mine}%2Fb`, `${mine}/`, `${mine} grüße 😀`, `${mine}/instances/`];
    const registrations = await Promise.all(
      services.map((name) => register(client, name, { address: `at ${name}`, id: `${name}/1`, drainMs: 0 })),
    );
    for (const name of services) {
      await using cart = await discover(other, name);
      expect(cart.instances.map(({ id, address }) => [id, address])).toEqual([[`${name}/1`, `at ${name}`]]);
    }
    await Promise.all(registrations.map((one) => one.close()));
  });

  describe("with the layout of Go's endpoints", () => {
    test('an instance has the same bytes as in Go, and can be read back', async () => {
      for (const [id, { address, metadata, written }] of writtenByGo.entries()) {
        await using _ = await register(client, mine, { id: `${id}`, address, metadata, layout: goEndpoints, drainMs: 0 });
        expect((await other.get(`${mine}/${id}`))?.value).toBe(written);
      }
      for (const [id, { written }] of writtenByGo.entries()) await other.put(`${mine}/${id}`, written);
      await using cart = await discover(client, mine, { layout: goEndpoints });
      const read = cart.instances.map(({ address, metadata }) => ({ address, metadata }));
      expect(read).toEqual(writtenByGo.map(({ address, metadata }) => ({ address, metadata })));
    });

    test('an instance has an entry only while it is up', async () => {
      await using instance = await register(client, mine, { address: '10.0.0.7:8080', layout: goEndpoints, metadata: 1, drainMs: 0 });
      await instance.update({ metadata: undefined });
      expect((await other.get(`${mine}/10.0.0.7:8080`))?.value).toBe('{"Op":0,"Addr":"10.0.0.7:8080","Metadata":null}');
      for (const state of ['starting', 'up', 'draining', 'up', 'down'] as const) {
        await instance.update({ state });
        expect((await other.get(`${mine}/10.0.0.7:8080`)) !== undefined).toBe(state === 'up');
      }
      await expect(instance.update({ weight: 2 })).rejects.toMatchObject({
        code: 'invalid-argument',
        message: expect.stringContaining('weight'),
      });
    });

    test('entries written by Go are discovered, and overrides apply to them', async () => {
      await other.put(`${mine}/1`, '{"Op":0,"Addr":"10.0.0.7:8080","Metadata":{"zone":"eu-1"}}');
      await other.put(`${mine}/2`, '{"Op":0,"Addr":"10.0.0.8:8080","Metadata":null}');
      await other.put(`${mine}/3`, '{"Op":0,"Addr":"","Metadata":null}');
      await using cart = await discover(client, mine, { layout: goEndpoints });
      expect(cart.instances.map(({ id, address, metadata }) => [id, address, metadata])).toEqual([
        ['1', '10.0.0.7:8080', { zone: 'eu-1' }],
        ['2', '10.0.0.8:8080', undefined],
      ]);
      expect(cart.invalid().map(({ key }) => key)).toEqual([`${mine}/3`]);
      await other.put(`conclave/services/1/${mine}/overrides/1`, '{"weight":0}');
      await eventually('the override applies', () => cart.instances[0]?.weight === 0);
      expect(cart.pick().id).toBe('2');
    });
  });

  test('can be registered and discovered while the store is down, and catch up afterwards', async () => {
    const dir = mkdtempSync(join(tmpdir(), 'conclave-services-'));
    const cache = join(dir, 'cart.json');
    const lease = await other.lease.grant({ ttlSeconds: 600 });
    await other.put(keyOf('a:1'), '{"address":"a:1","zone":"eu-1"}', { lease });
    await (await discover(client, mine, { cache })).close();
    await target.server.kill();

    const runtime = heldTimers(100);
    const late = await target.connect({ lazy: true, runtime });
    await using cart = await discover(late, mine, { cache });
    const instance = await register(late, mine, { address: 'b:1', drainMs: 0, lazy: true });
    runtime.release();
    expect(cart.instances).toMatchObject([{ id: 'a:1', zone: 'eu-1', isStale: true }]);
    expect(cart.pick().address).toBe('a:1');
    await using lazy = await discover(late, `${mine}-lazy`, { lazy: true });
    expect(() => lazy.pick()).toThrow('the store has not been reachable yet');
    const tooLate = { code: 'deadline-exceeded', message: expect.stringContaining(`the instances of ${mine} could not be read`) };
    await expect(discover(late, mine, { timeoutMs: 200 })).rejects.toMatchObject(tooLate);
    const controller = new AbortController();
    const given = register(late, mine, { address: 'd:1', signal: controller.signal });
    controller.abort();
    await expect(given).rejects.toMatchObject({ code: 'cancelled' });
    await expect(register(late, mine, { address: 'd:1', signal: controller.signal })).rejects.toMatchObject({ code: 'cancelled' });
    await expect(register(late, mine, { address: 'c:1', timeoutMs: 200 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
    // A damaged cache is ignored.
    writeFileSync(join(dir, 'broken.json'), '{"service":');
    await using broken = await discover(late, mine, { cache: join(dir, 'broken.json'), lazy: true });
    expect(broken.instances).toEqual([]);

    await target.server.restart();
    await eventually('both instances are up to date', () => cart.instances.length === 2 && cart.instances.every(({ isStale }) => !isStale));
    await eventually('the other discovery has both instances', () => broken.instances.length === 2);
    await instance.close();
    for (const one of [cart, broken]) await one.close();
    rmSync(dir, { recursive: true, force: true });
  });
});
