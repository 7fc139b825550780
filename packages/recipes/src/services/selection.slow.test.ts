// Tests of selectors, canaries and explanations, and of picks while the instances change.
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type DiscoverOptions, type Discovery, discover, type FixedInstance, type Instance, type PickOptions } from '@conclave/recipes';
import { put } from '@conclave/sdk';
import { cluster, Random } from '@conclave/testing';
import { captureWarnings, eventually, repetitions } from '@conclave/testkit';
import { describe, expect, onTestFinished, test } from 'vitest';

const fixed: readonly FixedInstance[] = [
  { address: 'a', version: '1', tags: ['web'], zone: 'eu', metadata: { cpu: 8 } },
  { address: 'b', version: '1', tags: ['web', 'gpu'], zone: 'us', metadata: { cpu: 2 } },
  { address: 'c', version: '2', tags: ['gpu'], zone: 'us' },
];
const open = (options: DiscoverOptions = {}): Promise<Discovery> => discover(undefined, 'cart', { fixed, ...options });
const canary = (share: number | (() => number)) => ({ canary: { select: { version: '2' }, share } });
const causes = (cart: Discovery): readonly (string | undefined)[] => cart.explain().map(({ whyNoCalls }) => whyNoCalls?.cause);
const isLarge = ({ metadata }: Instance): boolean => (metadata as { cpu: number }).cpu > 4;

function shares(cart: Discovery, calls: number, options: () => PickOptions = () => ({}), broken = ''): Record<string, number> {
  const counts: Record<string, number> = {};
  for (let call = 0; call < calls; call++) {
    const picked = cart.pick(options());
    counts[picked.id] = (counts[picked.id] ?? 0) + 1;
    picked.done(broken.includes(picked.id) ? new Error('broken') : undefined);
  }
  return counts;
}

test('a key that is null, as for a missing header, counts as none', async () => {
  expect(shares(await open(), 6, () => ({ key: null as never }))).toEqual({ a: 2, b: 2, c: 2 });
});

describe('a selector', () => {
  test('that is new in each call reaches the last instances of a large service as often as the first', async () => {
    const cart = await open({ fixed: Array.from({ length: 600 }, (_, at) => ({ address: `${1_000 + at}` })) });
    const counts = Object.entries(shares(cart, 600, () => ({ select: () => true })));
    // A fair share is 200 calls, with a standard deviation of 12.
    expect(counts.reduce((sum, [id, count]) => sum + (Number(id) >= 1_400 ? count : 0), 0)).toBeGreaterThan(135);
  });

  test.each([
    [{ tags: 'gpu' }, { b: 3, c: 3 }],
    [{ tags: ['gpu', 'web'] }, { b: 6 }],
    [{ version: '1', tags: 'gpu' }, { b: 6 }],
    [{ version: ['2', '3'] }, { c: 6 }],
    [{ version: undefined }, { a: 2, b: 2, c: 2 }],
    [({ id }: Instance) => id !== 'b', { a: 3, c: 3 }],
  ])('narrows a discovery or a single pick (%#)', async (select, expected) => {
    expect(shares(await open({ select }), 6)).toEqual(expected);
    expect(shares(await open(), 6, () => ({ select }))).toEqual(expected);
  });

  test('of a pick applies within that of the discovery, and no-instance names the selected instances first', async () => {
    const cart = await open({ select: { tags: 'web' }, fixed: [...fixed, { address: 'd', version: '2', tags: ['web'], weight: 0 }] });
    expect(await cart.call(({ id }) => id, { select: { tags: 'gpu' } })).toBe('b');
    const none = await open({ select: { version: '2' }, fixed: [...fixed.slice(0, 2), { address: 'd', version: '2', weight: 0 }] });
    expect(() => none.pick()).toThrow('can be called: d has the weight 0, a is not selected, b is not selected');
    expect(cart.explain({ select: { tags: 'gpu' } }).map(({ whyNoCalls }) => whyNoCalls?.cause)).toEqual([
      'not-selected',
      undefined,
      'not-selected',
      'weight',
    ]);
  });

  test('that is a new function at each pick still respects weights', async () => {
    await using c = await cluster({ size: 1, seed: 1 });
    const cart = await discover(await c.client(), 'cart', { fixed: [{ address: 'a', weight: 9 }, { address: 'b' }] });
    expect((shares(cart, 2_000, () => ({ select: () => true }))['b'] ?? 0) / 2_000).toBeCloseTo(0.1, 1.5);
  });

  test('that throws or is async does not match, and is reported', async () => {
    using warnings = captureWarnings();
    const cart = await open({ select: isLarge });
    expect(shares(cart, 4)).toEqual({ a: 4 });
    expect(cart.state.issues).toEqual([{ code: 'selection-failed', message: expect.stringMatching(/instance c: .*cpu/) }]);
    expect(() => cart.pick({ select: (async () => true) as never })).toThrow(
      'a is not selected (the predicate has failed: it returned a promise',
    );
    expect(shares(await open({ canary: { select: isLarge, share: 0 } }), 4)).toEqual({ b: 2, c: 2 });
    await eventually('the warning is emitted', () => warnings.codes().includes('CONCLAVE_SELECTION_FAILED'));
  });

  test('also holds for a call that is repeated', async () => {
    const cart = await open();
    const called: string[] = [];
    const refuse = ({ id }: Instance): never => {
      called.push(id);
      throw Object.assign(new Error('refused'), { code: 'ECONNREFUSED' });
    };
    await expect(cart.call(refuse, { select: { tags: 'gpu' } })).rejects.toThrow('refused');
    expect(called.sort()).toEqual(['b', 'c']);
  });

  test.each<[object, string]>([
    [{ select: 'gpu' }, 'select must be a function, or an object'],
    [{ select: { tag: 'gpu' } }, 'did you mean "tags"'],
    [{ select: { version: 2 } }, 'select.version must be text'],
    [{ canary: { share: 0.1 } }, 'canary.select must be'],
    [canary(10), 'such as 0.05 for 5 %, not 10'],
    [canary(Number.NaN), 'canary.share must be a number from 0 to 1'],
    [{ timeoutMs: -1 }, 'timeoutMs must be a number of 0 or more'],
  ])('is rejected with %j', async (options, message) => {
    await expect(open(options)).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining(message) });
  });
});

describe('a canary', () => {
  test('gets its share whatever its weight and zone, and the zone counts within a side', async () => {
    expect(shares(await open(canary(0.25)), 80)).toEqual({ a: 30, b: 30, c: 20 });
    const cart = await open({ ...canary(0.25), zone: 'eu', balance: 'least-in-flight' });
    expect([shares(cart, 80), causes(cart)]).toEqual([{ a: 60, c: 20 }, [undefined, 'other-zone', undefined]]);
  });

  test('keeps its keys when the share grows, in every process, and moves no other key', async () => {
    let share = 0;
    const cart = await open(canary(() => share));
    const other = await open(canary(0.3));
    const idsOf = (one: Discovery): string[] => Array.from({ length: 2_000 }, (_, at) => one.pick({ key: `user ${at}` }).id);
    let before = idsOf(cart);
    expect(causes(cart)).toEqual([undefined, undefined, 'canary']);
    for (share of [0.01, 0.3, 0.5, 1]) {
      const now = idsOf(cart);
      expect(now.filter((id, at) => id !== before[at] && id !== 'c')).toEqual([]);
      expect(now.filter((id) => id === 'c').length / 2_000).toBeCloseTo(share, 1.3);
      if (share === 0.3) expect(now).toEqual(idsOf(other));
      before = now;
    }
    // The sides must stay the same in all releases.
    expect(idsOf(other).slice(0, 12).join('')).toBe('aabcaccacbbb');
  });

  test('leaves all calls to the other side while one is empty or ejected', async () => {
    expect(shares(await open({ ...canary(1), fixed: fixed.slice(0, 1) }), 4)).toEqual({ a: 4 });
    expect(shares(await open({ ...canary(0), fixed: fixed.slice(2) }), 4)).toEqual({ c: 4 });
    const cart = await open(canary(0.5));
    expect(shares(cart, 100, undefined, 'c')['c']).toBe(3);
    expect(causes(cart)).toEqual([undefined, undefined, 'ejected']);
  });

  test('keeps its last share while the function fails, and warns', async () => {
    using warnings = captureWarnings();
    let share = 1;
    const cart = await open(canary(() => share));
    shares(cart, 1);
    share = 50;
    expect(shares(cart, 4)).toEqual({ c: 4 });
    await eventually('the warning is emitted', () => warnings.all.some(({ message }) => message.includes('keeps its last share')));
  });
});

test('a discovery has a status, and its signal cancels the start and later closes it', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  for (const options of [{}, { fixed }])
    await expect(c.run(discover(client, 'cart', { ...options, signal: AbortSignal.abort() }))).rejects.toMatchObject({ code: 'cancelled' });
  const controller = new AbortController();
  const cart = await c.run(discover(client, 'cart', { signal: controller.signal }));
  const seen: string[] = [];
  cart.status().subscribe({ next: ({ isSynced, issues }) => seen.push(`${isSynced} ${issues.length}`), complete: () => seen.push('end') });
  await c.run(client.put('conclave/services/1/cart/instances/a', '[]'));
  await c.advance(100);
  c.isolate(client);
  await expect(c.run(discover(client, 'cart', { timeoutMs: 50 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
  await c.advance(15_000);
  c.heal();
  await c.advance(10_000);
  controller.abort();
  expect(seen).toEqual(['true 0', 'true 1', 'false 1', 'true 1', 'false 1', 'end']);
});

test('a change asks a predicate about the changed instance only, and frequent changes favour no instance', async () => {
  await using c = await cluster({ size: 1, seed: 2 });
  const client = await c.client();
  await c.run(async () => {
    const write = (id: string, metadata: number): Promise<unknown> =>
      client.put(`conclave/services/1/cart/instances/${id}`, JSON.stringify({ address: id, metadata }));
    for (const id of 'abcd') await write(id, 0);
    const cart = await discover(client, 'cart');
    let asked = 0;
    const select = (): boolean => ++asked > 0;
    const ids: string[] = [];
    for (let change = 1; change <= 120; change++) {
      ids.push(cart.pick({ select }).id);
      await write('b', change);
      await c.until(() => cart.instances[1]?.metadata === change);
    }
    expect([asked, ids.join('')]).toEqual([4 + 119, ids.slice(0, 4).join('').repeat(30)]);
    expect(new Set(ids).size).toBe(4);
  });
});

test('the cache of a large service gets its last change after a pause, and when it is closed', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const dir = mkdtempSync(join(tmpdir(), 'conclave-services-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const cache = join(dir, 'cart.json');
  const add = (first: number, count: number): Promise<unknown> => {
    const puts = Array.from({ length: count }, (_, at) => put(`conclave/services/1/cart/instances/${first + at}`, '{"address":"a"}'));
    return c.run(
      client
        .txn()
        .then(...puts)
        .commit(),
    );
  };
  const saved = (): number => (existsSync(cache) ? JSON.parse(readFileSync(cache, 'utf8')).instances.length : 0);
  for (const first of [0, 100, 200, 300]) await add(first, 100);
  const cart = await c.run(discover(client, 'cart', { cache }));
  await eventually('the first list is saved', () => saved() === 400);
  await add(400, 1);
  await c.advance(500);
  await eventually('the change is saved', () => saved() === 401);
  await add(401, 1);
  await c.advance(50);
  expect([cart.instances.length, saved()]).toEqual([402, 401]);
  await cart.close();
  expect(saved()).toBe(402);
});

test('extreme weights end every pick', async () => {
  const extreme = [Number.MAX_VALUE, Number.MIN_VALUE, 1].map((weight, at) => ({ address: `${at}`, weight }));
  expect(shares(await open({ fixed: extreme }), 100)).toEqual({ 0: 100 });
  const busy = await open({ fixed: extreme, balance: 'least-in-flight' });
  expect(Array.from({ length: 100 }, () => busy.pick().id).filter((id) => id === '0').length).toBeGreaterThan(90);
});

test.each(Array.from({ length: repetitions(2, 20) }, (_, seed) => seed + 1))(
  'after random changes, picks and the cache equal those of a fresh start (seed %i)',
  async (seed) => {
    await using c = await cluster({ size: 1, seed });
    const client = (await c.client()).namespace('shop/');
    const random = new Random(seed);
    const dir = mkdtempSync(join(tmpdir(), 'conclave-services-'));
    onTestFinished(() => rmSync(dir, { recursive: true }));
    const cache = join(dir, 'cart.json');
    const options = { zone: 'eu', select: { version: ['1', '2'] }, ...canary(0.25) };
    const cart = await c.run(discover(client, 'cart', { ...options, cache }));
    const drawing = await c.run(discover(client, 'cart', { ...options, balance: 'least-in-flight' }));
    for (let round = 0; round < 4; round++) {
      for (let step = 0; step < 60; step++) {
        const key = `conclave/services/1/cart/instances/ü${random.below(16)}`;
        const weight = random.below(16) / 2;
        const version = `${1 + random.below(3)}`;
        const zone = random.below(3) === 0 ? 'us' : 'eu';
        await c.run(
          client.put(key, JSON.stringify({ address: `a${random.below(2)}`, weight, version, zone, state: step % 4 ? 'up' : 'down' })),
        );
        await c.advance(10);
        if (step % 8 === 0) await c.run(client.delete(key));
        await c.advance(10);
        // The other discovery has to catch up with many changes at once.
        cart.explain();
      }
      const fresh = await c.run(discover(client, 'cart', options));
      const called = fresh.explain().filter(({ whyNoCalls }) => whyNoCalls === null);
      const total = (isCanary: boolean): number => called.reduce((sum, one) => sum + (one.isCanary === isCanary ? one.weight : 0), 0);
      const inTurn = shares(cart, 4_000);
      const drawn = shares(drawing, 4_000);
      expect([cart.explain(), drawing.explain()]).toEqual([fresh.explain(), fresh.explain()]);
      for (const { id, weight, isCanary } of called) {
        const side = total(!isCanary) === 0 ? 1 : isCanary ? 0.25 : 0.75;
        const expected = (4_000 * side * weight) / total(isCanary);
        expect(Math.abs((inTurn[id] ?? 0) - expected)).toBeLessThan(4);
        expect(Math.abs((drawn[id] ?? 0) - expected)).toBeLessThan(5 * Math.sqrt(expected));
        expect(cart.pick({ key: id }).id).toBe(fresh.pick({ key: id }).id);
      }
      await fresh.close();
    }
    await cart.close();
    expect(readFileSync(cache, 'utf8')).toBe(JSON.stringify({ service: 'cart', instances: cart.instances }));
  },
);
