import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { runInNewContext } from 'node:vm';
import { type Flags, flags, rollout } from '@conclave/recipes';
import { type OfrepOptions, ofrepHandler, ofrepListener } from '@conclave/recipes/ofrep';
import { cluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { OFREPApi } from '@openfeature/ofrep-core';
import { OFREPWebProvider } from '@openfeature/ofrep-web-provider';
import { OpenFeature, type Provider } from '@openfeature/web-sdk';
import { of } from 'rxjs';
import { beforeEach, expect, test, vi } from 'vitest';

let shop: Flags;

beforeEach(async () => {
  shop = await flags(undefined, 'shop', { fixed: { checkout: rollout({ users: ['ada'] }), 'a/b c': 'blue', limit: 2.5, sizes: ['s'] } });
});

const all = { include: () => true };
const post = (options: Partial<OfrepOptions>, path: string, init: RequestInit = {}): Promise<Response> =>
  ofrepHandler(shop, { ...all, ...options })(
    new Request(`http://127.0.0.1/api/ofrep/v1/evaluate/flags${path}`, { method: 'POST', body: '{}', ...init }),
  );

async function listen(): Promise<{ readonly baseUrl: string; readonly statuses: number[] } & Disposable> {
  const statuses: number[] = [];
  const server = createServer(ofrepListener(shop, all)).listen(0, '127.0.0.1');
  server.on('request', (_, response) => response.on('finish', () => statuses.push(response.statusCode)));
  await once(server, 'listening');
  const baseUrl = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { baseUrl, statuses, [Symbol.dispose]: () => server.close().closeAllConnections() };
}

test("OpenFeature's web provider gets the flags of its user, and follows changes", async () => {
  using server = await listen();
  await OpenFeature.setContext({ targetingKey: 'ada' });
  await OpenFeature.setProviderAndWait(
    new OFREPWebProvider({ baseUrl: server.baseUrl, pollInterval: 20, cacheMode: 'disabled' }) as Provider,
  );
  try {
    const features = OpenFeature.getClient();
    expect(features.getBooleanDetails('checkout', false)).toMatchObject({ value: true, variant: 'on', reason: 'TARGETING_MATCH' });
    expect([features.getStringValue('a/b c', ''), features.getNumberValue('limit', 0), features.getObjectValue('sizes', [])]).toEqual([
      'blue',
      2.5,
      ['s'],
    ]);
    expect(features.getBooleanDetails('missing', true)).toMatchObject({ value: true, errorCode: 'FLAG_NOT_FOUND' });
    await eventually('a poll without a change', () => server.statuses.includes(304));
    await shop.kill('limit');
    await eventually('the default value', () => features.getNumberValue('limit', 7) === 7);
    expect(features.getNumberDetails('limit', 7)).toMatchObject({ reason: 'DISABLED' });
    await OpenFeature.setContext({ targetingKey: 'bob' });
    await eventually('the flags of bob', () => !features.getBooleanValue('checkout', true));
  } finally {
    await OpenFeature.clearProviders();
  }
});

test("OpenFeature's client for servers evaluates single flags, and a large body is refused", async () => {
  using server = await listen();
  const api = new OFREPApi({ baseUrl: server.baseUrl });
  expect(await api.postEvaluateFlag('checkout', { context: { targetingKey: 'ada' } })).toMatchObject({
    httpStatus: 200,
    value: { key: 'checkout', value: true },
  });
  expect(await api.postEvaluateFlag('a/b c')).toMatchObject({ value: { value: 'blue' } });
  expect(await api.postEvaluateFlag('__proto__')).toMatchObject({ httpStatus: 404, value: { errorCode: 'FLAG_NOT_FOUND' } });
  expect((await fetch(`${server.baseUrl}/ofrep/v1/evaluate/flags`, { method: 'POST', body: ' '.repeat(300_000) })).status).toBe(413);
});

test('the application decides the context and the flags that callers see', async () => {
  const options: OfrepOptions = {
    context: (given, request) => (request.headers.has('cookie') ? { ...given, targetingKey: 'bob' } : undefined),
    // An Observable itself would count as true.
    include: async (name) => of(name === 'checkout') as never,
  };
  expect((await post(options, '')).status).toBe(401);
  expect((await post({ context: () => null as never }, '')).status).toBe(401);
  expect((await post({}, '/limit/')).status).toBe(200);
  const init = { headers: { cookie: 'session' }, body: '{"context":{"targetingKey":"ada"}}' };
  expect(await (await post(options, '', init)).json()).toMatchObject({ flags: [{ key: 'checkout', value: false }] });
  expect((await post(options, '/limit', init)).status).toBe(404);
  const failed = await post({ context: () => Promise.reject(new Error('the password is 1234')) }, '');
  expect([failed.status, (await failed.text()).includes('1234')]).toEqual([500, false]);
});

test('as a middleware, the listener passes other paths on', () => {
  const next = vi.fn();
  ofrepListener(shop, all)({ url: '/page', headers: {} } as never, {} as never, next);
  expect(next).toHaveBeenCalledOnce();
});

test.each(['/login?next=/ofrep/v1/evaluate/flags', '/?a=/ofrep/v1/evaluate/flags/limit&b', '/page#/ofrep/v1/evaluate/flags'])(
  'does not take %s for its path',
  async (url) => {
    const next = vi.fn();
    ofrepListener(shop, all)({ url, headers: {} } as never, {} as never, next);
    expect(next).toHaveBeenCalledOnce();
    expect((await ofrepHandler(shop, all)(new Request(`http://127.0.0.1${url}`, { method: 'POST', body: '{}' }))).status).toBe(404);
  },
);

test('the provider that the manual prints follows a kill', async () => {
  using server = await listen();
  const printed = /`new OFREPWebProvider\((.*?)\)`/.exec(readFileSync('docs/guides/flags.md', 'utf8'))?.[1];
  const provider = new OFREPWebProvider(runInNewContext(`(${printed})`, { baseUrl: server.baseUrl }));
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
  try {
    await provider.initialize({ targetingKey: 'ada' });
    const isOn = (): boolean => provider.resolveBooleanEvaluation('checkout', false, {}).value;
    expect(isOn()).toBe(true);
    await shop.kill('checkout');
    vi.advanceTimersByTime(10_000);
    await eventually('the flag is off', () => !isOn());
  } finally {
    await provider.onClose?.();
    vi.useRealTimers();
  }
});

test('only pages of the named origins may read the answers', async () => {
  const allowed = async (origins: string[] | undefined, origin: string): Promise<string | null> =>
    (await post({ origins }, '', { method: 'OPTIONS', body: null, headers: { origin } })).headers.get('access-control-allow-origin');
  expect(await allowed(undefined, 'https://a.example')).toBeNull();
  expect(await allowed(['https://a.example'], 'https://a.example')).toBe('https://a.example');
  expect(await allowed(['https://a.example'], 'https://b.example')).toBeNull();
  expect(await allowed(['*'], 'https://b.example')).toBe('*');
  expect(() => ofrepHandler(shop, { ...all, origins: ['https://a.example/'] })).toThrow('without a path');
});

test.each(['{', '[]', '{"context":7}', '{"context":{"targetingKey":true}}'])('the body %s is refused', async (body) => {
  const response = await post({}, '/checkout', { body });
  expect([response.status, await response.json()]).toMatchObject([400, { key: 'checkout', errorCode: 'INVALID_CONTEXT' }]);
});

test('answers 405 to another method, and 503 while the flags are not loaded', async () => {
  expect((await post({}, '', { method: 'GET', body: null })).status).toBe(405);
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  c.isolate(client);
  shop = await c.run(flags(client, 'shop', { lazy: true }));
  expect((await post({}, '')).status).toBe(503);
});

test('refuses to serve without a choice of flags', () => {
  expect(() => ofrepHandler(shop, undefined as never)).toThrow('() => true to serve all');
  expect(() => ofrepListener(shop, { origins: ['*'] } as never)).toThrow('needs the option include');
});

test('a verdict that is a boolean is not waited for, and flags come in the order of their names', async () => {
  let turns = 0;
  const seen = new Set<number>();
  const include = (name: string): boolean => {
    seen.add(turns);
    queueMicrotask(() => turns++);
    return name !== 'limit';
  };
  const answer = await (await post({ include }, '')).json();
  expect(answer).toMatchObject({ flags: [{ key: 'a/b c' }, { key: 'checkout' }, { key: 'sizes' }] });
  expect(seen.size).toBe(1);
  expect(await (await post({ include: async (name) => name !== 'limit' }, '')).json()).toEqual(answer);
});
