import { isIP } from 'node:net';
import { withoutLogin } from '@conclave/sdk/internal';
import { invalidArgument } from '../core/errors.ts';

/** Returns whether the host of a URL is an IP address. */
export function hasIpHost({ hostname }: URL): boolean {
  return isIP(hostname.replace(/^\[|\]$/g, '')) !== 0;
}

/** @throws ConclaveError `invalid-argument` if no other machine can call the address */
export function assertReachable(address: string): void {
  const reason = unreachableBecause(address);
  if (reason === undefined) return;
  throw invalidArgument(
    `other machines cannot call the address ${withoutLogin(address)}, because ${reason}: register the host name or IP address under which callers reach this machine, with the port of the server`,
  );
}

/** Returns why no other machine can call an address, or undefined. */
export function unreachableBecause(address: string): string | undefined {
  if (/^(?:[a-z]+\+)?(?:unixs?|ipc):|^\.{0,2}\/.*[./]sock(?:et)?$/.test(address)) return undefined;
  // A target of gRPC has its host in the path.
  const { host, port } = hostAndPortOf(address.replace(/^(?:dns|xds):\/\/\//, ''));
  const isMissing = (part: string | undefined): boolean => /^(?:undefined|null|NaN|\[object \w+\]|\$.*)$/.test(part ?? '');
  if (isMissing(host) || isMissing(port) || port === '') return 'a part of it comes from a variable that is not set';
  if (/^\[?(?:[0:.]*|::ffff:0\.0\.0\.0|\*)\]?$/i.test(host)) return 'it is an address to listen on, and names no machine';
  if (Number(port) > 65_535 || Number(port) < 0) return 'its port is not between 1 and 65535';
  return port === '0' ? 'the port 0 only asks the system for a free port' : undefined;
}

/** Splits a URL or `host:port`, also one that is invalid. */
export function hostAndPortOf(address: string): { readonly host: string; readonly port: string | undefined } {
  const authority = withoutLogin(address.trim())
    .replace(/^[a-z][a-z\d+.-]*:\/\//i, '')
    .replace(/[/?#].*$/s, '');
  const [, host = authority, port] = /^(.*[^:]|.*::|):([^:\]]*)$/s.exec(authority) ?? [];
  return { host, port };
}

/** Server in a form that can be compared. An address may leave out the port. */
export interface Place {
  readonly host: string;
  readonly port: string | undefined;
}

/** Returns the server of a URL, of `host:port`, or of a target of gRPC. */
export function placeOf(address: string): Place {
  const target = address.replace(/^(?:dns|ipv[46]):(?!\d+$)(?:\/\/[^/]*\/)?/, '');
  const { host, port = { http: '80', https: '443' }[address.split('://', 1)[0] ?? ''] } = hostAndPortOf(target);
  return { host: hostOf(host), port };
}

/** Returns a name or an IP address in one spelling. */
export function hostOf(given: string): string {
  const hostname = URL.parse(`http://${isIP(given) === 6 ? `[${given}]` : given}`)?.hostname ?? given;
  return hostname.replaceAll(/[[\]]/g, '');
}
