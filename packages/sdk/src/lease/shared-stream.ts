import type { Engine } from '../connection/engine.ts';
import { type RenewalListener, RenewalStream, repeatPart } from './renewal-stream.ts';

/** Limit for replaced streams that stay open: as many as repeats of a renewal fit into the rest of a lease's TTL. */
const previousStreamsMax = 2 / repeatPart;

/** The stream that a client's leases share, and the streams that it has replaced. These stay open while they can still renew a lease. */
export class SharedStream {
  readonly #engine: Engine;
  readonly #listener: RenewalListener;
  /** Opened for the first renewal: most locks are released before they need one. `previous` has the oldest stream first. */
  #open: { readonly current: RenewalStream; readonly previous: readonly RenewalStream[] } | undefined;

  constructor(engine: Engine, listener: RenewalListener) {
    this.#engine = engine;
    this.#listener = listener;
  }

  /** Undefined while it is closed. */
  get current(): RenewalStream | undefined {
    return this.#open?.current;
  }

  open(): void {
    this.#open ??= { current: this.#newStream(), previous: [] };
    this.#open.current.open();
  }

  /** Returns the streams on which a renewal of the lease is unanswered, the oldest first. */
  awaiting(id: bigint): RenewalStream[] {
    return this.#open === undefined ? [] : [...this.#open.previous, this.#open.current].filter((one) => one.askedAt(id) !== undefined);
  }

  /** Stops waiting for the lease on replaced streams: on all, or on those that are older than the one that has renewed it. */
  drop(id: bigint, renewer?: RenewalStream): void {
    for (const stream of this.#open?.previous ?? []) {
      if (stream === renewer) break;
      stream.drop(id, renewer);
    }
  }

  /** Opens a new stream for overdue renewals. Keeps the earlier streams open: if all members are slow, the oldest answers first. */
  replace(): void {
    if (this.#open === undefined) return;
    const overdue = this.#open.current;
    const previous = [...this.#open.previous.filter(({ isOpen }) => isOpen), overdue];
    const current = this.#newStream();
    this.#open = { current, previous };
    if (previous.length > previousStreamsMax) previous.shift()?.close();
    overdue.retire();
    current.open(overdue);
  }

  close(): void {
    const open = this.#open;
    this.#open = undefined;
    if (open !== undefined) for (const stream of [open.current, ...open.previous]) stream.close();
  }

  #newStream(): RenewalStream {
    const stream: RenewalStream = new RenewalStream(this.#engine, {
      ...this.#listener,
      onAnswer: (id, sentAt, ttlSeconds) => {
        this.drop(id, stream);
        this.#listener.onAnswer(id, sentAt, ttlSeconds);
      },
    });
    return stream;
  }
}
