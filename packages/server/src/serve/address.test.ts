import { systemRuntime } from '@conclave/wire';
import { describe, expect, test, vi } from 'vitest';
import { addressAt, findOwnAddress, type Network, parseAddress, parsePeers, urlOf } from './address.ts';

const zone: Readonly<Record<string, string>> = { 'a.example': '192.0.2.1', 'b.example': '192.0.2.2', 'own-name': '127.0.1.1' };

const network: Network = {
  lookup: (name) => (name in zone ? Promise.resolve([zone[name]!]) : Promise.reject(new Error('ENOTFOUND'))),
  timer: (_, callback) => systemRuntime().timer(0, callback),
  networkInterfaces: () => ({ eth0: [{ address: '192.0.2.2' }] }),
};

function ownOf(peers: readonly string[], earlier?: string): Promise<string> {
  return findOwnAddress(peers, earlier, network);
}

describe('an entry of the list of peers', () => {
  test.each([
    ['A.Example.', 'a.example'],
    ['a.example:2379', 'a.example'],
    ['10.0.0.1:3000', '10.0.0.1:3000'],
    ['FE80:0::1', '[fe80::1]'],
    ['[::1]:3000', '[::1]:3000'],
  ])('%s is written as %s, also after it was a peer URL', (text, address) => {
    expect(parseAddress(text)).toBe(address);
    expect(addressAt(urlOf(address, 'peer'))).toBe(address);
  });

  test.each(['', 'https://a.example', 'm1=a.example', 'a:0', 'a:65534', '0.0.0.0', '::', '10.0.0.256'])('%j is refused', (text) => {
    expect(() => parseAddress(text)).toThrow(/is not the address of a machine: write its name/);
  });
});

describe('a list of peers', () => {
  test('reads the same in any order, with any separator, and with comments', () => {
    expect(parsePeers('c, a\r\n# the third\r\nb,')).toEqual(['a', 'b', 'c']);
  });

  test.each([
    'a b',
    '10.0.0.1 10.0.0.2',
    '10.0.0.1, b',
    '10.0.0.1\nb',
    '10.0.0.1:3000 b:3000',
    '1a 2.example',
    '10.000.0.001,10.0.100.20.',
  ])('%j has two machines', (text) => expect(parsePeers(text)).toHaveLength(2));

  test.each([
    ['10.0.0.1 b c', 3, []],
    ['10.0.0.1\tb\tc\nd e', 5, []],
    ['10.0.0.1 a.example b.example', 3, []],
    ['10.0.0.1,b', 2, []],
    ['a\n10.0.0.1 b', 3, [expect.stringMatching(/^line 2 .*"10.0.0.1 b".*two machines/)]],
  ])('%j has %i machines, and only a pair of address and name causes a warning', (text, count, messages) => {
    const warn = vi.fn();
    expect(parsePeers(text, { warn })).toHaveLength(count);
    expect(warn.mock.calls.map(([, message]) => message)).toEqual(messages);
  });

  test.each([
    [' , ', /is empty/],
    ['a,b,A:2379', /has a twice/],
    ['a,a:2381', /share ports/],
    ['a b c d e f g h i j', /at most 9/],
    ['# ours\n10.0.0.1 m1\n10.0.0.2 m2', /^line 2 .*"10.0.0.1 m1".*hosts file/],
    ['fe80::1 m1 m1.internal', /^line 1 .*hosts file/],
    ['10.0.0.1\tm1', /^line 1 .*hosts file/],
    ['127.0.0.1 localhost', /^line 1 .*hosts file/],
    ['a\r\nm1 10.0.0.1, m2 10.0.0.2', /^line 2 .*hosts file/],
    ['a\n\nm1 2379', /^line 3 .*"m1 2379".*a port follows a colon/],
    ['192.168.001.010', /^line 1 .*leading zeros/],
    ['10.0.1:3000', /four numbers/],
    ['0x0a.0.0.1', /four numbers/],
    ['a,user:password@b', /^line 1 of the list of peers: an entry is not/],
  ])('%j is refused', (text, message) => {
    expect(() => parsePeers(text)).toThrow(message);
  });
});

describe('the own entry', () => {
  const silentFor = (...hosts: string[]): Network => ({
    ...network,
    lookup: (name) => (hosts.includes(name) ? new Promise(() => undefined) : network.lookup(name)),
  });

  test('is found although DNS never answers for another name', async () => {
    expect(await findOwnAddress(['a.example', 'b.example'], undefined, silentFor('a.example'))).toBe('b.example');
  });

  test('stays the earlier one while DNS is silent', async () => {
    expect(await findOwnAddress(['a.example', 'b.example'], 'b.example', silentFor('a.example', 'b.example'))).toBe('b.example');
  });

  test('is awaited at the first start, if DNS is slow', async () => {
    const lookup = (name: string) => new Promise<void>((resolve) => systemRuntime().timer(20, resolve)).then(() => network.lookup(name));
    expect(await findOwnAddress(['a.example', 'b.example'], undefined, { ...network, lookup })).toBe('b.example');
  });

  test('is the one with an address of this machine, although another does not resolve', async () => {
    expect(await ownOf(['a.example', 'b.example', 'typo'])).toBe('b.example');
  });

  test('may resolve to a loopback address, as the host name does on Debian', async () => {
    expect(await ownOf(['a.example', 'own-name'])).toBe('own-name');
  });

  test('must be named if no entry fits, and the message names those that do not resolve', async () => {
    await expect(ownOf(['a.example', 'typo'])).rejects.toThrow(/typo does not resolve.*--advertise/);
  });

  test('stays the earlier one while its name does not resolve', async () => {
    expect(await ownOf(['a.example', 'typo'], 'typo')).toBe('typo');
  });

  test('is not the only entry if that is another machine', async () => {
    await expect(ownOf(['a.example'])).rejects.toThrow(/none has an address of this machine/);
  });

  test('must be named if several entries fit', async () => {
    await expect(ownOf(['b.example', 'own-name'])).rejects.toThrow(/are all on this machine.*--advertise/);
  });
});
