import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import { RenewalStream } from '../lease/renewal-stream.ts';

/** Limits the time for which the places of a lost lease can keep others waiting, if the session gets no further. */
const renewalsMax = 3;

/**
 * Renews a lease that has run out here, in case the server still has it, as it does after an outage. That keeps the keys of the
 * session in the store until they have moved to the next lease. Nothing relies on these renewals: the lease stays lost.
 *
 * @returns a function that stops the renewals
 */
export function prolongFormerLease(engine: Engine, id: bigint): () => void {
  let renewals = 0;
  let timer: Timer | undefined;
  const stop = (): void => {
    timer?.cancel();
    stream.close();
  };
  const stream: RenewalStream = new RenewalStream(engine, {
    onOpen: () => stream.ask(id),
    onAnswer: (_id, _sentAt, ttlSeconds) => {
      timer?.cancel();
      // The session does not ask for its next lease before the recovery is over.
      if (!engine.balancer.recovery.isUnderWay) renewals++;
      if (ttlSeconds <= 0 || renewals === renewalsMax) stop();
      else timer = engine.runtime.timer((ttlSeconds * 1_000) / 3, () => stream.ask(id), { background: true });
    },
    onRefusal: stop,
  });
  stream.open();
  return stop;
}
