// Tests of load balancing and of the ejection of failing instances: with fixed instances, in virtual time, and with real servers.
import { spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, get } from 'node:http';
import { createServer as createHttp2Server } from 'node:http2';
import { type AddressInfo, createServer as createTcpServer, type Server } from 'node:net';
import { join } from 'node:path';
import { type DiscoverOptions, type Discovery, discover, register } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { eventually, freePort, launchServer } from '@conclave/testkit';
import { credentials, Client as GrpcClient } from '@grpc/grpc-js';
import { afterEach, describe, expect, test } from 'vitest';

const letters = 'abcdefghij'.split('');
const addresses = (count: number): { readonly address: string }[] => letters.slice(0, count).map((address) => ({ address }));

/** Makes `calls` calls, one after the other. Returns the number of calls of each instance. */
function shares(cart: Discovery, calls: number, keyOf?: (call: number) => string): Record<string, number> {
  const counts: Record<string, number> = {};
  for (let call = 0; call < calls; call++) {
    const picked = cart.pick({ key: keyOf?.(call) });
    counts[picked.id] = (counts[picked.id] ?? 0) + 1;
    picked.done();
  }
  return counts;
}

function fail(cart: Discovery, id: string, times: number, error: unknown = new Error('broken')): void {
  for (let left = times, calls = 0; left > 0; calls++) {
    if (calls > 10_000) throw new Error(`${id} was not picked in 10,000 calls`);
    const picked = cart.pick();
    if (picked.id === id) left--;
    picked.done(picked.id === id ? error : undefined);
  }
}

describe('calls are distributed', () => {
  const open = (options: DiscoverOptions): Promise<Discovery> => discover(undefined, 'cart', options);

  test('in turn and by weight, without bursts', async () => {
    expect(shares(await open({ fixed: addresses(3) }), 300)).toEqual({ a: 100, b: 100, c: 100 });
    const cart = await open({ fixed: [{ address: 'a', weight: 3 }, { address: 'b' }, { address: 'c', weight: 0 }] });
    const inARow = Array.from({ length: 400 }, () => cart.pick().id).join('');
    expect(inARow.replaceAll('a', '')).toHaveLength(100);
    expect(inARow).not.toContain('aaaa');
    expect(inARow).not.toContain('bb');
  });

  test('to the instance with fewer calls in flight, and by weight if all are idle', async () => {
    const cart = await open({ balance: 'least-in-flight', fixed: [{ address: 'a', weight: 3 }, { address: 'b' }] });
    const idle = shares(cart, 4_000);
    expect(idle['a']).toBeGreaterThan(2_800);
    expect(idle['a']).toBeLessThan(3_200);
    const even = await open({ balance: 'least-in-flight', fixed: addresses(10) });
    const busy: Record<string, number> = {};
    for (let call = 0; call < 1_000; call++) {
      const { id } = even.pick();
      busy[id] = (busy[id] ?? 0) + 1;
    }
    // With random choices, the busiest of ten instances would have about 120 calls.
    expect(Math.max(...Object.values(busy))).toBeLessThan(106);
  });

  test('by key and weight, equally in all processes, and a removed instance only moves its own keys', async () => {
    const key = (call: number): string => `user ${call}`;
    const instances = [...addresses(9), { address: 'j', weight: 3 }];
    const here = await open({ fixed: instances });
    const there = await open({ fixed: instances.toReversed() });
    const without = await open({ fixed: instances.slice(1) });
    for (let call = 0; call < 2_000; call++) {
      const { id } = here.pick({ key: key(call) });
      expect(there.pick({ key: key(call) }).id).toBe(id);
      if (id !== 'a') expect(without.pick({ key: key(call) }).id).toBe(id);
    }
    const counts = shares(here, 12_000, key);
    for (const id of letters) expect(Math.abs((counts[id] ?? 0) / (id === 'j' ? 3 : 1) - 1_000)).toBeLessThan(120);
    // The choices must stay the same in all releases.
    expect(['', 'a', 'user 7', 'grüße'].map((one) => here.pick({ key: one }).id)).toEqual(['i', 'j', 'a', 'j']);
  });

  test('to instances in the same zone, unless all of them are ejected', async () => {
    const instances = [{ address: 'a', zone: 'eu' }, { address: 'b', zone: 'eu' }, { address: 'c', zone: 'us' }, { address: 'd' }];
    expect(shares(await open({ fixed: instances, zone: 'eu' }), 100)).toEqual({ a: 50, b: 50 });
    expect(shares(await open({ fixed: instances, zone: 'asia' }), 100)).toEqual({ a: 25, b: 25, c: 25, d: 25 });
    const cart = await open({ fixed: instances, zone: 'us' });
    expect(shares(cart, 10)).toEqual({ c: 10 });
    fail(cart, 'c', 3);
    expect(shares(cart, 90)).toEqual({ a: 30, b: 30, d: 30 });
  });

  test('to new instances with slowly increasing weight', async () => {
    await using c = await cluster();
    const client = await c.client();
    await c.run(async () => {
      await register(client, 'cart', { address: 'a' });
      const cart = await discover(client, 'cart', { slowStartMs: 60_000 });
      await register(client, 'cart', { address: 'b' });
      await c.until(() => cart.instances.length === 2);
      expect(shares(cart, 110)['b']).toBeLessThan(15);
      await c.advance(30_000);
      const half = shares(cart, 300)['b'];
      expect(half).toBeGreaterThan(90);
      expect(half).toBeLessThan(110);
      await c.advance(31_000);
      expect(shares(cart, 100)['b']).toBe(50);
    });
  });
});

describe('an instance that fails', () => {
  const ofTen = { fixed: addresses(10) };

  test('is ejected after three failures, then after one more for twice as long, until a call succeeds', async () => {
    await using c = await cluster();
    const cart = await discover(await c.client(), 'cart', ofTen);
    fail(cart, 'a', 2);
    expect(shares(cart, 10)['a']).toBe(1);
    fail(cart, 'a', 3);
    expect(shares(cart, 900)['a']).toBeUndefined();
    await c.advance(29_000);
    expect(shares(cart, 900)['a']).toBeUndefined();
    await c.advance(1_001);
    fail(cart, 'a', 1);
    await c.advance(59_000);
    expect(shares(cart, 900)['a']).toBeUndefined();
    await c.advance(1_001);
    expect(shares(cart, 1_000)['a']).toBeGreaterThan(90);
    fail(cart, 'a', 2);
    expect(shares(cart, 1_000)['a']).toBeGreaterThan(90);
  });

  test('is not ejected if more than half of the instances would be', async () => {
    const ten = await discover(undefined, 'cart', ofTen);
    const two = await discover(undefined, 'cart', { fixed: addresses(2) });
    const one = await discover(undefined, 'cart', { fixed: addresses(1) });
    for (const cart of [ten, two, one]) for (let call = 0; call < 200; call++) cart.pick().done(new Error('all are broken'));
    expect([ten, two, one].map((cart) => Object.keys(shares(cart, 100)).length)).toEqual([5, 1, 1]);
  });

  test('is not ejected for client errors and aborted calls', async () => {
    const cart = await discover(undefined, 'cart', ofTen);
    const harmless = [{ status: 404 }, { statusCode: 400 }, { code: 5 }, new DOMException('given up', 'AbortError'), { code: 1 }];
    for (const error of harmless) fail(cart, 'a', 5, error);
    expect(shares(cart, 10)['a']).toBe(1);
    for (const error of [{ status: 503 }, { code: 14 }, new DOMException('too late', 'TimeoutError')]) fail(cart, 'a', 1, error);
    expect(shares(cart, 90)['a']).toBeUndefined();
  });

  test('gets calls again after a restart', async () => {
    await using c = await cluster();
    const client = await c.client();
    await c.run(async () => {
      await register(client, 'cart', { address: 'a' });
      await register(client, 'cart', { address: 'b' });
      const cart = await discover(client, 'cart');
      fail(cart, 'a', 3);
      expect(shares(cart, 10)).toEqual({ b: 10 });
      await register(await c.client(), 'cart', { address: 'a' });
      await c.advance(100);
      expect(shares(cart, 10)).toEqual({ a: 5, b: 5 });
    });
  });
});

test('the error no-instance lists the instances, and why they cannot be called', async () => {
  const instances = [
    { address: 'a', state: 'draining' },
    { address: 'b', weight: 0 },
    { address: 'c', state: 'starting', id: 'cart-3' },
  ] as const;
  const cart = await discover(undefined, 'cart', { fixed: instances });
  expect(() => cart.pick()).toThrow('no instance of cart can be called: a is draining, b has the weight 0, cart-3 is starting');
  await expect(cart.call(() => 'never')).rejects.toMatchObject({ code: 'no-instance', outcome: 'not-applied' });
  const many = await discover(undefined, 'cart', { fixed: addresses(9).map((one) => ({ ...one, state: 'down' })) });
  expect(() => many.pick()).toThrow('e is down, and 4 more');
  expect(() => many.pick()).toThrow(expect.objectContaining({ code: 'no-instance' }));
});

test('invalid options are rejected with a suggestion', async () => {
  const client = await discover(undefined, 'cart', { fixed: addresses(1) });
  const anything = <T>(value: unknown): T => value as T;
  const refused = (message: string): object => ({ code: 'invalid-argument', message: expect.stringContaining(message) });
  await expect(discover(undefined, 'cart')).rejects.toMatchObject(refused('the client returned by connect'));
  await expect(discover(undefined, '', { fixed: [] })).rejects.toMatchObject(refused('a service needs a name'));
  await expect(discover(undefined, 'cut \ud83d', { fixed: [] })).rejects.toMatchObject(refused('half a character'));
  await expect(discover(undefined, 'cart', anything({ balance: 'random' }))).rejects.toMatchObject(
    refused('round-robin or least-in-flight'),
  );
  await expect(discover(undefined, 'cart', { fixed: [anything({})] })).rejects.toMatchObject(refused('needs an address'));
  await expect(client.call(anything('http://a'))).rejects.toMatchObject(refused('a function'));
  await using c = await cluster();
  const store = await c.client();
  for (const [options, message] of [
    [undefined, 'an object with an address'],
    [{}, 'needs an address'],
    [{ address: 'a', weight: -1 }, 'weight must be a number of 0 or more, not -1'],
    [{ address: 'a', state: 'ready' }, 'state must be starting, up, draining or down, not "ready"'],
    [{ address: 'a', metadata: 1n }, 'metadata must be a value that can be stored as JSON'],
    [{ address: 'a', drainMs: -1 }, 'drainMs'],
    [{ address: 'a', id: '' }, 'the id of an instance'],
  ] as const)
    await expect(register(store, 'cart', anything(options))).rejects.toMatchObject(refused(message));
});

describe('a call', () => {
  const servers: Server[] = [];
  afterEach(() => {
    for (const server of servers.splice(0)) server.close();
  });

  async function answering(isGrpc: boolean): Promise<string> {
    const server = isGrpc ? createHttp2Server((_, response) => response.end()) : createServer((_, response) => response.end('hello'));
    servers.push(server);
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  const byFetch = async (address: string): Promise<string> => (await fetch(`http://${address}/`)).text();
  const byHttp = (address: string): Promise<string> =>
    new Promise((resolve, reject) => {
      get(`http://${address}/`, (response) => response.on('data', (data) => resolve(String(data)))).on('error', reject);
    });
  const byGrpc = (address: string): Promise<string> => {
    const client = new GrpcClient(address, credentials.createInsecure());
    return new Promise<string>((resolve, reject) => {
      client.makeUnaryRequest(
        '/a/B',
        () => Buffer.alloc(0),
        String,
        Buffer.alloc(0),
        (error) => {
          // The server does not support gRPC. Any other error shows that it was reached.
          if (error?.details.startsWith('No connection established') === true) reject(error);
          else resolve('hello');
        },
      );
    }).finally(() => client.close());
  };

  test.each([
    ['fetch', byFetch],
    ['node:http', byHttp],
    ['grpc-js', byGrpc],
  ])('is repeated at the next instance if the connection was refused (%s)', async (_, request) => {
    const there = await answering(request === byGrpc);
    const cart = await discover(undefined, 'cart', { fixed: [{ address: `127.0.0.1:${await freePort()}` }, { address: there }] });
    const called: string[] = [];
    const call = ({ address }: { readonly address: string }): Promise<string> => {
      called.push(address);
      return request(address);
    };
    for (let at = 0; at < 10; at++) expect(await cart.call(call)).toBe('hello');
    // The missing instance is ejected after three attempts.
    expect(called.filter((address) => address !== there)).toHaveLength(3);
  });

  test('is not repeated if it may have been sent', async () => {
    const cutting = createTcpServer((socket) => socket.once('data', () => socket.resetAndDestroy()));
    await new Promise<void>((resolve) => cutting.listen(0, '127.0.0.1', resolve));
    const address = `127.0.0.1:${(cutting.address() as AddressInfo).port}`;
    const cart = await discover(undefined, 'cart', { fixed: [{ address }, { address: address.replace('127.0.0.1', 'localhost') }] });
    for (const request of [byFetch, byHttp]) {
      let calls = 0;
      await expect(
        cart.call(({ address: at }) => {
          calls++;
          return request(at.replace('localhost', '127.0.0.1'));
        }),
      ).rejects.toThrow();
      expect(calls).toBe(1);
    }
    cutting.close();
  });

  test('is not repeated if the refused connection was to another server', async () => {
    const elsewhere = `127.0.0.1:${await freePort()}`;
    const cart = await discover(undefined, 'cart', { fixed: addresses(3) });
    let calls = 0;
    await expect(
      cart.call(() => {
        calls++;
        return byFetch(elsewhere);
      }),
    ).rejects.toThrow('fetch failed');
    expect(calls).toBe(1);
  });

  test("has the caller's signal, and a timeout counts as a failure of the instance", async () => {
    const cart = await discover(undefined, 'cart', { fixed: addresses(2) });
    const untilAborted = ({ signal }: { readonly signal: AbortSignal }): Promise<never> =>
      new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason), { once: true }));
    await expect(cart.call(untilAborted, { signal: AbortSignal.timeout(5) })).rejects.toMatchObject({ name: 'TimeoutError' });
    const controller = new AbortController();
    const given = cart.call(untilAborted, { signal: controller.signal });
    controller.abort(new Error('not needed any more'));
    await expect(given).rejects.toThrow('not needed any more');
    await expect(cart.call(untilAborted, { signal: controller.signal })).rejects.toThrow('not needed any more');
    const late = Array.from({ length: 6 }, () => cart.call(untilAborted, { signal: AbortSignal.timeout(5) }));
    await Promise.allSettled(late);
    expect(Object.keys(shares(cart, 10))).toHaveLength(1);
  });
});

/** HTTP server that registers itself. Uses the built packages, which start faster than the sources. */
const instanceProgram = `
import { createServer } from 'node:http';
import { register } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
const server = createServer((_, response) => response.end(String(process.pid)));
await new Promise((resolve) => server.listen(0, '127.0.0.1', resolve));
const client = await connect(process.argv[2]);
await register(client, 'cart', { address: '127.0.0.1:' + server.address().port, ttlSeconds: 6 });
`;

test('calls to a killed instance stop failing once it is ejected', async () => {
  mkdirSync('.cache', { recursive: true });
  const dir = mkdtempSync(join('.cache', 'services-'));
  const program = join(dir, 'instance.mjs');
  writeFileSync(program, instanceProgram);
  await using server = await launchServer();
  const instances = Array.from({ length: 10 }, () => spawn(process.execPath, [program, server.address], { stdio: 'inherit' }));
  const ejections: object[] = [];
  const log = {
    debug() {},
    info() {},
    error() {},
    warn: (fields: object, message: string) => void (message.includes('gets no calls') && ejections.push(fields)),
  };
  try {
    await using client = await connect(server.address, { log });
    await using cart = await discover(client, 'cart');
    await eventually('all ten instances are discovered', () => cart.instances.length === 10);
    const answers = new Map<string, number>();
    const failures: { readonly error: unknown; readonly wasLeftOut: boolean }[] = [];
    let isOver = false;
    const load = async (): Promise<void> => {
      while (!isOver) {
        const wasLeftOut = ejections.length > 0;
        try {
          const answer = await cart.call(({ address }) => fetch(`http://${address}/`).then((response) => response.text()));
          answers.set(answer, (answers.get(answer) ?? 0) + 1);
        } catch (error) {
          failures.push({ error, wasLeftOut });
        }
        await new Promise((resolve) => setTimeout(resolve, 5));
      }
    };
    const loads = Array.from({ length: 8 }, load);
    await eventually('all ten instances respond', () => answers.size === 10);
    const killed = instances[3];
    killed?.kill('SIGKILL');
    await eventually('the instance is ejected', () => ejections.length === 1);
    answers.clear();
    await eventually('the entry expires', () => cart.instances.length === 9);
    await eventually('the other nine instances respond', () => answers.size === 9 && Math.min(...answers.values()) > 20);
    isOver = true;
    await Promise.all(loads);
    expect(ejections).toHaveLength(1);
    expect(answers.has(String(killed?.pid))).toBe(false);
    // Only requests that were in flight during the kill may fail.
    expect(failures.length).toBeLessThanOrEqual(2 * loads.length);
    expect(failures.filter(({ wasLeftOut }) => wasLeftOut)).toEqual([]);
  } finally {
    for (const instance of instances) instance.kill('SIGKILL');
    rmSync(dir, { recursive: true, force: true });
  }
});

describe('the errors of usual HTTP clients', () => {
  const timeout = new DOMException('too slow', 'TimeoutError');
  const cancelled = new DOMException('not needed', 'AbortError');

  test.each<[string, boolean, object, Error?]>([
    ["an abort without a cause, after the call's timeout", true, { name: 'AbortError' }, timeout],
    ['an abort without a cause, after the caller has cancelled', false, { name: 'AbortError' }, cancelled],
    ["node:http's abort by a timeout", true, { name: 'AbortError', cause: timeout }],
    ["node:http's abort by the caller", false, { name: 'AbortError', cause: cancelled }],
    ["axios' abort by a timeout", true, { code: 'ERR_CANCELED', config: { signal: AbortSignal.abort(timeout) } }],
    ["axios' abort by the caller", false, { code: 'ERR_CANCELED', config: { signal: AbortSignal.abort() } }],
    ["got's 404", false, { response: { statusCode: 404 } }],
    ["got's 503", true, { response: { statusCode: 503 } }],
    ["ky's 404", false, { response: { status: 404 } }],
    ["ky's 429", true, { response: { status: 429 } }],
  ])('%s counts against the instance: %s', async (_, isEjected, error, reason) => {
    await using cart = await discover(undefined, 'cart', { fixed: addresses(2) });
    for (let call = 0; call < 3; call++) {
      const controller = new AbortController();
      const send = (): Promise<never> => {
        if (reason) controller.abort(reason);
        return Promise.reject(error);
      };
      await expect(cart.call(send, { key: 'same', signal: controller.signal })).rejects.toBe(error);
    }
    expect(cart.explain().some(({ whyNoCalls }) => whyNoCalls !== null)).toBe(isEjected);
  });
});
