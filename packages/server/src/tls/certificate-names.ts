import { X509Certificate } from 'node:crypto';
import { reverse } from 'node:dns/promises';
import { isIP } from 'node:net';
import type { PeerCertificate } from 'node:tls';
import { hostNames } from '@conclave/wire';

/** Returns the common name, unless it is empty. As in etcd, the last of several counts. */
export function commonNameOf({ subject }: Partial<PeerCertificate>): string | undefined {
  return [subject?.CN].flat().at(-1) || undefined;
}

/** Returns whether an alternative name matches this host name or IP address. As in etcd, the common name does not count. */
export function isValidFor({ raw }: PeerCertificate, host: string): boolean {
  const certificate = new X509Certificate(raw);
  if (isIP(host) !== 0) return certificate.checkIP(host.replace(/%.*/, '')) !== undefined;
  // OpenSSL takes a leading dot for any subdomain, and Node throws at a NUL.
  if (!/^[\w*][\w.-]*$/.test(host)) return false;
  return certificate.checkHost(host.replace(/\.$/, ''), { subject: 'never', partialWildcards: false }) !== undefined;
}

interface Dns {
  lookup(name: string): Promise<readonly string[]>;
  reverse(address: string): Promise<readonly string[]>;
}

/**
 * Returns whether a member may present this certificate from this IP address: the certificate lists the address, or a name that
 * DNS connects with it in either direction, or no host at all.
 */
export async function mayComeFrom(
  certificate: PeerCertificate,
  remoteAddress: string,
  dns: Dns = { lookup: (name) => hostNames.lookUp(name), reverse },
): Promise<boolean> {
  const address = remoteAddress.replace(/^::ffff:(?=\d+\.)/, '');
  // Node escapes commas within a name.
  const hosts = (certificate.subjectaltname ?? '').split(', ').filter((name) => /^(DNS|IP Address):/.test(name));
  if (hosts.length === 0 || isValidFor(certificate, address)) return true;
  const names = hosts.filter((host) => host.startsWith('DNS:')).map((host) => host.slice('DNS:'.length).toLowerCase());
  if (names.length === 0) return false;
  const isListed = (found: string): boolean =>
    names.some((name) => (name.startsWith('*.') ? found.endsWith(name.slice(1)) : found === name));
  const pointsBack = async (): Promise<boolean> => (await dns.reverse(address)).some((found) => isListed(found.toLowerCase()));
  const resolves = async (name: string): Promise<boolean> => (await dns.lookup(name)).includes(address);
  const queries = [pointsBack(), ...names.filter((name) => !name.startsWith('*.')).map(resolves)];
  // The first match decides, so that a name without an answer does not hold the member up.
  return new Promise((resolve) => {
    void Promise.allSettled(queries.map(async (query) => (await query) && resolve(true))).then(() => resolve(false));
  });
}
