import type { X509Certificate } from 'node:crypto';
import type { Member, TlsOptions } from '@conclave/sdk';
import { isLoopback } from '@conclave/wire/internal/text';
import { connectionOf } from './connection.ts';
import type { Context } from './context.ts';
import { Failure } from './failure.ts';

interface Trust {
  /** Empty if the CAs of Node are trusted. */
  readonly authorities: readonly X509Certificate[];
  /** Set if the members send their CA, so that a URL need not contain it. */
  readonly pin: string | undefined;
}

/** Addresses, namespace and TLS settings with which a service reaches the store. */
export interface Route extends Trust {
  readonly addresses: readonly string[];
  readonly namespace: string | undefined;
  readonly isSecure: boolean;
  readonly servername: string | undefined;
}

/** Limits the length of the URL, to which each CA adds hundreds of characters. */
const authoritiesMax = 10;

/** Derives the route from the connection of the command. */
export async function routeOf(cli: Context): Promise<Route> {
  const client = await cli.connect();
  const used = client.state.endpoints.map(({ address }) => address);
  if (used.some((address) => address.startsWith('unix:')))
    throw new Failure('usage', 'a URL cannot name a Unix socket: pass the addresses that the service will use as --url');
  const { where, options, secretFile } = connectionOf(cli.options, cli.terminal.host.env);
  if (where === undefined)
    throw new Failure('usage', 'a URL cannot use DNS discovery: pass the addresses that the service will use as --url');
  const { tls, namespace } = options;
  if (namespace?.endsWith('/') === false) throw new Failure('usage', 'a URL cannot name a namespace that does not end with a slash');
  const isSecure = tls !== undefined || /^https:|[?&]tls=true/i.test(where);
  const isLocal = used.every(hasLoopbackHost) || (secretFile !== undefined && used.length === 1);
  const advertised = isLocal ? advertisedBy(await client.cluster.members(cli.request), used, isSecure) : undefined;
  const trust = await trustOf(cli, tls ?? {}, options.deadlineMs ?? 5_000);
  return { addresses: advertised ?? used, namespace, isSecure, servername: tls?.servername, ...trust };
}

export function hasLoopbackHost(address: string): boolean {
  return isLoopback(address.replace(/:\d+$/, ''));
}

/** Returns an address of each voting member. Undefined if those would serve worse than the addresses that the command has used. */
export function advertisedBy(
  members: readonly Pick<Member, 'clientUrls' | 'isLearner'>[],
  used: readonly string[],
  isSecure: boolean,
): string[] | undefined {
  const usable = new RegExp(`^${isSecure ? 'https' : 'http'}://(?!0\\.0\\.0\\.0:|\\[::\\]:)([^/]+:\\d+)/?$`);
  const addresses = members.flatMap(({ clientUrls, isLearner }) => {
    const own = isLearner ? [] : clientUrls.flatMap((url) => usable.exec(url)?.[1] ?? []);
    return own.find((address) => !hasLoopbackHost(address)) ?? own[0] ?? [];
  });
  // A member in a container may advertise localhost:2379, which means something else outside.
  const isMeant = addresses.some((address) => used.includes(address) || !hasLoopbackHost(address));
  const isMultiple = addresses.length > 1 && addresses.some((address) => used.some((one) => portOf(one) === portOf(address)));
  return isMeant || isMultiple ? [...new Set(addresses)].sort() : undefined;
}

function portOf(address: string): string {
  return address.slice(address.lastIndexOf(':'));
}

async function trustOf(cli: Context, tls: TlsOptions, deadlineMs: number): Promise<Trust> {
  if (tls.ca === undefined && tls.pin === undefined && cli.secrets.length === 0) return { authorities: [], pin: undefined };
  const { authoritiesIn, pinOf } = await import('@conclave/wire/certificates');
  if (tls.ca === undefined && tls.pin === undefined) {
    const { authoritiesOf } = await import('@conclave/server/internal/secret');
    return { authorities: await authoritiesIn(await authoritiesOf(cli.secrets)), pin: cli.secrets.at(-1)?.pin };
  }
  const chains = await chainsOf(cli, tls, deadlineMs);
  /** Returns the pin of the secret that is replacing this one, once all members have it. The old pin would soon stop working. */
  const newestPin = (authority: X509Certificate): string => {
    const [first, ...others] = chains.map((chain) => chain.find((one) => isOfServe(one) && one.verify(authority.publicKey)));
    return first !== undefined && others.every((one) => one !== undefined && pinOf(one) === pinOf(first)) ? pinOf(first) : pinOf(authority);
  };
  if (tls.ca === undefined) {
    const pinned = chains.flat().find((one) => pinOf(one) === tls.pin);
    if (pinned === undefined) throw new Failure('unavailable', 'no member has sent the pinned authority in time: run the command again');
    // The chains are not verified, so another CA counts only if the pinned key has signed it.
    const successor = chains.flat().find((one) => one.ca && pinOf(one) !== tls.pin && one.verify(pinned.publicKey));
    return { authorities: successor === undefined ? [pinned] : [pinned, successor], pin: newestPin(pinned) };
  }
  const authorities = await authoritiesIn(tls.ca);
  if (authorities.length > authoritiesMax)
    throw new Failure(
      'usage',
      `--cacert has ${authorities.length} certificates, too many for a URL: pass only the authority of this store`,
    );
  const trusted = authorities.map(pinOf);
  const sent = chains.map((chain) => chain.filter((one) => one.ca).map(pinOf));
  // A CA that is trusted but not sent may be the next one, which a pin would shut out.
  const areAllSent = sent.every((pins) => trusted.every((pin) => pins.includes(pin)));
  const pinned = areAllSent ? chains[0]?.find((one) => one.ca && trusted.includes(pinOf(one))) : undefined;
  return { authorities, pin: pinned && newestPin(pinned) };
}

function isOfServe(certificate: X509Certificate): boolean {
  return certificate.ca && certificate.subject.startsWith('CN=Conclave client authority ');
}

/** Returns the certificates that each endpoint sends, beginning with its own. */
async function chainsOf(cli: Context, tls: TlsOptions, deadlineMs: number): Promise<X509Certificate[][]> {
  const { presentedChain } = await import('@conclave/wire/certificates');
  const { runtime, state } = await cli.connect();
  const late = new AbortController();
  const timer = runtime.timer(deadlineMs, () => late.abort());
  const signal = AbortSignal.any([cli.signal, late.signal]);
  const results = await Promise.allSettled(state.endpoints.map(({ address }) => presentedChain(address, { runtime, tls, signal })));
  timer.cancel();
  cli.signal.throwIfAborted();
  // A member that is down must not stop the command.
  return results.flatMap((result) => (result.status === 'fulfilled' ? [result.value] : []));
}
