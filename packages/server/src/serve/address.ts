/** Entries of the list of peers: `host`, or `host:port` with the port for clients. The two ports above it belong to the entry too. */

import { isIP } from 'node:net';
import { networkInterfaces } from 'node:os';
import { hostNames, type Logger, type Runtime, systemRuntime } from '@conclave/wire';
import { isLoopback } from '@conclave/wire/internal/text';
import { messageWithCauses } from '../message-with-causes.ts';

const defaultPort = 2379;
const portOffsets = { client: 0, peer: 1, status: 2 } as const;
/** Maximum of machines in a cluster. Each further member makes writes slower. */
const peersMax = 9;

export type PortName = keyof typeof portOffsets;

/**
 * Returns the one way to write an entry, so that lists can be compared.
 *
 * @throws TypeError
 */
export function parseAddress(text: string): string {
  const bracketed = isIP(text) === 6 ? `[${text}]` : text;
  const [, name, digits = defaultPort] = /^(\[[\da-f:.]+\]|\w[\w.-]{0,252}?)\.?(?::(\d{1,5}))?$/i.exec(bracketed) ?? [];
  const port = Number(digits);
  const host = name !== undefined && URL.canParse(`https://${name}`) ? new URL(`https://${name}`).hostname : undefined;
  if (host === undefined || host === '0.0.0.0' || host === '[::]' || port < 1 || port > 65_535 - portOffsets.status) {
    throw notAnAddress(text);
  }
  // A URL reads 2379 as 0.0.9.75, and 010 as 8.
  if (isIP(host) === 4 && host !== name?.replace(/\b0+(?=\d)/g, ''))
    throw notAnAddress(text, '. An IP address has four numbers without leading zeros, and a port follows a colon');
  return port === defaultPort ? host : `${host}:${port}`;
}

function notAnAddress(text: string, hint = ''): TypeError {
  const cure = `write its name or IP address, as in a.example or 10.0.0.1:2379${hint}`;
  return new TypeError(`${quoted(text) ?? 'an entry'} is not the address of a machine: ${cure}`);
}

/** Returns undefined for a text that may hold a password or a secret. */
function quoted(text: string): string | undefined {
  return text.length > 60 || text.includes('@') ? undefined : JSON.stringify(text);
}

/**
 * Parses entries that are separated by commas or white space, and sorts them. A `#` begins a comment.
 *
 * @throws TypeError
 */
export function parsePeers(text: string, log?: Pick<Logger, 'warn'>): readonly string[] {
  const texts = text.replace(/#.*/g, '').split(/\r\n?|\n/);
  const lines = texts.map((line, at) => ({ text: line.trim(), number: at + 1 }));
  const peers = lines.flatMap(parseLine).sort();
  checkHostsLines(lines, log);
  if (peers.length === 0) throw new TypeError('the list of peers is empty: name every machine, as in a.example,b.example,c.example');
  if (peers.length > peersMax) throw new TypeError(`the list of peers has ${peers.length} entries: a cluster has at most ${peersMax}`);
  for (const [at, one] of peers.entries()) {
    const clash = peers.slice(at + 1).find((other) => sharePorts(one, other));
    if (clash === one) throw new TypeError(`the list of peers has ${one} twice: name each machine once`);
    if (clash !== undefined) throw new TypeError(`${one} and ${clash} share ports: each entry takes its port and the two above it`);
  }
  return peers;
}

interface Line {
  readonly text: string;
  readonly number: number;
}

function placeOf({ text, number }: Line): string {
  const shown = quoted(text.replace(/\s+/g, ' '));
  return `line ${number} of the list of peers${shown === undefined ? '' : `, ${shown}`}`;
}

function parseLine(line: Line): readonly string[] {
  try {
    return (line.text.match(/[^\s,]+/g) ?? []).map(parseAddress);
  } catch (error) {
    throw new TypeError(`${placeOf(line)}: ${messageWithCauses(error)}`);
  }
}

/** Refuses lines that are clearly from a hosts file. A single IP address with names may also be a list of machines. */
function checkHostsLines(lines: readonly Line[], log: Pick<Logger, 'warn'> | undefined): void {
  const parts = lines.flatMap((line) => line.text.split(',').map((part) => ({ line, words: part.trim().toLowerCase().split(/\s+/) })));
  const [first, second] = parts.filter(({ words }) => hasHostsForm(words));
  if (first === undefined) return;
  const { line, words } = first;
  const cure = 'Keep either the name or the address of a machine, and put commas between machines';
  const hasAlias = words.some((word) => words.some((other) => other.startsWith(`${word}.`)));
  const isLocalhost = words.includes('localhost') && (words.includes('127.0.0.1') || words.includes('::1'));
  const isPair = words.length === 2;
  if (second !== undefined || hasAlias || isLocalhost || (isPair && line.text.includes('\t')))
    throw new TypeError(`${placeOf(line)}: it looks like a line of a hosts file. ${cure}`);
  if (isPair) log?.warn({ code: 'CONCLAVE_PEERS_AMBIGUOUS' }, `${placeOf(line)}: the name and the address count as two machines. ${cure}`);
}

/** Matches an IP address that is followed by names, or follows a single name. */
function hasHostsForm(words: readonly string[]): boolean {
  const kinds = words.map((word) => (isIP(word) !== 0 ? 'ip' : word.includes(':') ? 'entry' : 'name'));
  return /^(ip( name)+|name ip)$/.test(kinds.join(' '));
}

function sharePorts(one: string, other: string): boolean {
  return hostOf(one) === hostOf(other) && Math.abs(portOf(one, 'client') - portOf(other, 'client')) <= portOffsets.status;
}

/** Returns the name or IP address, without brackets. */
export function hostOf(address: string): string {
  return address.replace(/:\d+$/, '').replace(/^\[|\]$/g, '');
}

export function portOf(address: string, port: PortName): number {
  return Number(/:(\d+)$/.exec(address)?.[1] ?? defaultPort) + portOffsets[port];
}

/** Returns the URL of a port. `host` replaces that of the entry. */
export function urlOf(address: string, port: PortName, host: string = hostOf(address)): string {
  return `https://${host.includes(':') ? `[${host}]` : host}:${portOf(address, port)}`;
}

/** Returns the entry that a peer URL belongs to. */
export function addressAt(peerUrl: string): string {
  const [, host = peerUrl, digits] = /^https?:\/\/(.+):(\d+)$/.exec(peerUrl.toLowerCase()) ?? [];
  const port = digits === undefined ? defaultPort : Number(digits) - portOffsets.peer;
  return port === defaultPort ? host : `${host}:${port}`;
}

/** DNS timeout for the other peers, once this machine has found itself. */
const lookupMs = 1_000;

/** The names and addresses of the network, as this machine sees them. */
export interface Network extends Pick<Runtime, 'timer'> {
  lookup(name: string): Promise<readonly string[]>;
  networkInterfaces(): NodeJS.Dict<readonly { readonly address: string }[]>;
}

/**
 * Returns the entry whose host has an address of this machine.
 *
 * @param earlier - the entry that it was before, which stays while its name does not resolve
 * @throws TypeError unless there is exactly one
 */
export async function findOwnAddress(
  peers: readonly string[],
  earlier?: string,
  network: Network = { ...systemRuntime(), lookup: (name) => hostNames.lookUp(name), networkInterfaces },
): Promise<string> {
  const local = new Set(Object.values(network.networkInterfaces()).flatMap((addresses = []) => addresses.map(({ address }) => address)));
  const unresolved = new Map(peers.map((peer) => [peer, `DNS has not answered for ${hostOf(peer)}`]));
  const found = new Set<string>();
  const lookUp = async (peer: string): Promise<void> => {
    try {
      if ((await network.lookup(hostOf(peer))).some((address) => local.has(address) || isLoopback(address))) found.add(peer);
      unresolved.delete(peer);
    } catch (error) {
      unresolved.set(peer, `${hostOf(peer)} does not resolve (${messageWithCauses(error)})`);
    }
  };
  // The other machines come first, because the member needs their addresses next.
  const lookups = Promise.all(peers.toSorted((one, other) => Number(one === earlier) - Number(other === earlier)).map(lookUp));
  const hasCandidate = (): boolean => found.size > 0 || (earlier !== undefined && unresolved.has(earlier));
  await new Promise<void>((resolve) => {
    const check = (): void => {
      if (hasCandidate()) resolve();
      else timer = network.timer(lookupMs, check);
    };
    let timer = network.timer(lookupMs, check);
    void lookups.then(() => {
      timer.cancel();
      resolve();
    });
  });
  const own = peers.filter((peer) => found.has(peer));
  if (own.length === 1) return own[0]!;
  if (own.length === 0 && earlier !== undefined && unresolved.has(earlier)) return earlier;
  const cause =
    own.length > 1 ? [`${own.join(', ')} are all on this machine`] : ['none has an address of this machine', ...unresolved.values()];
  throw new TypeError(`cannot tell which of the peers this is: ${cause.join(', and ')}. Mend the list, or name the entry with --advertise`);
}
