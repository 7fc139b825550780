import { ConclaveError, type Lease } from '@conclave/sdk';
import { onAbort } from '@conclave/sdk/internal';
import { beforeClose, waitBeforeDrained } from '../core/closing.ts';
import { recipeError } from '../core/errors.ts';
import { type Target, timeoutError } from './target.ts';

/**
 * Lifetime of one attempt to get a turn. Ends when the caller gives up, on timeout, and when the lease of the waiter is lost.
 * Waits within the scope then fail with the reason for its end. Only one wait runs at a time.
 */
export class Scope {
  /** Start of the attempt, on the monotonic clock. */
  readonly startedAt: number;
  readonly #target: Target;
  readonly #hasTimeout: boolean;
  readonly #undo: (() => void)[] = [];
  /** Created on first use, because an AbortController costs as much as a request. */
  #controller: AbortController | undefined;
  #reason: ConclaveError | undefined;
  #endWait: ((reason: ConclaveError) => void) | undefined;

  constructor(target: Target, signal?: AbortSignal, timeoutMs?: number) {
    const { client, kind, name } = target;
    this.startedAt = client.runtime.monotonic();
    this.#target = target;
    this.#hasTimeout = Number.isFinite(timeoutMs);
    if (signal !== undefined) {
      this.#follow(signal, (reason) => recipeError('cancelled', `waiting for ${kind.noun} ${name} was cancelled`, reason));
    }
    if (timeoutMs !== undefined) {
      const end = (): void => this.#end(timeoutError(target, timeoutMs));
      const timer = client.runtime.timer(timeoutMs, end);
      this.#undo.push(() => timer.cancel());
    }
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#reason !== undefined) this.#controller.abort(this.#reason);
    return this.#controller.signal;
  }

  throwIfEnded(): void {
    if (this.#reason !== undefined) throw this.#reason;
  }

  /**
   * Ends the scope when the client is about to close. The client waits until `close` is called, because a waiting contender
   * blocks others until it leaves.
   */
  endBeforeClient(): void {
    const { client, kind, name } = this.#target;
    const end = (): void => {
      const message = `the client was closed while waiting for ${kind.noun} ${name}`;
      this.#end(new ConclaveError({ code: 'client-closed', message, outcome: 'not-applied' }));
    };
    this.#undo.push(beforeClose(client, end));
  }

  /** Makes a drain wait until the returned function is called. Ends the scope if the drain gives up on it. */
  holdDrain(): () => void {
    const { client, kind, name } = this.#target;
    const cancel = (): void => {
      const message = `the client has drained while waiting for ${kind.noun} ${name}, so the body did not run`;
      this.#end(new ConclaveError({ code: 'client-closed', message, outcome: 'not-applied' }));
    };
    return waitBeforeDrained(client, `a call that waits for ${kind.noun} ${name}`, { cancel, hasTimeout: this.#hasTimeout });
  }

  /** Also ends the scope when the lease ends. */
  endWith(lease: Lease): void {
    const { kind, name } = this.#target;
    this.#follow(lease.signal, (reason) =>
      recipeError(kind.lost, `lease ${lease.id.toString(16)} ended while waiting for ${kind.noun} ${name}`, reason),
    );
  }

  /** Waits for a promise within this scope. The work behind the promise continues if the scope ends. */
  race<Result>(promise: Promise<Result>): Promise<Result> {
    return new Promise((resolve, reject) => {
      promise.then(resolve, reject);
      if (this.#reason === undefined) this.#endWait = reject;
      else reject(this.#reason);
    });
  }

  /** Resolves when `start` calls back. `start` returns a function that stops the wait. */
  async wait<Result = void>(start: (resolve: (result: Result) => void, reject: (error: unknown) => void) => () => void): Promise<Result> {
    this.throwIfEnded();
    let stop: (() => void) | undefined;
    try {
      return await this.race(
        new Promise<Result>((resolve, reject) => {
          stop = start(resolve, reject);
        }),
      );
    } finally {
      stop?.();
    }
  }

  /** Removes the listeners and the timer. If the scope has already ended, its reason stays the same. */
  close(): void {
    for (const undo of this.#undo.splice(0)) undo();
  }

  #follow(signal: AbortSignal, toError: (reason: unknown) => ConclaveError): void {
    const end = (): void => this.#end(toError(signal.reason));
    if (signal.aborted) end();
    else this.#undo.push(onAbort(signal, end));
  }

  #end(error: ConclaveError): void {
    if (this.#reason !== undefined) return;
    this.#reason = error;
    this.#endWait?.(error);
    this.#controller?.abort(error);
  }
}
