// Tests that `call` repeats only a request that has not reached its instance, with real HTTP clients.
import { AsyncResource } from 'node:async_hooks';
import { once } from 'node:events';
import { createServer, get, type RequestListener } from 'node:http';
import { createServer as createHttp2Server, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { discover } from '@conclave/recipes';
import { freePort } from '@conclave/testkit';
import { credentials, Client as GrpcClient } from '@grpc/grpc-js';
import { defer } from 'rxjs';
import { Agent, interceptors, request } from 'undici';
import { describe, expect, onTestFinished, test } from 'vitest';
import { Attempt } from './attempt.ts';

async function listen(listener: RequestListener) {
  const server = createServer(listener).listen(0, '127.0.0.1');
  await once(server, 'listening');
  onTestFinished(() => void server.close().closeAllConnections());
  return { server, address: `127.0.0.1:${(server.address() as AddressInfo).port}` };
}

/** Follows redirects over `node:http`, as axios and got do. */
function follow(url: URL): Promise<unknown> {
  return new Promise((resolve, reject) => {
    get(url, { agent: false }, (response) => {
      const { location } = response.resume().headers;
      resolve(location === undefined ? undefined : follow(new URL(location, url)));
    }).on('error', reject);
  });
}

describe.each<[string, (url: URL) => Promise<unknown>]>([
  ['fetch', (url) => fetch(url, { method: 'POST' })],
  ['node:http', follow],
])('with %s', (_, send) => {
  const order = async (addresses: readonly string[]) => {
    await using shop = await discover(undefined, 'shop', { fixed: addresses.map((address) => ({ address })) });
    return await shop.call(({ address }) => send(new URL(`http://${address}/orders`)));
  };

  test('an order is not repeated if its instance redirects, and then stops listening', async () => {
    let booked = 0;
    const instance = async (): Promise<string> => {
      const { server, address } = await listen((_request, response) => {
        booked++;
        server.close();
        response.writeHead(303, { location: '/orders/1', connection: 'close' }).end();
      });
      return address;
    };
    await expect(order([await instance(), await instance()])).rejects.toThrow();
    expect(booked).toBe(1);
  });

  test('an order is not repeated if a limiter has sent it in the context of another caller', async () => {
    let booked = 0;
    const instance = async (): Promise<{ address: string }> => {
      const { server, address } = await listen((_request, response) => {
        booked++;
        server.close();
        response.writeHead(303, { location: '/orders/1', connection: 'close' }).end();
      });
      return { address };
    };
    const limited = AsyncResource.bind(send);
    await using shop = await discover(undefined, 'shop', { fixed: [await instance(), await instance()] });
    await expect(shop.call(({ address }) => limited(new URL(`http://${address}/orders`)))).rejects.toThrow();
    expect(booked).toBe(1);
  });

  test('an order goes to the next instance if a port is closed, although others redirect', async () => {
    let booked = 0;
    const open = await listen((request, response) => {
      if (request.url === '/orders') booked++;
      response.writeHead(request.url === '/orders' ? 303 : 200, request.url === '/orders' ? { location: '/orders/1' } : {}).end();
    });
    const closed = await listen(() => undefined);
    await once(closed.server.close(), 'close');
    await Promise.all(Array.from({ length: 8 }, () => order([closed.address, open.address])));
    expect(booked).toBe(8);
  });
});

/** Starts a server that counts its requests. Returns its port. */
async function counting(isGrpc: boolean, onRequest: () => void): Promise<number> {
  const server = isGrpc
    ? createHttp2Server().on('stream', (stream: ServerHttp2Stream) => {
        onRequest();
        stream.resume().respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true });
        stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' })).end(Buffer.alloc(5));
      })
    : createServer((_request, response) => response.end(void onRequest()));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  return (server.address() as AddressInfo).port;
}

function byGrpc(address: string): Promise<unknown> {
  const client = new GrpcClient(address, credentials.createInsecure(), {
    'grpc.enable_http_proxy': 0,
    'grpc.service_config_disable_resolution': 1,
  });
  return new Promise((resolve, reject) => {
    client.makeUnaryRequest('/shop/Order', Buffer.from, String, '', (error) => (error ? reject(error) : resolve(undefined)));
  }).finally(() => client.close());
}

const shopAt = (...addresses: readonly string[]) => discover(undefined, 'shop', { fixed: addresses.map((address) => ({ address })) });
const oneConnection = new Agent({ connections: 1 });
const dnsCache = new Agent().compose(interceptors.dns({ dualStack: false, affinity: 4 }));

describe.each<[string, (address: string) => Promise<unknown>]>([
  ['fetch', async (address) => (await fetch(`http://${address}`)).text()],
  ['a pool of undici', async (address) => (await request(`http://${address}`, { dispatcher: oneConnection })).body.text()],
  ['the DNS cache of undici', async (address) => (await request(`http://${address}`, { dispatcher: dnsCache })).body.text()],
  ['node:http', (address) => follow(new URL(`http://${address}`))],
  ['grpc-js', byGrpc],
])('with %s', (name, send) => {
  describe.each(['127.0.0.1', 'localhost'])('and instances at %s', (host) => {
    async function servers() {
      const counts = { booked: 0 };
      const open = `${host}:${await counting(name === 'grpc-js', () => counts.booked++)}`;
      return { counts, open, closed: `${host}:${await freePort()}` };
    }

    test('calls skip a closed port, although other callers send requests at the same time', async () => {
      const { counts, open, closed } = await servers();
      await using shop = await shopAt(closed, open);
      await Promise.all(Array.from({ length: 8 }, () => [shop.call(({ address }) => send(address)), send(open)]).flat());
      expect(counts.booked).toBe(16);
    });

    test('a call skips a closed port that it has sent two requests to', async () => {
      const { counts, open, closed } = await servers();
      await using shop = await shopAt(closed, open);
      for (let at = 0; at < 2; at++) await shop.call(({ address }) => Promise.all([send(address), send(address)]));
      expect(counts.booked).toBe(4);
    });

    test.for(['a promise', 'an Observable', 'another call'])('a request that was sent through %s is not repeated', async (way) => {
      const { counts, open, closed } = await servers();
      await using shop = await shopAt(closed, `${host}:${await freePort()}`);
      await using mail = await shopAt(open);
      const both = async (address: string): Promise<unknown> => {
        await (way === 'another call' ? mail.call(() => send(open)) : send(open));
        return await send(address);
      };
      await expect(shop.call(({ address }) => (way === 'an Observable' ? defer(() => both(address)) : both(address)))).rejects.toThrow();
      expect(counts.booked).toBe(1);
    });
  });
});

test('a call is not repeated while another of its requests is about to be sent', async () => {
  const other = await listen((_request, response) => response.end());
  await using shop = await shopAt('cart-1:80', 'cart-2:80');
  const requests: Promise<unknown>[] = [];
  const failing = shop.call(() => {
    requests.push(follow(new URL(`http://${other.address}`)));
    throw Object.assign(new Error('refused'), { code: 'ECONNREFUSED' });
  });
  await expect(failing).rejects.toThrow('refused');
  expect(await Promise.all(requests)).toHaveLength(1);
});

const refused = (address: string, port?: number): object => ({ code: 'ECONNREFUSED', syscall: 'connect', address, port });
const unavailable = (last: string): object => ({ code: 14, details: `No connection established. Last error: Error: connect ${last}` });

test.for<[string, object, boolean]>([
  ['cart:80', { code: 'ECONNREFUSED', port: 80 }, true],
  ['http://cart', { code: 'ECONNREFUSED', port: 80 }, true],
  ['cart:8080', { code: 'ECONNREFUSED', port: 80 }, false],
  ['https://cart', { code: 'ECONNREFUSED', port: 80 }, false],
  ['10.0.0.1:80', refused('10.0.0.1', 80), true],
  ['10.0.0.1:80', refused('10.0.0.4', 80), false],
  ['[0:0:0:0:0:0:0:1]:80', refused('::1', 80), true],
  ['localhost:80', refused('127.0.0.1', 80), true],
  ['localhost:80', refused('10.0.0.4', 80), false],
  ['Cart:80', { code: 'ENOTFOUND', hostname: 'cart' }, true],
  ['cart:80', { code: 'ENOTFOUND', hostname: 'mail' }, false],
  ['localhost:80', { code: 'UND_ERR_CONNECT_TIMEOUT', hostname: '127.0.0.1' }, true],
  ['localhost:80', { code: 'UND_ERR_CONNECT_TIMEOUT', hostname: '127.0.0.4' }, false],
  ['unix:/run/cart.sock', refused('/run/cart.sock'), true],
  ['dns:///10.0.0.1:80', unavailable('ECONNREFUSED 10.0.0.1:80'), true],
  ['[::1]:80', unavailable('ECONNREFUSED ::1:80'), true],
  ['10.0.0.1:80', unavailable('ECONNREFUSED 10.0.0.4:80'), false],
])('for the address %s, the error %j allows a repeat: %s', async ([address, error, expected]) => {
  expect(await new Attempt().isRepeatable(error, address)).toBe(expected);
});
