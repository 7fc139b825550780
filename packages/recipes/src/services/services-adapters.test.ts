// Tests of how the adapters for undici and gRPC treat addresses, names and zones, with real servers.
import { createServer, type RequestListener } from 'node:http';
import { createServer as createSecureServer } from 'node:https';
import { type AddressInfo, createServer as createTcpServer, type Server } from 'node:net';
import { discover, type PickOptions, register } from '@conclave/recipes';
import { registerResolver } from '@conclave/recipes/grpc-js';
import { type ServiceRequest, toServices } from '@conclave/recipes/undici';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { CertificateAuthority, captureWarnings, eventually, freePort } from '@conclave/testkit';
import {
  type ChannelOptions,
  credentials,
  Client as GrpcClient,
  Server as GrpcServer,
  Metadata,
  ServerCredentials,
  status,
} from '@grpc/grpc-js';
import { Agent, type Dispatcher, request } from 'undici';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import manifest from '../../package.json' with { type: 'json' };

const undo: (() => unknown)[] = [];
afterEach(async () => {
  for (const step of undo.splice(0).reverse()) await step();
});

async function portOf(server: Server): Promise<number> {
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  undo.push(() => server.close());
  return (server.address() as AddressInfo).port;
}

describe('toServices', () => {
  const authority = new CertificateAuthority('test');
  let received: string[];
  beforeEach(() => {
    received = [];
  });

  const echo: RequestListener = ({ url, headers }, response) => {
    received.push(`${headers.host} ${url}${headers['x-tag'] === undefined ? '' : ` ${headers['x-tag']}`}`);
    response.end(received.at(-1));
  };
  const plain = (): Promise<number> => portOf(createServer(echo));
  const secure = (name: string): Promise<number> => portOf(createSecureServer(authority.issue('instance', [name]), echo));

  async function via(...addresses: readonly string[]): Promise<Dispatcher> {
    const cart = await discover(undefined, 'cart', { fixed: addresses.map((address) => ({ address })) });
    const dispatcher = new Agent({ connect: { ca: authority.pem } }).compose(toServices({ cart }));
    undo.push(() => dispatcher.destroy());
    return dispatcher;
  }
  const answer = async (url: string, dispatcher: Dispatcher, more = {}): Promise<string> =>
    (await request(url, { dispatcher, ...more })).body.text();

  test('never sends a request for https in clear text', async () => {
    using warnings = captureWarnings();
    const open = await plain();
    const closed = await secure('cart');
    for (const scheme of ['http', 'HTTP']) {
      await expect(answer('https://cart/', await via(`${scheme}://127.0.0.1:${open}`))).rejects.toMatchObject({
        code: 'no-instance',
        message: expect.stringContaining('never sent in clear text'),
      });
    }
    expect(received).toEqual([]);
    const mixed = await via(`http://127.0.0.1:${open}/open`, `127.0.0.1:${await freePort()}`, `https://127.0.0.1:${closed}/closed`);
    for (let at = 0; at < 6; at++) expect(await answer('https://cart/', mixed)).toBe('cart /closed/');
    expect(warnings.codes()).toEqual(['CONCLAVE_INSTANCE_LEFT_OUT']);
    // The instance has not failed, and still gets requests for http.
    const overHttp = [await answer('http://cart/', mixed), await answer('http://cart/', mixed), await answer('http://cart/', mixed)];
    expect(new Set(overHttp)).toEqual(new Set(['cart /open/', 'cart /closed/']));
  });

  test('applies the selection and the canary, with the key and the selector of each request', async () => {
    const at = `127.0.0.1:${await plain()}`;
    const fixed = [...['1', '2', '3'].map((version) => ({ address: `${at}/${version}`, version })), { address: 'grpc://a', version: '1' }];
    const canary = { select: { version: '2' }, share: 0.5 };
    const cart = await discover(undefined, 'cart', { fixed, select: { version: ['1', '2'] }, canary });
    const pick = ({ headers, path }: ServiceRequest): PickOptions => {
      if (path === '/broken') throw new Error('no user');
      return { key: headers['x-user'], select: { version: headers['x-version'] } };
    };
    const dispatcher = new Agent().compose(toServices({ cart }, { pick }));
    undo.push(() => dispatcher.destroy());
    const versions = async (headers: object): Promise<string> =>
      (await Promise.all([1, 2, 3, 4].map(() => answer('http://cart/', dispatcher, { headers })))).map((text) => text[6]).join('');
    expect((await versions({})).split('').sort().join('')).toBe('1122');
    expect(await versions({ 'X-Version': '2' })).toBe('2222');
    for (const key of ['ada', 'bob', 'eve', 'joe']) expect(await versions({ 'X-User': key })).toBe(cart.pick({ key }).version?.repeat(4));
    await expect(answer('http://cart/broken', dispatcher)).rejects.toThrow('no user');
    expect(cart.explain().map(({ whyNoCalls }) => whyNoCalls?.cause)).toEqual([undefined, undefined, 'not-selected', 'unfit']);
  });

  test('puts the path of a registered URL before that of the request', async () => {
    const at = `127.0.0.1:${await plain()}`;
    for (const address of [`http://${at}/api/v2`, `http://${at}/api/v2/`, `${at}/api/v2`])
      expect(await answer('http://cart/items?of=7', await via(address))).toBe('cart /api/v2/items?of=7');
    expect(await answer('http://cart/items', await via(`http://${at}/`))).toBe('cart /items');
  });

  test.each([
    ['http://ada:hunter2@127.0.0.1:1', 'a user or a query'],
    ['http://127.0.0.1:1/?tenant=7', 'a user or a query'],
    ['grpc://127.0.0.1:1', 'registered with grpc://'],
    ['127.0.0.1:port', 'neither host:port nor a URL'],
  ])('refuses the address %s', async (address, reason) => {
    using warnings = captureWarnings();
    const error = await answer('http://cart/', await via(address)).catch((thrown: Error) => thrown);
    expect(error).toMatchObject({ code: 'no-instance', message: expect.stringContaining(reason) });
    await eventually('the warning is emitted', () => warnings.all.length > 0);
    expect(JSON.stringify([error, warnings.all])).not.toContain('hunter2');
  });

  test("keeps the service's name for Host and certificate, with headers in every form", async () => {
    const dispatcher = await via(`127.0.0.1:${await secure('cart')}`);
    expect(await (await fetch('https://cart/a', { dispatcher } as unknown as RequestInit)).text()).toBe('cart /a');
    for (const headers of [{ 'x-tag': ['1', '2'] }, ['x-tag', '1', 'x-tag', '2'], new Map([['x-tag', ['1', '2']]]).entries()])
      expect(await answer('https://cart/a', dispatcher, { headers })).toBe('cart /a 1, 2');
    expect(await answer('http://cart/a', await via(`127.0.0.1:${await plain()}`), { headers: { Host: 'own' } })).toBe('own /a');
  });

  test("accepts a certificate for the instance's address, and none for a third name", async () => {
    const byAddress = await secure('127.0.0.1');
    const byName = await secure('cart');
    const gateway = await plain();
    const foreign = await secure('till');
    const dispatcher = await via(`127.0.0.1:${byAddress}`);
    for (const body of ['first', 'second'])
      expect(await answer('https://cart/', dispatcher, { method: 'POST', body })).toBe(`127.0.0.1:${byAddress} /`);
    expect(await answer('https://cart/', await via(`https://localhost:${byName}`))).toBe('cart /');
    expect(await answer('http://cart/', await via(`http://localhost:${gateway}`))).toBe(`localhost:${gateway} /`);
    await expect(answer('https://cart/', await via(`127.0.0.1:${foreign}`))).rejects.toMatchObject({
      code: 'ERR_TLS_CERT_ALTNAME_INVALID',
      host: 'cart',
    });
    expect(received).toHaveLength(4);
  });

  test('works with undici 8, and refuses the callbacks of an older fetch that undici 8 does not translate', async () => {
    expect(manifest.peerDependencies.undici).toBe('^7.0.0 || ^8.0.0');
    const cart = await discover(undefined, 'cart', { fixed: [{ address: `127.0.0.1:${await plain()}` }] });
    const agent = new Agent();
    undo.push(() => agent.destroy());
    const dispatch = toServices({ cart })(agent.dispatch.bind(agent));
    const older = { onConnect() {}, onHeaders: () => true, onData: () => true, onComplete() {}, onError() {} };
    expect(() => dispatch({ origin: 'http://cart', path: '/', method: 'GET' }, older as never)).toThrow(
      expect.objectContaining({ code: 'invalid-argument', message: expect.stringContaining('setGlobalDispatcher') }),
    );
  });
});

test('callers in different zones send a key to the same instance, unless keys stay within their zone', async () => {
  const fixed = ['a1', 'a2', 'b1', 'b2'].map((address) => ({ address, zone: address[0] }));
  const chosen = async (options: object): Promise<readonly string[]> => {
    const cart = await discover(undefined, 'cart', { fixed, ...options });
    return Array.from({ length: 100 }, (_, user) => cart.pick({ key: `user ${user}` }).id);
  };
  const anywhere = await chosen({});
  expect(new Set(anywhere).size).toBe(4);
  expect([await chosen({ zone: 'a' }), await chosen({ zone: 'b' })]).toEqual([anywhere, anywhere]);
  expect(new Set(await chosen({ zone: 'b', keysWithinZone: true }))).toEqual(new Set(['b1', 'b2']));
});

describe('a gRPC channel', () => {
  const same = (bytes: Buffer): Buffer => bytes;
  const who = { path: '/cart/Who', requestStream: false, responseStream: false };
  const codec = { requestSerialize: same, requestDeserialize: same, responseSerialize: same, responseDeserialize: same };
  let client: Client;

  beforeEach(async () => {
    const store = await startServer();
    client = await connect({ endpoints: 'memory', transport: store.transport });
    undo.push(
      () => store.close(),
      () => client.close(),
    );
    registerResolver(client, { scheme: 'zoned', zone: 'near' });
  });

  /** Starts a server that answers with a text, or fails with a code. */
  async function serving(answer: string | status, port = 0): Promise<number> {
    const server = new GrpcServer();
    const reply = (_: unknown, send: (error: object | null, bytes?: Buffer) => void): void =>
      typeof answer === 'string' ? send(null, Buffer.from(answer)) : send({ code: answer, details: 'broken' });
    server.addService({ who: { ...who, ...codec } }, { who: reply });
    undo.push(() => server.forceShutdown());
    return await new Promise((resolve, reject) => {
      server.bindAsync(`127.0.0.1:${port}`, ServerCredentials.createInsecure(), (error, bound) => (error ? reject(error) : resolve(bound)));
    });
  }

  const enter = (port: number, zone: string): Promise<unknown> =>
    register(client, 'cart', { address: `127.0.0.1:${port}`, zone, drainMs: 0 });

  function caller(options: ChannelOptions = {}): (calls: number, user?: string) => Promise<readonly string[]> {
    const channel = new GrpcClient('zoned:///cart', credentials.createInsecure(), { 'grpc.initial_reconnect_backoff_ms': 50, ...options });
    undo.push(() => channel.close());
    const call = (metadata: Metadata): Promise<string> =>
      new Promise((resolve) => {
        channel.makeUnaryRequest(who.path, same, same, Buffer.alloc(0), metadata, (error, bytes) =>
          resolve(error?.details ?? String(bytes)),
        );
      });
    return async (calls, user) => {
      const metadata = new Metadata();
      if (user !== undefined) metadata.set('x-user', user);
      const answers: string[] = [];
      while (answers.length < calls) answers.push(await call(metadata));
      return answers;
    };
  }

  const ownConfig = { loadBalancingConfig: [{ round_robin: {} }], methodConfig: [{ name: [{}], timeout: '100s' }] };

  test.each([
    ['the default service config', {}],
    ['its own load balancing', { 'grpc.service_config': JSON.stringify(ownConfig) }],
    ['an empty service config', { 'grpc.service_config': '{}' }],
  ])('with %s uses another zone while its own is dead, and returns', async (_, options) => {
    const dead = await freePort();
    await enter(dead, 'near');
    await enter(await serving('far'), 'far');
    const calls = caller(options);
    expect(await calls(3)).toEqual(['far', 'far', 'far']);
    await serving('near', dead);
    await eventually('the own zone answers', async () => (await calls(1))[0] === 'near');
    expect(await calls(3)).toEqual(['near', 'near', 'near']);
  });

  test('uses another zone if its own accepts connections and never answers', async () => {
    await enter(await portOf(createTcpServer((socket) => void undo.push(() => socket.destroy()))), 'near');
    await enter(await serving('far'), 'far');
    expect(await caller()(2)).toEqual(['far', 'far']);
  });

  test.each([
    [status.UNAVAILABLE, 'far'],
    [status.NOT_FOUND, 'broken'],
  ])('whose own zone has failed three times with code %i gets "%s" next', async (code, next) => {
    await enter(await serving(code), 'near');
    await enter(await serving('far'), 'far');
    const answers = await caller()(12);
    expect([answers.slice(0, 3), answers.at(-1)]).toEqual([['broken', 'broken', 'broken'], next]);
  });

  const canary = { select: { version: '2' }, share: 0.5 };
  const enterAs = (port: number, version: string, zone = 'near') =>
    register(client, 'cart', { address: `127.0.0.1:${port}`, version, zone, drainMs: 0 });

  test.each([undefined, 'near'])('sends a share to the canary, by key too, and the rest to selected instances (zone %s)', async (zone) => {
    registerResolver(client, { scheme: 'zoned', zone, select: { version: ['1', '2'] }, canary, canaryKey: 'X-User' });
    const usual = await enterAs(await serving('1'), '1');
    await enterAs(await serving('3'), '3');
    const calls = caller();
    expect(await calls(2)).toEqual(['1', '1']);
    const next = await enterAs(await serving('2'), '2', 'far');
    await eventually('the canary answers', async () => (await calls(1))[0] === '2');
    expect((await calls(4)).toSorted()).toEqual(['1', '1', '2', '2']);
    await using cart = await discover(client, 'cart', { select: { version: ['1', '2'] }, canary });
    for (const key of ['ada', 'bob', 'eve', 'joe']) expect(await calls(2, key)).toEqual(Array(2).fill(cart.pick({ key }).version));
    await usual.close();
    await eventually('the canary gets all calls', async () => (await calls(4)).join('') === '2222');
    await next.close();
    await eventually('calls fail with the reason', async () => (await calls(1))[0]?.endsWith('is not selected'));
  });

  test('leaves a canary that is dead or fails', async () => {
    registerResolver(client, { scheme: 'zoned', canary });
    await enterAs(await serving('1'), '1');
    const dead = await freePort();
    await enterAs(dead, '2');
    const calls = caller();
    expect((await calls(4)).join('')).toBe('1111');
    await serving(status.INTERNAL, dead);
    await eventually('the canary is called', async () => (await calls(1))[0] === 'broken');
    expect((await calls(12)).filter((answer) => answer === 'broken')).toHaveLength(2);
  });

  test('refuses an instance whose URL has a path', async () => {
    const port = await serving('here');
    const instance = await register(client, 'cart', { address: `http://127.0.0.1:${port}/api`, drainMs: 0 });
    const calls = caller();
    expect(await calls(1)).toEqual([expect.stringContaining('is registered with a path, which gRPC cannot use')]);
    await instance.update({ address: `grpc://127.0.0.1:${port}/?isSecure=false` });
    await eventually('the instance answers', async () => (await calls(1))[0] === 'here');
  });
});
