import type { ConnectOptions } from '@conclave/sdk';
import type { CommonInput } from './common-input.ts';
import { Failure } from './failure.ts';
import { shellWord } from './output/text.ts';
import { parseDuration } from './values.ts';

/** Way to the store. Options win over the URL, the URL over the secret file, and all over the variables of `etcdctl`. */
export interface Connection {
  /** Hosts for messages, without a password. */
  readonly address: string;
  /** First argument of `connect`. Undefined if the members are found through DNS. */
  readonly where: string | undefined;
  readonly options: ConnectOptions & { readonly namespace?: string };
  readonly user: string | undefined;
  /** Undefined if it must come from `--password-file` or a prompt. */
  readonly password: string | undefined;
  /** Gives the CAs and the login, where `options` and `user` leave them open. */
  readonly secretFile: string | undefined;
  /** Set if the namespace comes from a URL and has a percent-encoded character. */
  readonly isNamespaceEncoded?: true;
}

/** Returns whether an option or a variable names the store. */
export function namesStore(input: CommonInput, env: NodeJS.ProcessEnv): boolean {
  const variables = ['CONCLAVE_URL', 'CONCLAVE_SECRET_FILE', 'ETCDCTL_ENDPOINTS', 'ETCDCTL_DISCOVERY_SRV'];
  return Boolean(input.url || input.endpoints || input.secretFile) || variables.some((name) => env[name]);
}

export function connectionOf(input: CommonInput, env: NodeJS.ProcessEnv): Connection {
  const variable = (name: string): string | undefined => env[`ETCDCTL_${name}`] || undefined;
  if (input.url !== undefined && input.endpoints !== undefined)
    throw new Failure('usage', '--url and --endpoints mean the same: pass one of them');
  // An empty namespace would replace that of the URL, and so mean the whole store.
  const [empty] = givenIn(input).find(([, value]) => value.trim() === '') ?? [];
  if (empty !== undefined) throw new Failure('usage', `${empty} is empty: is a variable unset?`);
  const named = input.url ?? withTlsOf(env['CONCLAVE_URL'], input.endpoints) ?? (env['CONCLAVE_URL'] || variable('ENDPOINTS'));
  if (named?.trim() === '') throw new Failure('usage', 'the address of the store is empty: is a variable unset?');
  const srv = named === undefined ? variable('DISCOVERY_SRV') : undefined;
  const given = named?.trim() ?? '127.0.0.1:2379';
  const url = partsOf(given);

  const isPlain = /^(http:|unix:)/i.test(given) || url?.parameters.get('tls') === 'false';
  if (isPlain && input.secretFile !== undefined)
    throw new Failure('usage', '--secret-file needs TLS, but the address of the store is without it: write the address as host:port');
  const secretFile = input.secretFile ?? (isPlain ? undefined : env['CONCLAVE_SECRET_FILE'] || undefined);
  const file = (option: string | undefined, parameter: string, name: string): string | undefined =>
    option ?? url?.take(parameter) ?? (isPlain ? undefined : variable(name));
  const pin = input.cacert === undefined ? url?.take('pin') : undefined;
  const tls = {
    ca: (pin ?? secretFile) === undefined ? file(input.cacert, 'ca', 'CACERT') : (input.cacert ?? url?.take('ca')),
    pin,
    cert: file(input.cert, 'cert', 'CERT'),
    key: file(input.key, 'key', 'KEY'),
    servername: url?.take('servername'),
  };
  const isSecure =
    [...Object.values(tls), secretFile].some((value) => value !== undefined) || (!isPlain && variable('INSECURE_TRANSPORT') === 'false');

  const loginVariable = (name: string): string | undefined => (secretFile === undefined ? variable(name) : undefined);
  const [user, inline] = input.user === undefined ? (url?.login ?? splitLogin(loginVariable('USER'))) : splitLogin(input.user);
  const token = user === undefined ? loginVariable('AUTH_JWT_TOKEN') : undefined;
  const namespace = input.namespace?.replace(/[\p{L}\p{N}]$/u, '$&/') ?? url?.namespace;
  const options: Connection['options'] = {
    deadlineMs: timeoutOf(input.timeout, url?.take('deadlineMs'), env),
    ...(isSecure && { tls }),
    ...(namespace && { namespace }),
    ...(token !== undefined && { credentials: { token } }),
    ...(srv !== undefined && { discovery: { srv, name: variable('DISCOVERY_SRV_NAME') } }),
  };
  // The SDK checks the parameters that are left.
  const rest = [...(url?.parameters ?? [])].filter(([name]) => !/^(ca|pin|cert|key|servername|deadlineMs)$/.test(name));
  const where = url === undefined ? given : `etcd://${url.hosts}?${rest.map((pair) => pair.join('=')).join('&')}`;
  return {
    address: srv ?? url?.hosts ?? given.slice(given.lastIndexOf('@') + 1),
    where: srv === undefined ? where : undefined,
    options,
    user,
    password: input.passwordFile === undefined ? (inline ?? (env['CONCLAVE_PASSWORD'] || variable('PASSWORD'))) : undefined,
    secretFile,
    ...(input.namespace === undefined && /^etcd:\/\/[^/?]*\/[^?]*%/i.test(given) && { isNamespaceEncoded: true }),
  };
}

/** Gives plain addresses the TLS and the login of a URL that names the same members, as in a command that the dashboard offers. */
function withTlsOf(url = '', endpoints: string | undefined): string | undefined {
  const [, login = '', hosts, query = ''] = /^etcd:\/\/([^/?#@]*@)?([^/?#@]*)[^?]*(\?.*)?$/i.exec(url) ?? [];
  const isSecure = hosts === undefined ? /^https:/i.test(url) : /[?&](ca=|pin=|cert=|servername=|tls=true)/.test(query);
  const withPort = (host: string): string => host.replace(/^https:\/\/|\/$/gi, '').replace(/(?<!:\d+)$/, ':2379');
  const known = (hosts ?? url).split(',').map(withPort);
  if (!isSecure || endpoints?.split(',').every((address) => known.includes(address)) !== true) return endpoints;
  return hosts === undefined ? endpoints.replace(/[^,]+/g, 'https://$&') : `etcd://${login}${endpoints}${query}`;
}

/** Adds the given connection options, without passwords, to each command in a text, so that a copy of it reaches the same store. */
export function withConnection(text: string, input: CommonInput): string {
  const withoutPassword = (url: string | undefined): string | undefined =>
    url?.replace(/^(\s*\w+:\/\/)?(.*)@/s, (_, scheme = '', login) => `${scheme}${splitLogin(login)[0]}@`);
  const safe = { ...input, url: withoutPassword(input.url), endpoints: withoutPassword(input.endpoints), user: splitLogin(input.user)[0] };
  const start = ['conclave', ...givenIn(safe).flat().map(shellWord)].join(' ');
  // The first alternative skips a quoted name.
  return text.replace(/ '[^']*'(?:\\''[^']*')*|(?<=^|[ "])conclave(?= (?!dev|certs|secret|serve)[a-z])/g, (found) =>
    found === 'conclave' ? start : found,
  );
}

/** Returns the options that choose the store and the login, with their values. */
function givenIn(
  input: { readonly [Name in keyof CommonInput]?: CommonInput[Name] | undefined },
): (readonly [option: string, value: string])[] {
  const { url, endpoints, namespace, secretFile, user, passwordFile, cacert, cert, key } = input;
  const all = Object.entries({
    url,
    endpoints,
    namespace,
    'secret-file': secretFile,
    user,
    'password-file': passwordFile,
    cacert,
    cert,
    key,
  });
  return all.flatMap(([name, value]) => (value === undefined ? [] : [[`--${name}`, value] as const]));
}

type Login = readonly [user?: string | undefined, password?: string | undefined];

interface UrlParts {
  readonly login: Login | undefined;
  readonly hosts: string;
  readonly namespace: string | undefined;
  readonly parameters: ReadonlyMap<string, string>;
  /** Returns a parameter, decoded. */
  take(name: string): string | undefined;
}

/** Takes a connection URL apart, so that options can replace its parts and the password can come from elsewhere. */
function partsOf(url: string): UrlParts | undefined {
  if (!/^etcd:\/\//i.test(url)) return undefined;
  const malformed = new Failure(
    'usage',
    'the URL is malformed: in its user, password and namespace, write / ? # @ % as %2F %3F %23 %40 %25',
  );
  const [, login, hosts, path = '', query = ''] = /^etcd:\/\/(?:([^/?#@]*)@)?([^/?#@]*)(?:\/([^?#@]*))?(?:\?([^#@]*))?$/i.exec(url) ?? [];
  if (hosts === undefined) throw malformed;
  const decoded = (text: string | undefined): string | undefined => {
    try {
      return text && decodeURIComponent(text);
    } catch {
      throw malformed;
    }
  };
  const parameters = new Map(
    query.split('&').flatMap((pair) => (pair === '' ? [] : [[pair.split('=', 1)[0] ?? '', pair.replace(/^[^=]*=?/, '')] as const])),
  );
  const [user, password] = splitLogin(login);
  return {
    login: login === undefined ? undefined : [decoded(user), decoded(password)],
    hosts,
    namespace: path === '' ? undefined : decoded(path)?.replace(/\/?$/, '/'),
    parameters,
    take: (name) => decoded(parameters.get(name)),
  };
}

function splitLogin(text: string | undefined): Login {
  const colon = text?.indexOf(':') ?? -1;
  return colon < 0 ? [text] : [text?.slice(0, colon), text?.slice(colon + 1)];
}

/** The client has one deadline for connecting and for requests, so the longer of etcdctl's two timeouts counts. */
function timeoutOf(option: string | undefined, ofUrl: string | undefined, env: NodeJS.ProcessEnv): number {
  const read = (source: string, text: string): number => {
    try {
      const ms = parseDuration(text);
      if (ms < 1 || ms > 86_400_000) throw new Error('it must be between 1ms and 1d');
      return ms;
    } catch (error) {
      throw new Failure('usage', `${source}: ${(error as Error).message}`);
    }
  };
  if (option !== undefined) return read('--timeout', option);
  if (ofUrl !== undefined) return read('the parameter deadlineMs of the URL', `${ofUrl}ms`);
  const given = ['ETCDCTL_COMMAND_TIMEOUT', 'ETCDCTL_DIAL_TIMEOUT'].flatMap((name) => (env[name] ? [read(name, env[name])] : []));
  return given.length === 0 ? 5_000 : Math.max(...given);
}
