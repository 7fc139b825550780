import type { Runtime } from '@conclave/wire';
import type { RequestOptions } from './call/procedure.ts';
import type { ClientContext } from './client-context.ts';
import type { ConsumeBody, ConsumeOptions } from './consume/consumer.ts';
import type { Target } from './kv/key-range.ts';
import type { KeyValue } from './kv/key-value.ts';
import type { CompactOptions } from './kv/kv-client.ts';
import type { DeleteOptions, ExpiryOptions, GetOptions, ListOptions, PutOptions, WriteOptions } from './kv/operation.ts';
import type { DeleteResult, ListResult, PutResult } from './kv/result.ts';
import type { Scan, ScanOptions } from './kv/scan.ts';
import type { StmOptions } from './kv/stm.ts';
import type { StmTransaction } from './kv/stm-transaction.ts';
import type { Integer, Key, Value } from './kv/text.ts';
import type { Txn } from './kv/txn.ts';
import type { LeaseClient } from './lease/lease-client.ts';
import type { BodyResult, TypedBody } from './rx/body.ts';
import type { Feed, FeedSink, FeedSource } from './rx/feed.ts';
import type { Watch } from './rx/watch.ts';
import type { SessionOptions } from './session/open-session.ts';
import type { Session } from './session/session.ts';
import type { Codec } from './space/codec.ts';
import type { Space } from './space/space.ts';
import type { SchemaInput, SchemaOutput, StandardSchemaV1 } from './space/standard-schema.ts';
import type { View } from './view/view.ts';
import type { ViewOptions } from './view/view-options.ts';
import type { WatchEmission, WatchOptions } from './watch/watch-options.ts';

/**
 * Reads and writes the keys that start with one prefix. The prefix is added to every key that is sent, and removed from every key
 * that is returned: in results, events, conditions and the keys of leases. A client is itself a namespace, with the prefix it was
 * connected with; by default, that is empty.
 *
 * Every method takes `deadlineMs` and `signal`, and rejects with a {@link ConclaveError}. Reads are retried until they succeed or
 * time out. A write is sent again only if no server can have received it. If the response to a write is lost, the call rejects
 * with the outcome `unknown`, unless it has the option `once`.
 */
export interface Namespace {
  /** Clocks, timers and log of the client. */
  readonly runtime: Runtime;
  /** Grants and lists leases. */
  readonly lease: LeaseClient;
  /**
   * Options and permissions of the client, for libraries that are built on it.
   *
   * @hidden
   */
  readonly context: ClientContext;
  /**
   * The same keys, for the upkeep of a library. `client.drain()` does not wait for writes through it, so an outage does not hold that up.
   *
   * @hidden
   */
  readonly background: Namespace;

  /**
   * Writes one key. With `ttlSeconds`, it expires. Each write replaces the time of the key, and one without a TTL or a lease removes it.
   *
   * @throws ConclaveError `lease-not-found`, `lease-lost`, `request-too-large`, `no-space`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const { revision } = await client.put('greeting', 'hello');
   * ```
   */
  put(key: Key, value: Value, options?: PutOptions & WriteOptions & ExpiryOptions): Promise<PutResult>;

  /**
   * Reads one key. Returns undefined if the key does not exist.
   *
   * @throws ConclaveError `compacted`, `future-revision`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const stored = await client.get('greeting');
   * console.log(stored?.value); // hello
   * ```
   */
  get(key: Key, options?: GetOptions & RequestOptions): Promise<KeyValue | undefined>;

  /**
   * Reads a range of keys, or a single key together with the current revision of the store.
   *
   * @throws ConclaveError `compacted`, `future-revision`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const { kvs, revision } = await client.list(prefix('config/'), { limit: 100 });
   * ```
   */
  list(target: Target, options?: ListOptions & RequestOptions): Promise<ListResult>;

  /**
   * Reads a range of any size, key by key, at one revision: the given one, or that of the first page. Iterate it once, with `for
   * await`. A slow loop slows the server down instead of filling the memory. Lost connections are resumed. Uses range streams
   * where the server has them (etcd 3.7).
   *
   * @throws ConclaveError `compacted` when the revision is compacted before the scan ends, `future-revision`, `unavailable`,
   * `deadline-exceeded`, `cancelled`, … from the loop
   * @example
   * ```ts
   * const scan = client.scan(prefix('config/'));
   * for await (const { key, value } of scan) console.log(key, value);
   * const { revision } = scan; // the same for all keys
   * ```
   */
  scan(target: Target, options?: ScanOptions): Scan;

  /**
   * Deletes one key or a range of keys. Does not fail if there are none.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const { deleted } = await client.delete(prefix('config/'));
   * ```
   */
  delete(target: Target, options?: DeleteOptions & WriteOptions): Promise<DeleteResult>;

  /**
   * Begins a transaction: conditions, the operations to run if all of them hold, and the operations to run otherwise.
   *
   * @example
   * ```ts
   * const result = await client.txn()
   *   .if(key('stock/42').value.equals('1'))
   *   .then(put('stock/42', '0'), put('order/7', 'item 42'))
   *   .commit();
   * if (result.succeeded) console.log(result[1].revision);
   * ```
   */
  txn(): Txn<readonly [], readonly []>;

  /**
   * Runs a software transaction. `body` reads and writes keys as if no other client were active. Its writes are applied together,
   * at one revision, if nothing it read has changed. Otherwise `body` runs again, after a growing delay, so it must have no side
   * effects except through `tx`. Returns the result of `body`. If `body` throws, nothing is written.
   *
   * A body that writes nothing costs only its reads, except with `repeatableReads` and more than one read. If the response to the
   * commit is lost, the call rejects with the outcome `unknown` and `body` does not run again; `once: true` avoids that.
   *
   * @throws ConclaveError `conflict` after `attemptsMax` runs, `guard-failed`, `too-many-operations` for more than 127 keys,
   * `unavailable`, `deadline-exceeded`, `cancelled`, …
   * @example
   * ```ts
   * await client.stm(async (tx) => {
   *   const balance = Number(await tx.get('accounts/alice'));
   *   if (balance < 10) throw new Error('not enough');
   *   tx.put('accounts/alice', String(balance - 10));
   *   tx.put('accounts/bob', String(Number(await tx.get('accounts/bob')) + 10));
   * });
   * ```
   */
  stm<Returned>(body: TypedBody<StmTransaction, Returned>, options?: StmOptions): Promise<BodyResult<Returned>>;
  stm<T>(body: (tx: StmTransaction) => T | Promise<T>, options?: StmOptions): Promise<T>;

  /**
   * Watches one key or a range. Returns an rxjs Observable that also works with `for await`. The watch begins when it is
   * subscribed to or iterated; each subscription and each loop is a separate watch.
   *
   * Delivers every change once and in order, even if connections are lost. A watch that cannot continue ends with an error. The
   * error is `compacted` when the watch needs history that was deleted; `details.compactRevision` is the oldest revision still
   * available. With `onCompacted: 'relist'`, the watch reads the range again instead and reports the differences: see {@link
   * WatchOptions.onCompacted}.
   *
   * Pass an `error` observer to every subscription: rxjs throws unobserved errors as uncaught exceptions, which end the process.
   *
   * @throws ConclaveError `compacted`, `permission-denied`, `watch-range-empty`, `cancelled`, … as the error of the Observable or
   * the loop
   * @example
   * ```ts
   * const { kvs, revision } = await client.list(prefix('config/'));
   * for await (const event of client.watch(prefix('config/'), { startRevision: revision + 1n })) {
   *   console.log(event.type, event.key, event.value);
   * }
   * ```
   * @example
   * ```ts
   * client.watch(prefix('config/')).subscribe({
   *   next: ({ type, key, value }) => console.log(type, key, value),
   *   error: (error) => console.error('the watch has ended', error),
   * });
   * ```
   */
  watch(target: Target): Watch;
  watch<const Options extends WatchOptions>(target: Target, options: Options): Watch<WatchEmission<Options>>;

  /**
   * Reads keys and keeps a local copy of them up to date. Several targets form one view, which always shows all of them at the
   * same revision, and therefore delays each change by about one round trip. Targets must not overlap.
   *
   * Resolves when all keys have been read. From then on, the view recovers from lost connections by itself. If the history it
   * missed was compacted, it reads all keys again and reports the differences.
   *
   * @throws ConclaveError `deadline-exceeded` when the keys are not read in time, `permission-denied`, `invalid-argument`,
   * `cancelled`, …
   * @example
   * ```ts
   * await using view = await client.view(prefix('config/'));
   * console.log(view.get('config/color')?.value);
   * ```
   */
  view<IndexName extends string = never>(targets: Target | readonly Target[], options?: ViewOptions<IndexName>): Promise<View<IndexName>>;

  /**
   * Processes the changes of a range with effects that happen exactly once, across restarts. The operations that `body` returns
   * for a delivery are committed in one transaction with the cursor, which stores the position. If the process ends in between,
   * either both are written or neither is, and the next run continues from the cursor. Other side effects of `body` may be
   * repeated.
   *
   * Deliveries arrive one at a time. The first delivery for a new cursor is a {@link ResyncDelivery} with all existing keys.
   * Another one arrives if history was compacted while no consumer ran. Resolves when `signal` is aborted. An error from `body`
   * ends the consumer, and nothing of that delivery is written.
   *
   * @throws the error of `body`; ConclaveError `cursor-moved` when another consumer uses the cursor, `guard-failed`,
   * `too-many-operations` for effects on more than 127 keys (etcd), `permission-denied`, `client-closed`, …
   * @example
   * ```ts
   * await client.consume(prefix('orders/'), { cursor: 'billing/cursor', signal: shutdown.signal }, (delivery) => {
   *   if (delivery.type === 'resync') return delivery.kvs.map((kv) => put(`bills/${kv.key}`, kv.value));
   *   return delivery.events.map(({ type, key, value }) => (type === 'put' ? put(`bills/${key}`, value) : del(`bills/${key}`)));
   * });
   * ```
   */
  consume(target: Target, options: ConsumeOptions, body: ConsumeBody): Promise<void>;

  /**
   * Opens a session: a lease that is replaced when it is lost, and keys that are written again under each new lease. Resolves
   * when the first lease is granted.
   *
   * The session's own key is `conclave/session/<lease id in hex>`, within the namespace.
   *
   * @throws ConclaveError `deadline-exceeded` when no lease is granted in time, `permission-denied`, `lease-ttl-too-large`,
   * `cancelled`, …; with `from` also `session-claimed` and `session-expired`
   * @example
   * ```ts
   * await using session = await client.session({ ttlSeconds: 10 });
   * session.hold('services/cart/7', '10.0.0.7:8080');
   * ```
   */
  session(options?: SessionOptions): Promise<Session>;

  /**
   * Creates an Observable that also works with `for await`, as `watch` returns, from a source that uses callbacks. Meant for
   * libraries built on this client.
   *
   * @hidden
   * @example
   * ```ts
   * const names = client.feed<string>((sink) => {
   *   const subscription = client.watch(prefix('services/')).subscribe((event) => sink.next(event.key.slice('services/'.length)));
   *   return { cancel: () => subscription.unsubscribe(), pause() {}, resume() {} };
   * });
   * names.subscribe((name) => console.log(name));
   * ```
   */
  feed<T>(open: (sink: FeedSink<T>) => FeedSource): Feed<T>;

  /**
   * Returns the namespace for `prefix` within this one.
   *
   * @example
   * ```ts
   * const shop = client.namespace('shop/');
   * await shop.put('open', 'yes'); // writes shop/open
   * ```
   */
  namespace(prefix: Key): Namespace;

  /**
   * Returns a typed view of the keys that start with `prefix`. Values are validated by a schema and stored as JSON, or converted
   * by a codec. Any validator that implements Standard Schema works. Codecs: {@link json}, {@link text}, {@link bytes}, {@link
   * message}.
   *
   * @throws ConclaveError `invalid-value` from the methods of the space
   * @example
   * ```ts
   * const users = client.space('users/', z.object({ name: z.string(), age: z.number() }));
   * await users.put('7', { name: 'Ada', age: 36 });
   * const ada = await users.get('7'); // ada?.value.name is a string
   * ```
   */
  space<Schema extends StandardSchemaV1>(prefix: Key, schema: Schema): Space<SchemaInput<Schema>, SchemaOutput<Schema>>;
  space<In, Out>(prefix: Key, codec: Codec<In, Out>): Space<In, Out>;

  /**
   * Deletes the history before `revision`, for the whole store. Reads and watches of older revisions then fail with `compacted`.
   *
   * @throws ConclaveError `compacted`, `future-revision`, …
   * @example
   * ```ts
   * const { revision } = await client.put('config/color', 'red');
   * await client.compact(revision); // the previous value can no longer be read
   * ```
   */
  compact(revision: Integer, options?: CompactOptions & RequestOptions): Promise<void>;
}
