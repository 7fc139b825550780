import { unreachable } from '../call/call-errors.ts';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { onAbort } from '../timing/abort.ts';
import { intervalMsOf, type Lease } from './lease.ts';
import { RenewalStream } from './renewal-stream.ts';

/**
 * Renews a lease once, on a stream of its own, so that a refusal cannot interrupt other leases. If a member is silent, asks another
 * one too. Nothing is repeated after the call has ended.
 */
export async function renewOnce(engine: Engine, lease: Lease, options: RequestOptions | undefined): Promise<void> {
  const limit = new TimeLimit(engine, options);
  if (engine.isClosed) throw engine.closedError();
  lease.assertHeld();
  limit.check();
  const intervalMs = Math.min(intervalMsOf(lease), lease.remaining(), limit.remainingMs);
  const streams: RenewalStream[] = [];
  let wasSent = false;
  const late = (): ConclaveError => {
    if (!wasSent && engine.balancer.pick() === undefined) return unreachable(engine.balancer.status(), undefined);
    const message = `the renewal of lease ${lease.id.toString(16)} got no response in time: check that the store has a leader, and renew again`;
    return new ConclaveError({ code: 'deadline-exceeded', message, outcome: wasSent ? 'unknown' : 'not-applied' });
  };
  await limit.wait<void>((resolve, reject) => {
    const open = (previous?: RenewalStream): void => {
      const stream: RenewalStream = new RenewalStream(engine, {
        onOpen: () => {
          wasSent = true;
          stream.ask(lease.id, intervalMs);
        },
        onAnswer: (_, sentAt, ttlSeconds) => {
          // A lease that ends here aborts its signal, which rejects the call.
          if (ttlSeconds > 0) lease.prove(sentAt, ttlSeconds);
          else lease.end('lost', 'the server no longer has it');
          resolve();
        },
        onRefusal: (_, error) => reject(error),
        onStreamRefused: reject,
        onOverdue: () => {
          stream.retire();
          open(stream);
        },
      });
      streams.push(stream);
      stream.open(previous);
    };
    const stopListening = onAbort(lease.signal, () => reject(lease.signal.reason));
    open();
    return () => {
      stopListening();
      for (const stream of streams) stream.close();
    };
  }, late);
}
