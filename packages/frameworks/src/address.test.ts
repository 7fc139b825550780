import type { NetworkInterfaceInfo } from 'node:os';
import { expect, test } from 'vitest';
import { addressOf, betterHost } from './address.ts';

function info(cidr: string): NetworkInterfaceInfo {
  const [address = ''] = cidr.split('/');
  return { address, cidr, family: address.includes(':') ? 'IPv6' : 'IPv4', internal: address === '127.0.0.1' } as NetworkInterfaceInfo;
}

const interfaces = {
  lo: [info('127.0.0.1/8')],
  docker0: [info('172.17.0.1/16')],
  eth0: [info('fe80::1/64'), info('2001:db8::5/64'), info('169.254.3.3/16'), info('192.0.2.5/24')],
  eth1: [info('10.1.0.5/16')],
};
const on = (address: string) => ({ address, family: address.includes(':') ? 'IPv6' : 'IPv4', port: 80 });

test.each([
  ['the address that the server listens on', '10.9.9.9', 'store:2379', '10.9.9.9:80'],
  ['brackets around IPv6', '::1', 'store:2379', '[::1]:80'],
  ['the first IPv4 address that is no bridge', '::', 'store:2379', '192.0.2.5:80'],
  ['an address that others reach, also with a local store', '0.0.0.0', '127.0.0.1:2379', '192.0.2.5:80'],
  ['the address in the network of the store', '0.0.0.0', '10.1.7.7:2379', '10.1.0.5:80'],
  ['IPv6 if the store is in that network', '::', '[2001:db8::9]:2379', '[2001:db8::5]:80'],
  ['no IPv6 for a server on IPv4', '0.0.0.0', '[2001:db8::9]:2379', '192.0.2.5:80'],
])('chooses %s', (_, bound, endpoint, expected) => {
  expect(addressOf(on(bound), { host: undefined, endpoints: [endpoint], interfaces })).toBe(expected);
});

test('uses the given host, and loopback on a machine without a network', () => {
  expect(addressOf(on('::'), { host: 'cart-1', endpoints: [], interfaces })).toBe('cart-1:80');
  expect(addressOf(on('::'), { host: undefined, endpoints: [], interfaces: { lo: interfaces.lo } })).toBe('127.0.0.1:80');
});

test('asks for the address of a server on a Unix socket', () => {
  expect(() => addressOf('/run/cart.sock', { host: undefined, endpoints: [] })).toThrow('set the option address');
});

test.each([
  ['names the source of the route to a store that has a name', '0.0.0.0', 'localhost:2379', false, '127.0.0.1'],
  ['accepts an address that was chosen by the network of the store', '0.0.0.0', '127.0.0.1:2379', false, undefined],
  ['accepts the address that the server listens on', '192.0.2.5', 'localhost:2379', false, undefined],
  ['ignores a store on this machine', '::', 'localhost:2379', true, undefined],
  ['ignores a Unix socket', '::', 'unix:/run/store', false, undefined],
])('the check of the route %s', async (_, bound, endpoint, internal, expected) => {
  // Loopback stands for the network of the store.
  const networks = { eth0: interfaces.eth0, eth1: interfaces.eth1, eth2: [{ ...info('127.0.0.1/8'), internal }] };
  expect(await betterHost(on(bound), { host: undefined, endpoints: [endpoint], interfaces: networks })).toBe(expected);
});

test.for(['0.0.0.0', '::'])('finds an address by itself if the host is %s', (host) => {
  expect(addressOf({ address: '0.0.0.0', family: 'IPv4', port: 80 }, { host, endpoints: [], interfaces })).toBe('192.0.2.5:80');
});
