import { existsSync } from 'node:fs';
import type { Logger } from '@conclave/wire';
import { mayBeSecret } from '@conclave/wire/certificates';
import { type MemberSettings, memberSettings } from '../settings.ts';
import { brokenSuites } from './cipher-suites.ts';
import type { IssuedCertificates } from './pem.ts';
import type { FlagFile } from './reloaded.ts';

/** The TLS flags of one side of a member: towards clients, or towards the other members. */
export interface TlsPolicy {
  readonly side: 'client' | 'peer';
  /** Certificate and key. Empty without them. */
  readonly pair: readonly FlagFile[];
  /** Certificate and key for dialling, if they differ from `pair`. */
  readonly diallingPair: readonly FlagFile[];
  readonly authorities: FlagFile | undefined;
  readonly revoked: FlagFile | undefined;
  /** Yields the certificates that the member issues itself, in place of files. */
  readonly issued: (() => IssuedCertificates) | undefined;
  readonly isSelfSigned: boolean;
  readonly requiresCertificate: boolean;
  /** Whether the common name of a certificate logs its holder in. */
  readonly namesUser: boolean;
  /** Whether a certificate must match the address that its connection comes from. */
  readonly checksAddress: boolean;
  readonly allowedNames: readonly string[];
  readonly allowedHosts: readonly string[];
}

const settingNames = {
  client: {
    pair: ['certFile', 'keyFile'],
    diallingPair: ['clientCertFile', 'clientKeyFile'],
    auto: 'autoTls',
    auth: 'clientCertAuth',
    authorities: 'trustedCaFile',
    revoked: 'clientCrlFile',
    hosts: 'clientCertAllowedHostname',
    filters: ['clientCrlFile', 'clientCertAllowedHostname', 'clientCertAllowedCn'],
  },
  peer: {
    pair: ['peerCertFile', 'peerKeyFile'],
    diallingPair: ['peerClientCertFile', 'peerClientKeyFile'],
    auto: 'peerAutoTls',
    auth: 'peerClientCertAuth',
    authorities: 'peerTrustedCaFile',
    revoked: 'peerCrlFile',
    hosts: 'peerCertAllowedHostname',
    filters: ['peerCrlFile', 'peerCertAllowedHostname', 'peerCertAllowedCn'],
  },
} as const;

type Name = keyof typeof memberSettings;

export function isSecureUrl(url: string): boolean {
  return /^(https|unixs):/.test(url);
}

/**
 * Returns the policy of a side that listens at `urls`.
 *
 * @throws TypeError if a URL needs a certificate and there is none, a certificate lacks its key, or flags restrict who may connect
 * without effect
 */
export function policyOf(side: TlsPolicy['side'], settings: MemberSettings, urls: readonly string[]): TlsPolicy {
  const names = settingNames[side];
  const pair = filesOf(settings, names.pair);
  const isSelfSigned = settings[names.auto] && pair.length === 0;
  const secure = urls.find(isSecureUrl);
  if (secure !== undefined && pair.length === 0 && !isSelfSigned) {
    throw new TypeError(`TLS key/cert (${flagsOf(names.pair)}) must be provided for ${side} url ${secure} with HTTPS scheme`);
  }
  if (isSelfSigned) refuseChecksBesideAuto(side, settings);
  const fileOf = (name: Name): FlagFile | undefined => filesOf(settings, [name])[0];
  const authorities = fileOf(names.authorities);
  return {
    side,
    pair,
    diallingPair: filesOf(settings, names.diallingPair),
    authorities,
    revoked: fileOf(names.revoked),
    issued: undefined,
    isSelfSigned,
    requiresCertificate: settings[names.auth] || authorities !== undefined,
    namesUser: side === 'client' && settings.clientCertAuth,
    checksAddress: side === 'peer' && !settings.peerSkipClientSanVerification,
    allowedNames: side === 'peer' ? settings.peerCertAllowedCn : settings.clientCertAllowedCn,
    allowedHosts: settings[names.hosts],
  };
}

/**
 * Returns the policy of a side whose certificates the member issues itself. Peers need a certificate of the same CA, from any
 * address. Clients need none, and the flags for clients override each part.
 *
 * @throws TypeError for flags that contradict this, or a certificate that lacks its key
 */
export function issuedPolicyOf(side: TlsPolicy['side'], settings: MemberSettings, issued: () => IssuedCertificates): TlsPolicy {
  const names = settingNames[side];
  const refused: readonly Name[] = side === 'peer' ? [names.auto, ...names.pair, ...names.diallingPair, names.authorities] : [names.auto];
  const given = refused.filter((name) => isSet(settings, name));
  if (given.length > 0) throw new TypeError(`leave out ${flagsOf(given)}: the certificates for ${side}s come from the secret`);
  if (side === 'client' && settings.clientCertAuth && !isSet(settings, names.authorities))
    throw new TypeError(`${flagsOf([names.auth])} needs ${flagsOf([names.authorities])}, the authority of the clients' certificates`);
  const policy = { ...policyOf(side, settings, []), issued };
  return side === 'peer' ? { ...policy, requiresCertificate: true, checksAddress: false } : policy;
}

/** In etcd, a self-signed certificate silently turns every check of the other end off. */
function refuseChecksBesideAuto(side: TlsPolicy['side'], settings: MemberSettings): void {
  const names = settingNames[side];
  const given = [names.auth, names.authorities, ...names.filters].filter((name) => isSet(settings, name));
  if (given.length === 0) return;
  throw new TypeError(
    `${flagsOf([names.auto])} would admit every ${side} in spite of ${flagsOf(given)}: give ${flagsOf(names.pair)} in its place. ` +
      `To encrypt without checking who connects, leave out ${flagsOf(given)}`,
  );
}

/** @throws TypeError if flags restrict the certificates of the other end, which is not asked for one */
export function refuseIdleFilters({ side, requiresCertificate }: TlsPolicy, settings: MemberSettings): void {
  const names = settingNames[side];
  const given = names.filters.filter((name) => isSet(settings, name));
  if (requiresCertificate || given.length === 0) return;
  throw new TypeError(
    `no ${side} would be asked for a certificate, in spite of ${flagsOf(given)}: add ${flagsOf([names.authorities])}. ` +
      `To admit every ${side}, leave out ${flagsOf(given)}`,
  );
}

/** Names the flags that demand a certificate from the other end. */
export function demandingFlags(side: TlsPolicy['side']): string {
  return flagsOf([settingNames[side].auth, settingNames[side].authorities]);
}

/** Warning code for TLS settings that leave a member open. */
export const unprotected = 'CONCLAVE_NOT_PROTECTED';

/** Warns about flags that protect less than they seem to. */
export function warnAboutGaps(log: Logger, { side, issued }: TlsPolicy, settings: MemberSettings): void {
  if (side === 'peer' && issued !== undefined) return;
  const names = settingNames[side];
  const isGiven = (name: Name): boolean => isSet(settings, name);
  const ignore = (ignored: readonly Name[], reason: string): void => {
    if (ignored.some(isGiven)) log.warn({ code: 'CONCLAVE_SETTING_IGNORED' }, `ignoring ${flagsOf(ignored.filter(isGiven))}: ${reason}`);
  };
  if (names.pair.some(isGiven)) ignore([names.auto], 'a certificate is given');
  if (isGiven(names.auth) && !isGiven(names.authorities)) {
    const without = `without ${flagsOf([names.authorities])}`;
    log.warn({ code: unprotected }, `${without}, ${flagsOf([names.auth])} admits certificates of all public authorities`);
  }
  if (side === 'peer') return;
  ignore(names.diallingPair, 'the gateway calls the member directly, without a certificate');
  const suites = settings.cipherSuites.filter((name) => brokenSuites.includes(name));
  if (suites.length > 0)
    log.warn({ code: 'CONCLAVE_SETTING_IGNORED', suites }, 'ignoring cipher suites with RC4 or 3DES: Node does not offer them');
}

function isSet(settings: MemberSettings, name: Name): boolean {
  return settings[name] !== false && String(settings[name]) !== '';
}

/** Returns the files of flags that are given together or not at all. */
function filesOf(settings: MemberSettings, names: readonly Name[]): readonly FlagFile[] {
  const files = names.map((name) => ({ flag: memberSettings[name].flag, path: String(settings[name]) })).filter(({ path }) => path !== '');
  if (files.length > 0 && files.length < names.length) throw new TypeError(`${flagsOf(names)} must both be present or both absent`);
  // Errors name the path, which here would be a private key.
  if (files.some(({ path }) => mayBeSecret(path) && !existsSync(path)))
    throw new TypeError(`${flagsOf(names)}: give the path of a file, not its contents`);
  return files;
}

function flagsOf(names: readonly Name[]): string {
  return names.map((name) => `--${memberSettings[name].flag}`).join(', ');
}
