// Tests that `call` repeats only a request that has not reached its instance, with real HTTP clients.
import { once } from 'node:events';
import { createServer, get, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { discover } from '@conclave/recipes';
import { describe, expect, onTestFinished, test } from 'vitest';
import { wasNeverSent } from './outcome.ts';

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

test.for([
  ['cart:80', 80, true],
  ['http://cart', 80, true],
  ['cart:8080', 80, false],
  ['https://cart', 80, false],
] as const)('for the address %s, a refusal on the port %i shows that nothing was sent: %s', ([address, port, expected]) => {
  expect(wasNeverSent({ code: 'ECONNREFUSED', port }, address)).toBe(expected);
});
