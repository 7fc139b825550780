import type { Lease, Session } from '@conclave/sdk';
import { anything, orFalse, type Rule, type Rules, rule, shared } from '../core/options.ts';

/** Options for every contender. */
export interface ContendOptions {
  /**
   * Time after which the place is freed if the process stops, in whole seconds, from 1 to 9,000,000,000. A short time allows a
   * fast takeover after a crash, a long one tolerates long pauses of the process. Servers raise values below their minimum (etcd:
   * 2). Cannot be combined with `lease`. Default: 10.
   */
  readonly ttlSeconds?: number | undefined;
  /**
   * Uses this lease instead of one of its own. The place then ends together with everything else under the
   * lease. A lease can have only one place in a queue: a second attempt with the same name rejects with `lease-in-use`. If the
   * lease belongs to a session that was taken over from another process, a place that it had there continues with the same token.
   * If a call is cancelled or times out, a delayed request can leave its key behind until this lease ends.
   * Waiting uses up a lease with `keepAlive: false`: keep `timeoutMs` below its TTL, and renew it once the call has resolved.
   * Default: a lease that nothing else uses meanwhile.
   */
  readonly lease?: Lease | undefined;
  /**
   * Uses the present lease of this session, as `lease` does. Waits while the session has none. Cannot be combined with `lease` or
   * `ttlSeconds`. Default: none.
   */
  readonly session?: Session | undefined;
  /** Stops waiting when aborted. The call then leaves the queue and rejects with `cancelled`. Default: none. */
  readonly signal?: AbortSignal | undefined;
  /**
   * Maximum time to wait for the place, in milliseconds. With 0, the call does not wait for other processes: it gets a free place,
   * and the store has the usual time to answer. Default: no limit.
   */
  readonly timeoutMs?: number | undefined;
}

/** Kept out of {@link ContendOptions}, so that those can also be passed to `once`, whose `fixed` is a result. */
export interface FixedTurnOptions {
  /**
   * For tests: the store is not used, and the client may be `undefined`. With `true` the caller has its turn at once. With `taken`
   * it never has, and a call that would wait rejects as after `timeoutMs`. Default: false.
   */
  readonly fixed?: boolean | 'taken' | undefined;
}

export const ttlSecondsDefault = 10;

export const aLease: Rule = rule(
  'a Lease returned by client.lease.grant, or the lease of a session',
  (value) => typeof (value as Lease).assertHeld === 'function',
);

/** Rules of a call that never waits, such as `tryLock`. */
export const tryRules: Rules<Omit<ContendOptions, 'timeoutMs'> & FixedTurnOptions> = {
  ttlSeconds: shared.ttlSeconds,
  // Both are checked when they are used, so that a test may pass stubs together with `fixed`.
  lease: orFalse(anything),
  session: orFalse(anything),
  fixed: rule('true, false or "taken"', (value) => !value || value === true || value === 'taken'),
  signal: shared.signal,
};

export const contendRules: Rules<ContendOptions & FixedTurnOptions> = { ...tryRules, timeoutMs: shared.timeoutMs };
