import { ConclaveError, type Namespace } from '@conclave/sdk';
import { LiveValue, onAbort } from '@conclave/sdk/internal';
import { beforeClose, beforeDrained } from './closing.ts';
import { isTimeout } from './time.ts';

/** Error code of calls that closing cuts short. */
export type CloseCode = 'cancelled' | 'client-closed';

/**
 * Closes a recipe that keeps running, once, whoever asks first: the user, a signal, or a client that drains or closes.
 *
 * Closing has three steps. It aborts `signal`, waits for `shutDown`, and then cleans up: it completes the states, removes the
 * listeners, and lets the client go on.
 */
export class Lifetime {
  readonly #subject: string;
  readonly #shutDown: (() => unknown) | undefined;
  readonly #controller = new AbortController();
  /** Undefined once the cleanups have run. */
  #cleanups: (() => void)[] | undefined = [];
  #closed: Promise<void> | undefined;

  /**
   * @param subject - names the recipe in errors, such as `the job "report"`
   * @param shutDown - finishes the work and releases what is held. Must not reject, because often nobody waits for it.
   */
  constructor(subject: string, shutDown?: () => unknown) {
    this.#subject = subject;
    this.#shutDown = shutDown;
  }

  /** Aborted when closing begins. The reason is a ConclaveError with the code given to `close`. */
  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  get isClosing(): boolean {
    return this.#closed !== undefined;
  }

  /** Closes when the signal aborts, or now if it already has. */
  closeOnAbort(signal: AbortSignal | undefined): void {
    if (signal?.aborted === true) void this.close();
    else if (signal !== undefined) this.defer(onAbort(signal, () => void this.close()));
  }

  /** Same as {@link Lifetime.closeOnAbort}, for the signal of a start that has succeeded. Its timeout was meant for that start alone. */
  closeOnCancel(signal: AbortSignal | undefined): void {
    const close = (): void => void (isTimeout(signal?.reason) || this.close());
    if (signal?.aborted === true) close();
    else if (signal !== undefined) this.defer(onAbort(signal, close));
  }

  /** Closes when the client drains. The drain waits for `shutDown`. */
  closeOnDrain(client: Namespace): void {
    this.defer(beforeDrained(client, this.#subject, () => void this.close()));
  }

  /**
   * Closes when the client is about to close. The client waits for `shutDown`, but only for a short time.
   *
   * @param interrupt - called first, even if closing has already begun
   */
  closeWithClient(client: Namespace, interrupt?: () => void): void {
    const close = (): void => {
      interrupt?.();
      void this.close('client-closed');
    };
    this.defer(beforeClose(client, close));
  }

  /** Returns a state that takes the fields of `last`, and completes, after `shutDown`. */
  state<State extends object>(initial: State, last?: Partial<State>): LiveValue<State> {
    const state = new LiveValue(initial);
    this.defer(() => {
      if (last !== undefined) state.update(last);
      state.end();
    });
    return state;
  }

  /** Calls `cleanup` after `shutDown`, or now if that has already ended. */
  defer(cleanup: () => void): void {
    if (this.#cleanups === undefined) cleanup();
    else this.#cleanups.push(cleanup);
  }

  /** Aborts `signal` and calls `shutDown` before it returns. Every call returns the same promise. */
  close(code: CloseCode = 'cancelled'): Promise<void> {
    if (this.#closed !== undefined) return this.#closed;
    // The promise is stored first, because a listener of the signal may call `close` again.
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#closed = promise;
    resolve(this.#close(code));
    return this.#closed;
  }

  async #close(code: CloseCode): Promise<void> {
    this.#controller.abort(new ConclaveError({ code, message: `${this.#subject} is closed`, outcome: 'not-applied' }));
    try {
      await this.#shutDown?.();
    } finally {
      const cleanups = this.#cleanups ?? [];
      this.#cleanups = undefined;
      for (const cleanup of cleanups) cleanup();
    }
  }
}
