// Tests of a process that starts, or catches up, while the store has an invalid setting.
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, ConclaveError, del, type Middleware, prefix, put } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { z } from 'zod';

const loose = z.object({ amount: z.number(), currency: z.string(), other: z.number().optional() });
const strict = loose.extend({ currency: z.enum(['EUR', 'USD']) });
const defaults = { amount: 1, currency: 'USD' };

let c: Awaited<ReturnType<typeof cluster>>;
let client: Client;
beforeEach(async () => {
  c = await cluster({ size: 1 });
  client = await c.client();
});
afterEach(() => c.close());

/** Adds the author keys, as every change through Conclave does. */
const signed = (values: object): object => ({ ...values, ...Object.fromEntries(Object.keys(values).map((path) => [`${path}/by`, 'ada'])) });

async function write(values: object): Promise<void> {
  const keyOf = (path: string): string => `conclave/config/1/service/default/cart/${path}`;
  const writes = Object.entries(values).map(([path, value]) =>
    value === undefined ? del(keyOf(path)) : put(keyOf(path), JSON.stringify(value)),
  );
  await c.run(
    client
      .txn()
      .then(...writes)
      .commit(),
  );
  await c.advance(300);
}

/** Opens a process that shows a split instead of rejecting, and leaves no evidence unless asked to. */
const open = (options: Partial<ConfigOptions> = {}, own = client) => start({ atomic: false, report: false, ...options }, own);

async function start(options: Partial<ConfigOptions> = {}, own = client): Promise<Config<unknown>> {
  const settings = await c.run(config(own, 'cart', { schema: strict, defaults, ...options }));
  await c.advance(300);
  return settings;
}

async function callsOf(work: (counted: Client) => Promise<unknown>): Promise<number> {
  let calls = 0;
  const count: Middleware = (_, next) => {
    calls++;
    return next();
  };
  await work(await c.client({ middleware: [count] }));
  return calls;
}

const isMixed = ({ state }: Config<unknown>): boolean => state.issues.some(({ reason }) => reason.includes('uses the other settings'));
const priceOf = (settings: Config<unknown>): string => {
  const { amount, currency } = settings.value as typeof defaults;
  return `${amount} ${currency}${isMixed(settings) ? ', mixed' : ''}`;
};

describe('after a price of 10 EUR', () => {
  const yen = { amount: 1_600, currency: 'YEN' };
  beforeEach(() => write({ amount: 10, currency: 'EUR' }));

  test.each([
    ['a valid change', { amount: 12, currency: 'USD' }, '12 USD'],
    ['a refused change', yen, '10 EUR'],
    ['a refused change with a deletion', { amount: undefined, currency: 'YEN' }, '10 EUR'],
  ])('a new process uses all or nothing of %s beside a process that reports', async (_, change, price) => {
    await open({ report: true });
    await write(change);
    expect(priceOf(await open())).toBe(price);
  });

  test.each([
    ['before', ['amount', 'currency']],
    ['after', ['currency']],
  ])('the overview marks the settings that a process ignores which has started %s the change', async (when, paths) => {
    if (when === 'before') await open({ report: true });
    await write(yen);
    if (when === 'after') await open({ report: true });
    const { settings } = await c.run(operations(client).config.get({ service: 'cart' }));
    expect(settings.filter(({ origins }) => origins.some(({ refusedBy }) => refusedBy > 0)).map(({ path }) => path)).toEqual(paths);
  });

  test('a new process starts after a refused deletion', async () => {
    await write({ amount: undefined });
    expect(priceOf(await open({ defaults: {} }))).toBe('10 EUR');
  });

  test('a refused change stays unused behind more changes than a start replays', async () => {
    await open({ report: true });
    await write(yen);
    for (let other = 1; other <= 55; other++) await write({ other });
    expect((await open()).value).toEqual({ amount: 10, currency: 'EUR', other: 55 });
  });

  test('after a compaction, only a process without the old values uses a mix, and reports it', async () => {
    const away = await c.client();
    const running = await open({}, away);
    c.isolate(away);
    c.disconnect(away);
    for (const change of [yen, { other: 1 }]) await write(change);
    await c.compact();
    c.heal();
    await c.until(() => running.state.issues.length > 0);
    expect(running.value).toEqual({ amount: 10, currency: 'EUR', other: 1 });
    expect(priceOf(await open())).toBe('1600 USD, mixed');
  });

  test.each(['process', 'process without a report', 'cache'])(
    'a stricter schema keeps the rest of a change that an earlier %s has accepted',
    async (witness) => {
      using dir = new ScratchDir('recovery');
      const cache = witness === 'cache' ? join(dir.path, 'cache.json') : undefined;
      const earlier = await open({ schema: loose, cache, report: witness === 'process' });
      await write(yen);
      if (witness !== 'process') await c.run(earlier.close());
      await using settings = await open({ cache });
      expect(priceOf(settings)).toBe('1600 EUR, mixed');
    },
  );

  test.each(['deadline-exceeded', 'unavailable', 'permission-denied', 'compacted'] as const)(
    'a stricter schema keeps the rest if reading the reports fails with %s',
    async (code) => {
      await open({ schema: loose, report: true });
      await write(yen);
      const list = () => Promise.reject(new ConclaveError({ code, message: 'the read failed', outcome: 'not-applied' }));
      expect(priceOf(await open({}, Object.assign(await c.client(), { list })))).toBe('1600 EUR, mixed');
    },
  );

  test.each([yen, { amount: undefined, currency: 'YEN' }])('the issue names the rest of the change %j', async (change) => {
    await write(change);
    await write({ currency: 'JPY' });
    expect((await open()).state.issues).toMatchObject([{ path: 'currency', reason: expect.stringContaining('that change (amount)') }]);
  });

  test('a setting that has become required returns without the rest of the change that deleted it', async () => {
    await write({ amount: undefined, currency: 'USD' });
    expect(priceOf(await open({ defaults: {} }))).toBe('10 USD, mixed');
  });

  test.each([
    ['a refusal', [strict], '10 EUR'],
    ['an acceptance', [loose], '1600 EUR, mixed'],
    ['an acceptance beside a refusal', [loose, strict], '10 EUR'],
  ])('%s outlasts rolling deploys', async (_, schemas, price) => {
    const first = [];
    for (const schema of schemas) first.push(await open({ schema, report: true }));
    await write(yen);
    let running = first[0] as Config<unknown>;
    for (let deploy = 0; deploy < 3; deploy++) {
      const next = await open({ report: true });
      expect(priceOf(next)).toBe(price);
      await c.run(running.close());
      running = next;
    }
  });

  test('a looser schema that has started after a refusal does not outweigh it', async () => {
    await open({ report: true });
    await write(yen);
    await open({ schema: loose, report: true });
    expect(priceOf(await open())).toBe('10 EUR');
  });

  test('a refusal ends once a correction has put its change into use', async () => {
    await open({ report: true });
    await write({ ...yen, other: 80 });
    await write({ currency: 'USD' });
    expect(priceOf(await open({ schema: strict.extend({ other: z.number().max(50).optional() }) }))).toBe('1600 USD, mixed');
  });

  test.each([
    ['has seen the refusal', '10 EUR', {}],
    ['has seen a refusal that is now compacted', '10 EUR', { isCompacted: true }],
    ['has seen the refusal beside an acceptance', '1600 EUR, mixed', { isAccepted: true }],
    ['is older than the change', '1600 EUR, mixed', { isStale: true }],
    ['comes from 0.5.0 and lacks the change', '10 EUR', { isOld: true }],
    ['comes from 0.5.0 and lacks an accepted change', '1600 EUR, mixed', { isOld: true, isAccepted: true }],
  ])('with a cache that %s, each restart has %s', async (_, price, facts) => {
    using dir = new ScratchDir('recovery');
    const cache = join(dir.path, 'cache.json');
    if ('isAccepted' in facts) await open({ schema: loose, report: true });
    const first = await open({ cache });
    if ('isStale' in facts) await c.run(first.close());
    await write(yen);
    await c.run(first.close());
    await write({ other: 1 });
    if ('isCompacted' in facts) await c.compact();
    if ('isOld' in facts) writeFileSync(cache, JSON.stringify({ ...JSON.parse(readFileSync(cache, 'utf8')), verdicts: undefined }));
    for (let restart = 0; restart < 2; restart++) {
      await using settings = await open({ cache });
      expect(priceOf(settings)).toBe(price);
    }
  });

  test('a cache keeps all of a refused deletion out after a compaction', async () => {
    using dir = new ScratchDir('recovery');
    const options = { cache: join(dir.path, 'cache.json'), defaults: { amount: 1 } };
    const first = await open(options);
    await write({ amount: undefined, currency: undefined });
    await c.run(first.close());
    await write({ other: 1 });
    await c.compact();
    await using settings = await open(options);
    expect(settings.value).toEqual({ amount: 10, currency: 'EUR', other: 1 });
  });

  test('a cache keeps a refused change out after its invalid value was overwritten and compacted', async () => {
    using dir = new ScratchDir('recovery');
    const cache = join(dir.path, 'cache.json');
    const first = await open({ cache });
    for (const change of [yen, { currency: 'JPY' }, { other: 1 }]) await write(change);
    await c.run(first.close());
    await c.compact();
    await using settings = await open({ cache });
    expect(priceOf(settings)).toBe('10 EUR');
  });

  test.each([false, true])('a start does not read the changes since an old invalid one (report: %s)', async (report) => {
    await open({ report });
    await write(yen);
    for (let other = 1; other <= 30; other++) await write({ other });
    expect(await callsOf((counted) => open({}, counted))).toBeLessThanOrEqual(15);
  });

  describe('by default', () => {
    const critical = async () =>
      (await c.run(operations(client).doctor.check())).findings
        .filter(({ code }) => code === 'setting-stops-start')
        .map((one) => one.severity);
    const lasting = async () =>
      (await c.run(client.list(prefix('conclave/config/1/process/default/cart/.')))).kvs.map(({ value }) => value);

    test.each([
      [[yen]],
      [[{ currency: 'YEN' }]],
      [[{ amount: undefined, currency: 'YEN' }]],
      [[yen, { currency: 'JPY' }]],
      [[yen, { amount: 1_700, currency: 'JPY' }]],
    ])('the refusal of %j outlasts its process, restarts and a compaction', async (changes) => {
      let running = await start();
      for (const change of [...changes, { other: 1 }]) await write(change);
      for (let restart = 0; restart < 3; restart++) {
        await c.run(running.close());
        expect(await critical()).toEqual([]);
        running = await start();
        expect(running.value).toEqual({ amount: 10, currency: 'EUR', other: 1 });
        await c.advance(6_000);
        await c.compact();
      }
      await write({ amount: 12, currency: 'USD' });
      expect(await lasting()).toEqual([]);
    });

    test('a key of a refused change that is deleted by hand does not stop a start after a compaction', async () => {
      await start();
      for (const change of [signed({ currency: 'YEN', other: 1 }), { amount: 11 }]) await write(change);
      await c.compact();
      await write({ other: undefined });
      expect((await start()).value).toEqual({ amount: 11, currency: 'EUR' });
    });

    test('a refusal has newer values than an old cache', async () => {
      using dir = new ScratchDir('recovery');
      const cache = join(dir.path, 'cache.json');
      await c.run((await start({ cache })).close());
      await start();
      for (const change of [{ amount: 12, currency: 'USD' }, yen, { other: 1 }]) await write(change);
      await c.compact();
      await using settings = await start({ cache });
      expect(priceOf(settings)).toBe('12 USD');
    });

    test('a refusal counts beside the cache of a store that was replaced', async () => {
      using dir = new ScratchDir('recovery');
      const cache = join(dir.path, 'cache.json');
      for (let amount = 11; amount <= 50; amount++) await write({ amount, currency: 'EUR' });
      await c.run((await start({ cache })).close());
      await c.close();
      c = await cluster({ size: 1 });
      client = await c.client();
      await write({ amount: 10, currency: 'EUR' });
      await start();
      for (const change of [yen, { other: 1 }]) await write(change);
      await c.compact();
      await using settings = await start({ cache });
      expect(settings.value).toEqual({ amount: 10, currency: 'EUR', other: 1 });
    });

    test.each([
      ['the type of a setting', strict, yen],
      ['a rule that the other issue hides', strict.refine(({ amount }) => amount < 100), { amount: 500, currency: 'USD' }],
    ])('a refusal for %s counts beside an invalid setting that nobody has seen', async (_, schema, change) => {
      const first = await start({ schema });
      await write(change);
      await c.run(first.close());
      await write({ other: 'many' });
      await c.compact();
      expect((await start({ schema })).value).toEqual({ amount: 10, currency: 'EUR' });
    });

    test('the valid rest of a refused change stays unused behind more changes than a start replays', async () => {
      const running = await start();
      await c.advance(6_000);
      for (const change of [{ other: 'many' }, yen, { currency: 'USD' }]) await write(change);
      for (let count = 1; count <= 55; count++) await write({ unknown: count });
      expect(priceOf(await start())).toBe(priceOf(running));
    });

    test('a change that was corrected while no process ran stays in use after a compaction', async () => {
      const first = await start();
      await write(yen);
      await c.run(first.close());
      for (const change of [{ currency: 'USD' }, { other: 'many' }]) await write(change);
      await c.compact();
      expect(priceOf(await start())).toBe('1600 USD');
    });

    test('a looser schema uses a change that only a stricter one has refused, beside an invalid one', async () => {
      await start();
      await start({ schema: loose });
      await c.advance(6_000);
      for (const change of [{ other: 'many' }, yen, { unknown: 1 }]) await write(change);
      expect((await start({ schema: loose })).value).toEqual(yen);
      await c.compact();
      expect((await start({ schema: loose })).value).toEqual(yen);
    });

    test('a looser process leaves a refusal whose keys were overwritten by invalid values', async () => {
      await start();
      await start({ schema: loose });
      await c.advance(6_000);
      for (const change of [yen, { currency: 'YEN', amount: 'many' }, { amount: 'many' }]) await write(signed(change));
      expect(priceOf(await start())).toBe('10 EUR');
    });

    test.each([
      ['a value', { amount: 500 }, { amount: 'many' }, { amount: 500, other: 5 }],
      ['a deletion', { other: undefined }, { currency: 'YEN' }, { amount: 10 }],
    ])('a cache keeps %s that a stricter process has refused, after a compaction', async (_, used, invalid, value) => {
      using dir = new ScratchDir('recovery');
      const cache = join(dir.path, 'cache.json');
      await write({ other: 5 });
      await start({ schema: strict.extend({ amount: z.number().max(100), other: z.number() }) });
      const first = await start({ cache });
      await c.advance(6_000);
      await write(signed(used));
      await c.run(first.close());
      for (const change of [invalid, { unknown: 1 }]) await write(change);
      await c.compact();
      await using settings = await start({ cache });
      expect(settings.value).toEqual({ currency: 'EUR', ...value });
    });

    test('a cache keeps a value that a stricter process has never used, after a compaction', async () => {
      using dir = new ScratchDir('recovery');
      const cache = join(dir.path, 'cache.json');
      const first = await start({ cache });
      await write({ amount: 500 });
      await c.run(first.close());
      await start({ schema: strict.extend({ amount: z.number().max(100) }) });
      for (const change of [{ amount: 'many' }, { other: 1 }]) await write(change);
      await c.compact();
      await using settings = await start({ cache });
      expect(priceOf(settings)).toBe('500 EUR');
    });

    test('a process that was cut off ignores an invalid change that nobody has seen, beside an older refusal', async () => {
      const away = await c.client();
      const running = await start({}, away);
      await write({ other: 'many' });
      c.isolate(away);
      c.disconnect(away);
      for (const amount of [11, 12]) await write({ amount });
      await c.compact();
      for (const change of [yen, { currency: 'USD' }]) await write(change);
      c.heal();
      await c.advance(10_000);
      expect(priceOf(running)).toBe('12 USD');
    });

    test('a start does not read the changes since a refusal that is compacted', async () => {
      await start();
      for (const change of [{ other: 'many' }, { amount: 11 }]) await write(change);
      await c.compact();
      for (let amount = 1; amount <= 30; amount++) await write({ amount });
      expect(await callsOf((counted) => start({}, counted))).toBeLessThanOrEqual(15);
    });

    test('an instance also ignores its own part of a change that others have refused, after a compaction', async () => {
      await start();
      const own = put('conclave/config/1/instance/default/cart/7/amount', '1600');
      await c.run(client.txn().then(own, put('conclave/config/1/service/default/cart/currency', 'YEN')).commit());
      await write({ other: 1 });
      await c.compact();
      expect(priceOf(await start({ instance: '7' }))).toBe('10 EUR');
    });

    describe('without a default for the amount', () => {
      const options = { defaults: {} };

      test.each([
        ['by hand after a refused value', [signed({ amount: 'many' }), { amount: undefined }], {}],
        ['twice', [signed({ amount: undefined }), signed({ amount: undefined })], {}],
        ['again beside a valid change', [signed({ amount: undefined }), signed({ amount: undefined, other: 1 })], { other: 1 }],
      ])('a process keeps an amount that was deleted %s, after a compaction', async (_, changes, other) => {
        await start(options);
        for (const change of changes) await write(change);
        await c.compact();
        expect(await critical()).toEqual([]);
        expect((await start(options)).value).toEqual({ amount: 10, currency: 'EUR', ...other });
      });

      test('a process that takes over the refusal of a deletion by hand also ends it', async () => {
        await write({ other: 1 });
        const first = await start(options);
        await write({ amount: undefined, other: undefined });
        await start(options);
        await c.run(first.close());
        await c.advance(6_000);
        await write({ amount: 12 });
        expect(await lasting()).toEqual([]);
      });
    });

    test('a process that catches up leaves no refusal of a change that was corrected meanwhile', async () => {
      const away = await c.client();
      await start({}, away);
      c.isolate(away);
      c.disconnect(away);
      for (const change of [yen, { currency: 'USD' }, { other: 'many' }]) await write(change);
      c.heal();
      await c.advance(10_000);
      expect((await lasting()).map((text) => JSON.parse(text))).toMatchObject([[{ path: 'other' }]]);
      await c.compact();
      expect(priceOf(await start())).toBe('1600 USD');
    });

    test.each([
      ['the schema that has refused it', strict, { amount: 10, currency: 'EUR' }],
      ['no schema that accepts it', loose, yen],
    ])('after a looser process has run, a refusal binds %s', async (_, schema, value) => {
      const first = await start();
      await write(yen);
      await c.run(first.close());
      const script = await start({ schema: loose });
      await c.advance(6_000);
      await write({ other: 'many' });
      await c.run(script.close());
      expect((await start({ schema })).value).toEqual(value);
      await c.compact();
      expect((await start({ schema })).value).toEqual(value);
    });

    test('a process starts without a refused change that a looser one beside it has accepted', async () => {
      await start();
      await start({ schema: loose });
      await c.advance(6_000);
      await write(yen);
      expect(await critical()).toEqual([]);
      expect(priceOf(await start())).toBe('10 EUR');
    });

    test('a refusal forgets the old value of a key that is overwritten', async () => {
      await start();
      await write(yen);
      expect((await lasting()).join()).toContain('"value":"10"');
      await write({ amount: 11 });
      expect((await lasting()).join()).not.toContain('"value":"10"');
      await c.compact();
      expect(priceOf(await start())).toBe('11 EUR');
    });

    test('a refusal outlasts a looser process and a failed correction', async () => {
      const first = await start();
      await write(yen);
      const script = await start({ schema: loose });
      await c.advance(6_000);
      await c.run(script.close());
      for (const change of [{ currency: 'JPY' }, { other: 1 }]) await write(change);
      await c.run(first.close());
      await c.compact();
      expect(priceOf(await start())).toBe('10 EUR');
    });

    test('a refusal keeps no secret, so the doctor is critical once the history has lost it', async () => {
      const options = { secret: ['amount'] } as Partial<ConfigOptions>;
      const first = await start(options);
      for (const change of [yen, { other: 1 }]) await write(change);
      await c.run(first.close());
      expect((await lasting()).join()).not.toContain('"value":"10"');
      await c.run((await start(options)).close());
      expect(await critical()).toEqual([]);
      await c.compact();
      expect(await critical()).toEqual(['critical']);
      await expect(start(options)).rejects.toMatchObject({ code: 'invalid-value' });
    });

    test.each([true, false])('the doctor is critical while a change stops a start (schema known: %s)', async (isKnown) => {
      if (isKnown) await c.run((await start()).close());
      await write(yen);
      expect(await critical()).toEqual(isKnown ? ['critical'] : []);
      await expect(start()).rejects.toThrow('pass atomic: false');
      expect(await critical()).toEqual(['critical']);
      await write({ currency: 'EUR' });
      expect(await critical()).toEqual([]);
      expect(priceOf(await start())).toBe('1600 EUR');
      await c.advance(6_000);
      expect(await lasting()).toEqual([]);
    });

    test('a lazy process that refuses the store is never synced, and takes no later change', async () => {
      await write(yen);
      const settings = await c.run(config(client, 'cart', { schema: strict, defaults: { amount: 1, currency: 'USD' }, lazy: true }));
      const states = c.record(settings.status());
      await c.advance(6_000);
      await write({ other: 1 });
      expect(settings.value).toEqual(defaults);
      expect(states.values).not.toContainEqual(expect.objectContaining({ isSynced: true }));
      await write({ currency: 'EUR' });
      expect(settings.state.isSynced).toBe(true);
      expect(await lasting()).toEqual([]);
    });

    test.each([false, true])('a process does not start with part of a change (cache: %s)', async (hasCache) => {
      using dir = new ScratchDir('recovery');
      const options = { atomic: undefined, cache: hasCache ? join(dir.path, 'cache.json') : undefined };
      await c.run((await open(options)).close());
      await write(yen);
      const error = { code: 'invalid-value', message: expect.stringMatching(/half of a change.*atomic: false.*\(amount\).*currency/) };
      await expect(open(options)).rejects.toMatchObject(error);
      await c.compact();
      await expect(open(options)).rejects.toMatchObject(error);
    });

    test.each([
      ['a single invalid setting', { currency: 'YEN', 'currency/by': 'ada' }, false],
      ['a change without a valid setting', { amount: 'many', currency: 'YEN' }, false],
      ['a change that was refused', yen, true],
    ])('a process starts beside %s', async (_, change, report) => {
      await open({ report });
      await write(change);
      expect(priceOf(await start())).toBe('10 EUR');
    });

    test('a lazy process keeps its settings until the change is corrected', async () => {
      await write(yen);
      const settings = await start({ lazy: true });
      expect(priceOf(settings)).toBe('1 USD');
      expect(settings.state.issues).toMatchObject([{ path: 'currency' }]);
      await write({ currency: 'EUR' });
      expect(priceOf(settings)).toBe('1600 EUR');
    });
  });

  test('a process that overrides the invalid value does not count as having accepted it', async () => {
    await c.run(client.put('conclave/config/1/instance/default/cart/7/currency', 'USD'));
    await open({ report: true });
    await open({ instance: '7', report: true });
    await write(yen);
    expect(priceOf(await open())).toBe('10 EUR');
  });
});

test('a refused first change is ignored as a whole, unless that leaves no valid settings', async () => {
  await open({ report: true });
  await write({ amount: 1_600, currency: 'YEN' });
  expect(priceOf(await open())).toBe('1 USD');
  expect(priceOf(await open({ defaults: { currency: 'USD' } }))).toBe('1600 USD, mixed');
});

describe('a large first import', () => {
  const all = <T>(value: T) => Object.fromEntries(Array.from({ length: 30 }, (_, at) => [`n${at}`, value]));
  const options = { schema: z.strictObject(all(z.number().max(10))), defaults: all(0) };

  test.each([
    ['a value', { n7: 11 }, { n7: 0 }],
    ['a name', { legacy: 1 }, {}],
  ])('stays in use if a stricter schema refuses %s', async (_, invalid, instead) => {
    await write({ ...all(5), ...invalid });
    const settings = await open(options);
    expect(settings.value).toEqual({ ...all(5), ...instead });
    expect(isMixed(settings)).toBe(true);
    await c.compact();
    expect((await open(options)).value).toEqual(settings.value);
  });

  test('is not used if a running process reports that it has refused it', async () => {
    await open({ ...options, report: true });
    await write({ ...all(5), n7: 11 });
    expect((await open(options)).value).toEqual(all(0));
  });
});

test('a view marks the last change of each transaction, also if several arrive together', async () => {
  const away = await c.client();
  const changes = c.record((await c.run(away.view(prefix('conclave/')))).changes());
  c.isolate(away);
  c.disconnect(away);
  for (const change of [defaults, { other: 1 }]) await write(change);
  c.heal();
  await c.until(() => changes.values.length === 3);
  expect(changes.values).toMatchObject([false, true, true].map((endsRevision) => ({ endsRevision })));
});
