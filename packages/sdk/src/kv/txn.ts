import { type Init, KV, type RequestOp, type TxnRequest, type TxnResponse } from '@conclave/protocol';
import { randomId, recogniseCopies, typeOf } from '@conclave/wire';
import { procedure, type RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { settledLater } from '../errors/settled-later.ts';
import { KnownOptions } from '../known-options.ts';
import { noteNamedLeases } from '../lease/named-leases.ts';
import { type Comparison, toCompares } from './comparison.ts';
import type { KeyPrefix } from './key-range.ts';
import { OnceMarker } from './once-marker.ts';
import { refuseCallOptions, toDeleteRequest, toGetRequest, toListRequest, toPutRequest } from './operation.ts';
import { headerOf } from './result.ts';
import { assertTtl, copyOf, type Key, toBytes } from './text.ts';
import { type AnyTxnResult, type Operation, type TxnOperation, type TxnResult, toTxnResult } from './txn-result.ts';

export const commitOptions: KnownOptions<RequestOptions> = new KnownOptions('commit', { deadlineMs: true, signal: true }, [
  'onCopy',
  'followsWrites',
]);
const onceOptions = new KnownOptions<OnceOptions>('once', { ttlSeconds: true });

/** Parts of a client that transactions are committed with. An interface, so that building a transaction loads none of them. */
export interface TxnSource {
  readonly engine: Engine;
  readonly commitOnce: (marker: OnceMarker, ttlSeconds: number, options: RequestOptions | undefined) => Promise<TxnResponse>;
  /** Adds a write that `client.drain()` waits for, until the returned function is called. */
  readonly addWrite: (name: string, key?: unknown) => () => void;
  /** Makes the attempts of a commit. Default: there is one. */
  readonly attempts?: CommitAttempts;
}

export type CommitAttempts = <T>(options: RequestOptions | undefined, commit: (rest: RequestOptions) => Promise<T>) => Promise<T>;

/** Conditions and operations of a transaction. */
export interface TxnParts<Success extends readonly Operation[], Failure extends readonly Operation[]> {
  readonly comparisons: readonly Comparison[];
  readonly success: Success;
  readonly failure: Failure;
}

export interface OnceOptions {
  /**
   * Time in which a repeat is recognised after the commit, in seconds; 1 or more. The commit itself is also limited to this time.
   * A later repeat executes the transaction again. Default: 300.
   */
  readonly ttlSeconds?: number | undefined;
}

/**
 * Transaction nested in another one. Begun with {@link txn}; each method returns a new object.
 *
 * @example
 * ```ts
 * await client.txn()
 *   .if(key('a').exists())
 *   .then(txn().if(key('b').exists()).then(put('both', 'yes')).else(put('both', 'no')))
 *   .commit();
 * ```
 */
export class NestedTxn<Success extends readonly Operation[], Failure extends readonly Operation[]>
  implements TxnOperation<Success, Failure>
{
  readonly kind = 'txn';
  readonly comparisons: readonly Comparison[];
  readonly success: Success;
  readonly failure: Failure;

  /** @internal */
  constructor(comparisons: readonly Comparison[], success: Success, failure: Failure) {
    this.comparisons = comparisons;
    this.success = success;
    this.failure = failure;
  }

  /** Adds conditions, which must all hold. */
  if(...comparisons: readonly Comparison[]): NestedTxn<Success, Failure> {
    return new NestedTxn([...this.comparisons, ...comparisons], this.success, this.failure);
  }

  /** Sets the operations to run if all conditions hold. */
  // biome-ignore lint/suspicious/noThenProperty: the name is part of the API, and `assertOperations` detects an accidental await.
  then<const Ops extends readonly Operation[]>(...operations: Ops): NestedTxn<Ops, Failure> {
    assertOperations(operations);
    return new NestedTxn(this.comparisons, operations, this.failure);
  }

  /** Sets the operations to run if a condition does not hold. */
  else<const Ops extends readonly Operation[]>(...operations: Ops): NestedTxn<Success, Ops> {
    return new NestedTxn(this.comparisons, this.success, operations);
  }
}

/**
 * Begins a transaction that becomes an operation of another one.
 *
 * @example
 * ```ts
 * const unlessThere = (name: string, value: string) => txn().if(key(name).missing()).then(put(name, value));
 * await client.txn().then(unlessThere('config/color', 'red'), unlessThere('config/size', 'XL')).commit();
 * ```
 */
export function txn(): NestedTxn<readonly [], readonly []> {
  return new NestedTxn([], [], []);
}

/**
 * Builder for a transaction, which applies all its operations at one revision, or none. Begun with `client.txn()` and sent by
 * {@link Txn.commit}; each method returns a new object.
 *
 * @example
 * ```ts
 * const stored = await client.get('counter');
 * const result = await client.txn()
 *   .if(key('counter').modRevision.equals(stored?.modRevision ?? 0n))
 *   .then(put('counter', String(Number(stored?.value ?? 0) + 1)))
 *   .else(get('counter'))
 *   .commit();
 * console.log(result.succeeded ? 'counted' : `another client was faster: ${result[0]?.value}`);
 * ```
 */
export class Txn<Success extends readonly Operation[], Failure extends readonly Operation[]> {
  readonly #source: TxnSource;
  readonly #prefix: KeyPrefix;
  readonly #parts: TxnParts<Success, Failure>;
  readonly #once: Once | undefined;

  /** @internal */
  constructor(source: TxnSource, prefix: KeyPrefix, parts: TxnParts<Success, Failure>, once?: Once) {
    this.#source = source;
    this.#prefix = prefix;
    this.#parts = parts;
    this.#once = once;
  }

  /** Adds conditions, which must all hold. Without conditions, the branch `then` runs. */
  if(...comparisons: readonly Comparison[]): Txn<Success, Failure> {
    return this.#with({ ...this.#parts, comparisons: [...this.#parts.comparisons, ...comparisons] });
  }

  /** Sets the operations to run if all conditions hold. */
  // biome-ignore lint/suspicious/noThenProperty: the name is part of the API, and `assertOperations` detects an accidental await.
  then<const Ops extends readonly Operation[]>(...operations: Ops): Txn<Ops, Failure> {
    assertOperations(operations);
    return this.#with({ ...this.#parts, success: operations });
  }

  /** Sets the operations to run if a condition does not hold. Default: none. */
  else<const Ops extends readonly Operation[]>(...operations: Ops): Txn<Success, Ops> {
    return this.#with({ ...this.#parts, failure: operations });
  }

  /**
   * Makes the transaction safe to repeat. It writes a marker under `id`. While the marker exists, committing the transaction
   * again under the same id, here or in another process, changes nothing and returns the result of the first execution: its
   * branch, its revision and what it read, which is read again from the history. Therefore {@link Txn.commit} retries on its own
   * if the response is lost.
   *
   * Use a new id for each transaction. Committing a different transaction under a used id rejects with `once-mismatch` and
   * changes nothing. Transactions differ if anything differs except the leases of their puts; the `guard` of another lock holder
   * also makes a difference.
   *
   * The markers are the key `conclave/once/txn/<id>` of the namespace, and a key `conclave/once/txn.…/<id>` for each nested
   * transaction. They expire after one to two times `ttlSeconds`. They turn a branch that only reads into a write, and count as
   * two of the operations that a transaction may have (etcd: 128).
   *
   * @throws ConclaveError `invalid-argument`; `commit` can then also reject with `result-unavailable` and `once-mismatch`
   * @example
   * ```ts
   * const result = await client.txn()
   *   .if(key('stock/42').value.equals('1'))
   *   .then(put('stock/42', '0'))
   *   .once('order-7')
   *   .commit(); // reliable even if the first response was lost
   * ```
   */
  once(id: Key, options?: OnceOptions): Txn<Success, Failure> {
    return new Txn(this.#source, this.#prefix, this.#parts, toOnce(id, onceOptions.check(options) ?? {}));
  }

  /**
   * Sends the transaction. Conditions that do not hold are not an error, see {@link TxnResult}.
   *
   * A transaction that writes is sent once. If its response is lost, the call rejects with the outcome `unknown`, and only a read
   * can tell whether it was applied. To avoid that, use {@link Txn.once}. A transaction that only reads is retried like any read.
   *
   * @throws ConclaveError `duplicate-key`, `too-many-operations`, `lease-not-found`, `unavailable`, `deadline-exceeded`, …; with
   * `once` also `result-unavailable` when the transaction was executed before and the history of its reads is compacted, and
   * `once-mismatch` when another transaction was executed under the id; `details` then contain its `succeeded` and `revision`
   */
  commit(options?: RequestOptions): Promise<TxnResult<Success, Failure>> {
    const { attempts } = this.#source;
    if (attempts === undefined) return this.#send(options);
    const copy = new Txn(this.#source, this.#prefix, copyOf(this.#parts), copyOf(this.#once));
    return attempts(options, (rest) => copy.#send(rest));
  }

  /** @internal Returns the same transaction, with a policy that makes the attempts of its commit. */
  through(attempts: CommitAttempts): Txn<Success, Failure> {
    const { engine, commitOnce, addWrite } = this.#source;
    return new Txn({ engine, commitOnce, addWrite, attempts }, this.#prefix, this.#parts, this.#once);
  }

  #send(options: RequestOptions | undefined): Promise<TxnResult<Success, Failure>> {
    return settledLater((resolve, reject) => {
      commitOptions.check(options);
      const { success, failure } = this.#parts;
      const request = toTxnRequest(this.#prefix, this.#parts);
      noteNamedLeases(this.#source.engine, success);
      noteNamedLeases(this.#source.engine, failure);
      const context: TxnContext = { prefix: this.#prefix, success, failure };
      // The result comes from exactly these operations.
      const settle = (result: AnyTxnResult): void => resolve(result as TxnResult<Success, Failure>);
      if (this.#once !== undefined) {
        const marker = new OnceMarker(this.#prefix, this.#once.id, request);
        const { ttlSeconds } = this.#once;
        const committed = this.#source.commitOnce(marker, ttlSeconds, options).finally(this.#source.addWrite('a transaction'));
        committed.then((response) => settle(writeTxn.result(response, context)), reject);
        return;
      }
      const procedure = isReadOnly(success) && isReadOnly(failure) ? readTxn : writeTxn;
      const call = this.#source.engine.start(procedure, request, context, options, settle, reject);
      if (procedure === writeTxn) call.whenSettled(this.#source.addWrite('a transaction'));
    });
  }

  #with<Then extends readonly Operation[], Else extends readonly Operation[]>(parts: TxnParts<Then, Else>): Txn<Then, Else> {
    return new Txn(this.#source, this.#prefix, parts, this.#once);
  }
}
recogniseCopies(Txn, 'txn');

/** Id and TTL of the markers. */
interface Once {
  readonly id: Uint8Array;
  readonly ttlSeconds: number;
}

const markerTtlSecondsDefault = 300;

function toOnce(id: Key, { ttlSeconds = markerTtlSecondsDefault }: OnceOptions): Once {
  const bytes = toBytes(id, 'an id');
  if (bytes.length === 0) throw invalidArgument('an id must not be empty');
  assertTtl(ttlSeconds);
  return { id: bytes, ttlSeconds };
}

/** Commits a request for the option `once`. Its markers lie under `prefix`, and `true` stands for a new id. */
export function sendOnce(
  source: TxnSource,
  { prefix, once, request }: { readonly prefix: KeyPrefix; readonly once: true | Key; readonly request: Init<TxnRequest> },
  options: RequestOptions | undefined,
): Promise<TxnResponse> {
  const { id, ttlSeconds } = toOnce(once === true ? randomId(source.engine.runtime) : once, {});
  const marker = new OnceMarker(prefix, id, request);
  if (marker.deletesItself)
    throw invalidArgument('a delete with once must not cover conclave/once/, which holds its id: narrow the range, or leave out once');
  return source.commitOnce(marker, ttlSeconds, options);
}

type AnyTxnParts = TxnParts<readonly Operation[], readonly Operation[]>;

interface TxnContext {
  readonly prefix: KeyPrefix;
  readonly success: readonly Operation[];
  readonly failure: readonly Operation[];
}

const writeTxn = procedure(KV.methods.txn, {
  isRepeatable: false,
  header: headerOf,
  result: (response, context: TxnContext): AnyTxnResult => toTxnResult(response, context.success, context.failure, context.prefix),
});

const readTxn = { ...writeTxn, isRepeatable: true };

function isReadOnly(operations: readonly Operation[]): boolean {
  return operations.every(
    (operation) =>
      operation.kind === 'get' ||
      operation.kind === 'list' ||
      (operation.kind === 'txn' && isReadOnly(operation.success) && isReadOnly(operation.failure)),
  );
}

function toTxnRequest(prefix: KeyPrefix, { comparisons, success, failure }: AnyTxnParts): Init<TxnRequest> {
  return {
    compare: toCompares(prefix, comparisons),
    success: success.map((operation) => toRequestOp(prefix, operation)),
    failure: failure.map((operation) => toRequestOp(prefix, operation)),
  };
}

function toRequestOp(prefix: KeyPrefix, operation: Operation): Init<RequestOp> {
  refuseCallOptions((operation as { readonly options?: object } | undefined)?.options);
  switch (operation?.kind) {
    case 'put':
      return { requestPut: toPutRequest(prefix, operation.key, operation.value, operation.options) };
    case 'get':
      return { requestRange: toGetRequest(prefix, operation.key, operation.options) };
    case 'list':
      return { requestRange: toListRequest(prefix, operation.target, operation.options) };
    case 'delete':
      return { requestDeleteRange: toDeleteRequest(prefix, operation.target, operation.options) };
    case 'txn':
      return { requestTxn: toTxnRequest(prefix, operation) };
    default:
      if ((operation as unknown) instanceof Txn)
        throw invalidArgument('client.txn() cannot be nested: import txn from @conclave/sdk, and begin the inner transaction with txn()');
      throw invalidArgument(`expected an operation created by put(), get(), list(), del() or txn(), not ${typeOf(operation)}`);
  }
}

/**
 * Detects an accidental `await`. Because the builder has a method `then`, `await` treats it as a promise: it calls `then` with
 * two functions, and would never settle. Rejects with an error instead.
 */
function assertOperations(operations: readonly unknown[]): void {
  const [, reject] = operations;
  if (typeof operations[0] !== 'function') return;
  const error = invalidArgument('a transaction is not a promise: await its commit() instead');
  if (typeof reject !== 'function') throw error;
  reject(error);
}
