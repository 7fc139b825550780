import { type Connection, patientTimer, type Runtime, type Timer } from '@conclave/wire';

/** Minimum timeout of an attempt to connect. */
const leastMs = 100;
/** Mean pause after an attempt. A server that resumes then finds only a part of its clients in a handshake. */
const pauseMs = 250;
/** Number of attempts that fit into the time that a lease with the default TTL has left. */
export const attemptsMax = 8;

interface RedialOptions {
  /** Duration of the last handshake. */
  readonly connectMs: number;
  open(): Connection;
  /** Called with a connection on which a member has answered, or without one when the attempts end. */
  onEnd(connection?: Connection): void;
}

/**
 * Makes short attempts to connect to a silent address, because a load balancer may choose the silent member again. The present connection
 * or attempt is kept meanwhile: if the address is a single server that has paused, clients that dropped it would lose their leases.
 */
export function redial(runtime: Runtime, { connectMs, open, onEnd }: RedialOptions): Timer {
  const limitMs = Math.ceil(Math.max(leastMs, 2 * connectMs));
  let attempts = 0;
  let current: Connection | undefined;
  let timer: Timer | undefined;

  const after = (ms: number, next: () => void): void => {
    timer?.cancel();
    timer = patientTimer(runtime, ms, next, { background: true });
  };
  const cancel = (): void => {
    timer?.cancel();
    current?.close();
    current = undefined;
  };
  const next = (): void => {
    cancel();
    if (++attempts < attemptsMax) after(Math.ceil(pauseMs * (0.5 + runtime.random())), attempt);
    else onEnd();
  };
  const attempt = (): void => {
    const connection = open();
    const onPong = (isAlive: boolean): void => {
      if (!isAlive || connection !== current) return;
      timer?.cancel();
      current = undefined;
      onEnd(connection);
    };
    current = connection;
    after(limitMs, next);
    const unsubscribe = connection.onState((state) => {
      if (state !== 'ready') return;
      unsubscribe();
      after(limitMs + pauseMs, next);
      // An HTTP/2 proxy completes the handshake whatever has become of the member.
      connection.ping(limitMs + pauseMs, onPong);
    });
    connection.connect();
  };
  timer = runtime.timer(0, attempt, { background: true });
  return { cancel };
}
