import { typeOf } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { ConclaveError, invalidArgument, isConclaveError } from '../errors/conclave-error.ts';
import { KnownOptions } from '../known-options.ts';
import { resultOf } from '../rx/body.ts';
import { Backoff } from '../timing/backoff.ts';
import { pause } from '../timing/wait-until.ts';
import { assertGuards, type Comparison } from './comparison.ts';
import type { KeyPrefix } from './key-range.ts';
import { type Found, StmAttempt } from './stm-attempt.ts';
import type { Isolation, StmTransaction } from './stm-transaction.ts';
import { type StmLines, StmTurn } from './stm-turn.ts';
import { toCounter } from './text.ts';
import type { TxnSource } from './txn.ts';

export const stmOptions: KnownOptions<StmOptions> = new KnownOptions('stm', {
  deadlineMs: true,
  signal: true,
  isolation: true,
  guards: true,
  attemptsMax: true,
  once: true,
});

/** `deadlineMs` and `signal` apply to all attempts together. */
export interface StmOptions extends RequestOptions {
  /** Default: `serializableSnapshot`. */
  readonly isolation?: Isolation | undefined;
  /**
   * Conditions that must hold when the writes are committed, such as the `guard` of a lock or a leadership. Also checked when
   * there are no writes. If one does not hold, nothing is written, and the transaction rejects with `guard-failed` without
   * another attempt. Default: none.
   */
  readonly guards?: readonly Comparison[] | undefined;
  /** Maximum number of attempts before the transaction rejects with `conflict`, at least 1. Default: 100. */
  readonly attemptsMax?: number | undefined;
  /**
   * Makes each commit safe to repeat, as {@link Txn.once} does, under an id of its own. The client sends it again if its response is
   * lost or slow, and the writes are applied once. Default: false.
   */
  readonly once?: boolean | undefined;
}

const attemptsMaxDefault = 100;
const retryInitialMs = 4;
const retryMaxMs = 250;

const isolations: readonly Isolation[] = ['serializableSnapshot', 'serializable', 'repeatableReads', 'readCommitted'];

/** Runs the body until its writes are committed without a conflict. */
export async function runStm<T>(
  source: TxnSource & { readonly stmLines: StmLines },
  prefix: KeyPrefix,
  body: (tx: StmTransaction) => T | Promise<T>,
  given: StmOptions | undefined,
): Promise<T> {
  const options = stmOptions.check(given) ?? {};
  if (typeof body !== 'function') throw invalidArgument('stm needs a function as its body');
  const { isolation = 'serializableSnapshot', guards = [], attemptsMax = attemptsMaxDefault } = options;
  const { engine } = source;
  const once = options.once ?? false;
  if (typeof once !== 'boolean')
    throw invalidArgument(
      `once must be true or false in stm, not ${typeOf(once)}: each attempt gets its own id. For an id of yours, use txn().once(id)`,
    );
  assertGuards(guards);
  if (!isolations.includes(isolation)) throw invalidArgument(`isolation must be one of ${isolations.join(', ')}, not ${isolation}`);
  if (toCounter(attemptsMax, 'attemptsMax') === 0) throw invalidArgument('attemptsMax must be 1 or more');
  const limit = new TimeLimit(engine, options);
  const backoff = new Backoff(engine.runtime, retryInitialMs, retryMaxMs);
  const turn = new StmTurn(engine, source.stmLines);
  const startedAt = engine.runtime.monotonic();
  let firstMs: number | undefined;
  let found: Found | undefined;
  /** Set for an attempt that begins right after a conflict, with the values that the failed commit has read. */
  let isRepeat = false;
  /** Id of the last key for which the call has competed. */
  let contested: string | undefined;
  let hasWrittenContested = false;
  try {
    for (let attempts = 1; ; attempts++) {
      limit.check();
      const attempt = new StmAttempt(source, prefix, { isolation, guards, once }, limit, found);
      try {
        const result = (await resultOf(await body(attempt), () => [engine.closed])) as T;
        found = await attempt.commit();
        hasWrittenContested = found === undefined && contested !== undefined && attempt.writes(contested);
        if (found === undefined) return result;
      } catch (error) {
        // The revision of the first read was compacted before the last read. The next attempt uses a newer one.
        if (!attempt.isCompacted || (isConclaveError(error) && error.outcome !== 'not-applied')) throw error;
        found = undefined;
      }
      if (attempts >= attemptsMax) throw conflict(attempts);
      firstMs ??= engine.runtime.monotonic() - startedAt;
      const key = found && attempt.contestedKey(found);
      if (!isRepeat) contested = key ?? contested;
      if (isRepeat) {
        isRepeat = false;
        turn.pass();
        // Pauses for two attempts, so that `attemptsMax` outlasts a burst of other writes. After the pause, the values of busy keys are
        // outdated. The commit that fails with them reads all keys in one round trip.
        await pause(engine, Math.min(backoff.next() + backoff.next(), Math.max(0, limit.remainingMs)), limit.signal);
      } else if (key === undefined || turn.take(key)) isRepeat = true;
      else {
        // The holder's attempt should take about as long as this call's first one.
        await turn.wait(Math.min(2 * firstMs + retryInitialMs, 2 * retryMaxMs), limit);
        // The previous holder's result would save this read, but leave other processes no time to write.
        found = await attempt.readAgain();
      }
    }
  } finally {
    turn.pass(!hasWrittenContested);
  }
}

function conflict(attempts: number): ConclaveError<'conflict'> {
  return new ConclaveError({
    code: 'conflict',
    message: `other clients changed keys of the transaction in each of its ${attempts} attempts`,
    outcome: 'not-applied',
  });
}
