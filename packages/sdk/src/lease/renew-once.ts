import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import { waitUntil } from '../timing/wait-until.ts';
import type { Instant } from './instant.ts';
import { RenewalStream } from './renewal-stream.ts';

/** Longest time for an answer. Each further member that is asked gets twice as long, because all may be busy. */
const answerMsMax = 8_000;

interface Renewed {
  readonly id: bigint;
  readonly ttlSeconds: number;
  readonly provenAt: Instant;
}

/**
 * Renews a lease that no keeper has, however long the store takes to answer. Resolves with undefined if the store no longer has
 * the lease or refuses to renew it, and when the signal aborts or the client closes.
 */
export function renewOnce(engine: Engine, id: bigint, signal: AbortSignal): Promise<Renewed | undefined> {
  const start = (resolve: (renewed: Renewed | undefined) => void): (() => void) => {
    let factor = 1;
    let timer: Timer | undefined;
    const askAnother = (): void => {
      factor *= 2;
      stream.reopen();
    };
    const stream: RenewalStream = new RenewalStream(engine, {
      onOpen: () => {
        timer?.cancel();
        timer = engine.runtime.timer(Math.min(answerMsMax, factor * engine.balancer.recovery.answerMs), askAnother);
        stream.ask(id);
      },
      onAnswer: (_id, provenAt, ttlSeconds) => resolve(ttlSeconds > 0 ? { id, ttlSeconds, provenAt } : undefined),
      onRefusal: () => resolve(undefined),
    });
    const part = { close: () => resolve(undefined) };
    engine.parked.add(part);
    if (engine.isClosed) part.close();
    else stream.open();
    return () => {
      engine.parked.delete(part);
      timer?.cancel();
      stream.close();
    };
  };
  return waitUntil<Renewed | undefined>(engine, { signal }, start, () => undefined);
}
