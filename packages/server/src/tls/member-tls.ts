import { join } from 'node:path';
import type { Runtime } from '@conclave/wire';
import type { MemberSettings } from '../settings.ts';
import { Credentials } from './credentials.ts';
import type { IssuedCertificates } from './pem.ts';
import { demandingFlags, isSecureUrl, issuedPolicyOf, policyOf, refuseIdleFilters, unprotected, warnAboutGaps } from './policy.ts';

/** The URLs at which a member listens. */
export interface MemberUrls {
  readonly client: readonly string[];
  readonly metrics: readonly string[];
  readonly peer: readonly string[];
  /** URLs of each side without the defaults of the command. Default: all. */
  readonly given?: Readonly<Record<'client' | 'peer', readonly string[]>>;
}

/** Sources of the certificates that a member issues itself. Each handshake asks them. */
export interface IssuedTls {
  readonly client: () => IssuedCertificates;
  readonly peer: () => IssuedCertificates;
}

/** The credentials of a member towards clients and towards the other members. */
export class MemberTls {
  /** Undefined if no URL for clients or metrics has TLS. */
  readonly client: Credentials | undefined;
  /** Exists without a certificate too, because any other member may have an https URL. */
  readonly peer: Credentials;
  readonly #runtime: Runtime;
  readonly #urls: Pick<MemberUrls, 'client' | 'peer'>;
  readonly #years: number;

  /** @throws TypeError for flags that do not fit the URLs, and for files that are missing or invalid */
  constructor(runtime: Runtime, settings: MemberSettings, urls: MemberUrls, issued?: IssuedTls) {
    this.#runtime = runtime;
    this.#urls = { client: [...urls.client, ...urls.metrics], peer: urls.peer };
    this.#years = settings.selfSignedCertValidity;
    const client = issued ? issuedPolicyOf('client', settings, issued.client) : policyOf('client', settings, this.#urls.client);
    const peer = issued ? issuedPolicyOf('peer', settings, issued.peer) : policyOf('peer', settings, urls.peer);
    this.client = this.#urls.client.some(isSecureUrl) ? new Credentials(runtime, client, settings) : undefined;
    this.peer = new Credentials(runtime, peer, settings);
    for (const policy of [client, peer]) {
      const { side, pair, isSelfSigned, requiresCertificate } = policy;
      const hasTls = this.#urls[side].some(isSecureUrl);
      const given = (urls.given ?? urls)[side];
      if (requiresCertificate && !hasTls && given.length > 0) {
        throw new TypeError(
          `${side} certificates are demanded, but ${given.join(', ')} has no TLS and would admit everyone: write https:// or unixs://. ` +
            `To serve without TLS, leave out ${demandingFlags(side)}`,
        );
      }
      refuseIdleFilters(policy, settings);
      warnAboutGaps(runtime.log, policy, settings);
      const plain = urls[side].filter((url) => !isSecureUrl(url));
      if (plain.length > 0 && (pair.length > 0 || issued !== undefined || isSelfSigned || requiresCertificate)) {
        // A plain URL next to one with TLS is a choice, unless it bypasses the check of certificates.
        const isMistake = requiresCertificate || !hasTls;
        runtime.log.warn(
          { ...(isMistake && { code: unprotected }), urls: plain },
          `these ${side} URLs have no TLS and ask for no certificate: write https:// to protect them`,
        );
      }
    }
  }

  /** Loads or makes the certificates of `--auto-tls` and `--peer-auto-tls`. The member must own `dataDir`, and not listen yet. */
  async selfSign(dataDir: string | undefined): Promise<void> {
    for (const side of ['client', 'peer'] as const) {
      const credentials = this[side];
      const hosts = [...new Set(this.#urls[side].filter(isSecureUrl).flatMap(hostsOf))];
      if (credentials?.policy.isSelfSigned !== true || hosts.length === 0) continue;
      const { selfSignedPair } = await import('./self-signed.ts');
      const folder = dataDir === undefined ? undefined : join(dataDir, 'fixtures', side);
      credentials.useSelfSigned(await selfSignedPair({ runtime: this.#runtime, folder, hosts, years: this.#years }));
    }
  }
}

/** Returns the hosts by which a listen URL is known to be reachable. */
function hostsOf(url: string): readonly string[] {
  const host = /^https:\/\/\[?(.*?)\]?:\d+\/?$/.exec(url)?.[1] ?? 'localhost';
  return ['localhost', '0.0.0.0', '::'].includes(host) ? [host, 'localhost', '127.0.0.1', '::1'] : [host];
}
