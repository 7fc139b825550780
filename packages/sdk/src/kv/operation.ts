import {
  type DeleteRangeRequest,
  type Init,
  type PutRequest,
  type RangeRequest,
  RangeRequest_SortOrder as SortOrder,
  RangeRequest_SortTarget as SortTarget,
} from '@conclave/protocol';
import { isHandedOut, typeOf } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { KnownOptions } from '../known-options.ts';
import type { KeyPrefix, Target } from './key-range.ts';
import { type Integer, type Key, noBytes, toCounter, toId, toValueBytes, type Value } from './text.ts';

/** Lease that a key can be attached to. */
export interface HeldLease {
  readonly id: bigint;
  /** Throws `lease-lost` or `lease-revoked` if the lease is no longer held. */
  assertHeld(): void;
}

export interface PutOptions {
  /**
   * Attaches the key to a lease: the key is deleted when the lease ends. Without this option, the key is detached from any
   * previous lease. If a {@link Lease} is no longer held, nothing is sent and the call rejects with `lease-lost`.
   */
  readonly lease?: HeldLease | Integer | undefined;
  /** Also returns the previous key and value. Default: false. */
  readonly prevKv?: boolean | undefined;
  /**
   * Keeps the value and changes only the lease; the given value must be empty. Fails with `key-not-found` if the key does not
   * exist.
   */
  readonly ignoreValue?: boolean | undefined;
  /** Keeps the lease of the key. Fails with `key-not-found` if the key does not exist. */
  readonly ignoreLease?: boolean | undefined;
}

/** Option of a single write, outside of transactions. */
export interface ExpiryOptions {
  /**
   * Deletes the key after this time, in whole seconds, even if this process has ended by then. Servers raise values below their
   * minimum (etcd: 2). The write grants a lease for that, and the time counts from the grant. From 3,600 on, `put` shares the
   * lease with other keys, and the key may last up to a minute longer. Do not combine it with `lease` or `ignoreLease`.
   * Default: the key does not expire.
   */
  readonly ttlSeconds?: number | undefined;
}

export interface GetOptions {
  /**
   * Reads at this revision. Default: the latest. Fails with `compacted` or `future-revision` if the revision is not available.
   */
  readonly revision?: Integer | undefined;
  /**
   * Reads from the contacted member alone: faster, and possible without a leader, but the result may be stale. Default: false.
   */
  readonly serializable?: boolean | undefined;
}

export interface ListOptions extends GetOptions {
  /** Maximum number of keys to return. Default: all. `more` in the result tells whether there are further keys. */
  readonly limit?: number | undefined;
  /** Default: by key, ascending. */
  readonly sort?: Sort | undefined;
  /** Omits the values. On Conclave and since etcd 3.7, `lease` is then `0n`, even for a key that has one. Default: false. */
  readonly keysOnly?: boolean | undefined;
  /** Returns only `count`. Default: false. */
  readonly countOnly?: boolean | undefined;
  /** Omits keys last written before this revision. `count` ignores this option and the following ones. */
  readonly minModRevision?: Integer | undefined;
  readonly maxModRevision?: Integer | undefined;
  readonly minCreateRevision?: Integer | undefined;
  readonly maxCreateRevision?: Integer | undefined;
}

export interface Sort {
  readonly by: 'key' | 'version' | 'createRevision' | 'modRevision' | 'value';
  /** Default: `ascend`. */
  readonly order?: 'ascend' | 'descend' | undefined;
}

export interface DeleteOptions {
  /** Also returns the deleted keys and values. Default: false. */
  readonly prevKv?: boolean | undefined;
}

/** Options of a single `put` or `delete`. */
export interface WriteOptions extends RequestOptions {
  /**
   * Makes the write safe to repeat, as {@link Txn.once} does: the client sends it again if its response is lost or slow, and it is
   * applied once. With `true`, the client chooses the id. With an id of your own, a later call with that id also changes nothing,
   * and returns the first result. Each write leaves a key under `conclave/once/` of the namespace for 5 to 10 minutes. Default: false.
   */
  readonly once?: boolean | Key | undefined;
}

export interface PutOperation {
  readonly kind: 'put';
  readonly key: Key;
  readonly value: Value;
  readonly options: PutOptions | undefined;
}

export interface GetOperation {
  readonly kind: 'get';
  readonly key: Key;
  readonly options: GetOptions | undefined;
}

export interface ListOperation {
  readonly kind: 'list';
  readonly target: Target;
  readonly options: ListOptions | undefined;
}

export interface DeleteOperation {
  readonly kind: 'delete';
  readonly target: Target;
  readonly options: DeleteOptions | undefined;
}

/**
 * Writes `value` to `key`, as part of a transaction.
 *
 * @example
 * ```ts
 * await client.txn().then(put('a', '1'), put('b', '2')).commit(); // both at one revision
 * ```
 */
export function put(key: Key, value: Value, options?: PutOptions): PutOperation {
  return { kind: 'put', key, value, options };
}

/**
 * Reads one key, as part of a transaction.
 *
 * @example
 * ```ts
 * const result = await client.txn().then(get('greeting')).commit();
 * if (result.succeeded) console.log(result[0]?.value); // hello
 * ```
 */
export function get(key: Key, options?: GetOptions): GetOperation {
  return { kind: 'get', key, options };
}

/**
 * Reads a range, as part of a transaction.
 *
 * @example
 * ```ts
 * const result = await client.txn().then(list(prefix('config/')), list(prefix('stock/'))).commit(); // both at one revision
 * if (result.succeeded) console.log(result[0].kvs.length, result[1].kvs.length); // 1 1
 * ```
 */
export function list(target: Target, options?: ListOptions): ListOperation {
  return { kind: 'list', target, options };
}

/**
 * Deletes a key or a range, as part of a transaction.
 *
 * @example
 * ```ts
 * await client.txn().if(key('drafts/7').exists()).then(del('drafts/7'), put('sent/7', 'hello')).commit();
 * ```
 */
export function del(target: Target, options?: DeleteOptions): DeleteOperation {
  return { kind: 'delete', target, options };
}

const request = { deadlineMs: true, signal: true } as const;
const getNames = { ...request, revision: true, serializable: true } as const;

/** Options of single calls and of operations in transactions. */
export const putOptions: KnownOptions<PutOptions & WriteOptions & ExpiryOptions> = new KnownOptions('put', {
  ...request,
  once: true,
  ttlSeconds: true,
  lease: true,
  prevKv: true,
  ignoreValue: true,
  ignoreLease: true,
});
export const getOptions: KnownOptions<GetOptions & RequestOptions> = new KnownOptions('get', getNames);
export const listOptions: KnownOptions<ListOptions & RequestOptions> = new KnownOptions('list', {
  ...getNames,
  limit: true,
  sort: true,
  keysOnly: true,
  countOnly: true,
  minModRevision: true,
  maxModRevision: true,
  minCreateRevision: true,
  maxCreateRevision: true,
});
const sortOptions = new KnownOptions<Sort>('sort', { by: true, order: true });
export const deleteOptions: KnownOptions<DeleteOptions & WriteOptions> = new KnownOptions('delete', {
  ...request,
  once: true,
  prevKv: true,
});

export function toPutRequest(prefix: KeyPrefix, key: Key, value: Value, options: PutOptions | undefined): Init<PutRequest> {
  if (options === undefined || options === null) return { key: prefix.key(key), value: toValueBytes(value, key) };
  putOptions.check(options);
  if (hasTtl(options as ExpiryOptions) && hasLease(options)) throw ttlBesideLease();
  if (hasTtl(options as ExpiryOptions))
    throw invalidArgument(
      'a put in a transaction cannot have ttlSeconds: pass it a lease from client.lease.grant({ ttlSeconds, keepAlive: false })',
    );
  return {
    key: prefix.key(key),
    // With `ignoreValue`, the value may be omitted.
    value: options.ignoreValue === true && value === undefined ? noBytes : toValueBytes(value, key),
    lease: options.lease === undefined ? undefined : toLeaseId(options.lease),
    prevKv: options.prevKv,
    ignoreValue: options.ignoreValue,
    ignoreLease: options.ignoreLease,
  };
}

/** Refuses a lease in place of the options of a put. Taken for its `signal`, it would leave the key for good. */
export function notLease<Options extends ExpiryOptions | undefined>(options: Options): Options {
  if (typeof Object(options).assertHeld === 'function' && hasTtl(options))
    throw invalidArgument('a lease is no options object: write { lease }');
  return options;
}

export function ttlBesideLease(): Error {
  return invalidArgument('ttlSeconds gives the key a new lease, so it cannot be combined with lease or ignoreLease: remove one of them');
}

export function hasTtl<Options extends ExpiryOptions>(options: Options | undefined): options is Options & { readonly ttlSeconds: number } {
  return (options?.ttlSeconds ?? undefined) !== undefined;
}

/** Returns whether a put names its lease, or keeps that of the key. */
export function hasLease({ lease, ignoreLease }: PutOptions): boolean {
  return (lease ?? undefined) !== undefined || ignoreLease === true;
}

/** Throws if an operation within a transaction has an option of a whole call, which would have no effect there. */
export function refuseCallOptions(options: object | undefined): void {
  if (options === undefined || options === null) return;
  // A session counts as its lease, which the put checks itself.
  if (isHandedOut(Object(options)) && (options as PutOptions).lease !== undefined) return;
  const { once, signal, deadlineMs } = options as WriteOptions;
  if (once) throw invalidArgument('once applies to a whole transaction: write txn().once(id), or stm(body, { once: true })');
  if (signal || typeof deadlineMs === 'number')
    throw invalidArgument(`${signal ? 'signal' : 'deadlineMs'} applies to a whole transaction: pass it to commit, or to stm`);
}

export function toGetRequest(prefix: KeyPrefix, key: Key, options: GetOptions | undefined): Init<RangeRequest> {
  if (options === undefined || options === null) return { key: prefix.key(key) };
  const { revision, serializable } = getOptions.check(options);
  return { key: prefix.key(key), revision: optionalCounter(revision, 'revision'), serializable };
}

export function toListRequest(prefix: KeyPrefix, target: Target, given: ListOptions | undefined): Init<RangeRequest> {
  const { key, rangeEnd } = prefix.range(target);
  const options = listOptions.check(given);
  if (options === undefined || options === null) return { key, rangeEnd };
  const sort = options.sort ?? undefined;
  return {
    key,
    rangeEnd,
    revision: optionalCounter(options.revision, 'revision'),
    serializable: options.serializable,
    limit: optionalCounter(options.limit, 'limit'),
    sortTarget: sort === undefined ? undefined : sortTargets[sort.by],
    sortOrder: sort === undefined ? undefined : sortOrder(sort),
    keysOnly: options.keysOnly,
    countOnly: options.countOnly,
    minModRevision: optionalCounter(options.minModRevision, 'minModRevision'),
    maxModRevision: optionalCounter(options.maxModRevision, 'maxModRevision'),
    minCreateRevision: optionalCounter(options.minCreateRevision, 'minCreateRevision'),
    maxCreateRevision: optionalCounter(options.maxCreateRevision, 'maxCreateRevision'),
  };
}

export function toDeleteRequest(prefix: KeyPrefix, target: Target, options: DeleteOptions | undefined): Init<DeleteRangeRequest> {
  deleteOptions.check(options);
  const { key, rangeEnd } = prefix.range(target);
  return { key, rangeEnd, prevKv: options?.prevKv };
}

export function toLeaseId(lease: HeldLease | Integer): bigint {
  if (typeof lease !== 'object') return toId(lease, 'lease');
  // A session has a lease, but is not one.
  if (typeof lease?.assertHeld !== 'function') throw invalidArgument(`lease must be a Lease or a lease id, not ${typeOf(lease)}`);
  lease.assertHeld();
  return lease.id;
}

const sortTargets = {
  key: SortTarget.KEY,
  version: SortTarget.VERSION,
  createRevision: SortTarget.CREATE,
  modRevision: SortTarget.MOD,
  value: SortTarget.VALUE,
} as const;

function sortOrder(sort: Sort): number {
  if (sortTargets[sort.by] === undefined)
    throw invalidArgument(`sort.by must be one of ${Object.keys(sortTargets).join(', ')}, not ${sort.by}`);
  sortOptions.check(sort);
  if (sort.order !== undefined && sort.order !== 'ascend' && sort.order !== 'descend')
    throw invalidArgument(`sort.order must be ascend or descend, not ${sort.order}`);
  if (sort.order === 'descend') return SortOrder.DESCEND;
  // Keys are returned in ascending order anyway, so servers need not sort. For other attributes the order must be explicit:
  // otherwise the limit would select keys before they are sorted.
  return sort.by === 'key' ? SortOrder.NONE : SortOrder.ASCEND;
}

function optionalCounter(value: Integer | undefined, name: string): number | undefined {
  return value === undefined ? undefined : toCounter(value, name);
}
