import { isIP } from 'node:net';
import type { HttpRequest } from '@conclave/wire';
import type { MemberSettings } from '../settings.ts';
import { type Answer, plain } from './answer.ts';

/**
 * Keeps web pages from using a member through their visitors' browsers: by a cross-site request (CVE-2018-1098), or by pointing
 * their own name at its address (DNS rebinding, CVE-2018-1099). Browsers send `Origin` with every POST and WebSocket handshake,
 * so checking it protects the gateway from both, and leaves other clients alone.
 */
export class BrowserGuard {
  readonly #origins: ReadonlySet<string>;
  readonly #hosts: ReadonlySet<string>;

  constructor({ cors, hostWhitelist }: Pick<MemberSettings, 'cors' | 'hostWhitelist'>) {
    this.#origins = new Set(cors.map((origin) => (URL.canParse(origin) ? originOf(new URL(origin)) : origin)));
    this.#hosts = new Set(hostWhitelist.filter((host) => host !== '').map(hostnameOf));
  }

  /** Refuses a host outside `--host-whitelist`. With TLS, the client has checked the name against the certificate. */
  hostRefusal({ headers, socket }: HttpRequest): Answer | undefined {
    const host = hostnameOf(headers.host ?? '');
    if ('encrypted' in socket || this.#hosts.size === 0 || this.#hosts.has('*') || this.#hosts.has(host)) return undefined;
    return plain(421, `the Host header was unrecognized: add ${JSON.stringify(host)} to --host-whitelist, or use TLS\n`);
  }

  /** Refuses an origin outside `--cors`. */
  originRefusal(request: HttpRequest): Answer | undefined {
    const { origin } = request.headers;
    if (origin === undefined || this.#origins.has('*') || this.#origins.has(origin) || this.#isOwnOrigin(request)) return undefined;
    return plain(403, `requests from the origin ${JSON.stringify(origin)} are not allowed: add it to --cors\n`);
  }

  corsHeaders({ headers: { origin } }: HttpRequest): Readonly<Record<string, string>> {
    const allowed = this.#origins.has('*') ? '*' : origin;
    const vary = allowed === '*' || this.#origins.size === 0 ? {} : { vary: 'Origin' };
    if (allowed === undefined || !this.#origins.has(allowed)) return vary;
    return {
      ...vary,
      'access-control-allow-origin': allowed,
      'access-control-allow-methods': 'POST, GET, OPTIONS, PUT, DELETE',
      'access-control-allow-headers': 'accept, content-type, authorization',
    };
  }

  /** Accepts the member's own URL, which some WebSocket libraries send, unless a stranger could own the name in it. */
  #isOwnOrigin({ headers: { origin, host = '' }, socket }: HttpRequest): boolean {
    if ('encrypted' in socket) return origin === `https://${host}`;
    const name = hostnameOf(host);
    return origin === `http://${host}` && (name === 'localhost' || isIP(name) !== 0 || this.#hosts.has(name));
  }
}

/** Returns the origin as browsers write it. `URL.origin` is "null" for schemes such as those of browser extensions. */
function originOf({ protocol, host }: URL): string {
  return `${protocol}//${host}`;
}

/** Removes the port, and the brackets of an IPv6 address. */
function hostnameOf(host: string): string {
  const name = isIP(host) === 0 ? host.replace(/:\d*$/, '').replace(/^\[(.*)\]$/, '$1') : host;
  return name.toLowerCase();
}
