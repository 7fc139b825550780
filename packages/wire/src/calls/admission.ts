import type { ServerHttp2Stream } from 'node:http2';
import type { Runtime } from '../runtime/runtime.ts';

interface Arrival {
  readonly stream: ServerHttp2Stream;
  serve(): void;
}

/**
 * Serves requests at the end of the turn of the event loop in which they arrived, without those cancelled in the same
 * turn. Otherwise a process that was blocked would first work through calls that no client waits for, and fall further
 * behind.
 */
export class Admission {
  readonly #runtime: Runtime;
  #arrived: Arrival[] = [];

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  admit(stream: ServerHttp2Stream, serve: () => void): void {
    if (this.#arrived.push({ stream, serve }) === 1) this.#runtime.endOfTurn(() => this.#serveArrived());
  }

  #serveArrived(): void {
    const arrived = this.#arrived;
    this.#arrived = [];
    for (const { stream, serve } of arrived) if (!stream.closed) serve();
  }
}
