import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { hostname } from 'node:os';
import { expect, test } from 'vitest';
import { exposureOf, namesOf } from './page.ts';
import { listenAt } from './ports.ts';

test('takes a free port if the default one is in use', async () => {
  await using other = createServer().listen(0, '127.0.0.1');
  await once(other, 'listening');
  const defaultPort = (other.address() as AddressInfo).port;
  await using server = createServer();
  const choice = { option: '--port', given: undefined, defaultPort, host: '127.0.0.1' };
  await listenAt(choice, (port) => once(server.listen(port, choice.host), 'listening'));
  expect(server.address()).toMatchObject({ address: '127.0.0.1', port: expect.toSatisfy((port: number) => port !== defaultPort) });
});

test('warns of every address but those of loopback', () => {
  const addresses = ['127.0.0.1', '127.8.8.8', '::1', '::ffff:127.0.0.1', '0.0.0.0', '::', '10.0.0.127', '::10'];
  expect(addresses.filter((address) => exposureOf(address)?.includes('without TLS'))).toEqual(addresses.slice(4));
});

test('allows the address that it listens at, or all names of the machine', () => {
  expect(namesOf('fd00::7')).toEqual({ shown: '[fd00::7]', hosts: ['fd00::7'] });
  expect(namesOf('0.0.0.0')).toEqual({ shown: '127.0.0.1', hosts: expect.arrayContaining([hostname(), '127.0.0.1']) });
});
