import type { ConnectOptions } from './connect-options.ts';
import { invalidArgument } from './errors/conclave-error.ts';

/** Query parameters of a connection URL. */
const parameterNames = ['tls', 'ca', 'cert', 'key', 'servername', 'deadlineMs', 'pin'] as const;

type Parameters = Readonly<Partial<Record<(typeof parameterNames)[number], string>>>;

const defaultPort = 2379;
const form = 'etcd://user:password@host:2379,host:2379/namespace?tls=true';

/** Characters that files and shells add to a value unnoticed. Spaces and apostrophes count only at the ends of a part. */
const stray = /["“”\t-\r\x85\u2028\u2029\p{Cf}]|(?:^|\/)[\s'`‘’]|[\s'`‘’](?:\/|$)/u;

/** Removes white space around an address. It stays at the end of a URL's namespace, which may hold data under that name. */
export function trimAddress(text: string): string {
  return /^etcd:\/\/[^/?]*\/[^?]*$/i.test(text) ? text : text.trim();
}

/** Refuses a namespace with a character that was most likely not meant. */
export function assertNamespace(where: string | ConnectOptions | undefined, { namespace }: ConnectOptions): void {
  if (typeof namespace !== 'string') return;
  const path = typeof where === 'string' ? /^etcd:\/\/[^/?]*(\/[^?]+)/i.exec(trimAddress(where))?.[1] : undefined;
  if (!stray.test(path ?? namespace) && !/\p{Cc}/u.test(path ?? '')) return;
  const shown = JSON.stringify(namespace).replace(/(?! )[\s\p{Cf}]/gu, (one) => `\\u{${one.codePointAt(0)?.toString(16)}}`);
  throw invalidArgument(
    `the namespace ${shown} has a stray line end, quote, space or similar character, so this client would share no keys and no locks with clients ` +
      `that lack it. Remove it, after moving any keys stored there. To keep it, ${path === undefined ? 'pass the namespace as bytes, or percent-encoded in a URL' : 'percent-encode it in the URL'}`,
  );
}

/** Returns whether `text` is a connection URL rather than a list of endpoints. */
export function isConnectUrl(text: string): boolean {
  return /^etcd:\/\//i.test(text);
}

/**
 * Parses a URL such as `etcd://user:password@a:2379,b:2379/namespace?tls=true`.
 *
 * Errors quote only the names of parameters: in a malformed URL, any other part could contain the password.
 */
export function optionsOfUrl(url: string): ConnectOptions {
  const [, authority = '', path = '', query = ''] = /^etcd:\/\/([^/?#]*)([^?#]*)\??([^#]*)/i.exec(url) ?? [];
  if (url.includes('#') || /@/.test(path + query)) {
    throw invalidArgument(
      `in a connection URL, encode the characters / ? # @ : % , of user, password and namespace with encodeURIComponent`,
    );
  }
  const at = authority.lastIndexOf('@');
  const parameters = parametersOf(query);
  return {
    endpoints: authority
      .slice(at + 1)
      .split(',')
      .map((host) => endpointOf(host.trim(), isSecure(parameters))),
    ...(at >= 0 && { credentials: credentialsOf(authority.slice(0, at)) }),
    ...(path.length > 1 && { namespace: namespaceOf(path) }),
    ...tlsParameters(parameters),
    ...(parameters.deadlineMs !== undefined && { deadlineMs: Number(parameters.deadlineMs) }),
  };
}

/** Returns the endpoint with its port, and with a scheme if the URL says whether to use TLS. */
function endpointOf(host: string, secure: boolean | undefined): string {
  const [, name, port = defaultPort] = /^(\[[^\]]+\]|[^:[\]\s]+)(?::(\d+))?$/.exec(host) ?? [];
  if (name === undefined) throw invalidArgument(`a host of the connection URL is not written as host:port or [v6]:port; expected ${form}`);
  const scheme = secure === undefined ? '' : secure ? 'https://' : 'http://';
  return `${scheme}${name}:${port}`;
}

function credentialsOf(text: string): { readonly username: string; readonly password: string } {
  const colon = text.indexOf(':');
  if (colon <= 0 || /[@:]/.test(text.slice(colon + 1))) {
    throw invalidArgument(
      `the credentials of the connection URL are not written as user:password, with : and @ inside them as %3A and %40; expected ${form}`,
    );
  }
  return { username: decoded(text.slice(0, colon), 'user'), password: decoded(text.slice(colon + 1), 'password') };
}

/** Returns the key prefix, which always ends with a slash. */
function namespaceOf(path: string): string {
  const name = decoded(path.slice(1), 'namespace');
  return name.endsWith('/') ? name : `${name}/`;
}

function parametersOf(query: string): Parameters {
  const pairs = query.split('&').filter((pair) => pair !== '');
  const found: Partial<Record<(typeof parameterNames)[number], string>> = {};
  for (const pair of pairs) {
    const [name = '', ...value] = pair.split('=');
    const known = parameterNames.find((one) => one === name);
    if (known === undefined)
      throw invalidArgument(`the connection URL has an unknown parameter "${name}"; known parameters: ${parameterNames.join(', ')}`);
    if (known in found) throw invalidArgument(`the connection URL has the parameter "${name}" twice`);
    found[known] = decoded(value.join('='), name);
  }
  return found;
}

function isSecure({ tls, ca, pin, cert, key, servername }: Parameters): boolean | undefined {
  const isMeant = [ca, pin, cert, key, servername].some((value) => value !== undefined);
  if (tls === undefined) return isMeant ? true : undefined;
  if (tls !== 'true' && tls !== 'false') throw invalidArgument('the parameter "tls" of the connection URL must be true or false');
  if (tls === 'false' && isMeant) throw invalidArgument('the connection URL has tls=false, but also a parameter for TLS');
  return tls === 'true';
}

function tlsParameters({ ca, pin, cert, key, servername }: Parameters): Pick<ConnectOptions, 'tls'> {
  const tls = { ca, pin, cert, key, servername };
  return Object.values(tls).some((value) => value !== undefined) ? { tls } : {};
}

function decoded(text: string, what: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    // Does not quote the text: it may be a password.
    throw invalidArgument(`the ${what} of the connection URL has a % that does not begin an encoded character; write it as %25`);
  }
}
