/**
 * Follows the HTTP and gRPC requests that the function of `call` makes. Its error tells only of the last one, which may have come after
 * an order was placed, or after a redirect.
 */

import { AsyncLocalStorage } from 'node:async_hooks';
import { subscribe } from 'node:diagnostics_channel';
import { promises as dns } from 'node:dns';
import type { ClientRequest } from 'node:http';
import type { ClientHttp2Stream } from 'node:http2';
import { isIP } from 'node:net';
import { hostOf, type Place, placeOf } from './address.ts';
import { type ConnectFailure, connectFailuresIn } from './outcome.ts';

/** Returns whether a request was sent, or is about to be. One that still waits for the unreachable instance counts as unsent. */
type MayBeSent = (instance: Place) => boolean;

interface Noted {
  readonly request: object;
  readonly mayBeSent: MayBeSent;
}

type UndiciRequest = { readonly origin: unknown };

/** Error code REFUSED_STREAM of HTTP/2. */
const refusedStreamCode = 7;

const current = new AsyncLocalStorage<Attempt>();
/** Fates of the HTTP requests of this process. They become known in the context of a connection, which many callers share. */
const fates = new WeakMap<object, 'sent' | 'unsent'>();
/** Hosts that failed requests were meant for, by their errors. These have only the IP address of a name. */
const hostsOfErrors = new WeakMap<object, string>();
/** HTTP requests that have failed, by their errors. */
const requestsOfErrors = new WeakMap<object, WeakSet<object>>();
let isSubscribed = false;

/** One run of the function of `call`. */
export class Attempt {
  #requests: Noted[] | undefined = [];
  /** Attempt whose function has made this call. */
  #outer = current.getStore();

  run<Result>(fn: () => Result): Result {
    if (!isSubscribed) subscribeToRequests();
    return current.run(this, fn);
  }

  note(request: Noted): void {
    this.#requests?.push(request);
    this.#outer?.note(request);
  }

  /** Frees the requests. Timers and connections that the function has created keep the attempt as their context. */
  end(): void {
    this.#requests = undefined;
    this.#outer = undefined;
  }

  /** Returns whether the error is a failed connection to the instance at `address`, and no request was sent. */
  async isRepeatable(error: unknown, address: string): Promise<boolean> {
    const failures = connectFailuresIn(error, hostsOfErrors);
    if (failures.length === 0) return false;
    const instance = placeOf(address);
    for (const failure of failures) if (!(await isAt(failure, instance))) return false;
    const requests = this.#requests;
    // A limiter may have made the request in the context of another caller, so what came before it is unknown.
    if (requests === undefined || failedRequestsIn(error).some((failed) => !requests.some(({ request }) => failed.has(request))))
      return false;
    return !requests.some(({ mayBeSent }) => mayBeSent(instance));
  }
}

function subscribeToRequests(): void {
  isSubscribed = true;
  const note = (request: object, mayBeSent: MayBeSent): void => current.getStore()?.note({ request, mayBeSent });
  const noteError = (request: object, error: unknown, host: string): void => {
    hostsOfErrors.set(Object(error), host);
    requestsOfErrors.getOrInsertComputed(Object(error), () => new WeakSet()).add(request);
  };

  on<{ request: UndiciRequest }>('undici:request:create', ({ request }) =>
    note(request, (instance) => (fates.has(request) ? fates.get(request) === 'sent' : !isOrigin(String(request.origin), instance))),
  );
  on<{ request: UndiciRequest }>('undici:client:sendHeaders', ({ request }) => fates.set(request, 'sent'));
  on<{ request: UndiciRequest; error: unknown }>('undici:request:error', ({ request, error }) => {
    if (!fates.has(request)) fates.set(request, 'unsent');
    noteError(request, error, placeOf(String(request.origin)).host);
  });

  on<{ request: ClientRequest }>('http.client.request.created', ({ request }) =>
    note(request, (instance) => !fates.has(request) && !(request.socket?.connecting && isOrigin(originOf(request), instance))),
  );
  on<{ request: ClientRequest; error: unknown }>('http.client.request.error', ({ request, error }) => {
    if (connectFailuresIn(error, hostsOfErrors).length > 0) fates.set(request, 'unsent');
    noteError(request, error, hostOf(request.host));
  });

  // A server that is shutting down refuses streams without processing them (RFC 9113, 8.7).
  on<{ stream: ClientHttp2Stream }>('http2.client.stream.created', ({ stream }) =>
    note(stream, () => !(stream.pending && stream.destroyed) && stream.rstCode !== refusedStreamCode),
  );
}

/** Returns the HTTP requests that have failed with an error or with its cause, where `fetch` and axios report it. */
function failedRequestsIn(error: unknown): readonly WeakSet<object>[] {
  const { cause } = Object(error);
  return [error, cause, Object(cause).cause].flatMap((one) => requestsOfErrors.get(one) ?? []);
}

function on<Message>(channel: string, listener: (message: Message) => void): void {
  subscribe(channel, (message) => listener(message as Message));
}

function originOf(request: ClientRequest): string {
  return `${request.protocol}//${request.getHeader('host')}`;
}

function isOrigin(origin: string, instance: Place): boolean {
  const { host, port } = placeOf(origin);
  return host === instance.host && port === (instance.port ?? port);
}

/** Returns false if anything that is known of a failed connection points to another server. */
async function isAt({ host, ip, port }: ConnectFailure, instance: Place): Promise<boolean> {
  if (port !== undefined && port !== (instance.port ?? port)) return false;
  if (ip === instance.host || host === instance.host || (host ?? ip) === undefined) return true;
  // A client with a DNS cache of its own sends its request to the IP address.
  if (host !== undefined && isIP(host) === 0) return false;
  // The name of an instance that has stopped may be gone too. A request for an IP address may then have been meant for any server.
  const found = await dns.lookup(instance.host, { all: true }).catch(() => undefined);
  return found?.some(({ address }) => address === (ip ?? host)) ?? host === undefined;
}
