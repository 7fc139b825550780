import { type Connection, patientTimer, type Runtime, type Timer } from '@conclave/wire';

/** Least limit of the first attempt, and the factor for each further one. */
const leastMs = 250;
const growth = 1.5;

interface RedialOptions {
  /** Duration of the last handshake. */
  readonly connectMs: number;
  /** Limit of an ordinary attempt. The short ones end when they have grown to it. */
  readonly mostMs: number;
  open(): Connection;
  /** Called with a connection on which a member has answered, or without one when the attempts end. */
  onEnd(connection?: Connection): void;
}

/**
 * Makes short attempts to connect to a silent address, because a load balancer may choose the silent member again. They run beside the
 * present connection or attempt. If the address is a server that has paused, a crowd that had dropped those would lose its leases.
 */
export function redial(runtime: Runtime, { connectMs, mostMs, open, onEnd }: RedialOptions): Timer {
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
  const attempt = (limitMs: number): void => {
    cancel();
    if (limitMs >= mostMs) {
      onEnd();
      return;
    }
    const connection = open();
    const next = (): void => attempt(Math.ceil(growth * limitMs));
    const onPong = (isAlive: boolean): void => {
      // A server that has just resumed gets a moment to answer on the present connection, which may carry writes.
      if (isAlive && connection === current) after(leastMs, () => (connection.state === 'ready' ? onEnd(connection) : next()));
    };
    current = connection;
    after(limitMs, next);
    const unsubscribe = connection.onState((state) => {
      if (state !== 'ready') return;
      unsubscribe();
      after(limitMs, next);
      // An HTTP/2 proxy completes the handshake whatever has become of the member.
      connection.ping(limitMs, onPong);
    });
    connection.connect();
  };
  timer = runtime.timer(0, () => attempt(Math.ceil(Math.max(leastMs, 2 * connectMs))), { background: true });
  return { cancel };
}
