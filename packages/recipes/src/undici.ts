import type { Dispatcher } from 'undici';
import { invalidArgument } from './core/errors.ts';
import { aFunction, OptionTable, rule } from './core/options.ts';
import { hasIpHost } from './services/address.ts';
import { type Discovery, type PickOptions, pickTable } from './services/discovery.ts';

/** Request that is about to be sent to a service. */
export interface ServiceRequest {
  readonly service: string;
  readonly method: string;
  /** Path with the query. */
  readonly path: string;
  /** By name in lower case. Several values are joined with commas. */
  readonly headers: Readonly<Record<string, string | undefined>>;
}

export interface ToServicesOptions {
  /** Returns the `key` and the `select` for a request. If it throws, the request fails with that error. Default: neither. */
  readonly pick?: ((request: ServiceRequest) => PickOptions | undefined) | undefined;
}

const toServicesTable = new OptionTable<ToServicesOptions>('toServices', {
  pick: rule('a function that returns { key, select }', aFunction.accepts),
});

type Options = Dispatcher.DispatchOptions;
type Handler = Dispatcher.DispatchHandler;
type Headers = Record<string, string | string[] | undefined>;

/** End of a request that must not be retried on another instance. */
class FinalFailure {
  /** Used to judge the instance: the status of its response, or the name of an error that it did not cause. */
  readonly status: number | undefined;
  readonly name: string | undefined;
  /** Error for the caller; undefined if the response was passed on, whatever its status. */
  readonly error: Error | undefined;

  constructor(status: number | undefined, error?: Error) {
    this.status = status;
    this.name = error?.name;
    this.error = error;
  }
}

/**
 * Sends requests for some hosts to the instances of services, and passes on all others. Use it with `compose` of an undici
 * dispatcher. Pass the dispatcher to `fetch`, or to `setGlobalDispatcher` for the whole program. Follows the rules of
 * {@link Discovery#call}, with the selection and the canary of each Discovery. Responses with a status of 500 or more count as
 * failures.
 *
 * A request keeps its host name, in the header `Host` and for the check of the certificate. If an instance is registered as a URL,
 * its path precedes that of the request. A request for `https` never goes to an instance that is registered with `http://`.
 * The certificate must name the service or the address of the instance. The host name of a registered URL replaces the service's.
 *
 * @param services by host: `http://cart/…`
 * @example
 * ```ts
 * import { toServices } from '@conclave/recipes/undici';
 * import { Agent, request } from 'undici';
 *
 * const cart = await discover(client, 'cart');
 * const dispatcher = new Agent().compose(toServices({ cart }));
 * await request('http://cart/items', { dispatcher }).catch((error) => console.log(error.code)); // no-instance
 * ```
 */
export function toServices(
  services: Readonly<Record<string, Discovery>>,
  settings: ToServicesOptions = {},
): Dispatcher.DispatcherComposeInterceptor {
  if (services === undefined || services === null) throw invalidArgument('toServices needs the services by their hosts, such as { cart }');
  const { pick } = toServicesTable.check(settings);
  const byHost = new Map<string, Route>();
  for (const [host, discovery] of Object.entries(services)) {
    if (typeof discovery?.call !== 'function')
      throw invalidArgument(`${host} needs a Discovery returned by discover: an await may be missing`);
    byHost.set(hostIn(host), new Route(discovery, pick));
  }
  return (dispatch) => (options, handler) => {
    const origin = new URL(String(options.origin));
    const route = byHost.get(origin.host);
    if (route === undefined) return dispatch(options, handler);
    // Callers that are built on undici 6 or 7 have other callbacks. undici 7 translates them, and undici 8 does not.
    if (typeof handler.onRequestStart !== 'function' && typeof handler.onResponseError !== 'function')
      throw invalidArgument(
        `the request for ${origin.host} and its dispatcher come from versions of undici that do not work together. toServices needs ` +
          "undici 7 or 8. With undici 8 and Node's own fetch, call setGlobalDispatcher instead of passing the option dispatcher, " +
          'or import fetch from undici',
      );
    route.send(origin, new Exchange(dispatch, options, handler));
    return true;
  };
}

/** Sends the requests for one host to the instances of its service. */
class Route {
  readonly #discovery: Discovery;
  readonly #pick: ToServicesOptions['pick'];
  /** Addresses whose certificate has only the second of their two names. */
  #renamed = new Set<string>();

  constructor(discovery: Discovery, pick: ToServicesOptions['pick']) {
    this.#discovery = discovery;
    this.#pick = pick;
  }

  send(origin: URL, exchange: Exchange): void {
    this.#call(origin, exchange).catch((ended: FinalFailure | Error) => {
      const error = ended instanceof FinalFailure ? ended.error : ended;
      if (error !== undefined) exchange.fail(error);
    });
  }

  async #call(origin: URL, exchange: Exchange): Promise<void> {
    const options = this.#pick?.(exchange.describe(this.#discovery.service)) ?? {};
    if (typeof Object(options).then === 'function') throw invalidArgument('pick must not be async: return { key, select } at once');
    const send = async ({ address }: { readonly address: string }): Promise<void> => {
      try {
        await this.#sendTo(address, origin, exchange);
      } catch (error) {
        throw error instanceof FinalFailure || exchange.isRepeatable ? error : new FinalFailure(undefined, error as Error);
      }
    };
    await this.#discovery.callExcluding(origin.protocol === 'https:' ? unfitForHttps : unfitForHttp, send, pickTable.check(options));
  }

  /** Accepts a certificate for the name of the service or for the address of the instance. A refused handshake has sent nothing. */
  async #sendTo(address: string, origin: URL, exchange: Exchange): Promise<void> {
    const url = urlOf(address, origin.protocol);
    // A URL with a host name may lead to a gateway, which needs that name.
    const names = address.includes('://') && !hasIpHost(url) ? [undefined, origin.host] : [origin.host, undefined];
    const wasRenamed = this.#renamed.has(address);
    if (wasRenamed) names.reverse();
    try {
      await exchange.attempt(url, names[0]);
    } catch (error) {
      if (!isWrongName(error)) throw error;
      const others = this.#discovery.instances.map((one) => one.address).filter((one) => one !== address && this.#renamed.has(one));
      this.#renamed = new Set(wasRenamed ? others : [...others, address]);
      if (!exchange.isRepeatable) throw error;
      await exchange.attempt(url, names[1]).catch((second: unknown) => {
        throw isWrongName(second) ? error : second;
      });
    }
  }
}

/** Request of a caller, with its attempts. */
class Exchange {
  readonly #dispatch: Dispatcher['dispatch'];
  readonly #options: Options;
  readonly #handler: Handler;
  readonly #headers: Headers;
  #controller: Dispatcher.DispatchController | undefined;

  constructor(dispatch: Dispatcher['dispatch'], options: Options, handler: Handler) {
    this.#dispatch = dispatch;
    this.#options = options;
    this.#headers = headersIn(options.headers);
    this.#handler = handler;
  }

  /** False for a stream, which is consumed by the first attempt. */
  get isRepeatable(): boolean {
    const { body } = this.#options;
    return !(typeof body === 'object' && body !== null && 'pipe' in body);
  }

  describe(service: string): ServiceRequest {
    const { method, path } = this.#options;
    const headers = Object.entries(this.#headers).map(([name, value]) => [name.toLowerCase(), value?.toString()]);
    return { service, method, path, headers: Object.fromEntries(headers) };
  }

  /** @param host - for the header `Host`, from which undici also takes the name for TLS. Undefined for the host of `url` */
  attempt(url: URL, host: string | undefined): Promise<void> {
    const handler = this.#handler;
    const hasHost = Object.entries(this.#headers).some(([name, value]) => value !== undefined && name.toLowerCase() === 'host');
    const headers = host === undefined || hasHost ? this.#headers : { ...this.#headers, host };
    const path = url.pathname.replace(/\/+$/, '') + this.#options.path;
    return new Promise((resolve, reject) => {
      let status = 0;
      this.#dispatch(
        { ...this.#options, origin: url.origin, path, headers },
        {
          onRequestStart: (...given) => handler.onRequestStart?.(...given),
          onRequestUpgrade: (...given) => {
            handler.onRequestUpgrade?.(...given);
            resolve();
          },
          onResponseStart: (...given) => {
            status = given[1];
            handler.onResponseStart?.(...given);
          },
          onResponseData: (...given) => handler.onResponseData?.(...given),
          onResponseEnd: (...given) => {
            handler.onResponseEnd?.(...given);
            if (status < 500) resolve();
            else reject(new FinalFailure(status));
          },
          onResponseError: (controller, error) => {
            this.#controller = controller;
            reject(error);
          },
        },
      );
    });
  }

  fail(error: Error): void {
    this.#handler.onResponseError?.(this.#controller as Dispatcher.DispatchController, error);
  }
}

/** Converts undici's other forms of headers to an object: a list in which names and values alternate, and an iterable of pairs. */
function headersIn(given: Options['headers']): Headers {
  if (given === undefined || given === null) return {};
  if (!(Symbol.iterator in given)) return given as Headers;
  const items = [...(given as Iterable<unknown>)];
  const flat = (Array.isArray(items[0]) ? items.flat() : items) as Headers[string][];
  const headers = new Map<string, Headers[string]>();
  for (let at = 0; at < flat.length; at += 2) {
    const name = String(flat[at]);
    const value = flat[at + 1];
    const before = headers.get(name);
    headers.set(name, before === undefined ? value : [before, value ?? []].flat());
  }
  return Object.fromEntries(headers);
}

function isWrongName(error: unknown): boolean {
  return (error as { readonly code?: unknown } | undefined)?.code === 'ERR_TLS_CERT_ALTNAME_INVALID';
}

function urlOf(address: string, protocol: string): URL {
  return new URL(address.includes('://') ? address : `${protocol}//${address}`);
}

function unfitForHttp(address: string): string | undefined {
  let url: URL;
  try {
    url = urlOf(address, 'http:');
  } catch {
    return 'has an address that is neither host:port nor a URL';
  }
  if (url.protocol !== 'http:' && url.protocol !== 'https:') return `is registered with ${url.protocol}//, not with http:// or https://`;
  return url.username + url.password + url.search === '' ? undefined : 'is registered with a user or a query, which requests cannot use';
}

function unfitForHttps(address: string): string | undefined {
  const isPlain = (): boolean => urlOf(address, 'https:').protocol === 'http:';
  return (
    unfitForHttp(address) ?? (isPlain() ? 'is registered with http://, and a request for https is never sent in clear text' : undefined)
  );
}

/** Returns the host in the form that it has in a URL. */
function hostIn(given: string): string {
  try {
    const { host, pathname } = new URL(`http://${given}`);
    if (pathname === '/') return host;
  } catch {
    // Reported below.
  }
  throw invalidArgument(`${given} is not a valid host in a URL: choose another name for the service`);
}
