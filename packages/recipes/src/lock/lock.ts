import { KnownOptions, type Namespace } from '@conclave/sdk';
import { optionsAndBody } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { recipeError } from '../core/errors.ts';
import { type ContendOptions, contend, contendNames, contendOnce, type FixedTurnOptions, fixedPlace } from '../waitlist/contend.ts';
import { Held } from '../waitlist/held.ts';
import { lockKind } from '../waitlist/kind.ts';
import type { Target } from '../waitlist/scope.ts';

export interface LockOptions extends ContendOptions {}

export interface TryLockOptions extends Omit<LockOptions, 'timeoutMs'>, FixedTurnOptions {}

const lockOptions = new KnownOptions<LockOptions & FixedTurnOptions>('lock', contendNames);
const tryLockOptions = new KnownOptions<TryLockOptions>('tryLock', {
  ttlSeconds: true,
  lease: true,
  session: true,
  fixed: true,
  signal: true,
});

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
 *   await client.txn().if(held.guard).then(put('report', 'done')).commit();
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
 * A distributed lock cannot stop a process that does not know yet that it has lost the lock. Pass `held.signal` to your
 * operations, send `held.token` to the resource that they change, or add `held.guard` to the transaction.
 *
 * With a body, the lock is held while the body runs, and released when it ends or throws. If the lock is lost in the meantime,
 * the call rejects with `lock-lost`, even if the body has succeeded.
 *
 * Keeps waiting while no server is available, until the lease of its place in the queue expires (`lock-lost`).
 *
 * @throws ConclaveError `lock-timeout`, `cancelled`, `lock-lost`, `lease-in-use`
 * @example
 * ```ts
 * await using held = await lock(client, 'jobs/nightly');
 * await fetch(storage, { signal: held.signal, headers: { 'x-fence': String(held.token) } });
 * ```
 */
export function lock(client: Namespace | undefined, name: string, options?: LockOptions & FixedTurnOptions): Promise<Lock>;
export function lock<Result>(
  client: Namespace | undefined,
  name: string,
  body: LockBody<Result>,
  options?: LockOptions & FixedTurnOptions,
): Promise<Result>;
export function lock<Result>(
  client: Namespace | undefined,
  name: string,
  options: (LockOptions & FixedTurnOptions) | undefined,
  body: (held: Lock) => Promise<Result>,
): Promise<Result>;
export function lock<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: readonly ((LockOptions & FixedTurnOptions) | LockBody<Result> | undefined)[]
): Promise<Lock | Result> {
  return quietAtClose(take(client, name, given));
}

async function take<Result>(
  client: Namespace | undefined,
  name: string,
  given: readonly ((LockOptions & FixedTurnOptions) | LockBody<Result> | undefined)[],
): Promise<Lock | Result> {
  const { options = {}, body } = optionsAndBody<LockOptions & FixedTurnOptions, LockBody<Result>>(lockOptions, given);
  const { place, revision } = await contend({ client, kind: lockKind, name }, undefined, options);
  const held = new Lock(place, revision);
  return body === undefined ? held : await runUnder(held, body);
}

/** Runs the body under a lock that is not in a store and has no other contenders. */
export async function underFixedLock(name: string, token: bigint, body: (held: Lock) => unknown): Promise<void> {
  const place = await fixedPlace({ client: undefined, kind: lockKind, name }, token);
  await runUnder(new Lock(place, undefined), async (held) => await body(held));
}

/** Runs the body and releases the lock when it has ended. */
async function runUnder<Result>(held: Lock, body: LockBody<Result>): Promise<Result> {
  try {
    const result = await held.runBody(() => body(held));
    if (!held.isHeld && held.signal.reason?.code === lockKind.lost)
      throw recipeError('lock-lost', `lock ${held.name}, held as ${held.key}, was lost while the body ran`, held.signal.reason, 'unknown');
    return result;
  } finally {
    await held[Symbol.asyncDispose]();
  }
}

/**
 * Acquires the lock `name` if it has no holder and no waiting caller; otherwise returns undefined. With a body, the lock is held
 * while the body runs, as with {@link lock}. If the lock is taken, the body does not run and the call returns undefined.
 *
 * @throws ConclaveError `cancelled`, `unavailable`, `deadline-exceeded`
 * @example
 * ```ts
 * const held = await tryLock(client, 'jobs/nightly');
 * if (held === undefined) return; // another process holds the lock
 * ```
 */
export function tryLock<Result>(
  client: Namespace | undefined,
  name: string,
  body: LockBody<Result>,
  options?: TryLockOptions,
): Promise<Result | undefined>;
export function tryLock<Result>(
  client: Namespace | undefined,
  name: string,
  options: TryLockOptions | undefined,
  body: LockBody<Result>,
): Promise<Result | undefined>;
export function tryLock(client: Namespace | undefined, name: string, options?: TryLockOptions): Promise<Lock | undefined>;
export function tryLock<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (TryLockOptions | LockBody<Result> | undefined)[]
): Promise<Lock | Result | undefined> {
  return quietAtClose(tryToTake(client, name, given));
}

async function tryToTake<Result>(
  client: Namespace | undefined,
  name: string,
  given: readonly (TryLockOptions | LockBody<Result> | undefined)[],
): Promise<Lock | Result | undefined> {
  const { options = {}, body } = optionsAndBody<TryLockOptions, LockBody<Result>>(tryLockOptions, given);
  const won = await contendOnce({ client, kind: lockKind, name }, options);
  if (won === undefined) return undefined;
  const held = new Lock(won.place, won.revision);
  return body === undefined ? held : await runUnder(held, body);
}

/** Runs the body as {@link tryLock} does, but only if the condition of the target holds as well. */
export async function tryLockIf(target: Omit<Target, 'kind'>, options: TryLockOptions, body: LockBody<void>): Promise<void> {
  const won = await contendOnce({ ...target, kind: lockKind }, options);
  if (won !== undefined) await runUnder(new Lock(won.place, won.revision), body);
}
