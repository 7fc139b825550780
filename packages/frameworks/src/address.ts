import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { type AddressInfo, BlockList, isIP } from 'node:net';
import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os';
import { invalidArgument } from './errors.ts';

interface Hints {
  /** Name or IP address that the user has chosen. */
  readonly host: string | undefined;
  /** Addresses of the store's members, as `host:port`. */
  readonly endpoints: readonly string[];
  readonly interfaces?: Readonly<Record<string, readonly NetworkInterfaceInfo[] | undefined>>;
}

/** Networks that usually end within one machine. */
const bridges = /^(docker|br-|veth|virbr|vmnet|vboxnet|vEthernet|cni|podman|lxcbr|lxdbr)/;

/** Returns the `host:port` under which callers reach a server that listens on `bound`. */
export function addressOf(bound: AddressInfo | string | null, hints: Hints): string {
  if (bound === null || typeof bound === 'string')
    throw invalidArgument('the server listens on no TCP port: set the option address to the one under which callers reach it');
  // A program often passes the host on which it listens.
  const chosen = hints.host === undefined || isAny({ address: hints.host }) ? bound.address : hints.host;
  const host = isAny({ address: chosen }) ? hostOfMachine(bound.family, hints) : chosen;
  return `${isIP(host) === 6 ? `[${host}]` : host}:${bound.port}`;
}

/** Returns the address from which this machine reaches the store, if {@link addressOf} has chosen another of several. Never rejects. */
export async function betterHost(bound: AddressInfo | string | null, hints: Hints): Promise<string | undefined> {
  if (bound === null || typeof bound === 'string' || !isAny(bound)) return undefined;
  const { endpoints, interfaces = networkInterfaces() } = hints;
  const chosen = hostOfMachine(bound.family, hints);
  const others = Object.values(interfaces).flatMap((all = []) => {
    const hasChosen = all.some(({ address }) => address === chosen);
    // An interface often has several addresses of IPv6, which lead to the same network.
    return all.filter((one) => isCandidate(one, bound.family) && one.address !== chosen && !(hasChosen && one.family === 'IPv6'));
  });
  const families = [...new Set(others.map(({ family }) => family))];
  const sources = await Promise.all(endpoints.flatMap((endpoint) => families.map((family) => sourceFor(endpoint, family))));
  return sources.includes(chosen) ? undefined : others.find(({ address }) => sources.includes(address))?.address;
}

/** Asks the kernel for its route to an endpoint. Connecting a UDP socket sends no packet. */
async function sourceFor(endpoint: string, family: string): Promise<string | undefined> {
  const [, host, port] = /^\[?(.+?)\]?:(\d+)$/.exec(endpoint) ?? [];
  if (host === undefined) return undefined;
  const socket = createSocket(family === 'IPv4' ? 'udp4' : 'udp6').unref();
  try {
    socket.connect(Number(port), host);
    await once(socket, 'connect');
    return socket.address().address;
  } catch {
    // Without a route in this family, there is nothing to compare. The client reports a store that it cannot reach.
    return undefined;
  } finally {
    socket.close();
  }
}

function isAny({ address }: Pick<AddressInfo, 'address'>): boolean {
  return address === '0.0.0.0' || address === '::';
}

function isCandidate(one: NetworkInterfaceInfo, family: string): boolean {
  return !one.internal && !/^(169\.254\.|fe80:)/.test(one.address) && (family === 'IPv6' || one.family === 'IPv4');
}

/** Prefers the network of the store, then networks that are no bridges, then IPv4. */
function hostOfMachine(family: string, { endpoints, interfaces = networkInterfaces() }: Hints): string {
  const members = endpoints.map((endpoint) => endpoint.replace(/:\d+$/, '').replaceAll(/[[\]]/g, '')).filter((host) => isIP(host) !== 0);
  const candidates = Object.entries(interfaces).flatMap(([name, all = []]) =>
    all
      .filter((one) => isCandidate(one, family))
      .map((one) => {
        const isWithStore = members.some((member) => isInNetwork(member, one));
        return { address: one.address, rank: (isWithStore ? 0 : 4) + (bridges.test(name) ? 2 : 0) + (one.family === 'IPv4' ? 0 : 1) };
      }),
  );
  return candidates.sort((one, other) => one.rank - other.rank)[0]?.address ?? '127.0.0.1';
}

function isInNetwork(host: string, { address, cidr, family }: NetworkInterfaceInfo): boolean {
  const type = family === 'IPv4' ? 'ipv4' : 'ipv6';
  if (cidr === null || `ipv${isIP(host)}` !== type) return false;
  const network = new BlockList();
  network.addSubnet(address, Number(cidr.split('/')[1]), type);
  return network.check(host, type);
}
