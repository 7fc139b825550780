import { isPromise, type Runtime } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { viewOptions } from '../call-options.ts';
import type { ClientContext } from '../client-context.ts';
import { ConclaveError, isConclaveError } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import { allKeys, type Target } from '../kv/key-range.ts';
import type { KeyValue } from '../kv/key-value.ts';
import type { ExpiryOptions, GetOptions, ListOptions, PutOptions, WriteOptions } from '../kv/operation.ts';
import type { DeleteResult, ListResult, PutResult } from '../kv/result.ts';
import type { Scan, ScanOptions } from '../kv/scan.ts';
import { isBytes, type Key, notBytes, toText, type Value } from '../kv/text.ts';
import type { Watch } from '../rx/watch.ts';
import type { View } from '../view/view.ts';
import { assertIndexes, type IndexFunction, type ViewOptions } from '../view/view-options.ts';
import { WatchEvent } from '../watch/watch-event.ts';
import type { WatchEmission, WatchOptions } from '../watch/watch-options.ts';
import { type Codec, issuesOf } from './codec.ts';
import { type Entry, entryReader, isInvalid } from './entry.ts';
import { type EntryIndexFunction, EntryView, type EntryViewOptions } from './entry-view.ts';
import { EntryWatch } from './entry-watch.ts';

export interface EntryList<T> extends Omit<ListResult, 'kvs'> {
  readonly entries: readonly Entry<T>[];
}

/** Change of a key in a space. */
export type EntryEvent<T> =
  | { readonly type: 'put'; readonly key: string; readonly value: T; readonly revision: bigint; readonly event: WatchEvent }
  | { readonly type: 'delete'; readonly key: string; readonly revision: bigint; readonly event: WatchEvent };

export type EntryPutOptions = Omit<PutOptions, 'prevKv' | 'ignoreValue'> & WriteOptions & ExpiryOptions;
export type EntryListOptions = Omit<ListOptions, 'keysOnly' | 'countOnly'> & RequestOptions;
export type EntryScanOptions = Omit<ScanOptions, 'keysOnly'>;
export type EntryWatchOptions = Omit<WatchOptions, 'prevKv'>;

/** Values that a watch of a space with these options emits. */
export type EntryEmission<T, Options extends EntryWatchOptions> = EntryEvent<T> | Exclude<WatchEmission<Options>, WatchEvent>;

/** Methods of the namespace that a space uses. */
interface StoredKeys {
  readonly runtime: Runtime;
  readonly context: Pick<ClientContext, 'addWrite'>;
  put(key: Key, value: Value, options?: PutOptions & WriteOptions & ExpiryOptions): Promise<PutResult>;
  get(key: Key, options?: GetOptions & RequestOptions): Promise<KeyValue | undefined>;
  list(target: Target, options?: ListOptions & RequestOptions): Promise<ListResult>;
  scan(target: Target, options?: ScanOptions): Scan;
  delete(target: Target, options?: WriteOptions): Promise<DeleteResult>;
  watch(target: Target, options: WatchOptions): Watch<WatchEmission<WatchOptions>>;
  view<IndexName extends string>(targets: Target | readonly Target[], options: ViewOptions<IndexName>): Promise<View<IndexName>>;
}

/**
 * Keys that start with one prefix and have values of one type. Created by `client.space`.
 *
 * All values pass through the codec. A value that it cannot encode is not sent. A stored value that it cannot decode fails the
 * read with `invalid-value`; the details contain the key and the issues. Such a value also ends a watch. To get past it, use
 * {@link Space.view}, or watch `client.namespace` with the same prefix, and pass the `kv` of each put to {@link Space.decode}. A new watch
 * from the next revision would miss the other keys of that transaction.
 *
 * @example
 * ```ts
 * const scores = client.space('scores/', json());
 * await scores.put('ada', 36);
 * console.log((await scores.get('ada'))?.value); // 36
 * const { entries } = await scores.list();
 * for await (const { key, value } of scores.scan()) console.log(key, value);
 * await scores.delete('ada');
 * ```
 */
export class Space<In, Out = In> {
  readonly #keys: StoredKeys;
  readonly #codec: Codec<In, Out>;

  /** @internal */
  constructor(keys: StoredKeys, codec: Codec<In, Out>) {
    this.#keys = keys;
    this.#codec = codec;
  }

  /** Writes one key. */
  async put(key: Key, value: In, options?: EntryPutOptions): Promise<Omit<PutResult, 'prevKv'>> {
    const write = this.encode(key, value).then((encoded) => this.#keys.put(key, encoded, options));
    const { revision } = await write.finally(this.#keys.context.addWrite('a put', key));
    return withJsonForm({ revision });
  }

  /** Reads one key. Returns undefined if the key does not exist. */
  async get(key: Key, options?: GetOptions & RequestOptions): Promise<Entry<Out> | undefined> {
    const kv = await this.#keys.get(key, options);
    return kv === undefined ? undefined : await this.decode(kv);
  }

  /** Reads a range. Default: all keys of the space. */
  async list(target: Target = allKeys(), options?: EntryListOptions): Promise<EntryList<Out>> {
    const { kvs, count, more, revision } = await this.#keys.list(target, options);
    const entries: Entry<Out>[] = [];
    for (const kv of kvs) {
      const entry = this.#entry(kv);
      entries.push(isPromise(entry) ? await entry : entry);
    }
    return withJsonForm({ entries, count, more, revision });
  }

  /** Reads a range of any size, key by key, at one revision. Default: all keys of the space. See `client.scan`. */
  scan(target: Target = allKeys(), options?: EntryScanOptions): EntryScan<Out> {
    return new EntryScan(this.#keys.scan(target, options), (kv) => this.#entry(kv));
  }

  /** Deletes one key or a range of keys. Does not fail if there are none. */
  async delete(target: Target, options?: WriteOptions): Promise<Omit<DeleteResult, 'prevKvs'>> {
    const { deleted, revision } = await this.#keys.delete(target, options);
    return withJsonForm({ deleted, revision });
  }

  /**
   * Watches one key or a range. Default: all keys of the space. See `client.watch`.
   *
   * @example
   * ```ts
   * const users = client.space('users/', z.object({ name: z.string() }));
   * for await (const change of users.watch()) {
   *   if (change.type === 'put') console.log(change.key, change.value);
   * }
   * ```
   */
  watch(target?: Target): EntryWatch<EntryEvent<Out>>;
  watch<const Options extends EntryWatchOptions>(target: Target | undefined, options: Options): EntryWatch<EntryEmission<Out, Options>>;
  watch(target: Target = allKeys(), options: EntryWatchOptions = {}): EntryWatch<unknown> {
    return new EntryWatch(this.#keys.watch(target, options), (emitted) => this.#emission(emitted));
  }

  /**
   * Reads entries and keeps a local copy of them up to date. Default: all keys of the space. See `client.view`. The schema or
   * codec must be synchronous.
   *
   * @example
   * ```ts
   * const users = client.space('users/', z.object({ name: z.string(), team: z.string() }));
   * await using view = await users.view(undefined, { indexes: { team: ({ value }) => value.team } });
   * console.log(view.get('7')?.value.name, view.by('team', 'search').length);
   * for (const { key, error } of view.invalid()) console.log(key, error.message);
   * ```
   */
  async view<IndexName extends string = never>(
    targets: Target | readonly Target[] = allKeys(),
    options: EntryViewOptions<Out, IndexName> = {},
  ): Promise<EntryView<Out, IndexName>> {
    const read = entryReader((kv) => this.#entry(kv));
    const { indexes, ...rest } = (viewOptions.check(options as object) ?? {}) as typeof options;
    assertIndexes(indexes ?? {});
    const ofKeys = Object.entries<EntryIndexFunction<Out>>(indexes ?? {}).map(([name, valuesOf]) => {
      const valuesOfKey: IndexFunction = (kv) => {
        const entry = read(kv);
        return isInvalid(entry) ? undefined : valuesOf(entry);
      };
      return [name, valuesOfKey];
    });
    return new EntryView(await this.#keys.view<IndexName>(targets, { ...rest, indexes: Object.fromEntries(ofKeys) }), read);
  }

  /**
   * Encodes a value, to use it in a `put` of a transaction.
   *
   * @throws ConclaveError `invalid-value`
   * @example
   * ```ts
   * const scores = client.space('scores/', json());
   * await client.txn().if(key('game').exists()).then(put('scores/ada', await scores.encode('ada', 37))).commit();
   * ```
   */
  async encode(key: Key, value: In): Promise<Value> {
    try {
      const encoded = await this.#codec.encode(value);
      if (typeof encoded !== 'string' && !isBytes(encoded)) throw new TypeError(notBytes(encoded, 'the result of the codec').message);
      return encoded;
    } catch (error) {
      throw invalidValue(isBytes(key) ? toText(key) : key, error);
    }
  }

  /**
   * Decodes a stored key, such as one returned by a transaction of the namespace.
   *
   * @throws ConclaveError `invalid-value`
   * @example
   * ```ts
   * const scores = client.space('scores/', json());
   * await scores.put('ada', 38);
   * const result = await client.namespace('scores/').txn().then(get('ada')).commit();
   * if (result.succeeded && result[0] !== undefined) console.log((await scores.decode(result[0])).value); // 38
   * ```
   */
  async decode(kv: KeyValue): Promise<Entry<Out>> {
    return await this.#entry(kv);
  }

  /** Decodes a key. Returns a promise only if the codec does. */
  #entry(kv: KeyValue, isSynthesised = false): Entry<Out> | Promise<Entry<Out>> {
    const { key } = kv;
    // Synthesised events all have the same revision, so a watch cannot continue after one of them: the range must be read again.
    const revision = isSynthesised ? undefined : kv.modRevision;
    try {
      const value = this.#codec.decode(kv.valueBytes);
      if (!isPromise(value)) return { key, value, kv };
      return value.then(
        (settled) => ({ key, value: settled, kv }),
        (error: unknown) => {
          throw invalidValue(key, error, revision);
        },
      );
    } catch (error) {
      throw invalidValue(key, error, revision);
    }
  }

  #emission(emitted: unknown): unknown {
    if (!(emitted instanceof WatchEvent)) return emitted;
    const { type, key, revision } = emitted;
    if (type === 'delete') return withJsonForm({ type, key, revision, event: emitted });
    const entry = this.#entry(emitted.kv, emitted.isSynthesised);
    const toEvent = ({ value }: Entry<Out>): EntryEvent<Out> => withJsonForm({ type: 'put', key, value, revision, event: emitted });
    return isPromise(entry) ? entry.then(toEvent) : toEvent(entry);
  }
}

/**
 * Range of a space, read entry by entry at one revision. Iterate it once.
 *
 * @example
 * ```ts
 * const scan = client.space('scores/', json()).scan(allKeys(), { pageSize: 100 });
 * for await (const { key, value } of scan) console.log(key, value);
 * console.log(scan.revision);
 * ```
 */
export class EntryScan<T> implements AsyncIterable<Entry<T>> {
  readonly #scan: Scan;
  readonly #decode: (kv: KeyValue) => Entry<T> | Promise<Entry<T>>;

  /** @internal */
  constructor(scan: Scan, decode: (kv: KeyValue) => Entry<T> | Promise<Entry<T>>) {
    this.#scan = scan;
    this.#decode = decode;
  }

  /** Revision of all entries. Known from the first entry on, or after a scan without entries has ended. */
  get revision(): bigint | undefined {
    return this.#scan.revision;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Entry<T>, undefined> {
    for await (const kv of this.#scan) yield this.#decode(kv);
    return undefined;
  }
}

function invalidValue(key: string, cause: unknown, revision?: bigint): ConclaveError {
  if (isConclaveError(cause)) return cause;
  const issues = issuesOf(cause);
  const said = issues.map(({ message }) => message).join('; ');
  const details = { key, issues, revision };
  return new ConclaveError({ code: 'invalid-value', message: `invalid value of ${key}: ${said}`, outcome: 'not-applied', cause, details });
}
