import { isConclaveError } from '@conclave/sdk';
import { exponential } from '../plan.ts';
import { type ClientProcess, isTrouble } from '../world/client.ts';
import type { Activity } from './recipe-check.ts';

export interface Repetition {
  /** Number of loops that run side by side. */
  readonly loops: number;
  /** Mean pause before each step. */
  readonly pauseMs: number;
  /** Error codes that a step may end with, besides those of a store in trouble. */
  readonly expected: readonly string[];
  step(stopping: AbortSignal): Promise<void>;
}

/** Repeats a step until the process stops. An unexpected error is a finding. */
export function repeating(process: ClientProcess, { loops, pauseMs, expected, step }: Repetition): Activity {
  const { random, runtime, world, name } = process;
  const stopping = new AbortController();
  let running = 0;
  const run = async (): Promise<void> => {
    if (stopping.signal.aborted) return;
    running++;
    try {
      await step(stopping.signal);
    } catch (error) {
      const isExpected = isTrouble(error) || (isConclaveError(error) && ['no-space', ...expected].includes(error.code));
      if (!isExpected) world.findings.add('recipe-error', `${name}: ${error instanceof Error ? error.stack : String(error)}`);
    }
    running--;
    again();
  };
  const again = (): void => void runtime.timer(exponential(random, pauseMs), () => void run());
  for (let loop = 0; loop < loops; loop++) again();
  return {
    get underWay() {
      return running === 0 ? '' : `${running} steps`;
    },
    stop: () => stopping.abort(),
    interrupted() {},
  };
}

/** Waits for a condition after the faults have ended. Adds a finding if it does not hold within a minute. */
export async function expectProgress(world: ClientProcess['world'], what: string, condition: () => boolean): Promise<void> {
  for (let waitedMs = 0; !condition(); waitedMs += 200) {
    if (waitedMs >= 60_000) return world.findings.add('liveness', `without faults, ${what} within a minute`);
    await world.sleep(200);
  }
}
