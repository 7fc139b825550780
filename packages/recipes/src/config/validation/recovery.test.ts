import { join } from 'node:path';
import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { type Client, ConclaveError, del, prefix, put } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import { map } from 'rxjs';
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

async function open(options: Partial<ConfigOptions> = {}, own = client): Promise<Config<unknown>> {
  const settings = await c.run(config(own, 'cart', { schema: strict, defaults, ...options }));
  await c.advance(300);
  return settings;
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
  ])('a new process uses all or nothing of %s', async (_, change, price) => {
    await write(change);
    expect(priceOf(await open())).toBe(price);
  });

  test('a new process starts after a refused deletion', async () => {
    await write({ amount: undefined });
    expect(priceOf(await open({ defaults: {} }))).toBe('10 EUR');
  });

  test('a refused change stays unused behind more changes than a start replays', async () => {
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

  test.each(['process', 'version', 'cache'])(
    'a stricter schema keeps the rest of a change that an earlier %s has accepted',
    async (witness) => {
      using dir = new ScratchDir('recovery');
      const cache = witness === 'cache' ? join(dir.path, 'cache.json') : undefined;
      const earlier = await open({ schema: loose, cache, report: witness === 'process' ? { jsonSchema: null } : witness === 'version' });
      await write(yen);
      if (witness !== 'process') await c.run(earlier.close());
      await using settings = await open({ cache });
      expect(priceOf(settings)).toBe('1600 EUR, mixed');
    },
  );

  test.each([
    ['deadline-exceeded', '1600 EUR, mixed'],
    ['unavailable', '1600 EUR, mixed'],
    ['permission-denied', '10 EUR'],
    ['compacted', '10 EUR'],
  ] as const)('if reading the reports fails with %s, a stricter schema starts with %s', async (code, price) => {
    await open({ schema: loose, report: true });
    await write(yen);
    const list = () => Promise.reject(new ConclaveError({ code, message: 'the read failed', outcome: 'not-applied' }));
    expect(priceOf(await open({}, Object.assign(await c.client(), { list })))).toBe(price);
  });

  test('a looser schema does not count if it was replaced before the change', async () => {
    for (const schema of [loose, strict]) await c.run((await open({ schema, report: true })).close());
    await write(yen);
    expect(priceOf(await open())).toBe('10 EUR');
  });

  test('a process that overrides the invalid value does not count as having accepted it', async () => {
    await c.run(client.put('conclave/config/1/instance/default/cart/7/currency', 'USD'));
    await open({ instance: '7', report: true });
    await write(yen);
    expect(priceOf(await open())).toBe('10 EUR');
  });
});

test('a small first change is refused as a whole, unless that leaves no valid settings', async () => {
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

test('a transaction is one change with the client of an earlier release, whose views have no marks', async () => {
  const openView = client.view.bind(client);
  const view = async (...given: Parameters<typeof openView>) => {
    const opened = await openView(...given);
    const unmarked = opened.changes().pipe(map((change) => ({ ...change })));
    return Object.assign(opened, { changes: () => unmarked });
  };
  const prices = c.record((await open({}, Object.assign(client, { view }))).select((all) => all));
  await write({ amount: 10, currency: 'EUR' });
  expect(prices.values).toEqual([defaults, { amount: 10, currency: 'EUR' }]);
});
