import { constants, X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';
import { connect, type DetailedPeerCertificate, type SecureContextOptions, type TLSSocket } from 'node:tls';
import type { Runtime } from '@conclave/wire';
import type { MemberSettings } from '../settings.ts';
import { commonNameOf, isValidFor } from './certificate-names.ts';
import { ciphersOf } from './cipher-suites.ts';
import { type KeyPair, parseCertificates, parseKeyPair } from './pem.ts';
import type { TlsPolicy } from './policy.ts';
import { reloaded } from './reloaded.ts';
import { RevocationList } from './revocation-list.ts';

/** The certificates of one side of a member, as they are on disk now, and its checks of the other end. All its ports share them. */
export class Credentials {
  readonly policy: TlsPolicy;
  readonly #protocol: SecureContextOptions;
  #pair: (() => KeyPair) | undefined;
  readonly #diallingPair: (() => KeyPair) | undefined;
  readonly #authorities: (() => { readonly list: readonly X509Certificate[]; readonly pem: string }) | undefined;
  readonly #revoked: (() => RevocationList) | undefined;

  /** @throws TypeError if a file is missing or invalid */
  constructor(runtime: Runtime, policy: TlsPolicy, settings: MemberSettings) {
    const { log } = runtime;
    const { pair, diallingPair, authorities, revoked } = policy;
    this.policy = policy;
    this.#protocol = {
      minVersion: settings.tlsMinVersion === 'TLS1.3' ? 'TLSv1.3' : 'TLSv1.2',
      maxVersion: settings.tlsMaxVersion === 'TLS1.2' ? 'TLSv1.2' : 'TLSv1.3',
      ciphers: ciphersOf(settings.cipherSuites),
      // A resumed or renegotiated session would skip the checks of the certificate.
      secureOptions: constants.SSL_OP_NO_TICKET | constants.SSL_OP_NO_RENEGOTIATION,
      // As in etcd, an intermediate authority may be trusted without its root.
      allowPartialTrustChain: true,
    };
    this.#pair = pair.length === 0 ? undefined : reloaded(log, pair, parseKeyPair);
    this.#diallingPair = diallingPair.length === 0 ? this.#pair : reloaded(log, diallingPair, parseKeyPair);
    this.#authorities =
      authorities &&
      reloaded(log, [authorities], (file) => {
        const list = parseCertificates(file);
        return { list, pem: list.join('') };
      });
    this.#revoked = revoked && reloaded(log, [revoked], (file) => new RevocationList(file));
  }

  /** Sets the certificate of a self-signed policy. Dialling does not need it, so a member can join before it has a data dir. */
  useSelfSigned(pair: KeyPair): void {
    this.#pair = () => pair;
  }

  /** Returns the current options for accepting a connection. Only `cert`, `key` and `ca` change. */
  serverOptions(): SecureContextOptions {
    return { ...this.#protocol, ...this.#pair?.(), ca: this.#authorities?.().pem };
  }

  /** Connects to another member. The socket fails unless the member's certificate is trusted, allowed and valid for `host`. */
  dial(host: string, port: number): TLSSocket {
    return connect({
      ...this.#protocol,
      ...this.#diallingPair?.(),
      ca: this.#authorities?.().pem,
      host,
      port,
      // RFC 6066 forbids an IP address as a server name.
      ...(isIP(host) === 0 && { servername: host }),
      rejectUnauthorized: !this.policy.isSelfSigned,
      checkServerIdentity: (_host, certificate) => {
        const problem = isValidFor(certificate, host)
          ? this.problemOf(certificate as DetailedPeerCertificate)
          : `the certificate is valid for ${certificate.subjectaltname ?? 'no host'}, not for ${host}`;
        return problem === undefined ? undefined : new Error(problem);
      },
    }).setNoDelay();
  }

  /** Returns why a certificate is refused although OpenSSL has verified it; undefined if it is accepted. */
  problemOf(certificate: DetailedPeerCertificate): string | undefined {
    const { side, allowedNames, allowedHosts } = this.policy;
    const name = commonNameOf(certificate);
    if (allowedNames.length > 0 && (name === undefined || !allowedNames.includes(name))) {
      return `the common name "${name ?? ''}" is not in --peer-cert-allowed-cn`;
    }
    if (allowedHosts.length > 0 && !allowedHosts.some((host) => isValidFor(certificate, host))) {
      return `the certificate is valid for no host of --${side}-cert-allowed-hostname`;
    }
    return this.#revoked && revocationIn(certificate, this.#revoked(), this.#authorities?.().list);
  }
}

/**
 * Looks for a revoked certificate up to the nearest trusted authority. Checks the signatures again, because Node links a chain by names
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
    // The file of authorities often has the intermediates too. A root cannot be revoked, and may share its serial with a leaf.
    const isRevoked = (authority: X509Certificate): boolean =>
      authority.subject !== authority.issuer && revoked.has(authority.serialNumber);
    if (trusted.length > 0) return trusted.every(isRevoked) ? 'the authority that issued the certificate is revoked' : undefined;
    const isLast = link.issuerCertificate === undefined || link.issuerCertificate === link;
    if (isLast && authorities === undefined) return undefined;
    if (isLast || !signed(new X509Certificate(link.issuerCertificate.raw))) return 'the chain has a certificate that does not belong to it';
  }
}
