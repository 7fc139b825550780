import type { Runtime } from '@conclave/wire';
import { numberOrType } from '@conclave/wire';
import { AuthClient } from './admin/auth-client.ts';
import { ClusterClient } from './admin/cluster-client.ts';
import { MaintenanceClient } from './admin/maintenance-client.ts';
import { RoleClient } from './admin/role-client.ts';
import { UserClient } from './admin/user-client.ts';
import type { RequestOptions } from './call/procedure.ts';
import { consumeOptions, scanOptions, viewOptions, watchOptions } from './call-options.ts';
import { type ClientContext, type ContextOptions, contextOf } from './client-context.ts';
import type { ClientStatus } from './connection/client-status.ts';
import type { Engine } from './connection/engine.ts';
import { type ConsumeBody, type ConsumeOptions, Consumer } from './consume/consumer.ts';
import type { EndpointSync } from './discovery/endpoint-sync.ts';
import { ConclaveError, cancelled, invalidArgument } from './errors/conclave-error.ts';
import { KnownOptions } from './known-options.ts';
import { putExpiring } from './kv/expiring-put.ts';
import type { KeyPrefix, Target } from './kv/key-range.ts';
import type { KeyValue } from './kv/key-value.ts';
import { type CompactOptions, KvClient } from './kv/kv-client.ts';
import { OnceCommit } from './kv/once-commit.ts';
import {
  type DeleteOptions,
  type ExpiryOptions,
  type GetOptions,
  hasLease,
  hasTtl,
  type ListOptions,
  type PutOptions,
  type WriteOptions,
} from './kv/operation.ts';
import type { DeleteResult, ListResult, PutResult } from './kv/result.ts';
import { Scan, type ScanOptions } from './kv/scan.ts';
import { runStm, type StmOptions } from './kv/stm.ts';
import type { StmTransaction } from './kv/stm-transaction.ts';
import type { StmLines } from './kv/stm-turn.ts';
import type { Integer, Key, Value } from './kv/text.ts';
import { Txn, type TxnSource } from './kv/txn.ts';
import { LeaseClient, LeaseRegistry } from './lease/lease-client.ts';
import { SharedLeases } from './lease/shared-leases.ts';
import { ShutdownHooks } from './lease/shutdown-hooks.ts';
import type { Namespace } from './namespace.ts';
import type { BodyResult, TypedBody } from './rx/body.ts';
import type { Feed, FeedSink, FeedSource } from './rx/feed.ts';
import { feed, watchFeed } from './rx/ring.ts';
import type { Watch } from './rx/watch.ts';
import { openSession, type SessionOptions } from './session/open-session.ts';
import type { Session } from './session/session.ts';
import { type Codec, isSchema, json } from './space/codec.ts';
import { Space } from './space/space.ts';
import type { SchemaInput, SchemaOutput, StandardSchemaV1 } from './space/standard-schema.ts';
import type { View } from './view/view.ts';
import { ViewHub } from './view/view-hub.ts';
import type { ViewOptions } from './view/view-options.ts';
import { WatchHub } from './watch/watch-hub.ts';
import type { WatchEmission, WatchOptions } from './watch/watch-options.ts';

/** Options of {@link Client.drain}. */
export interface DrainOptions {
  /** Maximum time to wait, in milliseconds. Default: no limit. */
  readonly timeoutMs?: number | undefined;
  /** Ends the wait. */
  readonly signal?: AbortSignal | undefined;
}

const drainOptions = new KnownOptions<DrainOptions>('drain', { timeoutMs: true, signal: true });
/** Longest time for which a closing client waits until everything is released. */
const releaseMs = 2_000;
/** Number of running parts that the error of `drain` names. */
const namedMax = 10;

/** Shared by all namespaces of a client. */
export interface Core extends TxnSource {
  readonly endpoints: EndpointSync;
  readonly contextOptions: ContextOptions;
  readonly leases: LeaseRegistry;
  readonly stmLines: StmLines;
  readonly watches: WatchHub;
  readonly views: ViewHub;
  /** Work that `drain` waits for. */
  readonly work: ShutdownHooks;
  readonly disposalWaits: ClientContext['disposalWaits'];
}

export function coreOf(engine: Engine, endpoints: EndpointSync, contextOptions: ContextOptions): Core {
  const leases = new LeaseRegistry(engine);
  const markers = new SharedLeases(leases);
  const work = new ShutdownHooks(engine);
  return {
    engine,
    endpoints,
    contextOptions,
    leases,
    commitOnce: (marker, ttlSeconds, options) => new OnceCommit({ engine, markers }, marker, ttlSeconds, options).run(),
    stmLines: new Map(),
    watches: new WatchHub(engine),
    views: new ViewHub(engine, feed),
    work,
    disposalWaits: new Set(),
    addWrite: (name, key) => work.addWrite(name, key),
  };
}

class NamespaceView implements Namespace {
  readonly lease: LeaseClient;
  readonly #core: Core;
  readonly #prefix: KeyPrefix;
  readonly #kv: KvClient;
  #context: ClientContext | undefined;
  #background: Namespace | undefined;

  /** @internal */
  constructor(core: Core, prefix: KeyPrefix, markerPrefix: KeyPrefix = prefix) {
    this.#core = core;
    this.#prefix = prefix;
    this.#kv = new KvClient(core, prefix, markerPrefix);
    this.lease = new LeaseClient(core.leases, prefix);
  }

  get runtime(): Runtime {
    return this.#core.engine.runtime;
  }

  get context(): ClientContext {
    this.#context ??= contextOf(this.#core, this.#core.contextOptions, this.#prefix);
    return this.#context;
  }

  get background(): Namespace {
    this.#background ??= new NamespaceView({ ...this.#core, addWrite: () => () => undefined }, this.#prefix);
    return this.#background;
  }

  put(key: Key, value: Value, options?: PutOptions & WriteOptions & ExpiryOptions): Promise<PutResult> {
    if (!hasTtl(options) || hasLease(options)) return this.#kv.put(key, value, options);
    return putExpiring(this, { key, value }, options).finally(this.#core.addWrite('a put', key));
  }

  get(key: Key, options?: GetOptions & RequestOptions): Promise<KeyValue | undefined> {
    return this.#kv.get(key, options);
  }

  list(target: Target, options?: ListOptions & RequestOptions): Promise<ListResult> {
    return this.#kv.list(target, options);
  }

  scan(target: Target, options?: ScanOptions): Scan {
    return new Scan(this.#core.engine, this.#prefix, target, scanOptions.check(options) ?? {});
  }

  delete(target: Target, options?: DeleteOptions & WriteOptions): Promise<DeleteResult> {
    return this.#kv.delete(target, options);
  }

  compact(revision: Integer, options?: CompactOptions & RequestOptions): Promise<void> {
    return this.#kv.compact(revision, options);
  }

  txn(): Txn<readonly [], readonly []> {
    return new Txn<readonly [], readonly []>(this.#core, this.#prefix, { comparisons: [], success: [], failure: [] });
  }

  stm<Returned>(body: TypedBody<StmTransaction, Returned>, options?: StmOptions): Promise<BodyResult<Returned>>;
  stm<T>(body: (tx: StmTransaction) => T | Promise<T>, options?: StmOptions): Promise<T>;
  stm<T>(body: (tx: StmTransaction) => T | Promise<T>, options?: StmOptions): Promise<T> {
    return runStm(this.#core, this.#prefix, body, options).finally(this.#core.addWrite('a call of stm'));
  }

  watch(target: Target): Watch;
  watch<const Options extends WatchOptions>(target: Target, options: Options): Watch<WatchEmission<Options>>;
  watch(target: Target, options: WatchOptions = {}): Watch<unknown> {
    return watchFeed(this.#core.watches, this.#prefix, target, watchOptions.check(options) ?? {});
  }

  async view<IndexName extends string = never>(
    targets: Target | readonly Target[],
    options: ViewOptions<IndexName> = {},
  ): Promise<View<IndexName>> {
    return await this.#core.views.open(this.#prefix, targets, viewOptions.check(options) ?? {});
  }

  async consume(target: Target, options: ConsumeOptions, body: ConsumeBody): Promise<void> {
    await new Consumer(this.#core, this.background, this.#prefix, target, consumeOptions.check(options), body).run();
  }

  feed<T>(open: (sink: FeedSink<T>) => FeedSource): Feed<T> {
    return feed(open);
  }

  session(options?: SessionOptions): Promise<Session> {
    return openSession(this.#core, this.background, this.#prefix, options);
  }

  space<Schema extends StandardSchemaV1>(prefix: Key, schema: Schema): Space<SchemaInput<Schema>, SchemaOutput<Schema>>;
  space<In, Out>(prefix: Key, codec: Codec<In, Out>): Space<In, Out>;
  space(prefix: Key, codec: Codec<unknown> | StandardSchemaV1): Space<unknown> {
    // The markers of `once` stay outside the space, whose codec could not read them.
    const keys = new NamespaceView(this.#core, this.#prefix.append(prefix), this.#prefix);
    return new Space(keys, isSchema(codec) ? json(codec) : codec);
  }

  namespace(prefix: Key): Namespace {
    return new NamespaceView(this.#core, this.#prefix.append(prefix));
  }
}

/**
 * A connected client. Made by {@link connect}.
 *
 * An open client can keep the process alive. Close it when done. `await using` does that at the end of the block or file, so a
 * service declares its client with `const`.
 */
export class Client extends NamespaceView implements Namespace, AsyncDisposable {
  /** Members of the cluster. */
  readonly cluster: ClusterClient;
  /** Maintenance of the cluster and its members. */
  readonly maintenance: MaintenanceClient;
  /** Authentication of the cluster: on, off, status. */
  readonly auth: AuthClient;
  /** Users and their roles. */
  readonly users: UserClient;
  /** Roles and their permissions. */
  readonly roles: RoleClient;
  readonly #core: Core;
  #close: Promise<void> | undefined;

  /** @internal */
  constructor(core: Core, prefix: KeyPrefix) {
    super(core, prefix);
    this.#core = core;
    this.cluster = new ClusterClient(core.engine);
    this.maintenance = new MaintenanceClient(core.engine);
    this.auth = new AuthClient(core.engine);
    this.users = new UserClient(core.engine);
    this.roles = new RoleClient(core.engine);
  }

  /**
   * The present state of the connections, such as for a readiness probe. {@link Client.status} also reports each change.
   *
   * @example
   * ```ts
   * const isReady = ['ready', 'degraded'].includes(client.state.state);
   * console.log(isReady); // true
   * ```
   */
  get state(): ClientStatus {
    return this.#core.engine.state.value;
  }

  /**
   * The present state of the connections, then each change. Completes when the client closes.
   *
   * @example
   * ```ts
   * client.status().subscribe(({ state, reason }) => console.log(state, reason ?? '')); // ready
   * ```
   */
  status(): Feed<ClientStatus> {
    return this.#core.engine.state.everyValue(this);
  }

  /**
   * Replaces the endpoints with the client addresses that the voting members advertise, with or without TLS as this client uses
   * it. With the option `discovery`, they come from DNS. Old endpoints are removed once a new one is ready; calls in flight on
   * them go on. Resolves with the addresses.
   *
   * @throws ConclaveError `unavailable` also when no member advertises a suitable address, `deadline-exceeded`, …
   * @example
   * ```ts
   * const addresses = await client.sync(); // now there is one endpoint for each voting member
   * ```
   */
  sync(options?: RequestOptions): Promise<readonly string[]> {
    return this.#core.endpoints.sync(options);
  }

  /**
   * Lets the work of this client end before {@link Client.close}. Schedules and consumers start nothing more, `lead` and shards abort
   * their signals and hand over, and the call waits until no body of a job, a lock or a queue is running. A body must therefore not
   * await it. It also waits for the writes that began before it, or before the last body has ended, even if nobody awaits them.
   * The client stays usable, so requests in progress can still take locks. Draining cannot be undone.
   *
   * A call that waits for a lock or permit with a body gets its turn first, within its own `timeoutMs` and that of the drain. Without
   * a `timeoutMs`, it rejects with `client-closed` once only waiting calls have been left for 3 s.
   *
   * @throws ConclaveError `deadline-exceeded`, which names the work that is still running; `cancelled`
   * @example
   * ```ts
   * await schedule(client, 'report', '0 3 * * *', () => console.log('nightly report'));
   * await client.drain({ timeoutMs: 25_000 }); // on SIGTERM
   * await client.close();
   * ```
   */
  async drain(options: DrainOptions = {}): Promise<void> {
    const { timeoutMs, signal } = drainOptions.check(options) ?? {};
    if (timeoutMs !== undefined && !(typeof timeoutMs === 'number' && timeoutMs > 0))
      throw invalidArgument(`timeoutMs must be a number above 0, not ${numberOrType(timeoutMs)}`);
    await this.#core.work.shutDown({ deadlineMs: timeoutMs, signal }, (names, aborted) => {
      if (aborted !== undefined) throw cancelled('waiting for the client to drain', aborted, 'unknown');
      const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : '';
      const message = `the client has not drained in time, and still runs ${names.slice(0, namedMax).join(', ')}${more}`;
      throw new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'unknown' });
    });
  }

  /**
   * Releases locks and leaderships, held or waited for, within 2 s at most. Then it closes the connections: calls in flight
   * reject with `client-closed`, watches complete, and leases are no longer renewed and count as lost. Keys under a lease that
   * the program granted stay until it expires; revoke the lease first to delete them at once.
   *
   * @example
   * ```ts
   * const other = await connect({ endpoints: '127.0.0.1:2379' });
   * await other.close(); // or: await using other = …
   * ```
   */
  close(): Promise<void> {
    this.#close ??= this.#leave();
    return this.#close;
  }

  /** Closes the client. If an adapter of `@conclave/frameworks` is shutting down, waits for that first, within its time limits. */
  [Symbol.asyncDispose](): Promise<void> {
    const waits = [...this.#core.disposalWaits].flatMap((wait) => wait() ?? []);
    return waits.length === 0 ? this.close() : Promise.all(waits).then(() => this.close());
  }

  async #leave(): Promise<void> {
    const { shutdownHooks } = this.#core.leases;
    const message = 'the client closes before all locks were released; they are released when their leases expire';
    // Without locks to release, the client is closed when this call returns.
    if (!shutdownHooks.isEmpty)
      await shutdownHooks.shutDown({ deadlineMs: releaseMs }, ({ length }) => this.runtime.log.warn({ count: length }, message));
    this.#core.engine.close();
  }
}
