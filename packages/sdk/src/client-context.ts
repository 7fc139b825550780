import { sharedByCopies } from '@conclave/wire';
import { RoleClient } from './admin/role-client.ts';
import { UserClient } from './admin/user-client.ts';
import type { Middleware } from './call/middleware.ts';
import type { RequestOptions } from './call/procedure.ts';
import type { ConnectObserver } from './connect-observer.ts';
import type { Engine } from './connection/engine.ts';
import { pendingTimers } from './counted-timers.ts';
import { invalidArgument } from './errors/conclave-error.ts';
import { fromCallEnd } from './errors/from-call-end.ts';
import { requestOptions } from './known-options.ts';
import { type KeyPrefix, type KeyRange, prefix } from './kv/key-range.ts';
import { concatBytes, isBytes } from './kv/text.ts';
import type { ShutdownHooks } from './lease/shutdown-hooks.ts';
import type { Metrics } from './metrics/metrics.ts';

const readableOptions = requestOptions('readable');

/** Names under which the recipes record this program in locks, runs of jobs, registrations and changes. */
export interface Identity {
  /** Default: the variable `OTEL_SERVICE_NAME`, else `npm_package_name`, else the name of the main script. */
  readonly application?: string | undefined;
  /**
   * Version of the application. Default: `service.version` in the variable `OTEL_RESOURCE_ATTRIBUTES`, else `npm_package_version`
   * unless `application` is given.
   */
  readonly version?: string | undefined;
  /** Default: the host name. */
  readonly host?: string | undefined;
  /** Default: the id of this process. */
  readonly pid?: number | undefined;
}

/**
 * Span of work that consists of many calls.
 *
 * @hidden
 * @example
 * ```ts
 * const span = client.context.startSpan?.('import', { rows: 2 });
 * await span?.run(() => client.put('a', '1'));
 * span?.end();
 * ```
 */
export interface WorkSpan {
  /** Calls `work` with this span as the parent of the spans that it creates. */
  run<T>(work: () => T): T;
  /** Ends the span, as failed if there is an error. */
  end(error?: unknown): void;
}

/** @hidden */
export type StartSpan = ((name: string, attributes: Readonly<Record<string, string | number>>) => WorkSpan) & {
  /**
   * Leaves the active span, for work that outlives it. `run` calls its work outside of any span. Each span of `startSpan` begins a
   * trace, with a link to the span that was left.
   */
  readonly detach?: () => { readonly run: WorkSpan['run']; readonly startSpan: StartSpan };
};

/**
 * Options and permissions of a client, for libraries that are built on it, such as the recipes.
 *
 * @hidden
 * @example
 * ```ts
 * console.log(client.context.identity, await client.context.readable());
 * ```
 */
export interface ClientContext {
  /** Option `identity` of the client. */
  readonly identity: Identity | false | undefined;
  /** User name in the option `credentials` of the client. */
  readonly username: string | undefined;
  /** Bytes before every key of this namespace; empty for the client itself. Do not change them. */
  readonly prefix: Uint8Array;
  /** Option `metrics` of the client. Errors of its methods become warnings. */
  readonly metrics: Metrics | undefined;
  /** Default timeout of a call, in milliseconds. */
  readonly deadlineMs: number;
  /** Aborted once the client has closed. */
  readonly closed: AbortSignal;
  /** Starts a span. Undefined unless the client has the middleware `spans`. */
  readonly startSpan: StartSpan | undefined;
  /**
   * Adds work that `client.drain()` waits for, until the returned function is called. `drain` calls `stop` once, and its error lists
   * `name`.
   *
   * @param cancel - for work that only waits for another process. `drain` calls it rather than wait for ever
   * @param hasTimeout - whether that wait ends by itself. `drain` then cancels it only at its own time limit
   */
  readonly addWork: (name: string, stop: () => void, cancel?: () => void, hasTimeout?: boolean) => () => void;
  /** Adds a write that `client.drain()` waits for, until the returned function is called. */
  readonly addWrite: (name: string, key?: unknown) => () => void;
  /** Functions that the disposal of the client calls. It closes the client when the promises that they return have resolved. */
  readonly disposalWaits: Set<() => Promise<void> | undefined>;
  /**
   * Whether the client has just returned from an outage, and holds back its watches until its leases are renewed. Reads that can wait
   * should do so too.
   */
  readonly isRecovering: boolean;
  /** Recent answer time of the store in milliseconds, without the stalls of this process. */
  readonly answerMs: number;
  /** Time after which an answer is overdue: a multiple of `answerMs`, from 100 ms to 10 s. */
  readonly timeoutMs: number;
  /** Whether a server has accepted a connection of the client, even if the handshake is still under way. */
  readonly isAccepted: boolean;
  /**
   * Time that the nearest server took to accept a connection in milliseconds, without the stalls of this process. Undefined until one is
   * ready.
   */
  readonly connectMs: number | undefined;
  /** Returns the latest error that the client has retried, unless it is older than `since` on the monotonic clock. */
  readonly failureSince: (since: number) => Error | undefined;
  /** Lets watches resume together with the renewals after an outage, until the returned function is called. */
  readonly watchLock: () => () => void;
  /** Number of timers with which all clients keep this process alive. */
  readonly pendingTimers: number;
  /** Returns the keys of this namespace that the roles of the user may read, or undefined if the client has no user name. */
  readable(options?: RequestOptions): Promise<readonly KeyRange[] | undefined>;
}

/** Parts of `connect` that the context needs. */
export interface ContextOptions {
  readonly observer: ConnectObserver;
  readonly identity: Identity | false | undefined;
}

/** Functions that start spans, by the middleware that `spans` has returned. */
export const spanStarters: WeakMap<Middleware, StartSpan> = sharedByCopies('span-starters', new WeakMap());

const nameCharactersMax = 255;

export function assertIdentity(identity: Identity | false | undefined): void {
  if (identity === undefined || identity === false) return;
  if (typeof identity !== 'object' || identity === null)
    throw invalidArgument("identity must be false, or an object such as { application: 'cart' }");
  for (const name of ['application', 'version', 'host'] as const) {
    const text = identity[name];
    if (text !== undefined && !(typeof text === 'string' && text !== '' && text.length <= nameCharactersMax))
      throw invalidArgument(`identity.${name} must be text of 1 to ${nameCharactersMax} characters`);
  }
  if (identity.pid !== undefined && !Number.isSafeInteger(identity.pid)) throw invalidArgument('identity.pid must be an integer');
}

/** Parts of a client that the context needs. */
interface ContextSource extends Pick<ClientContext, 'addWrite' | 'disposalWaits'> {
  readonly engine: Engine;
  readonly work: ShutdownHooks;
}

export function contextOf(
  { engine, work, addWrite, disposalWaits }: ContextSource,
  { identity, observer }: ContextOptions,
  namespace: KeyPrefix,
): ClientContext {
  return {
    identity,
    get username() {
      return engine.username;
    },
    get closed() {
      return engine.closed;
    },
    get isRecovering() {
      return engine.balancer.reconnect.isHoldingBack;
    },
    get answerMs() {
      return engine.balancer.adaptiveTimeout.answerMs;
    },
    get timeoutMs() {
      return engine.balancer.adaptiveTimeout.timeoutMs;
    },
    get isAccepted() {
      return observer.isAccepted;
    },
    get connectMs() {
      return observer.connectMs;
    },
    get pendingTimers() {
      return pendingTimers();
    },
    failureSince: (since) =>
      engine.lastFailure && engine.lastFailure.at >= since ? fromCallEnd(engine.lastFailure.end, false) : undefined,
    watchLock: () => engine.balancer.reconnect.watchLock(),
    prefix: namespace.bytes,
    deadlineMs: engine.deadlineMs,
    metrics: engine.meter?.metrics,
    startSpan: engine.middleware?.map((one) => spanStarters.get(one)).find((start) => start !== undefined),
    addWork: (name, stop, cancel, hasTimeout) => work.add(stop, name, cancel, hasTimeout),
    addWrite,
    disposalWaits,
    async readable(options) {
      readableOptions.check(options);
      const { username } = engine;
      if (username === undefined) return undefined;
      const { roles } = await new UserClient(engine).get(username, options);
      if (roles.includes('root')) return [prefix('')];
      const granted = await Promise.all(roles.map((role) => new RoleClient(engine).get(role, options)));
      return granted
        .flatMap(({ permissions }) => permissions)
        .flatMap(({ type, target }) => (type === 'write' ? [] : within(namespace, toRange(target as Uint8Array | KeyRange))));
    },
  };
}

function toRange(target: Uint8Array | KeyRange): KeyRange {
  return isBytes(target) ? { kind: 'range', start: target, end: concatBytes(target, new Uint8Array(1)) } : target;
}

/** Returns the part of a range of the store that lies in a namespace, without the prefix. */
function within(namespace: KeyPrefix, { start, end }: KeyRange): KeyRange[] {
  const isBefore = Buffer.compare(start, namespace.bytes) <= 0;
  const isInside = namespace.covers(start);
  if (!(isBefore || isInside) || (end !== undefined && Buffer.compare(end, namespace.bytes) <= 0)) return [];
  const strip = (key: Uint8Array): Uint8Array => key.subarray(namespace.bytes.length);
  return [{ kind: 'range', start: isInside ? strip(start) : new Uint8Array(), end: end && namespace.covers(end) ? strip(end) : undefined }];
}
