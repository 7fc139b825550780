/** Makes the tasks of node-cron run once in a fleet. */

import { get, isConclaveError, isRetryable, key, type Namespace, put } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { assertClient, toName } from './core/arguments.ts';
import { beforeDrained } from './core/closing.ts';
import { processOf } from './core/identity.ts';
import { assertValue, OptionTable, shared } from './core/options.ts';
import { later } from './core/time.ts';
import { forgetKeptLease, keepSecondsRule, keptFor } from './jobs/kept-lease.ts';
import { nodeCronRoot } from './jobs/layout.ts';

/** Options of {@link runCoordinator}. */
export interface RunCoordinatorOptions {
  /**
   * Minimum time for which a claimed run is remembered, in whole seconds. A process whose clock is further behind repeats the run.
   * `Infinity` keeps one key for each run for good. Default: 600.
   */
  readonly keepSeconds?: number | undefined;
}

/**
 * The `RunCoordinator` of node-cron 4.4 and newer, which calls its methods.
 *
 * @example
 * ```ts
 * const coordinator = runCoordinator(client);
 * const run = 'report:2030-01-31T03:00:00.000Z';
 * console.log(await coordinator.shouldRun(run, 30_000), await coordinator.shouldRun(run, 30_000)); // true false
 * coordinator.onComplete(run);
 * ```
 */
export interface RunCoordinator {
  /** Resolves with true in one process for each key. Rejects if the store is away for `ttlMs`, so that node-cron logs a skipped run. */
  shouldRun(key: string, ttlMs: number): Promise<boolean>;
  onComplete(key: string): void;
}

/** Delay of a claim after winning the last run. Otherwise the fastest clock would get all runs, even if they fail there. */
const winnerDelayMs = 200;
/** Longest random delay of a claim after losing the last run. */
const jitterMs = 100;
/** Number of tasks whose last result is remembered. */
const tasksMax = 10_000;

const coordinatorOptions = new OptionTable<RunCoordinatorOptions>('runCoordinator', { keepSeconds: keepSecondsRule });

/**
 * Returns a coordinator that gives each run of a task with `distributed: true` to one process. A run is never repeated, even if
 * that process dies. The processes take turns, which delays a run by up to 200 ms.
 * A client that drains claims no more runs, and waits for those that it has claimed.
 *
 * @throws ConclaveError `invalid-argument`
 * @example
 * ```ts
 * import cron from 'node-cron';
 *
 * const options = { name: 'report', distributed: true, runCoordinator: runCoordinator(client) };
 * const task = cron.schedule('0 3 * * *', () => console.log('nightly report'), options);
 * await task.destroy();
 * ```
 */
export function runCoordinator(client: Namespace, options: RunCoordinatorOptions = {}): RunCoordinator {
  assertClient(client);
  const { keepSeconds = 600 } = coordinatorOptions.check(options);
  const running = new Map<string, () => void>();
  const hasWonLast = new Map<string, boolean>();
  let isDraining = false;
  const letDrain = beforeDrained(client, 'the coordinator of node-cron', () => {
    isDraining = true;
    letDrain();
  });

  /** Creates the key of the run. After an unknown outcome, its value shows whose claim has arrived. */
  const claim = (run: string, deadlineMs: number): Promise<boolean> => {
    const name = nodeCronRoot + run;
    const value = JSON.stringify({ ...processOf(client), claim: client.runtime.random() });
    const attempt = async (): Promise<boolean> => {
      const lease = await keptFor(client, keepSeconds);
      const result = await client
        .txn()
        .if(key(name).version.equals(0))
        .then(put(name, value, { lease }))
        .else(get(name))
        .commit();
      return result.succeeded || result.responses[0]?.value === value;
    };
    return retry(client, { deadlineMs }, attempt, (error) => {
      if (isConclaveError(error, 'lease-not-found')) forgetKeptLease(client, keepSeconds);
      return !isDraining && isRetryable(error, 'lease-not-found');
    });
  };

  const claimInTurn = async (run: string, deadlineMs: number): Promise<boolean> => {
    const { runtime } = client;
    const task = run.replace(/:\d{4}-[\d-]+T[\d:.]+Z$/, '');
    const hasWon = hasWonLast.get(task);
    if (hasWon !== undefined)
      await new Promise<void>((resolve) => later(runtime, hasWon ? winnerDelayMs : jitterMs * runtime.random(), resolve));
    const isClaimed = await claim(run, deadlineMs);
    if (hasWonLast.size > tasksMax) hasWonLast.clear();
    hasWonLast.set(task, isClaimed);
    return isClaimed;
  };

  return {
    async shouldRun(given, ttlMs) {
      const run = toName(given, 'a run');
      assertValue('ttlMs', ttlMs ?? 0, shared.deadlineMs);
      if (isDraining) return false;
      const end = beforeDrained(client, `the task ${run} of node-cron`);
      let isClaimed = false;
      try {
        isClaimed = await claimInTurn(run, ttlMs);
      } finally {
        if (isClaimed) running.set(run, end);
        else end();
      }
      return isClaimed;
    },
    onComplete(run) {
      running.get(String(run))?.();
      running.delete(String(run));
    },
  };
}
