import { constants, X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';
import { connect, type DetailedPeerCertificate, type SecureContextOptions, type TLSSocket } from 'node:tls';
import { hostNames, type Runtime, type Timer, tcpKeepalive } from '@conclave/wire';
import { CertificateWarnings, quotedName } from '@conclave/wire/certificates';
import type { MemberSettings } from '../settings.ts';
import { commonNameOf, isValidFor } from './certificate-names.ts';
import { ciphersOf } from './cipher-suites.ts';
import { type KeyPair, parseCertificates, parseKeyPair } from './pem.ts';
import type { TlsPolicy } from './policy.ts';
import { type FlagFile, reloaded } from './reloaded.ts';
import { RevocationList } from './revocation-list.ts';

/** The certificates of one side of a member, as they are now, and its checks of the other end. All its ports share them. */
export class Credentials {
  readonly policy: TlsPolicy;
  readonly #protocol: SecureContextOptions;
  readonly #warnings: CertificateWarnings;
  #pair: (() => KeyPair) | undefined;
  readonly #diallingPair: (() => KeyPair) | undefined;
  readonly #authorities: (() => { readonly list: readonly X509Certificate[]; readonly pem: string }) | undefined;
  readonly #revoked: (() => RevocationList) | undefined;

  /** @throws TypeError if a file is missing or invalid */
  constructor(runtime: Runtime, policy: TlsPolicy, settings: MemberSettings) {
    const { log } = runtime;
    const { pair, diallingPair, authorities, revoked, issued } = policy;
    this.policy = policy;
    this.#protocol = {
      minVersion: settings.tlsMinVersion === 'TLS1.3' ? 'TLSv1.3' : 'TLSv1.2',
      maxVersion: settings.tlsMaxVersion === 'TLS1.2' ? 'TLSv1.2' : 'TLSv1.3',
      ciphers: ciphersOf(settings.cipherSuites),
      // A resumed or renegotiated session would skip the checks of the certificate.
      secureOptions: constants.SSL_OP_NO_TICKET | constants.SSL_OP_NO_RENEGOTIATION,
      // As in etcd, an intermediate CA may be trusted without its root.
      allowPartialTrustChain: true,
    };
    this.#warnings = new CertificateWarnings(runtime);
    const onReload = (): void => this.#check();
    this.#pair = pair.length === 0 ? issued : reloaded(log, pair, { parse: parseKeyPair, onReload });
    this.#diallingPair = diallingPair.length === 0 ? this.#pair : reloaded(log, diallingPair, { parse: parseKeyPair, onReload });
    const parseAuthorities = (file: Buffer): { list: X509Certificate[]; pem: string } => {
      const list = parseCertificates(file);
      return { list, pem: list.join('') };
    };
    this.#authorities = authorities && reloaded(log, [authorities], { parse: parseAuthorities, onReload });
    this.#revoked = revoked && reloaded(log, [revoked], { parse: (file) => new RevocationList(file) });
    this.#check();
  }

  /** Keeps checking this member's own certificates until the timer is cancelled. Undefined if it has none from files. */
  watch(): Timer | undefined {
    return this.policy.pair.length === 0 ? undefined : this.#warnings.repeat(() => this.#check());
  }

  /** Warns of certificates that expire, or that the other side will refuse. */
  #check(): void {
    const { side, pair, diallingPair, authorities, requiresCertificate } = this.policy;
    const sourceOf = ({ flag, path }: FlagFile): string => `--${flag} ${path}`;
    const check = ([file]: readonly FlagFile[], current: (() => KeyPair) | undefined, use: 'client' | 'server'): void => {
      if (file === undefined || current === undefined) return;
      const chain = parseCertificates(Buffer.from(current().cert));
      this.#warnings.checkChain(sourceOf(file), chain);
      this.#warnings.checkUsage(sourceOf(file), chain[0], use);
    };
    check(pair, this.#pair, 'server');
    if (side === 'peer' && requiresCertificate) check(diallingPair.length === 0 ? pair : diallingPair, this.#diallingPair, 'client');
    if (authorities !== undefined) this.#warnings.checkAuthorities(sourceOf(authorities), this.#authorities?.().list ?? []);
  }

  /** Sets the certificate of a self-signed policy. Dialling does not need it, so a member can join before it has a data dir. */
  useSelfSigned(pair: KeyPair): void {
    this.#pair = () => pair;
  }

  /** Returns the current options for accepting a connection. Only `cert`, `key` and `ca` change. */
  serverOptions(): SecureContextOptions {
    return { ...this.#protocol, ...this.#pair?.(), ca: this.#trusted() };
  }

  /** Returns the CAs of the other end as PEM. Clients have no issued certificates, so only peers are checked by that CA. */
  #trusted(): string | undefined {
    const { side, issued } = this.policy;
    return this.#authorities?.().pem ?? (side === 'peer' ? issued?.().ca : undefined);
  }

  /** Connects to another member. The socket fails unless the member's certificate is trusted, allowed and valid for `host`. */
  dial(options: { readonly host: string; readonly port: number; readonly autoSelectFamilyAttemptTimeout: number }): TLSSocket {
    const { host } = options;
    const socket: TLSSocket = connect({
      ...this.#protocol,
      ...this.#diallingPair?.(),
      ca: this.#trusted(),
      ...options,
      lookup: hostNames.forSocket,
      // RFC 6066 forbids an IP address as a server name.
      ...(isIP(host) === 0 && { servername: host }),
      rejectUnauthorized: !this.policy.isSelfSigned,
      checkServerIdentity: (_host, certificate) => {
        const problem = isValidFor(certificate, host)
          ? this.problemOf(certificate as DetailedPeerCertificate, socket)
          : `the certificate is valid for ${certificate.subjectaltname ?? 'no host'}, not for ${host}`;
        return problem === undefined ? undefined : new Error(problem);
      },
    });
    return socket.setNoDelay().setKeepAlive(true, tcpKeepalive.keepAliveInitialDelay);
  }

  /** Returns why a certificate is refused although OpenSSL has verified it; undefined if it is accepted. */
  problemOf(certificate: DetailedPeerCertificate, socket: TLSSocket): string | undefined {
    const { side, allowedNames, allowedHosts } = this.policy;
    const name = commonNameOf(certificate);
    if (allowedNames.length > 0 && (name === undefined || !allowedNames.includes(name))) {
      return `the common name "${name ?? ''}" is not in --${side}-cert-allowed-cn`;
    }
    if (allowedHosts.length > 0 && !allowedHosts.some((host) => isValidFor(certificate, host))) {
      return `the certificate is valid for no host of --${side}-cert-allowed-hostname`;
    }
    const revoked = this.#revoked?.();
    return revoked && (revocationOfSent(socket, revoked) ?? revocationIn(certificate, revoked, this.#authorities?.().list));
  }
}

/** Checks every certificate that the other end has sent, as etcd does. Node forgets them in this call, so it must come last. */
function revocationOfSent(socket: TLSSocket, revoked: RevocationList): string | undefined {
  for (let sent = socket.getPeerX509Certificate(); sent !== undefined; sent = sent.issuerCertificate) {
    if (revoked.has(sent.serialNumber)) return `the certificate ${quotedName(sent.subject)} with serial ${sent.serialNumber} is revoked`;
  }
  return undefined;
}

/**
 * Looks for a revoked certificate in the chain, and among the trusted CAs above it. Checks the signatures again, because Node links a chain by names
 * alone, and an extra certificate could hide a revoked one.
 */
function revocationIn(
  leaf: DetailedPeerCertificate,
  revoked: RevocationList,
  authorities: readonly X509Certificate[] | undefined,
): string | undefined {
  for (let link = leaf; ; link = link.issuerCertificate) {
    if (revoked.has(link.serialNumber)) return `the certificate with serial ${link.serialNumber} is revoked`;
    const certificate = new X509Certificate(link.raw);
    const signed = (issuer: X509Certificate): boolean => certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey);
    const trusted = authorities?.filter((authority) => authority.raw.equals(certificate.raw) || signed(authority)) ?? [];
    if (trusted.length > 0)
      return trusted.every((authority) => isRevoked(authority, revoked, authorities ?? []))
        ? 'an authority above the certificate is revoked'
        : undefined;
    const isLast = link.issuerCertificate === undefined || link.issuerCertificate === link;
    if (isLast && authorities === undefined) return undefined;
    if (isLast || !signed(new X509Certificate(link.issuerCertificate.raw))) return 'the chain has a certificate that does not belong to it';
  }
}

/**
 * Whether a trusted CA is revoked, itself or through all the trusted ones that issued it: the file of CAs often has
 * the intermediates too. A root cannot be revoked, and may share its serial with a leaf.
 */
function isRevoked(authority: X509Certificate, revoked: RevocationList, trusted: readonly X509Certificate[]): boolean {
  if (authority.subject === authority.issuer) return false;
  if (revoked.has(authority.serialNumber)) return true;
  const others = trusted.filter((other) => other !== authority);
  const issuers = others.filter((other) => authority.checkIssued(other) && authority.verify(other.publicKey));
  return issuers.length > 0 && issuers.every((issuer) => isRevoked(issuer, revoked, others));
}
