import type { Namespace } from '@conclave/sdk';
import { Backoff, onAbort } from '@conclave/sdk/internal';

type Runtime = Namespace['runtime'];

/** Longest delay of a timer. Timers are limited to 2^31-1 ms, which are 24 days. */
const dayMs = 24 * 3_600 * 1_000;

/** Calls back after a delay of any length. Returns a function that cancels the call. */
export function later(runtime: Runtime, delayMs: number, callback: () => void, options?: Parameters<Runtime['timer']>[2]): () => void {
  const due = runtime.monotonic() + delayMs;
  const wait = (): ReturnType<Runtime['timer']> => {
    const leftMs = due - runtime.monotonic();
    return runtime.timer(
      Math.min(dayMs, Math.max(0, leftMs)),
      () => {
        if (leftMs <= dayMs) callback();
        else timer = wait();
      },
      options,
    );
  };
  let timer = wait();
  return () => timer.cancel();
}

/** Longest time for which a change of the wall clock goes unnoticed. */
const clockCheckMs = 10_000;

/** Calls back when the wall clock has reached a time, also if the clock is corrected meanwhile. Returns a function that cancels the call. */
export function atWallTime(runtime: Runtime, wallMs: number, callback: () => void, options?: Parameters<Runtime['timer']>[2]): () => void {
  const wait = (): ReturnType<Runtime['timer']> =>
    runtime.timer(Math.min(clockCheckMs, Math.max(0, Math.ceil(wallMs - runtime.wall()))), check, options);
  const check = (): void => {
    if (runtime.wall() >= wallMs) callback();
    else timer = wait();
  };
  let timer = wait();
  return () => timer.cancel();
}

/**
 * Returns a controller that also aborts with a signal, until `abort` or `release` is called. `AbortSignal.any` would leave memory behind in a
 * signal that lasts.
 */
export function controllerUnder(signal: AbortSignal | undefined): { readonly signal: AbortSignal; abort(): void; release(): void } {
  const controller = new AbortController();
  if (signal?.aborted === true) controller.abort(signal.reason);
  const stopListening = signal?.aborted === false ? onAbort(signal, () => controller.abort(signal.reason)) : undefined;
  const abort = (): void => {
    stopListening?.();
    controller.abort();
  };
  return { signal: controller.signal, abort, release: () => stopListening?.() };
}

/** Waits for a random time that grows with the races lost in a row, up to 250 ms, so that rivals do not meet again. */
export function afterConflict(runtime: Runtime, conflicts: number): Promise<void> {
  return new Promise((resolve) => later(runtime, runtime.random() * Backoff.ceilingMs(2, 250, conflicts), resolve));
}

/** Returns `work`, such as an import or a file read, and keeps the virtual time of a test cluster still until it has settled. */
export function holdingTime<T>(runtime: Runtime, work: Promise<T>): Promise<T> {
  runtime.holdTime?.(work);
  return work;
}

/** Returns whether an error, or the reason of an abort, is that of `AbortSignal.timeout`. */
export function isTimeout(reason: unknown): boolean {
  return (Object(reason) as Partial<Error>).name === 'TimeoutError';
}
