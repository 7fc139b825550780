import type { BodyResult, TypedBody } from '@conclave/sdk';
import { isConclaveError, type KeyValue, key, type Namespace, put, type RequestOptions } from '@conclave/sdk';
import { assertClient, type BodyArguments, namePart, optionsAndBody, toName } from '../core/arguments.ts';
import { beforeDrained, quietAtClose } from '../core/closing.ts';
import { afterBodyBegan, invalidArgument } from '../core/errors.ts';
import { processOf } from '../core/identity.ts';
import { offlineClient } from '../core/offline.ts';
import { anything, OptionTable, requestOf, shared } from '../core/options.ts';
import { type Lock, type LockOptions, lock, underFixedLock } from '../lock/lock.ts';
import { callBody } from './call-body.ts';
import { forgetKeptLease, keepSecondsRule, keptFor } from './kept-lease.ts';
import { onceDoneRoot, onceQueueRoot } from './layout.ts';
import { isoOf } from './run.ts';
import { retryWhileHeld, writeUnder } from './under-lock.ts';

export type OnceOptions = Pick<LockOptions, 'ttlSeconds' | 'signal' | 'timeoutMs'> & {
  /**
   * Minimum time for which a finished run is remembered, in whole seconds. After that, the same name runs again. `Infinity`
   * remembers it for good, as a migration needs, also if the run was recorded with a shorter time. A run can be remembered for up to
   * about four times as long. Required, except with `fixed`.
   */
  readonly keepSeconds?: number | undefined;
  /**
   * Time after which the run has failed and its `held.signal` aborts, in milliseconds. The lock stays held until the body ends, and
   * the call then rejects with `job-timeout`. Default: no limit.
   */
  readonly timeLimitMs?: number | undefined;
  /**
   * Result for tests. The store is then not used, and the client may be `undefined`. The body runs if `ran` is true. Default:
   * none.
   */
  readonly fixed?: OnceResult | undefined;
} & ({ readonly keepSeconds: number } | { readonly fixed: OnceResult });

/** The result of {@link once}. */
export interface OnceResult<Result = unknown> {
  /** Whether the body ran in this process. */
  readonly ran: boolean;
  /** Fencing token of the run that finished, in this process or another. */
  readonly token: bigint;
  /** Value that the body returned, if it ran in this process. It is not stored. */
  readonly result?: Result | undefined;
}

export type OnceBody<Result = unknown> = (held: Lock) => Result;

const onceOptions = new OptionTable<OnceOptions>('once', {
  keepSeconds: keepSecondsRule,
  timeLimitMs: shared.timeLimitMs,
  fixed: anything,
  ttlSeconds: shared.ttlSeconds,
  signal: shared.signal,
  timeoutMs: shared.timeoutMs,
});

/**
 * Runs `body` in only one of the processes that call `once` with the same name. All callers wait until it has finished. If it
 * fails, or its process stops, the next caller runs it again with a higher token. The body must therefore tolerate a restart.
 *
 * @throws the error of `body`; ConclaveError `lock-lost` when the end of the run could not be recorded, so that another process
 * may run it again, `job-timeout`, `lock-timeout`, `cancelled`
 * @example
 * ```ts
 * const { ran, result } = await once(client, 'migrations/42', { keepSeconds: Infinity }, async (held) => {
 *   return `added the column, with the token ${held.token}`;
 * });
 * if (ran) console.log(result);
 * ```
 */
export function once<Returned>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<TypedBody<Lock, Returned>, OnceOptions>
): Promise<OnceResult<BodyResult<Returned>>>;
export function once<Result>(
  client: Namespace | undefined,
  name: string,
  body: OnceBody<Result>,
  options: OnceOptions,
): Promise<OnceResult<Awaited<Result>>>;
export function once<Result>(
  client: Namespace | undefined,
  name: string,
  options: OnceOptions,
  body: OnceBody<Result>,
): Promise<OnceResult<Awaited<Result>>>;
export function once(
  client: Namespace | undefined,
  given: string,
  ...rest: readonly (OnceOptions | OnceBody | undefined)[]
): Promise<OnceResult> {
  return quietAtClose(runOnce(client, given, rest));
}

async function runOnce(
  client: Namespace | undefined,
  given: string,
  rest: readonly (OnceOptions | OnceBody | undefined)[],
): Promise<OnceResult> {
  const { options, body } = optionsAndBody<OnceOptions, OnceBody>(onceOptions, rest);
  const { keepSeconds, fixed, timeLimitMs, ...lockOptions } = options;
  const name = toName(given, 'once');
  if (body === undefined) throw invalidArgument('once needs a function to run');
  /** Returns the field `result`, or no field if the body returns nothing. */
  const run = async (bodyClient: Namespace, held: Lock): Promise<Pick<OnceResult, 'result'>> => {
    const { value, failure } = await callBody({ client: bodyClient, name, held, timeLimitMs }, body);
    if (failure !== undefined) throw failure.err;
    return value === undefined ? {} : { result: value };
  };
  if (fixed !== undefined) {
    let returned = {};
    const bodyClient = client ?? (await offlineClient());
    if (fixed.ran) await underFixedLock(name, fixed.token, async (held) => (returned = await run(bodyClient, held)));
    return { ...fixed, ...returned };
  }
  assertClient(client);
  if (keepSeconds === undefined)
    throw invalidArgument(
      `once needs the option keepSeconds, after which "${name}" may run again: pass Infinity for a migration, or 86_400 for one day`,
    );

  const done = onceDoneRoot + namePart(name);
  const resultOf = async (mark: KeyValue): Promise<OnceResult> => {
    if (keepSeconds === Number.POSITIVE_INFINITY && mark.lease !== 0n) await keepForGood(client, name, { mark, ...requestOf(options) });
    return { ran: false, token: tokenOfMark(mark) };
  };
  // A late caller need not queue. Errors of the store are reported by the calls below.
  const letDrain = beforeDrained(client, `the job "${name}"`);
  const before = await client.get(done).catch(() => undefined);
  if (before !== undefined) return await resultOf(before).finally(letDrain);
  // The drain must keep waiting until `lock` below has registered with it.
  client.runtime.endOfTurn(letDrain);
  return lock(client, onceQueueRoot + namePart(name), lockOptions, async (held) => {
    const ended = await retryWhileHeld(client, held, (within) => client.get(done, within));
    if (ended !== undefined) return await resultOf(ended);
    const startedAt = isoOf(client.runtime.wall());
    const returned = await run(client, held);
    const { token } = held;
    const value = JSON.stringify({ format: 1, token: `${token}`, startedAt, endedAt: isoOf(client.runtime.wall()), ...processOf(client) });
    const record = async (): Promise<void> => {
      const lease = await retryWhileHeld(client, held, () => keptFor(client, keepSeconds));
      await writeUnder(client, held, put(done, value, { lease }));
    };
    const recordAgain = (error: unknown): Promise<void> => {
      if (!isConclaveError(error, 'lease-not-found')) throw error;
      // The shared lease was revoked by hand, or is missing after a restore.
      forgetKeptLease(client, keepSeconds);
      return record();
    };
    try {
      await record().catch(recordAgain);
    } catch (error) {
      throw afterBodyBegan(error);
    }
    return { ran: true, token, ...returned };
  });
}

/** Takes a mark off its lease. Compares its revision, so that a run that an operator has just forgotten does not come back. */
async function keepForGood(client: Namespace, name: string, { mark, ...request }: RequestOptions & { mark: KeyValue }): Promise<void> {
  try {
    await client.background
      .txn()
      .if(key(mark.key).modRevision.equals(mark.modRevision))
      .then(put(mark.key, mark.valueBytes))
      .commit(request);
  } catch (err) {
    const message = `the job "${name}" has run, but that could not be recorded for good: it runs again unless a later call succeeds before its mark expires`;
    client.runtime.log.warn({ code: 'CONCLAVE_JOB_BLOCKED', err, job: name }, message);
  }
}

/** Returns the token of a finished run. Also accepts a value that an operator wrote manually to mark the run as finished. */
export function tokenOfMark({ value, modRevision }: KeyValue): bigint {
  const token = /"token":\s*"?(\d{1,19})/.exec(value)?.[1];
  return token === undefined ? modRevision : BigInt(token);
}
