// Tests of the copy's life and cost, and of what operators are told while changes wait, in virtual time.
import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, type ConnectOptions, isRetryable, type KeyValue, type Middleware, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { z } from 'zod';

const dayMs = 86_400_000;
const schema = z.object({ host: z.string().default('localhost'), port: z.number().default(1), limit: z.number().default(10) });
const layer = 'conclave/config/1/service/default/cart/';
const copies = prefix('conclave/last-good/');

let c: Awaited<ReturnType<typeof cluster>>;
let client: Client;
let warnings: string[];
beforeEach(async () => {
  c = await cluster();
  client = await c.client();
  warnings = [];
  await write('limit', 50);
});
afterEach(() => c.close());

async function write(path: string, value: unknown): Promise<bigint> {
  const { revision } = await c.run(client.put(layer + path, JSON.stringify(value)));
  await c.advance(1_500);
  return revision;
}

async function start(options: Partial<ConfigOptions> = {}, connection: Partial<ConnectOptions> = {}): Promise<Config<unknown>> {
  const warn = ({ code }: { code?: unknown }, message: string): void => void (code && warnings.push(message));
  const own = await c.client({ log: { debug() {}, info() {}, warn, error: warn }, ...connection });
  return await c.run(config(own, 'cart', { schema, ...options }));
}

const stored = async () => (await c.run(client.list(copies))).kvs;
const findings = async () => (await c.run(operations(client).doctor.check())).findings;

describe('the last good copy', () => {
  test('is saved when a script closes its client at once', async () => {
    const own = await c.client();
    await c.run(config(own, 'cart', { schema, report: false }));
    await own.close();
    expect(await stored()).toHaveLength(1);
  });

  test('is saved by a script whose store is far away, which leaves no spare lease', async () => {
    await using far = await cluster({ size: 1, delayMs: [200, 200] });
    const reader = await far.client();
    for (const limit of ['1', '2']) {
      const own = await far.client();
      await far.run(own.put(`${layer}limit`, limit));
      await far.run(config(own, 'cart', { schema, report: false }));
      await own.close();
    }
    expect((await far.run(reader.list(copies))).kvs).toMatchObject([{ version: 2n }]);
    expect(await far.run(reader.lease.list())).toHaveLength(1);
  });

  test('does not delay the end of a process by more than a second in an outage', async () => {
    const own = await c.client();
    await c.run(config(own, 'cart', { schema, report: false }));
    c.isolate(own);
    const began = c.runtime.monotonic();
    await own.close();
    expect(c.runtime.monotonic() - began).toBeLessThan(1_100);
  });

  test('is written once for a change, and leaves one lease, however many processes run', async () => {
    for (let count = 0; count < 40; count++) await start({ report: false });
    await c.advance(1_500);
    const [before] = await stored();
    await write('limit', 60);
    expect(before?.version).toBe(1n);
    expect(await stored()).toMatchObject([{ version: 2n }]);
    expect(await c.run(client.lease.list())).toHaveLength(1);
    expect(warnings).toEqual([]);
  });

  test('is not raced for by all processes at each change of a slow store, and has the last one in the end', async () => {
    await using slow = await cluster({ size: 1, delayMs: [200, 200] });
    let grants = 0;
    const count: Middleware = ({ method }, next) => {
      if (method.endsWith('LeaseGrant')) grants++;
      next();
    };
    for (let nth = 0; nth < 20; nth++)
      await slow.run(config(await slow.client({ middleware: [count] }), 'cart', { schema, report: false }));
    const writer = await slow.client();
    grants = 0;
    for (let limit = 1; limit <= 20; limit++) {
      await slow.run(writer.put(`${layer}limit`, `${limit}`));
      await slow.advance(1_000);
    }
    expect(grants).toBeGreaterThan(0);
    expect(grants).toBeLessThan(60);
    await slow.advance(65_000);
    expect((await slow.run(writer.list(copies))).kvs).toMatchObject([{ value: expect.stringContaining('"20"') }]);
  });

  test('is saved again when its save has failed in an outage', async () => {
    const own = await c.client();
    await c.run(config(own, 'cart', { schema, report: false }));
    c.isolate(own);
    await c.advance(60_000);
    c.heal();
    await c.until(async () => (await client.list(copies)).count === 1);
  });

  test('is saved again once a full store has room', async () => {
    await using small = await cluster({ size: 1, quotaBackendBytes: 1_000_000 });
    const own = await small.client({ log: false });
    await small.run(own.put(`${layer}host`, 'replaced'));
    await small.run(config(own, 'cart', { schema, report: false }));
    await small.advance(1_500);
    const fill = async (): Promise<void> => {
      for (;;) await own.put('large', 'x'.repeat(100_000));
    };
    await expect(small.run(fill)).rejects.toMatchObject({ code: 'no-space' });
    await small.run(own.delete(`${layer}host`));
    await small.advance(1_500);
    await small.compact();
    await small.advance(120_000);
    for (const alarm of await small.run(own.maintenance.alarms())) await small.run(own.maintenance.disarm(alarm));
    await small.advance(10_000);
    expect((await small.run(own.list(copies))).kvs).toMatchObject([{ value: expect.not.stringContaining('replaced') }]);
  });

  test('replaces a damaged one during a refusal', async () => {
    await start();
    await write('port', 'x');
    const [copy] = await stored();
    await c.run(client.put(copy?.key ?? '', '{'));
    await c.advance(1_500);
    expect((await start()).value).toMatchObject({ limit: 50 });
  });

  test('is left alone during a refusal if a process with another date has saved it', async () => {
    await start();
    await write('port', 'x');
    const [{ key, value, lease }] = (await stored()) as [KeyValue];
    const { revision } = await c.run(client.put(key, value.replace(/"day":\d+/, '"day":1'), { lease }));
    await c.advance(60_000);
    expect(await stored()).toMatchObject([{ modRevision: revision }]);
  });

  test('is saved again each day, and lasts four days', async () => {
    const own = await c.client();
    c.stepWall(own, dayMs - (c.runtime.wall() % dayMs) - 60_000);
    await c.run(config(own, 'cart', { schema, report: false }));
    await c.advance(30_000);
    expect(await stored()).toMatchObject([{ version: 1n }]);
    await c.advance(60_000);
    const [copy] = await stored();
    expect(copy?.version).toBe(2n);
    expect(await c.run(client.lease.timeToLive(copy?.lease ?? 0n))).toMatchObject({ grantedTtlSeconds: (4 * dayMs) / 1_000 });
  });

  test('is never made of the defaults of a lazy start, which stays unsynced until the store is corrected', async () => {
    await write('port', 'x');
    const settings = await start({ lazy: true });
    await c.advance(5_000);
    expect(settings.value).toMatchObject({ limit: 10 });
    expect(settings.state).toMatchObject({ isSynced: false, issues: [{ path: 'port' }] });
    expect(await stored()).toEqual([]);
    expect((await findings()).map(({ code }) => code)).toEqual(['setting-stops-start', 'setting-refused']);
    await write('port', 2);
    expect(settings.value).toMatchObject({ limit: 50 });
    expect(settings.state.isSynced).toBe(true);
  });

  test('starts a release again whose successor has moved a setting into its defaults', async () => {
    const required = schema.extend({ limit: z.number() });
    await (await start({ schema: required })).close();
    await start({ schema: required, defaults: { limit: 50 } });
    await c.run(operations(client).config.unset('cart', 'limit'));
    await c.advance(1_500);
    expect((await start({ schema: required })).value).toMatchObject({ limit: 50 });
  });

  test('is shared by processes whose local values differ', async () => {
    for (const host of ['a', 'b']) await start({ defaults: { host } });
    await c.advance(1_500);
    expect(await stored()).toHaveLength(1);
  });

  test('of an instance goes with its last setting', async () => {
    const key = 'conclave/config/1/instance/default/cart/a/limit';
    await c.run(client.put(key, '7'));
    await start({ instance: 'a' });
    await c.advance(1_500);
    await c.run(client.delete(key));
    await c.advance(1_500);
    expect(await stored()).toMatchObject([{ value: expect.not.stringContaining('instance') }]);
  });
});

test('the value in use is never taken from a copy that lacks the last good change', async () => {
  await start();
  await c.advance(1_500);
  for (const value of ['60', '"x"']) await c.run(client.put(`${layer}limit`, value));
  const shown = new Set<unknown>();
  for (let step = 0; step < 30; step++) {
    await c.advance(50);
    for (const { value } of (await c.run(operations(client).config.why('cart', 'limit'))).kept ?? []) shown.add(value);
  }
  expect(shown).toEqual(new Set([null, 60]));
});

test('an old deletion for an instance does not count as waiting', async () => {
  const { config: settings } = operations(client);
  const target = { service: 'cart', instance: 'a' };
  await start({ instance: 'a' });
  await c.run(settings.set(target, 'limit', 7));
  const { revision } = await c.run(settings.unset(target, 'limit'));
  await write('port', 2);
  await write('port', 'x');
  expect(await c.run(settings.progress(target, { revision }))).toMatchObject({ accepted: 1, refused: 0 });
});

test('the doctor offers no undo that would pair the old host with the new password', async () => {
  await start();
  await c.run(operations(client).config.import('cart', { name: 'a.yaml', text: 'host: new\nport: x' }, { force: true }));
  await c.advance(1_500);
  expect(await findings()).toMatchObject([{ command: expect.stringContaining('undo') }]);
  await write('limit', 60);
  expect(await findings()).toMatchObject([{ command: 'conclave config history cart' }]);
});

describe('a start beside an invalid setting', () => {
  /** Returns a schema that calls back when it refuses a limit. */
  const calling = (onRefusal: () => unknown) => schema.refine(async ({ limit }) => limit < 100 || ((await onRefusal()) && false));
  beforeEach(async () => {
    await start({ schema: calling(() => undefined) });
    await c.advance(1_500);
    await write('limit', 500);
  });

  test('succeeds if the setting is corrected before it has read the copy', async () => {
    const correct = async (): Promise<void> => {
      await client.put(`${layer}limit`, '60');
      await new Promise<void>((resolve) => c.runtime.timer(1_500, resolve));
    };
    expect((await start({ schema: calling(correct) })).value).toMatchObject({ limit: 60 });
  });

  test('fails with the error of an outage that hides the copy', async () => {
    const own = await c.client({ log: false });
    const error = await c.run(config(own, 'cart', { schema: calling(() => c.isolate(own)) })).catch((cause: unknown) => cause);
    expect(isRetryable(error)).toBe(true);
  });
});

describe('a failed start', () => {
  test('is a finding for ten minutes', async () => {
    await write('port', 'x');
    await expect(start()).rejects.toMatchObject({ code: 'invalid-value', message: expect.stringContaining('no last good copy') });
    expect(await findings()).toMatchObject([{ code: 'setting-stops-start', severity: 'critical' }]);
    await c.advance(605_000);
    expect(await findings()).toEqual([]);
  });

  test('is recorded without a value that is marked as secret for another instance', async () => {
    const quoting = z.object({ host: z.string().refine((host) => host === 'db', { error: ({ input }) => `no host ${input}` }) });
    await c.run(operations(client).config.set({ service: 'cart', instance: 'b' }, 'host', 'db', { secret: true, force: true }));
    await write('host', 'Zebra9Hunter2');
    await expect(start({ schema: quoting, report: true })).rejects.toMatchObject({ code: 'invalid-value' });
    const { kvs } = await c.run(client.list(prefix('conclave/config/1/process/')));
    expect(kvs.map(({ value }) => value)).toEqual([expect.not.stringContaining('Zebra9')]);
  });

  test('is no finding if the store is not to blame', async () => {
    await expect(start({ defaults: { port: 'x' } })).rejects.toMatchObject({ code: 'invalid-value' });
    expect(await findings()).toEqual([]);
  });
});

describe('while a bad port holds up the changes', () => {
  const waits = { code: 'not-accepted', outcome: 'applied', message: expect.stringMatching(/port.*(\.|$)/) };
  const cure = { message: expect.stringMatching(/correct or delete/i) };
  let settings: Config<unknown>;
  let bad: string;
  beforeEach(async () => {
    settings = await start();
    await c.advance(1_500);
    ({ revision: bad } = await c.run(operations(client).config.set('cart', 'port', 'x', { force: true })));
    await c.advance(1_500);
  });

  test.for([
    ['set', () => operations(client).config.set('cart', 'limit', 60)],
    ['unset', () => operations(client).config.unset('cart', 'limit')],
    ['an import', () => operations(client).config.import('cart', { name: 'a.yaml', text: 'host: new' })],
    ['an import that waits', () => operations(client).config.import('cart', { name: 'a.yaml', text: 'host: new' }, { wait: true })],
    ['write', () => settings.set('limit', 60, { layer: 'service' })],
  ] as const)('%s stores its change, and says which setting to correct', async ([, change]) => {
    const error = await c.run<unknown>(change).catch((cause: unknown) => cause);
    expect(error).toMatchObject(waits);
    expect(error).toMatchObject(cure);
    const before = settings.value;
    await c.run(operations(client).config.set('cart', 'port', 1));
    expect(before).toEqual({ host: 'localhost', port: 1, limit: 50 });
    expect(settings.value).not.toEqual(before);
  });

  test.for([
    ['write', () => settings.set('port', 2, { layer: 'service' })],
    ['an undo', () => operations(client).changes.undo(bad)],
    ['an import', () => operations(client).config.import('cart', { name: 'a.yaml', text: 'port: 2' }, { wait: true, overwrite: true })],
  ] as const)('%s that corrects it succeeds', async ([, change]) => {
    await c.run<unknown>(change);
    expect(settings.state.issues).toEqual([]);
  });

  test.for([
    ['unset', () => operations(client).config.unset('cart', 'limit')],
    ['import', () => operations(client).config.import('cart', { name: 'a.yaml', text: 'host: new' })],
  ] as const)('a repeated %s fails too, while its change waits', async ([, change]) => {
    await expect(c.run<unknown>(change)).rejects.toMatchObject(waits);
    await expect(c.run<unknown>(change)).rejects.toMatchObject({ ...waits, outcome: 'not-applied' });
  });

  test('a change of another service does not wait', async () => {
    await expect(c.run(operations(client).config.set('billing', 'limit', 60, { force: true }))).resolves.toBeDefined();
  });

  test('the log names the port, and each further setting that waits', async () => {
    await write('limit', 60);
    await write('limit', 70);
    expect(warnings).toEqual([expect.stringMatching(/later changes wait.*port/), expect.stringMatching(/changes of limit wait.*port/)]);
  });

  test('the log leaves out the names within a secret that waits', async () => {
    await c.run(client.put(`${layer}port`, '1'));
    await c.run(settings.close());
    await start({ schema: schema.extend({ keys: z.record(z.string(), z.string()).optional() }), secret: ['keys'] });
    await write('port', 'x');
    await write('keys.sk_live_1', 'acme');
    expect(warnings.at(-1)).toMatch(/the changes of keys wait/);
  });

  test('the doctor lists the changes that wait, and offers to undo the invalid one', async () => {
    const later = await write('limit', 60);
    const evidence = expect.arrayContaining([expect.stringMatching(/^port: /), `the change of limit at revision ${later} waits`]);
    expect(await findings()).toMatchObject([{ code: 'setting-refused', evidence, command: `conclave changes undo ${bad}` }]);
  });

  test('the doctor offers no undo while another program accepts the value', async () => {
    await start({ schema: schema.extend({ port: z.string() }) });
    await c.advance(1_500);
    expect(await findings()).toMatchObject([{ cure: expect.stringContaining('schema'), command: 'conclave config history cart' }]);
  });

  test('the doctor offers the undo although an instance overrides the value', async () => {
    await c.run(client.put('conclave/config/1/instance/default/cart/a/port', '2'));
    await start({ instance: 'a' });
    await c.advance(1_500);
    expect(await findings()).toMatchObject([{ command: `conclave changes undo ${bad}` }]);
  });

  test('a change counts as refused behind more transactions than a report lists', async () => {
    const first = await write('limit', 0);
    for (let limit = 1; limit <= 12; limit++) await write('limit', limit);
    expect(await c.run(operations(client).config.progress('cart', { revision: first }))).toMatchObject({ refused: 1 });
  });
});

test.for([
  ['beside a healthy process', true],
  ['after the last process has ended', false],
] as const)('an import that waits and does not prune idles for less than a second %s', async ([, isRunning]) => {
  const settings = await start();
  await c.advance(1_500);
  if (!isRunning) await c.run(settings.close());
  const began = c.runtime.monotonic();
  await c.run(operations(client).config.import('cart', { name: 'a.yaml', text: 'host: new' }, { wait: true }));
  expect(c.runtime.monotonic() - began).toBeLessThan(1_000);
});
