import { StatusCode, wireErrors } from '@conclave/protocol';
import type { Machine } from '@conclave/testing/simulation';
import type { Call, CallEnd, CallOptions, ClientStream, Connection, ConnectionState, Runtime, StreamReceiver } from '@conclave/wire';

export interface Route {
  readonly time: Runtime;
  readonly client: Machine;
  /** Time that a message takes, each way. */
  readonly delayMs: number;
  /** Opens a connection without delay. A load balancer chooses its member here. */
  open(): { readonly connection: Connection; hasCrashed(): boolean };
  /** Called for each request, message on a stream, and ping. */
  onSend(): void;
}

/**
 * A connection on which every message takes exactly one delay. `SimulatedCalls` alone charges up to three for a round trip, and fewer
 * under load. Streams have no flow control towards the server.
 */
export class DistantConnection implements Connection {
  readonly address: string;
  state: ConnectionState = 'idle';
  readonly #route: Route;
  readonly #listeners = new Set<(state: ConnectionState) => void>();
  readonly #aborts = new Set<(code: number) => void>();
  #far: ReturnType<Route['open']> | undefined;
  #ignoreStates: (() => void) | undefined;

  constructor(address: string, route: Route) {
    this.address = address;
    this.#route = route;
  }

  onState(listener: (state: ConnectionState) => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  connect(): void {
    if (this.state !== 'idle' && this.state !== 'failed') return;
    this.#setState('connecting');
    this.#there(() => {
      this.#far = this.#route.open();
      this.#far.connection.connect();
      this.#ignoreStates = this.#far.connection.onState((state) => this.#back(() => this.#setState(state)));
    });
  }

  unary(path: string, request: Uint8Array, options: CallOptions, done: (end: CallEnd, response: Uint8Array | undefined) => void): Call {
    let response: Uint8Array | undefined;
    const onMessage = (bytes: Uint8Array): void => {
      response = bytes;
    };
    const stream = this.stream(path, options, { onMessage, onEnd: (end) => done(end, end.code === 0 ? response : undefined) });
    stream.write(request);
    stream.halfClose();
    return stream;
  }

  stream(path: string, options: CallOptions, receiver: StreamReceiver): ClientStream {
    const { client, delayMs } = this.#route;
    let far: ClientStream | undefined;
    const onEnd = (end: CallEnd): void => this.#back(() => this.#aborts.delete(abort) && receiver.onEnd(end));
    const abort = (code: number): void => {
      if (!this.#aborts.delete(abort)) return;
      client.arrive(0, () => receiver.onEnd(endOf(code, false)));
      this.#there(() => far?.cancel());
    };
    this.#aborts.add(abort);
    this.#there(() => {
      // A member that stops gracefully tells its clients which calls it has not seen.
      if (this.#far?.connection.state !== 'ready') return onEnd(endOf(StatusCode.UNAVAILABLE, this.#far?.hasCrashed() !== true));
      // The call expires early at the far end, so that the client learns of it at its deadline.
      const deadline = (options.deadline ?? Number.POSITIVE_INFINITY) - delayMs;
      const onOpen = (): void => this.#back(() => this.#aborts.has(abort) && receiver.onOpen?.());
      const onMessage = (bytes: Uint8Array): void => this.#back(() => this.#aborts.has(abort) && receiver.onMessage(bytes));
      const { connection } = this.#far;
      const onFarEnd = (end: CallEnd): void => {
        if (end.message === wireErrors['server-stopped'].message && connection === this.#far?.connection) this.#goAway();
        onEnd(end);
      };
      far = connection.stream(path, { metadata: options.metadata ?? {}, deadline }, { onOpen, onMessage, onEnd: onFarEnd });
    });
    return {
      write: (bytes) => {
        const copy = new Uint8Array(bytes);
        this.#route.onSend();
        this.#there(() => far?.write(copy));
        return true;
      },
      halfClose: () => this.#there(() => far?.halfClose()),
      pause: () => this.#there(() => far?.pause()),
      resume: () => this.#there(() => far?.resume()),
      cancel: () => abort(StatusCode.CANCELLED),
    };
  }

  ping(timeoutMs: number, done: (isAlive: boolean) => void): void {
    const answer = (isAlive: boolean): void => this.#back(() => done(isAlive));
    this.#route.onSend();
    this.#there(() => {
      if (this.#far?.connection.state === 'ready') this.#far.connection.ping(timeoutMs - 2 * this.#route.delayMs, answer);
      else answer(false);
    });
  }

  close(): void {
    for (const abort of this.#aborts) abort(StatusCode.UNAVAILABLE);
    this.#setState('closed');
    this.#there(() => this.#far?.connection.close());
  }

  /** Stands for the GOAWAY that a real member sends when it begins to stop. `SimulatedCalls` sends it only after the last call. */
  #goAway(): void {
    this.#ignoreStates?.();
    this.#far = undefined;
    this.#back(() => this.#setState('failed'));
  }

  #there(step: () => void): void {
    this.#route.time.timer(this.#route.delayMs, step);
  }

  #back(step: () => void): void {
    this.#route.client.arrive(this.#route.delayMs, step);
  }

  #setState(state: ConnectionState): void {
    if (this.state === 'closed') return;
    this.state = state;
    for (const listener of [...this.#listeners]) listener(state);
  }
}

function endOf(code: number, notProcessed: boolean): CallEnd {
  return { code, message: code === StatusCode.CANCELLED ? 'call cancelled' : 'connection reset', trailer: () => undefined, notProcessed };
}
