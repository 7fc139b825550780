import { wireErrors } from '@conclave/protocol';
import { type CallContext, type Runtime, StatusError } from '@conclave/wire';
import type { Slicer } from '../mvcc/slicer.ts';

export type Cancellable = Pick<CallContext, 'isCancelled' | 'sendsParts'>;

const sliceMs = 2;

/** Splits a long read into slices of 2 ms, with other work between them. Ends the read once its caller has cancelled. */
export class CallSlicer implements Slicer {
  readonly #runtime: Runtime;
  readonly #call: Cancellable;
  #end: number;

  constructor(runtime: Runtime, call: Cancellable) {
    this.#runtime = runtime;
    this.#call = call;
    this.#end = runtime.monotonic() + sliceMs;
  }

  isSpent(): boolean {
    return this.#runtime.monotonic() >= this.#end;
  }

  nextSlice(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#runtime.endOfTurn(() => {
        this.#end = this.#runtime.monotonic() + sliceMs;
        if (!this.#call.isCancelled) return resolve();
        const { code, message } = wireErrors['request-canceled'];
        reject(new StatusError(code, message));
      });
    });
  }
}
