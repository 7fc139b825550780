import type { BodyResult, Namespace, TypedBody } from '@conclave/sdk';
import { type BodyArguments, optionsAndBody, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { anything, OptionTable } from '../core/options.ts';
import { contend, fixedWaiter, type GivenTarget, tryContend } from '../waitlist/contend.ts';
import { type ContendOptions, contendRules, type FixedTurnOptions, tryRules } from '../waitlist/contend-options.ts';
import { Held } from '../waitlist/held.ts';
import { lockKind, ownerLockKind } from '../waitlist/kind.ts';
import type { Target } from '../waitlist/target.ts';
import { type OwnerLock, type OwnerLockOptions, ownerLockOf, ownerOptionsIn, type UnlockOptions, unlockTarget } from './owner-lock.ts';

/** Name of a lock, or up to 64 names to hold together. */
export type LockName = string | readonly string[];

const namesMax = 64;

export interface LockOptions extends ContendOptions {}

export interface TryLockOptions extends Omit<LockOptions, 'timeoutMs'>, FixedTurnOptions {}

// Options with an owner have their own tables. These name it only so that an error can suggest it.
const lockOptions = new OptionTable<LockOptions & FixedTurnOptions & { owner?: never }>('lock', { ...contendRules, owner: anything });
const tryLockOptions = new OptionTable<TryLockOptions & { owner?: never }>('tryLock', { ...tryRules, owner: anything });

/** Work that runs while a lock is held. */
export type LockBody<Result> = (held: Lock) => Promise<Result>;

/**
 * Lock that is held until it is released or lost.
 *
 * @example
 * ```ts
 * const held = await lock(client, 'jobs/nightly');
 * try {
 *   held.assertHeld(); // also checks the clock
 *   const { succeeded } = await client.txn().if(held.guard).then(put('report', 'done')).commit();
 *   if (!succeeded) throw new Error('the lock was lost');
 * } finally {
 *   await held.release();
 * }
 * ```
 */
export class Lock extends Held {
  /**
   * Releases the lock. Idempotent. If the call rejects, the outcome may be unknown. The lock is then free when its lease ends at
   * the latest.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`
   */
  release(): Promise<void> {
    return this.leave();
  }
}

/**
 * Acquires the lock `name`. Waiting callers get it in the order in which their requests reached the store. Works together with
 * `etcdctl lock` and all clients built on etcd's Go mutex.
 *
 * With a list of names, it queues for all of them in one transaction, and holds them with one token. Callers can therefore name
 * them in any order without a deadlock.
 * While it waits for one name, it blocks later callers of the others, and is listed as their holder. After a session has handed its
 * lease over, the successor must ask for the same list.
 *
 * A distributed lock cannot stop a process that does not know yet that it has lost the lock. Pass `held.signal` to your
 * operations, send `held.token` to the resource that they change, or add `held.guard` to the transaction.
 *
 * With a body, the lock is held while the body runs, and released when it ends or throws. If the lock is lost in the meantime,
 * the call rejects with `lock-lost` and the outcome `unknown`, even if the body has succeeded.
 *
 * Waits through a short outage. If one outlasts its lease (`ttlSeconds`), the call rejects with `lock-lost` and the outcome
 * `not-applied`. A standby should therefore use `lead`.
 *
 * A `lock-timeout` names the holder in `details.holder`. If this process holds the lock itself, the `cause` shows the line that took it.
 *
 * A client reuses the lease of a released lock if `ttlSeconds` is from 2 to 60, so only `token` tells successive holders apart. It keeps
 * one spare lease until a minute after its last lock, and others stay listed for up to `ttlSeconds`. If you read `held.key` or attach a
 * key to the lease, the release revokes the lease instead, which deletes the attached keys.
 *
 * The key is watched only after 40 ms, so `signal` may not abort if someone deletes the key of a lock that is held only briefly. The call
 * still rejects with `lock-lost`, or `release` warns, unless the store refuses the release or takes more than 0.5 s to answer it.
 *
 * @throws ConclaveError `lock-timeout`, `cancelled`, `lock-lost`, `lease-in-use`, `lock-nested`, `conflict` for data below `<name>/`
 * @example
 * ```ts
 * await using held = await lock(client, 'jobs/nightly');
 * await fetch(storage, { signal: held.signal, headers: { 'x-fence': String(held.token) } });
 * ```
 */
export function lock(
  client: Namespace | undefined,
  name: LockName,
  options?: LockOptions & FixedTurnOptions & { readonly owner?: never },
): Promise<Lock>;
/**
 * Acquires the lock `name` for an owner, or extends it at once if that owner holds it. No process renews it: it lasts until
 * {@link unlock}, or for at least `ttlSeconds`, whatever happens to this process. The call is safe to repeat, also in another process.
 *
 * With `token`, it only extends that grant, and never waits for another holder. If the grant has ended, it rejects with `lock-lost`.
 *
 * @throws ConclaveError `lock-timeout`, `cancelled`, `lock-lost`, `conflict` if the owner holds one of the names with a different list.
 * With the outcome `unknown`, the owner may hold the lock.
 * @example
 * ```ts
 * const { token } = await lock(client, 'cart/42', { owner: 'checkout-7', ttlSeconds: 120 });
 * const extended = await lock(client, 'cart/42', { owner: 'checkout-7', ttlSeconds: 120, token });
 * console.log(extended.token === token); // true
 * ```
 */
export function lock(client: Namespace | undefined, name: LockName, options: OwnerLockOptions): Promise<OwnerLock>;
export function lock<Returned>(
  client: Namespace | undefined,
  name: LockName,
  ...given: BodyArguments<TypedBody<Lock, Returned>, (LockOptions & FixedTurnOptions) | undefined>
): Promise<BodyResult<Returned>>;
export function lock<Result>(
  client: Namespace | undefined,
  name: LockName,
  ...given: BodyArguments<(held: Lock) => Result | PromiseLike<Result>, (LockOptions & FixedTurnOptions) | undefined>
): Promise<Awaited<Result>>;
export function lock<Result>(
  client: Namespace | undefined,
  name: LockName,
  ...given: readonly ((LockOptions & FixedTurnOptions) | LockBody<Result> | undefined)[]
): Promise<Lock | OwnerLock | Result> {
  return quietAtClose(take(client, name, given));
}

async function take<Result>(
  client: Namespace | undefined,
  name: LockName,
  given: readonly ((LockOptions & FixedTurnOptions) | LockBody<Result> | undefined)[],
): Promise<Lock | OwnerLock | Result> {
  const owned = ownerOptionsIn('lock', given);
  if (owned !== undefined) return ownerLockOf(await contend(ownerTargetOf(client, name), undefined, owned), owned);
  const { options, body } = optionsAndBody<LockOptions & FixedTurnOptions, LockBody<Result>>(lockOptions, given);
  const { waiter, revision, endWait } = await contend(targetOf(client, name, body !== undefined), undefined, options);
  const held = new Lock(waiter, revision);
  return body === undefined ? held : await held.runAndRelease(() => body(held), endWait);
}

/** Runs the body under a lock that is not in a store and has no other contenders. */
export async function underFixedLock(name: string, token: bigint, body: (held: Lock) => unknown): Promise<void> {
  const waiter = await fixedWaiter({ client: undefined, kind: lockKind, name }, token);
  const held = new Lock(waiter, undefined);
  await held.runAndRelease(async () => await body(held));
}

function targetOf(client: Namespace | undefined, name: LockName, hasBody: boolean): GivenTarget {
  if (!Array.isArray(name)) return { client, kind: lockKind, name: name as string, hasBody };
  const names = new Set(Array.from(name as readonly string[], (one) => toName(one, lockKind.subject)));
  if (names.size === 0) throw invalidArgument('a lock needs a name, but the list is empty');
  if (names.size > namesMax)
    throw invalidArgument(
      `a lock takes 1 to ${namesMax} names, not ${names.size}: for more, use one name that stands for all of them. Every caller must then take that name, also for a single item, because it does not exclude the holders of the others`,
    );
  const queues = [...names];
  for (const outer of queues) {
    const inner = queues.find((one) => one.startsWith(`${outer}/`));
    if (inner !== undefined)
      throw invalidArgument(
        `the names ${outer} and ${inner} cannot be locked together, because their queues overlap: choose names that do not nest`,
      );
  }
  return { client, kind: lockKind, name: queues.join(', '), queues, hasBody };
}

/**
 * Acquires the lock `name` if it has no holder and no waiting caller; otherwise returns undefined. With a body, the lock is held
 * while the body runs, as with {@link lock}. If the lock is taken, the body does not run and the call returns undefined.
 *
 * @throws ConclaveError `cancelled`, `unavailable`, `deadline-exceeded`, `conflict` for data below `<name>/`
 * @example
 * ```ts
 * const held = await tryLock(client, 'jobs/nightly');
 * if (held === undefined) return; // another process holds the lock
 * ```
 */
export function tryLock<Returned>(
  client: Namespace | undefined,
  name: LockName,
  ...given: BodyArguments<TypedBody<Lock, Returned>, TryLockOptions | undefined>
): Promise<BodyResult<Returned> | undefined>;
export function tryLock<Result>(
  client: Namespace | undefined,
  name: LockName,
  ...given: BodyArguments<(held: Lock) => Result | PromiseLike<Result>, TryLockOptions | undefined>
): Promise<Awaited<Result> | undefined>;
/**
 * Acquires or extends the lock of an owner, as {@link lock} does. Returns undefined if another holds it or waits for it, or if the grant
 * of `token` has ended.
 */
export function tryLock(
  client: Namespace | undefined,
  name: LockName,
  options: Omit<OwnerLockOptions, 'timeoutMs'>,
): Promise<OwnerLock | undefined>;
export function tryLock(client: Namespace | undefined, name: LockName, options?: TryLockOptions): Promise<Lock | undefined>;
export function tryLock<Result>(
  client: Namespace | undefined,
  name: LockName,
  ...given: readonly (TryLockOptions | LockBody<Result> | undefined)[]
): Promise<Lock | OwnerLock | Result | undefined> {
  return quietAtClose(tryToTake(client, name, given));
}

async function tryToTake<Result>(
  client: Namespace | undefined,
  name: LockName,
  given: readonly (TryLockOptions | LockBody<Result> | undefined)[],
): Promise<Lock | OwnerLock | Result | undefined> {
  const owned = ownerOptionsIn('tryLock', given);
  if (owned !== undefined) {
    const taken = await tryContend(ownerTargetOf(client, name), undefined, owned);
    return taken && ownerLockOf(taken, owned);
  }
  const { options, body } = optionsAndBody<TryLockOptions, LockBody<Result>>(tryLockOptions, given);
  const acquired = await tryContend(targetOf(client, name, body !== undefined), undefined, options);
  if (acquired === undefined) return undefined;
  const held = new Lock(acquired.waiter, acquired.revision);
  return body === undefined ? held : await held.runAndRelease(() => body(held), acquired.endWait);
}

/**
 * Ends the lock of an owner, from any process. Returns whether that owner held it: false means that the lock had ended, so that others
 * may have had it since. Never touches another holder, and does not stop calls of the owner that still wait. Takes the options of
 * {@link lock}. With `token`, it ends only that grant.
 *
 * @throws ConclaveError `conflict` if the owner holds one of the names with a different list, `unavailable`, `deadline-exceeded`, `cancelled`
 * @example
 * ```ts
 * import { unlock } from '@conclave/recipes';
 *
 * await lock(client, 'cart/42', { owner: 'checkout-7', ttlSeconds: 120 });
 * console.log(await unlock(client, 'cart/42', { owner: 'checkout-7' })); // true
 * ```
 */
export async function unlock(client: Namespace | undefined, name: LockName, options: UnlockOptions): Promise<boolean> {
  return await unlockTarget(ownerTargetOf(client, name), options);
}

function ownerTargetOf(client: Namespace | undefined, name: LockName): GivenTarget {
  return { ...targetOf(client, name, false), kind: ownerLockKind };
}

/** Runs the body as {@link tryLock} does, but only if the condition of the target holds as well. For scheduled jobs. */
export async function tryLockIf(target: Omit<Target, 'kind'>, options: TryLockOptions, body: LockBody<void>): Promise<void> {
  const acquired = await tryContend({ ...target, kind: { ...lockKind, keepsSpare: false } }, undefined, options);
  if (acquired === undefined) return;
  const held = new Lock(acquired.waiter, acquired.revision);
  await held.runAndRelease(() => body(held));
}
