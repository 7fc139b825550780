import { AsyncResource } from 'node:async_hooks';
import { recogniseCopies, typeOf } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { cancelled, invalidArgument } from '../errors/conclave-error.ts';
import type { KnownOptions } from '../known-options.ts';
import type { Target } from '../kv/key-range.ts';
import type { KeyValue } from '../kv/key-value.ts';
import {
  type DeleteOptions,
  deleteOptions,
  type ExpiryOptions,
  type GetOptions,
  getOptions,
  type ListOptions,
  listOptions,
  notLease,
  type PutOptions,
  putOptions,
  type WriteOptions,
} from '../kv/operation.ts';
import type { DeleteResult, ListResult, PutResult } from '../kv/result.ts';
import { type StmOptions, stmOptions } from '../kv/stm.ts';
import type { StmTransaction } from '../kv/stm-transaction.ts';
import { copyOf, copyOfBytes, type Key, type Value } from '../kv/text.ts';
import { commitOptions, type Txn } from '../kv/txn.ts';
import type { Namespace } from '../namespace.ts';
import { type BodyResult, resultOf, type TypedBody } from '../rx/body.ts';
import { waitUntil } from '../timing/wait-until.ts';
import { type Policy, PolicyCall } from './policy-call.ts';

/**
 * Returns a view of a client or namespace whose reads, writes and transactions run through a policy of cockatiel. The client itself does
 * not change, so its renewals, watches and recipes never pass through the policy.
 *
 * Whatever the policy handles, a write is sent again only after the outcome `not-applied`, and a fallback replaces only the result of
 * `get` and `list`. `deadlineMs` limits the wait for the first attempt, and then each attempt. `signal` ends the whole call.
 *
 * A retry that sleeps keeps the process alive until it wakes, unless you use its `dangerouslyUnref()`. An aggressive timeout throws
 * cockatiel's own error, which `isRetryable` does not know, so a retry or a circuit breaker that uses it ignores that error.
 *
 * @throws ConclaveError `invalid-argument`. Calls of the view also reject with `unavailable` for an open circuit, `too-many-requests` for a
 * full bulkhead, `deadline-exceeded` for a timeout, and `refused` for any other error of the policy, which is then the `cause`
 * @example
 * ```ts
 * import { ExponentialBackoff, handleAll, retry } from 'cockatiel';
 *
 * const patient = withPolicy(client, retry(handleAll, { maxAttempts: 3, backoff: new ExponentialBackoff() }));
 * await patient.put('orders/42', 'paid');
 * console.log((await patient.get('orders/42'))?.value); // paid
 * ```
 */
export function withPolicy<Fallback = never>(client: Namespace, policy: Policy<Fallback>): PolicyView<Fallback> {
  if (client instanceof PolicyView) throw invalidArgument("this view has a policy already: combine the two with cockatiel's wrap");
  if (typeof client?.txn !== 'function') throw invalidArgument(`withPolicy needs a client or a namespace first, not ${typeOf(client)}`);
  if (typeof policy?.execute !== 'function')
    throw invalidArgument(`withPolicy needs a policy of cockatiel, such as retry(handleAll, { maxAttempts: 3 }), not ${typeOf(policy)}`);
  return new PolicyView(client, policy);
}

/**
 * Reads and writes keys through a policy. Created by {@link withPolicy}. Its methods take the same arguments as those of a
 * {@link Namespace}, and `putIfAbsent` accepts it too.
 *
 * @typeParam Fallback - the value that a `fallback` policy gives a read
 * @example
 * ```ts
 * import { bulkhead } from 'cockatiel';
 *
 * const shop = withPolicy(client, bulkhead(20)).namespace('shop/');
 * await shop.put('open', 'yes');
 * await shop.txn().if(key('open').exists()).then(put('sales', '0')).commit();
 * await shop.stm(async (tx) => tx.put('sales', `${Number(await tx.get('sales')) + 1}`));
 * console.log((await shop.get('sales'))?.value, (await shop.list(allKeys())).count); // 1 2
 * await shop.delete('open');
 * ```
 */
export class PolicyView<Fallback = never> {
  /** @internal The namespace without the policy. */
  readonly plain: Namespace;
  readonly #policy: Policy<Fallback>;

  /** @internal */
  constructor(plain: Namespace, policy: Policy<Fallback>) {
    this.plain = plain;
    this.#policy = policy;
  }

  /** Reads one key. */
  get(key: Key, options?: GetOptions & RequestOptions): Promise<KeyValue | undefined | Fallback> {
    return this.#run({ known: getOptions, mayWrite: false }, options, this.plain.get.bind(this.plain, copyOf(key)));
  }

  /** Reads a range of keys. */
  list(target: Target, options?: ListOptions & RequestOptions): Promise<ListResult | Fallback> {
    return this.#run({ known: listOptions, mayWrite: false }, options, this.plain.list.bind(this.plain, copyOf(target)));
  }

  /** Writes one key. */
  async put(key: Key, value: Value, options?: PutOptions & WriteOptions & ExpiryOptions): Promise<PutResult> {
    return await this.write(putOptions, notLease(options), this.plain.put.bind(this.plain, copyOf(key), copyOfBytes(value)));
  }

  /** Deletes one key or a range of keys. */
  delete(target: Target, options?: DeleteOptions & WriteOptions): Promise<DeleteResult> {
    return this.write(deleteOptions, options, this.plain.delete.bind(this.plain, copyOf(target)));
  }

  /** Begins a transaction, whose `commit` runs through the policy. */
  txn(): Txn<readonly [], readonly []> {
    return this.plain.txn().through((options, commit) => this.write(commitOptions, options, commit));
  }

  /** Runs a software transaction as one call of the policy. If `body` throws an error of your own, the call rejects with it at once. */
  stm<Returned>(body: TypedBody<StmTransaction, Returned>, options?: StmOptions): Promise<BodyResult<Returned>>;
  stm<T>(body: (tx: StmTransaction) => T | Promise<T>, options?: StmOptions): Promise<T>;
  stm<T>(body: (tx: StmTransaction) => T | Promise<T>, options?: StmOptions): Promise<T> {
    return this.write(stmOptions, options, (rest) => {
      const run = async (tx: StmTransaction): Promise<T> => (await resultOf(await body(tx), () => [this.plain.context.closed])) as T;
      // A timeout does not wait for a slow body. With its signal aborted, that attempt can no longer commit.
      const untilAborted = (tx: StmTransaction): Promise<T> =>
        waitUntil<T>(
          this.plain,
          { signal: rest.signal },
          (resolve, reject) => void run(tx).then(resolve, reject),
          (signal) => {
            throw cancelled('the call', signal);
          },
        );
      return this.plain.stm(typeof body === 'function' ? untilAborted : body, rest);
    });
  }

  /** Returns the view for `prefix` within this one, with the same policy. */
  namespace(prefix: Key): PolicyView<Fallback> {
    return new PolicyView(this.plain.namespace(prefix), this.#policy);
  }

  /** @internal Runs a call that may write. `send` gets the options of one attempt. */
  write<Options extends RequestOptions, T>(
    known: KnownOptions<Options>,
    options: Options | undefined,
    send: (rest: Options) => Promise<T>,
  ): Promise<T> {
    return this.#run({ known, mayWrite: true }, options, send).finally(this.plain.context.addWrite('a write with a policy'));
  }

  async #run<Options extends RequestOptions, T>(
    { known, mayWrite }: { readonly known: KnownOptions<Options>; readonly mayWrite: boolean },
    options: Options | undefined,
    send: (rest: Options) => Promise<T>,
  ): Promise<T> {
    // The policy would retry a refusal, count it as a failure of the store, or hide it behind its fallback.
    const given = snapshotOf(known.check(options) ?? ({} as Options));
    const { runtime, lease, context } = this.plain;
    // A bulkhead starts a queued call from within another one, whose trace and context it would get.
    const attempt = AsyncResource.bind((signal: AbortSignal) => send(Object.assign(Object.create(given), { ...given, signal })));
    const signal = given.signal ?? undefined;
    const deadlineMs = given.deadlineMs ?? context.deadlineMs;
    return await new PolicyCall<T>({
      policy: this.#policy,
      runtime,
      engine: lease?.engine,
      mayWrite,
      signal,
      deadlineMs,
      send: attempt,
    }).run();
  }
}
recogniseCopies(PolicyView, 'policy-view');

/** Reads the options once for all attempts. Inherited options, such as the getters of a class, count as they do without a policy. */
function snapshotOf<Options extends object>(options: Options): Options {
  const inherited = {};
  for (let parent = Object.getPrototypeOf(options); parent && Object.getPrototypeOf(parent); parent = Object.getPrototypeOf(parent))
    for (const name of Object.getOwnPropertyNames(parent))
      Object.defineProperty(inherited, name, { value: Reflect.get(options, name), writable: true });
  return Object.assign(Object.create(inherited), options, 'once' in options && { once: copyOfBytes(options.once) });
}
