import { type Runtime, timerMaxMs } from '@conclave/wire';
import type { Closable, RequestOptions } from '../call/procedure.ts';
import { settledLater } from '../errors/settled-later.ts';
import { onAbort } from './abort.ts';

/** A client or its engine. */
export interface WaitHost {
  readonly runtime: Runtime;
  /** Closed when the client closes. */
  readonly parked?: Set<Closable>;
}

/**
 * Waits until `start` calls back, `deadlineMs` have passed, or `signal` is aborted. For packages built on this client.
 *
 * @hidden
 * @param options - without `deadlineMs` there is no time limit
 * @param start - called once, unless `signal` is already aborted. It may call back before it returns. It returns a function that
 * stops the work.
 * @param giveUp - called at the deadline, or with the aborted signal. Its return value resolves the promise, its error rejects
 * it.
 * @example
 * ```ts
 * const firstChange = await waitUntil<string | undefined>(
 *   client,
 *   { deadlineMs: 100 },
 *   (resolve, reject) => {
 *     const subscription = client.watch('config/color').subscribe({ next: ({ value }) => resolve(value), error: reject });
 *     return () => subscription.unsubscribe();
 *   },
 *   () => undefined,
 * );
 * console.log(firstChange ?? 'no change within 100 ms');
 * ```
 */
export function waitUntil<T>(
  { runtime }: WaitHost,
  { deadlineMs = Number.POSITIVE_INFINITY, signal }: RequestOptions,
  start: (resolve: (value: T) => void, reject: (error: unknown) => void) => (() => void) | undefined,
  giveUp: (signal: AbortSignal | undefined) => T,
): Promise<T> {
  return settledLater<T>((resolve, reject) => {
    const undo: ((() => void) | undefined)[] = [];
    let isSettled = false;
    const settle = (outcome: () => void): void => {
      if (isSettled) return;
      isSettled = true;
      for (const step of undo) step?.();
      outcome();
    };
    const end = (aborted: AbortSignal | undefined): void =>
      settle(() => {
        try {
          resolve(giveUp(aborted));
        } catch (error) {
          reject(error);
        }
      });
    if (signal?.aborted === true) {
      end(signal);
      return;
    }
    // Comes before the timer, because it throws for a signal of a wrong type.
    if (signal !== undefined) undo.push(onAbort(signal, () => end(signal)));
    if (deadlineMs <= timerMaxMs) {
      const timer = runtime.timer(Math.max(0, deadlineMs), () => end(undefined));
      undo.push(() => timer.cancel());
    }
    const stop = start(
      (value) => settle(() => resolve(value)),
      (error) => settle(() => reject(error)),
    );
    if (isSettled) stop?.();
    else undo.push(stop);
  });
}

/**
 * Waits for `delayMs` milliseconds, or until the signal is aborted. If `host` is an engine, closing it also ends the wait. Never rejects.
 *
 * @hidden
 * @example
 * ```ts
 * await pause(client, 10, shutdown.signal);
 * ```
 */
export function pause(host: WaitHost, delayMs: number, signal?: AbortSignal): Promise<void> {
  return waitUntil<void>(
    host,
    { deadlineMs: delayMs, signal },
    (resolve) => {
      const part = { close: resolve };
      host.parked?.add(part);
      return () => host.parked?.delete(part);
    },
    () => undefined,
  );
}
