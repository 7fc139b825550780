import { type Comparison, ConclaveError, type Lease, type Namespace, onAbort, waitUntil } from '@conclave/sdk';
import { assertClient, toName } from '../core/arguments.ts';
import { beforeClose } from '../core/closing.ts';
import { recipeError } from '../core/errors.ts';
import type { QueueKind } from './kind.ts';

/** Name that a caller contends for, with the client and the recipe. */
export interface Target {
  readonly client: Namespace;
  readonly kind: QueueKind;
  readonly name: string;
  /** Condition without which a single attempt takes no place, and writes nothing. */
  readonly onlyIf?: Comparison | undefined;
}

/**
 * Validates what a caller contends for, and converts the name to text. Rejects names such as `undefined`, which JavaScript code
 * can pass by mistake: all such callers would wait for the same lock. Accepts numbers, because they have only one text form.
 */
export function checked({ client, kind, name, onlyIf }: Target): Target {
  assertClient(client);
  return { client, kind, name: toName(name, kind.contest), onlyIf };
}

/**
 * Lifetime of one attempt to get a place. Ends when the caller gives up, on timeout, and when the lease of the place is lost.
 * Calls within the scope use its signal, and fail with the reason for its end instead of their own error.
 */
export class Scope {
  readonly #controller = new AbortController();
  readonly #target: Target;
  readonly #undo: (() => void)[] = [];

  constructor(target: Target, signal?: AbortSignal, timeoutMs?: number) {
    const { client, kind, name } = target;
    this.#target = target;
    if (signal !== undefined) {
      this.#follow(signal, (reason) => recipeError('cancelled', `waiting for ${kind.noun} ${name} was cancelled`, reason));
    }
    if (timeoutMs !== undefined) {
      const end = (): void => this.#end(late(target, timeoutMs));
      const timer = client.runtime.timer(timeoutMs, end);
      this.#undo.push(() => timer.cancel());
    }
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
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

  /** Also ends the scope when the lease ends. */
  endWith(lease: Lease): void {
    const { kind, name } = this.#target;
    this.#follow(lease.signal, (reason) =>
      recipeError(kind.lost, `lease ${lease.id.toString(16)} ended while waiting for ${kind.noun} ${name}`, reason),
    );
  }

  /** Waits for a promise within this scope. The work behind the promise continues if the scope ends. */
  race<Result>(promise: Promise<Result>): Promise<Result> {
    // If the scope has already ended, nothing below handles a rejection.
    promise.catch(() => undefined);
    return this.wait<Result>((resolve, reject) => void promise.then(resolve, reject));
  }

  /** Makes a call within this scope. */
  async run<Result>(call: (signal: AbortSignal) => Promise<Result>): Promise<Result> {
    this.signal.throwIfAborted();
    try {
      return await call(this.signal);
    } catch (error) {
      this.signal.throwIfAborted();
      throw error;
    }
  }

  /** Resolves when `start` calls back. `start` returns a function that stops the wait. */
  wait<Result = void>(start: Parameters<typeof waitUntil<Result>>[2]): Promise<Result> {
    const { signal } = this;
    return waitUntil<Result>(this.#target.client, { signal }, start, () => {
      throw signal.reason;
    });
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
    if (!this.signal.aborted) this.#controller.abort(error);
  }
}

function late({ kind, name }: Target, timeoutMs: number): ConclaveError {
  const message = `could not get ${kind.noun} ${name} within ${timeoutMs} ms`;
  return new ConclaveError({ code: kind.timeout, message, outcome: 'not-applied', details: { name } });
}
