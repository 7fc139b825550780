import { hash, timingSafeEqual } from 'node:crypto';
import { verdictOf } from '@conclave/sdk/internal';
import type { Session } from './hub.ts';
import type { Login, Logins } from './login/logins.ts';
import { invalidOption, Refusal } from './refusal.ts';

/** Person whom the application lets in. */
export interface DashboardUser {
  /** Author that the journal records for their changes. */
  readonly name: string;
  /** Lets this person change nothing, and see no secrets. Default: false. */
  readonly readOnly?: boolean | undefined;
}

/** Says who may use a dashboard. Either `authorize` or `token` is needed. */
export interface AccessOptions<Context> {
  /**
   * Called for each request. Returns the user, or nothing to refuse. `context` is the second argument of `fetch`, or the request
   * that Express, Fastify or Node has passed to `listener`.
   */
  readonly authorize?:
    | ((request: Request, context: Context) => DashboardUser | undefined | null | false | Promise<DashboardUser | undefined | null | false>)
    | undefined;
  /** Secret of at least 16 characters, which the link to the page carries as `#token=`, and a scraper as its bearer token. */
  readonly token?: string | undefined;
  /** Author that the journal records for those who have the token. Default: `dashboard`. */
  readonly by?: string | undefined;
  /** Lets nobody change anything, or see secrets. Default: false. */
  readonly readOnly?: boolean | undefined;
  /** Names and addresses under which browsers reach the page, besides those of loopback. Default: none. */
  readonly hosts?: readonly string[] | undefined;
}

/** `page` opens the page, `file` loads a part of it, `read` shows stored data, and `write` changes it or shows a secret. */
export type Need = 'page' | 'file' | 'read' | 'write';

interface Admission extends Session {
  /** Set for a person who has logged in, and whose own client must answer. */
  readonly login?: Login | undefined;
}

const loopback = ['localhost', '127.0.0.1', '[::1]'];

/** Decides about each request. */
export class Access<Context> {
  readonly #options: AccessOptions<Context>;
  readonly #hosts: ReadonlySet<string>;
  readonly #logins: Logins | undefined;

  constructor(options: AccessOptions<Context>, logins: Logins | undefined) {
    const { authorize, token, by, readOnly, hosts = [] } = options;
    if (logins === undefined && (authorize === undefined) === (token === undefined))
      throw invalidOption(
        'a dashboard needs either authorize, which returns the user of a request, or a token. Is its environment variable set?',
      );
    if (authorize !== undefined && typeof authorize !== 'function') throw invalidOption('authorize must be a function');
    if (token !== undefined && !(typeof token === 'string' && /^[!-~]{16,}$/.test(token)))
      throw invalidOption('token must have at least 16 characters of ASCII and no spaces, as crypto.randomUUID() returns');
    if (by !== undefined && (typeof by !== 'string' || by === '')) throw invalidOption('by must be a name');
    if (readOnly !== undefined && typeof readOnly !== 'boolean') throw invalidOption('readOnly must be true or false');
    if (!Array.isArray(hosts) || hosts.some((host) => typeof host !== 'string' || hostNameOf(host) === undefined))
      throw invalidOption("hosts must be a list of host names without wildcards, such as ['ops.example.com']");
    this.#options = options;
    this.#logins = logins;
    this.#hosts = new Set([...loopback, ...hosts.map((host) => hostNameOf(host) ?? '')]);
  }

  /** @param isScrape - set for a metrics request. With logins enabled, the token grants access to nothing else. @throws Refusal */
  async admit(
    request: Request,
    context: Context,
    { need, isScrape }: { readonly need: Need; readonly isScrape: boolean },
  ): Promise<Admission> {
    this.#assertOwnSite(request, need);
    const { token } = this.#options;
    let user: DashboardUser;
    let login: Login | undefined;
    if (this.#logins === undefined) user = token === undefined ? await this.#authorize(request, context) : this.#byToken(request, need);
    // The page has the form of the login, and no data.
    else if (need === 'page' || need === 'file') user = { name: '', readOnly: true };
    else if (isScrape && token !== undefined && !request.headers.has('x-conclave-session')) user = this.#byToken(request, need);
    else {
      login = this.#logins.of(request);
      user = { name: login.name, readOnly: !login.account.mayWrite };
    }
    const readOnly = this.#options.readOnly === true || Boolean(user.readOnly);
    if (readOnly && need === 'write')
      throw new Refusal(403, 'read-only', 'this dashboard is read-only for you: it changes nothing and shows no secrets');
    return { name: user.name, readOnly, login };
  }

  /** Admits a request to log in or out. @throws Refusal */
  admitLogin(request: Request): void {
    this.#assertOwnSite(request, 'write');
    const origin = request.headers.get('origin');
    if (origin !== null && !origin.startsWith('https:') && !loopback.includes(hostNameOf(origin) ?? ''))
      throw new Refusal(403, 'needs-tls', 'the page came without TLS, so the network can read a password: open it with https://');
  }

  /**
   * Returns the cookie with which a browser can load the page again without the token in its address. Browsers send cookies to
   * all ports of a host, so this one gives no access to data: for that, the page sends the token itself.
   */
  cookieFor(request: Request): string | undefined {
    const { token } = this.#options;
    return token && `${this.#cookieName(request)}=${digestOf(token).toString('hex')}; HttpOnly; SameSite=Lax`;
  }

  /**
   * Returns whether the URL has the right token, encoded or raw; undefined if it has not. The page stores only a right token, so that an
   * old link cannot lock out the open tabs.
   */
  tokenInLink({ url }: Request): 'encoded' | 'raw' | undefined {
    const { token } = this.#options;
    if (token === undefined) return undefined;
    if (matches(new URL(url).searchParams.get('token'), token)) return 'encoded';
    return matches(/[?&]token=(.*)/.exec(url)?.[1], token) ? 'raw' : undefined;
  }

  #cookieName(request: Request): string {
    return `conclave-${digestOf(hostOf(request) + new URL(request.url).pathname).toString('hex', 0, 4)}`;
  }

  #assertOwnSite(request: Request, need: Need): void {
    const { headers } = request;
    const host = hostOf(request);
    // Another site can point its own name at this address, and would then count as the same origin.
    if (!this.#hosts.has(hostNameOf(host) ?? ''))
      throw new Refusal(
        403,
        'unknown-host',
        `the host ${JSON.stringify(host)} is not among the allowed hosts of this dashboard: add it to them`,
      );
    const origin = headers.get('origin');
    const site = headers.get('sec-fetch-site');
    const isLink = need === 'page' && headers.get('sec-fetch-dest') === 'document';
    const isOwnSite = site === null || site === 'same-origin' || site === 'none' || isLink;
    const originHost = origin !== null && URL.canParse(origin) ? new URL(origin).host : '';
    // The origin may differ from the host, because a proxy may have rewritten the host. `Sec-Fetch-Site` then tells this page from one at
    // another port. Without TLS, browsers omit that header. Files still load then, so that the page can show why it is refused.
    const mayDiffer = site === 'same-origin' || (need === 'file' && hostNameOf(originHost) === host);
    const isOwnOrigin = origin === null || originHost === host || (mayDiffer && this.#hosts.has(hostNameOf(originHost) ?? ''));
    if (!isOwnSite || !isOwnOrigin)
      throw new Refusal(
        403,
        'cross-site',
        'the request comes from another site. Behind a proxy, pass on the Host header with its port ($http_host in nginx), and allow that host',
      );
  }

  async #authorize(request: Request, context: Context): Promise<DashboardUser> {
    const user = (await verdictOf(await this.#options.authorize?.(request, context), () => [])) as DashboardUser | undefined;
    if (!user)
      throw new Refusal(401, 'unauthorized', 'you may not use this dashboard: sign in to the application, then load the page again');
    if (typeof user.name !== 'string' || user.name === '')
      throw new TypeError("authorize must return a user with a name, such as { name: 'ada' }, or undefined to refuse");
    return user;
  }

  #byToken(request: Request, need: Need): DashboardUser {
    const { token = '', by = 'dashboard' } = this.#options;
    const { headers } = request;
    const isStatic = need === 'page' || need === 'file';
    const cookies = (headers.get('cookie') ?? '').split(/; */).map((cookie) => cookie.split('='));
    const isAdmitted =
      matches(headers.get('x-conclave-token'), token) ||
      matches(/^Bearer +(.*)/i.exec(headers.get('authorization') ?? '')?.[1], token) ||
      (need === 'page' && this.tokenInLink(request) !== undefined) ||
      (isStatic && cookies.some(([name, value]) => name === this.#cookieName(request) && matches(value, digestOf(token).toString('hex'))));
    if (!isAdmitted)
      throw new Refusal(
        401,
        'unauthorized',
        'the token is missing or out of date: open the link that was printed when the dashboard started',
      );
    return { name: by };
  }
}

function hostOf({ headers, url }: Request): string {
  return (headers.get('host') ?? new URL(url).host).toLowerCase();
}

/** Returns a host, an address or an origin without its port. */
function hostNameOf(host: string): string | undefined {
  const bare = host.replace(/^https?:\/\/|\/$/g, '');
  const url = `http://${/^[\da-f]*:[\da-f]*:[\da-f:.]*$/i.test(bare) ? `[${bare}]` : bare}`;
  return /[*/@?#\\]/.test(bare) || !URL.canParse(url) ? undefined : new URL(url).hostname;
}

function matches(given: string | null | undefined, wanted: string): boolean {
  return timingSafeEqual(digestOf(given ?? ''), digestOf(wanted));
}

function digestOf(text: string): Buffer {
  return hash('sha256', text, 'buffer');
}
