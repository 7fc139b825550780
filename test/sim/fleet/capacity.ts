import { Auth, StatusCode } from '@conclave/protocol';
import type { Call, CallEnd, Connection, ConnectionState, Runtime } from '@conclave/wire';

/** CPU time of a member, in milliseconds. */
export interface Costs {
  readonly handshakeMs: number;
  readonly messageMs: number;
  readonly loginMs: number;
}

/** Gives each simulated member one core. Handshakes, pings and requests wait for it in one queue, without priorities. */
export class Capacity {
  costs: Costs = { handshakeMs: 0, messageMs: 0, loginMs: 0 };
  /** Calls and messages of streams so far. */
  requests = 0;
  longestWaitMs = 0;
  readonly #runtime: Runtime;
  readonly #freeAt = new Map<string, number>();

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  limit(inner: Connection): Connection {
    const { address } = inner;
    const listeners = new Set<(state: ConnectionState) => void>();
    let { state } = inner;
    let changes = 0;
    inner.onState((next) => {
      const change = ++changes;
      this.#queue(address, next === 'ready' ? this.costs.handshakeMs : 0, () => {
        if (change !== changes) return;
        state = next;
        for (const listener of [...listeners]) listener(next);
      });
    });
    return {
      address,
      get state() {
        return state;
      },
      onState: (listener) => {
        listeners.add(listener);
        return () => void listeners.delete(listener);
      },
      connect: () => inner.connect(),
      close: () => inner.close(),
      ping: (timeoutMs, done) => {
        const timeout = this.#runtime.timer(timeoutMs, () => done(false));
        const deadline = this.#runtime.monotonic() + timeoutMs;
        this.#queue(address, this.costs.messageMs, () => {
          if (this.#runtime.monotonic() >= deadline) return;
          timeout.cancel();
          inner.ping(timeoutMs, done);
        });
      },
      unary: (...call) => this.#unary(inner, call),
      stream: (path, options, receiver) => {
        const stream = inner.stream(path, options, receiver);
        const write = stream.write.bind(stream);
        stream.write = (bytes) => {
          this.requests++;
          this.#queue(address, this.costs.messageMs, () => write(bytes));
          return true;
        };
        return stream;
      },
    };
  }

  /** A call that ends in the queue still costs its time. */
  #unary(inner: Connection, [path, request, options, done]: Parameters<Connection['unary']>): Call {
    let call: Call | undefined;
    let isEnded = false;
    const giveUp = (code: CallEnd['code']): void => {
      if (isEnded) return;
      isEnded = true;
      this.#runtime.timer(0, () => done({ code, message: 'ended in the queue', notProcessed: false, trailer: () => undefined }, undefined));
    };
    const leftMs = options.deadline === undefined ? undefined : Math.max(0, options.deadline - this.#runtime.monotonic());
    const timeout = leftMs === undefined ? undefined : this.#runtime.timer(leftMs, () => giveUp(StatusCode.DEADLINE_EXCEEDED));
    this.requests++;
    this.#queue(inner.address, path === Auth.methods.authenticate.path ? this.costs.loginMs : this.costs.messageMs, () => {
      timeout?.cancel();
      if (!isEnded) call = inner.unary(path, request, options, done);
    });
    return { cancel: () => (call === undefined ? giveUp(StatusCode.CANCELLED) : call.cancel()) };
  }

  #queue(address: string, costMs: number, work: () => void): void {
    if (costMs === 0) {
      work();
      return;
    }
    const now = this.#runtime.monotonic();
    const doneAt = Math.max(now, this.#freeAt.get(address) ?? now) + costMs;
    this.#freeAt.set(address, doneAt);
    this.longestWaitMs = Math.max(this.longestWaitMs, doneAt - now);
    this.#runtime.timer(doneAt - now, work);
  }
}
