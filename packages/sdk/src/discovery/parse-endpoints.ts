import { invalidArgument } from '../errors/conclave-error.ts';

/** The result of {@link parseEndpoints}. */
export interface Endpoints {
  /** Addresses for the transport. */
  readonly addresses: readonly string[];
  /** Whether to use TLS; undefined if no endpoint has a scheme. */
  readonly isSecure: boolean | undefined;
}

/**
 * Parses the `endpoints` option: `host:port`, `http://host:port`, `https://host:port`, `[v6]:port`, `unix:/path` or
 * `unix:///path`, as one string, a list, or separated by commas. The default port is 2379.
 *
 * @param hasOwnNames - the transport may define other forms of addresses. Text without a scheme that matches none of the above
 * is passed on as it is.
 */
export function parseEndpoints(endpoints: string | readonly string[], hasOwnNames = true): Endpoints {
  const parts = typeof endpoints === 'string' ? endpoints.split(',') : endpoints;
  if (!Array.isArray(parts) || parts.some((part) => typeof part !== 'string')) {
    const given = Array.isArray(parts) ? parts.find((part) => typeof part !== 'string') : parts;
    throw invalidArgument(`endpoints must be a string or a list of strings, not ${given === null ? 'null' : typeof given}`);
  }
  for (const part of parts) assertUnquoted(part);
  // Checked first, because the other errors quote a part of the list, which may be half of a password that contains a comma.
  if (parts.some((part) => part.includes('@') && !part.trim().startsWith('unix:'))) {
    throw invalidArgument(
      'endpoints must not contain a user: use the option credentials, or one URL such as etcd://user:password@host:2379',
    );
  }
  const parsed = parts.map((part) => parseEndpoint(part.trim(), hasOwnNames));
  if (parsed.length === 0) throw invalidArgument('endpoints is empty: at least one is needed');
  const secure = parsed.find(({ isSecure }) => isSecure === true);
  const plain = parsed.find(({ isSecure }) => isSecure === false);
  if (secure !== undefined && plain !== undefined) {
    throw invalidArgument(`${secure.text} uses TLS and ${plain.text} does not: all endpoints of a client must agree`);
  }
  const addresses = [...new Set(parsed.map(({ address }) => address))];
  return { addresses, isSecure: (secure ?? plain)?.isSecure };
}

/** Refuses an address that still has the quotes of the file that it came from. Does not show it, as it may contain a password. */
function assertUnquoted(address: string): void {
  if (!/^\s*["'`‘“]/.test(address)) return;
  throw invalidArgument(
    "the address of the store begins with a quotation mark: remove the quotes, which Docker's --env-file keeps in the value",
  );
}

const defaultPort = 2379;
const portMax = 65_535;
const forms = 'host:port, http://host:port, https://host:port, [v6]:port or unix:/path';

interface Endpoint {
  readonly text: string;
  readonly address: string;
  readonly isSecure: boolean | undefined;
}

function parseEndpoint(text: string, hasOwnNames: boolean): Endpoint {
  if (text === '') throw invalidArgument('an endpoint is empty');
  if (/^unix:/.test(text)) return { text, address: text.replace(/^unix:\/\//, 'unix:'), isSecure: false };
  const [, scheme, rest = ''] = /^(?:([a-z][\w+.-]*):\/\/)?(.*)$/i.exec(text) ?? [];
  const isSecure = scheme === undefined ? undefined : isSecureScheme(scheme, text, rest);
  const bare = rest.replace(/\/$/, '');
  const [, host, port] = /^(\[[\da-f:.]+(?:%\w+)?\]|[^:[\]/?#\s]+)(?::(\d+))?$/i.exec(bare) ?? [];
  if (host === undefined || Number(port) > portMax) {
    if (hasOwnNames && scheme === undefined) return { text, address: bare, isSecure };
    throw invalidArgument(`the endpoint ${text} ${faultOf(bare)}: write ${forms}`);
  }
  const isName = hasOwnNames && scheme === undefined && !looksLikeHost(host);
  return { text, address: port === undefined && !isName ? `${host}:${defaultPort}` : bare, isSecure };
}

function isSecureScheme(scheme: string, text: string, rest: string): boolean {
  const name = scheme.toLowerCase();
  if (name === 'http' || name === 'https') return name === 'https';
  // gRPC targets may have an empty authority: dns:///host:port.
  const address = rest.split('/').find((part) => part !== '') ?? 'host:port';
  const hint = name === 'etcd' ? `connect('${text}'), without endpoints` : `${address}, or with https:// for TLS`;
  throw invalidArgument(`the endpoint ${text} begins with ${scheme}://, which endpoints do not support: write ${hint}`);
}

function faultOf(bare: string): string {
  if (bare === '') return 'has no host';
  if (/[/?#]/.test(bare)) return 'has a path, which etcd does not use';
  if (/^[\da-f]*:[\da-f:.]*$/i.test(bare) && bare.split(':').length > 2) return 'is an IPv6 address without brackets';
  return 'is not an address';
}

function looksLikeHost(name: string): boolean {
  return name.startsWith('[') || name === 'localhost' || name.includes('.');
}
