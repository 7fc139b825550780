// Tests of flags with OpenFeature's SDK.
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type Flags, flags } from '@conclave/recipes';
import { toProvider } from '@conclave/recipes/openfeature';
import { type Client, connect, type JsonValue } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { eventually, freePort, TcpProxy } from '@conclave/testkit';
import {
  AsyncLocalStorageTransactionContextPropagator,
  type EvaluationContext,
  type Hook,
  OpenFeature,
  ProviderEvents,
  ProviderStatus,
} from '@openfeature/server-sdk';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from 'vitest';

const on = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on', metadata: { team: 'cart' } } as const;

let server: ConclaveServer;
let proxy: TcpProxy;
let client: Client;
let shop: Flags;
let domains = 0;
let domain: string;

beforeAll(async () => {
  server = await startServer({ listen: '127.0.0.1:0' });
  proxy = await TcpProxy.to(String(server.endpoints[0]).replace(/^.*:\/\//, ''));
});
beforeEach(async () => {
  domain = `shop ${++domains}`;
  client = await connect({ endpoints: proxy.address });
  shop = await flags(client, domain);
});
afterEach(async () => {
  await OpenFeature.clearProviders();
  OpenFeature.clearHandlers();
  await client.close();
});
afterAll(async () => {
  await proxy[Symbol.asyncDispose]();
  await server.close();
});

test('evaluations have the value, variant, reason and metadata of the flag', async () => {
  await OpenFeature.setProviderAndWait(domain, toProvider(shop));
  await shop.set('checkout', { ...on, targeting: { if: [{ '==': [{ var: 'targetingKey' }, 'ada'] }, 'off'] } });
  const app = OpenFeature.getClient(domain);
  expect(app.providerStatus).toBe(ProviderStatus.READY);
  const flagMetadata = { team: 'cart' };
  expect(await app.getBooleanDetails('checkout', true, { targetingKey: 'ada' })).toMatchObject({
    value: false,
    variant: 'off',
    reason: 'TARGETING_MATCH',
    flagMetadata,
  });
  expect(await app.getBooleanDetails('checkout', false, { targetingKey: 'bob' })).toMatchObject({
    value: true,
    variant: 'on',
    reason: 'DEFAULT',
    flagMetadata,
  });
});

test.each([
  ['Boolean', false, true],
  ['String', 'bye', 'hi'],
  ['Number', 1, 10],
  ['Number', 0.1, 0.5],
  ['Object', {}, { showImages: true, perPage: 100 }],
] as const)('%s details are complete, and the default value %j is there for every problem', async (type, defaultValue, value) => {
  await OpenFeature.setProviderAndWait(domain, toProvider(shop));
  await shop.set('flag', { state: 'ENABLED', variants: { one: value as JsonValue }, defaultVariant: 'one' });
  await shop.set('off', { state: 'DISABLED', variants: { one: value as JsonValue }, defaultVariant: 'one' });
  await shop.set('other', { state: 'ENABLED', variants: { one: type === 'Boolean' ? 'text' : true }, defaultVariant: 'one' });
  const app = OpenFeature.getClient(domain);
  const ask = app[`get${type}Details`].bind(app) as (flag: string, defaultValue: unknown) => Promise<unknown>;
  const details = (flag: string): Promise<unknown> => ask(flag, defaultValue);
  expect(await details('flag')).toEqual({ flagKey: 'flag', value, variant: 'one', reason: 'STATIC', flagMetadata: {} });
  expect(await details('off')).toMatchObject({ flagKey: 'off', value: defaultValue, reason: 'DISABLED' });
  expect(await details('other')).toMatchObject({ flagKey: 'other', value: defaultValue, reason: 'ERROR', errorCode: 'TYPE_MISMATCH' });
  expect(await details('none')).toMatchObject({ flagKey: 'none', value: defaultValue, reason: 'ERROR', errorCode: 'FLAG_NOT_FOUND' });
});

test('rules get the merged context, in which the most specific level wins', async () => {
  const levels = ['api', 'transaction', 'client', 'invocation', 'hook'];
  const variants = Object.fromEntries(levels.map((level) => [level, level]));
  await shop.set('nearest', { state: 'ENABLED', variants, targeting: { var: 'level' } });
  const all = { and: levels.map((level) => ({ '==': [{ var: level }, true] })) };
  await shop.set('all', { ...on, defaultVariant: 'off', targeting: { if: [all, 'on'] } });
  await OpenFeature.setProviderAndWait(domain, toProvider(shop));
  OpenFeature.setTransactionContextPropagator(new AsyncLocalStorageTransactionContextPropagator());
  const app = OpenFeature.getClient(domain);
  const contextOf = (level: string): EvaluationContext => ({ level, [level]: true });
  const nearest = (context?: EvaluationContext): Promise<string> => app.getStringValue('nearest', '', context);
  const own = contextOf('invocation');
  try {
    OpenFeature.setContext(contextOf('api'));
    const found = [await nearest()];
    await new Promise<void>((resolve, reject) => {
      OpenFeature.setTransactionContext(contextOf('transaction'), () => {
        const rest = async (): Promise<void> => {
          found.push(await nearest());
          app.setContext(contextOf('client'));
          found.push(await nearest(), await nearest(own));
          app.addHooks({ before: () => contextOf('hook') });
          found.push(await nearest(own));
          expect(await app.getBooleanValue('all', false, own)).toBe(true);
        };
        rest().then(resolve, reject);
      });
    });
    expect(found).toEqual(levels);
    expect(own).toEqual(contextOf('invocation'));
  } finally {
    OpenFeature.setContext({});
  }
});

test('hooks get the details of an evaluation, also hooks of a single call', async () => {
  await OpenFeature.setProviderAndWait(domain, toProvider(shop));
  await shop.set('checkout', on);
  const seen: unknown[] = [];
  const hook = (name: string): Hook => ({
    before: ({ flagKey }) => void seen.push([name, 'before', flagKey]),
    after: (_, { value, variant, reason }) => void seen.push([name, 'after', value, variant, reason]),
    error: () => void seen.push([name, 'error']),
    finally: (_, { value, variant, reason, errorCode }) => void seen.push([name, 'finally', value, variant, reason, errorCode]),
  });
  const app = OpenFeature.getClient(domain).addHooks(hook('client'));
  await app.getBooleanValue('checkout', false, {}, { hooks: [hook('call')] });
  expect(seen.splice(0)).toEqual([
    ['client', 'before', 'checkout'],
    ['call', 'before', 'checkout'],
    ['call', 'after', true, 'on', 'STATIC'],
    ['client', 'after', true, 'on', 'STATIC'],
    ['call', 'finally', true, 'on', 'STATIC', undefined],
    ['client', 'finally', true, 'on', 'STATIC', undefined],
  ]);
  await app.getStringValue('checkout', 'none');
  expect(seen).toEqual([
    ['client', 'before', 'checkout'],
    ['client', 'error'],
    ['client', 'finally', 'none', undefined, 'ERROR', 'TYPE_MISMATCH'],
  ]);
});

test('tracking events reach the tracker', async () => {
  const seen: unknown[] = [];
  const provider = toProvider(shop, { track: (event, { targetingKey }, { value }) => void seen.push([event, targetingKey, value]) });
  await OpenFeature.setProviderAndWait(domain, provider);
  OpenFeature.getClient(domain).track('purchase', { targetingKey: 'ada' }, { value: 7 });
  expect(seen).toEqual([['purchase', 'ada', 7]]);
});

test('a change event names the flags whose values may have changed', async () => {
  await shop.setEvaluator('staff', { '==': [{ var: 'role' }, 'staff'] });
  await shop.set('menu', { ...on, targeting: { if: [{ $ref: 'staff' }, 'off'] } });
  await shop.set('checkout', on);
  await OpenFeature.setProviderAndWait(domain, toProvider(shop));
  const changed: unknown[] = [];
  OpenFeature.getClient(domain).addHandler(ProviderEvents.ConfigurationChanged, (event) => void changed.push(event?.flagsChanged));
  await new Promise(setImmediate);
  await shop.kill('checkout');
  await shop.setEvaluator('staff', { '==': [{ var: 'role' }, 'owner'] });
  await shop.set('menu', undefined);
  await eventually('all change events arrive', () => changed.length === 3);
  expect(changed).toEqual([['checkout'], ['menu'], ['menu']]);
});

test('the provider is stale while the store is down, and ready afterwards', async () => {
  await shop.set('checkout', on);
  await OpenFeature.setProviderAndWait(domain, toProvider(shop));
  const app = OpenFeature.getClient(domain);
  const events: string[] = [];
  app.addHandler(ProviderEvents.Stale, () => void events.push('stale'));
  await new Promise(setImmediate);
  await proxy.refuse();
  await eventually('the provider is stale', () => app.providerStatus === ProviderStatus.STALE);
  expect(await app.getBooleanValue('checkout', false)).toBe(true);
  app.addHandler(ProviderEvents.Ready, () => void events.push('ready'));
  await proxy.accept();
  await eventually('the provider is ready', () => app.providerStatus === ProviderStatus.READY);
  expect(events).toEqual(['stale', 'ready']);
});

test('the provider is stale if it starts from the cache while the store is down', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'conclave-openfeature-'));
  const cache = join(dir, 'last-good.json');
  await using first = await flags(client, domain, { cache });
  await first.set('checkout', on);
  await first.close();
  await using away = await connect({ endpoints: `127.0.0.1:${await freePort()}`, lazy: true });
  await OpenFeature.setProviderAndWait(domain, toProvider(await flags(away, domain, { cache })));
  const app = OpenFeature.getClient(domain);
  await eventually('the provider is stale', () => app.providerStatus === ProviderStatus.STALE);
  expect(await app.getBooleanValue('checkout', false)).toBe(true);
  rmSync(dir, { recursive: true, force: true });
});
