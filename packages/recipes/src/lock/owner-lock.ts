import { type Comparison, isConclaveError, type RequestOptions } from '@conclave/sdk';
import { retry, withCaller } from '@conclave/sdk/internal';
import { toRevision } from '../core/arguments.ts';
import { writtenBeforeDrained } from '../core/closing.ts';
import { invalidArgument, wrapWithOutcome } from '../core/errors.ts';
import { toGuard } from '../core/guard.ts';
import { aRevision, callTimeoutMs, OptionTable, type Rule, requestOf, required, rule, shared } from '../core/options.ts';
import type { Acquired } from '../waitlist/acquisition.ts';
import type { GivenTarget } from '../waitlist/contend.ts';
import { type ContendOptions, type FixedTurnOptions, tryRules } from '../waitlist/contend-options.ts';
import { OwnerClaim, type OwnerEntry } from '../waitlist/owner-entry.ts';
import { checkTarget, type Target } from '../waitlist/target.ts';
import { guardOf } from '../waitlist/waiter.ts';

export interface OwnerLockOptions extends Pick<ContendOptions, 'signal' | 'timeoutMs'>, FixedTurnOptions {
  /** Text of up to 1,000 characters, such as the id of a checkout. Operators see it, and all who pass it count as one holder. */
  readonly owner: string;
  /** Time for which the lock lasts at least, in whole seconds, from 1 to 9,000,000,000. A later call of the owner replaces it. */
  readonly ttlSeconds: number;
  /**
   * Token that an earlier call has returned, or its digits. The call then only extends or unlocks that grant, and never takes the lock
   * anew. Default: any grant of the owner.
   */
  readonly token?: bigint | number | string | undefined;
}

export interface UnlockOptions extends Pick<OwnerLockOptions, 'owner' | 'token' | 'signal'> {
  /** Has no effect. It lets you pass the options of `lock`. */
  readonly ttlSeconds?: number | undefined;
  /** Longest time for which the call tries to reach the store, in milliseconds. Default: 30,000. */
  readonly timeoutMs?: number | undefined;
  /** For tests: the store is not used, and the client may be `undefined`. The result is false only with `taken`. Default: false. */
  readonly fixed?: boolean | 'taken' | undefined;
}

/**
 * Lock of an owner. No process watches it, so only `token` and `guard` protect against its end.
 *
 * @example
 * ```ts
 * const { guard } = await lock(client, 'cart/42', { owner: 'checkout-7', ttlSeconds: 120 });
 * const { succeeded } = await client.txn().if(guard).then(put('cart/states/42', 'paid')).commit();
 * console.log(succeeded); // true
 * ```
 */
export interface OwnerLock {
  readonly name: string;
  readonly owner: string;
  /** Fencing token. It stays the same while the owner extends the lock. Later holders of the name get a higher one. */
  readonly token: bigint;
  /** Condition for transactions that holds until the lock ends. */
  readonly guard: Comparison;
}

/** Options after their table has converted the token. */
type Checked<Options> = Options & { readonly token?: bigint | undefined };

const ownerCharactersMax = 1_000;
const { ttlSeconds, signal, timeoutMs } = shared;
const owner = required(
  rule(
    `text of 1 to ${ownerCharactersMax} characters`,
    (value) => typeof value === 'string' && value !== '' && value.length <= ownerCharactersMax,
  ),
);
const token: Rule = {
  ...aRevision,
  expected: 'the token of an earlier call',
  convert: (value) => toRevision(value as bigint, 'token'),
};
const tryLockRules = { owner, token, signal, fixed: tryRules.fixed, ttlSeconds: required(ttlSeconds) };
const tables = {
  lock: new OptionTable<OwnerLockOptions>('lock with an owner', { ...tryLockRules, timeoutMs }),
  tryLock: new OptionTable<Omit<OwnerLockOptions, 'timeoutMs'>>('tryLock with an owner', tryLockRules),
};
const unlockOptions = new OptionTable<UnlockOptions>('unlock', { ...tryLockRules, ttlSeconds, timeoutMs });

/** Returns the checked options if the arguments name an owner. An owner of `undefined` counts, because nothing would unlock its lock. */
export function ownerOptionsIn(functionName: 'lock' | 'tryLock', given: readonly unknown[]): Checked<OwnerLockOptions> | undefined {
  const options = given.find((one) => typeof one === 'object' && one !== null && 'owner' in one) as
    | (OwnerLockOptions & ContendOptions)
    | undefined;
  if (options === undefined) return undefined;
  if (given.some((one) => one !== options && one !== undefined))
    throw invalidArgument('a lock with an owner outlives its call, so it takes no body: await the call, and end the lock with unlock');
  if (options.session || options.lease)
    throw invalidArgument('owner cannot be combined with session or lease, because the lock would end with its process: leave one out');
  return tables[functionName].check(options) as Checked<OwnerLockOptions>;
}

export function ownerLockOf({ waiter }: Acquired, options: OwnerLockOptions): OwnerLock {
  const { client, name, token } = waiter;
  const held = { name, owner: options.owner, token, guard: toGuard(client, guardOf(waiter)) };
  return Object.defineProperty(held, 'toJSON', { value: () => ({ name, owner: held.owner, token: `${token}` }) });
}

export async function unlockTarget(given: GivenTarget, options: UnlockOptions): Promise<boolean> {
  const checked = unlockOptions.check(options) as Checked<UnlockOptions>;
  if (checked.fixed) return checked.fixed === true;
  const claim = new OwnerClaim(checkTarget(given as Target), checked.owner, checked.token);
  try {
    return await writtenBeforeDrained(claim.client, `the unlock of ${claim.name}`, release(claim, checked));
  } catch (error) {
    throw withCaller(error);
  }
}

async function release(claim: OwnerClaim, options: UnlockOptions): Promise<boolean> {
  const { client } = claim;
  const limit = requestOf(options, callTimeoutMs);
  const endsAt = client.runtime.monotonic() + (limit.deadlineMs as number);
  const rest = () => ({ signal: limit.signal, deadlineMs: Math.max(0, endsAt - client.runtime.monotonic()) });
  // Read the heads only once. A later read could find the owner's next lock.
  let entry = claim.entryIn(await retry(client, limit, (request) => claim.readHeads(request)));
  if (entry === undefined) return false;
  // Keys that only have their turn are deleted too, because a failed call may still have its move under way. A live call queues again.
  for (;;) {
    const { result, mayHaveRemoved } = await remove(claim, entry, rest());
    if (result === 'removed' && entry.isHeld) claim.discard(entry.kvs[0].lease);
    if (typeof result === 'string') return entry.isHeld && entry.isWhole && (result === 'removed' || mayHaveRemoved);
    entry = result;
  }
}

/** Repeats the deletion of an entry until the store answers. */
async function remove(
  claim: OwnerClaim,
  entry: OwnerEntry,
  limit: RequestOptions,
): Promise<{ readonly result: OwnerEntry | 'removed' | 'ended'; readonly mayHaveRemoved: boolean }> {
  let mayHaveRemoved = false;
  const send = (request: RequestOptions) =>
    claim.remove(entry, request).catch((error: unknown) => {
      mayHaveRemoved ||= isConclaveError(error) && error.outcome !== 'not-applied';
      throw error;
    });
  const result = await retry(claim.client, limit, send).catch((error: unknown) => {
    throw mayHaveRemoved ? wrapWithOutcome(error, 'unknown') : error;
  });
  return { result, mayHaveRemoved };
}
