import type { Observer } from 'rxjs';
import type { CallHost, Closable } from '../call/procedure.ts';
import { cancelled } from '../errors/conclave-error.ts';
import { onAbort } from '../timing/abort.ts';
import type { Source } from '../watch/event-queue.ts';

/** A delivery that waits, and the one after it. */
interface Held {
  readonly deliver: () => void;
  next: Held | undefined;
}

interface Updatable {
  update(): void;
}

/** Holds the events of a paused watch, for all its subscriptions, and delivers them in the order in which they have arrived. */
export class PauseBuffer {
  readonly host: CallHost;
  /** Ends all subscriptions. */
  readonly signal: AbortSignal | undefined;
  /** Most watches have one subscription, and there may be many watches, so the set is created only for a second one. */
  #outlets: Updatable | Set<Updatable> | undefined;
  /** It is `resuming` from `resume` until the held events are delivered. */
  #state: 'flowing' | 'paused' | 'resuming' = 'flowing';
  #oldest: Held | undefined;
  #newest: Held | undefined;
  /** Number of deliveries that are running, one within the other. */
  #depth = 0;

  constructor(host: CallHost, signal: AbortSignal | undefined) {
    this.host = host;
    this.signal = signal ?? undefined;
  }

  /** Whether new events must wait. The sources are then paused, which bounds the number of held events. */
  get isHolding(): boolean {
    return this.#state !== 'flowing';
  }

  pause(): void {
    this.#enter('paused');
  }

  resume(): void {
    if (this.#state !== 'paused') return;
    this.#state = 'resuming';
    this.#flush();
  }

  add(outlet: Updatable): void {
    const known = this.#outlets;
    this.#outlets = known === undefined ? outlet : ('size' in known ? known : new Set([known])).add(outlet);
  }

  delete(outlet: Updatable): void {
    const known = this.#outlets;
    const wasLast = known !== undefined && 'size' in known ? known.delete(outlet) && known.size === 0 : known === outlet;
    if (!wasLast) return;
    this.#outlets = undefined;
    this.#oldest = undefined;
    this.#newest = undefined;
  }

  hold(deliver: () => void): void {
    const held: Held = { deliver, next: undefined };
    if (this.#newest === undefined) this.#oldest = held;
    else this.#newest.next = held;
    this.#newest = held;
  }

  /** Calls a handler. If it resumes the watch, the held events follow after it has returned. */
  deliver<T>(sink: Observer<T>, value: T): void {
    this.#depth++;
    try {
      sink.next(value);
    } finally {
      this.#depth--;
    }
    this.#flush();
  }

  #flush(): void {
    if (this.#depth > 0) return;
    this.#depth++;
    try {
      while (this.#state === 'resuming') {
        const held = this.#oldest;
        this.#oldest = held?.next;
        if (this.#oldest === undefined) this.#newest = undefined;
        // A source that resumes may deliver at once, and its handler may pause and resume again.
        if (held === undefined) this.#enter('flowing');
        else held.deliver();
      }
    } finally {
      this.#depth--;
      // A subscriber's finalizer has thrown. The other subscribers still get their events.
      if (this.#state === 'resuming') this.#flush();
    }
  }

  #enter(state: 'flowing' | 'paused'): void {
    this.#state = state;
    const known = this.#outlets;
    if (known !== undefined && 'size' in known) for (const outlet of known) outlet.update();
    else known?.update();
  }
}

/** One subscription or loop of a watch. It passes the events of its source to its sink, through the {@link PauseBuffer}. */
export class Outlet<T, Opened extends Source> implements Observer<T>, Source, Closable {
  readonly source: Opened;
  readonly #buffer: PauseBuffer;
  readonly #sink: Observer<T>;
  /** Number of its deliveries that wait in the buffer. */
  #held = 0;
  /** Whether the sink has paused it, as a slow loop does. */
  #isPaused = false;
  /** Set when it has ended. The error is undefined only if it was closed while no pause held anything back. */
  #ended: { readonly error: unknown } | undefined;
  #waiting: Set<(error: unknown) => void> | undefined;
  readonly #stopListening: (() => void) | undefined;

  constructor(buffer: PauseBuffer, sink: Observer<T>, open: (sink: Observer<T>) => Opened) {
    this.#buffer = buffer;
    this.#sink = sink;
    this.source = open(this);
    if (this.#ended !== undefined) return;
    buffer.add(this);
    this.update();
    const { signal } = buffer;
    if (signal?.aborted === true) this.#abort();
    else if (signal !== undefined) this.#stopListening = onAbort(signal, () => this.#abort());
  }

  next(value: T): void {
    if (this.#ended !== undefined) return;
    if (this.#buffer.isHolding) this.#hold(() => this.#sink.next(value));
    else this.#buffer.deliver(this.#sink, value);
  }

  error(error: unknown): void {
    const fail = (): void => {
      if (this.#end(error)) this.#sink.error(error);
    };
    if (this.#held > 0) this.#hold(fail);
    else fail();
  }

  /** A source completes only when it is closed, so held events are dropped. */
  complete(): void {
    if (this.#end(undefined)) this.#sink.complete();
  }

  /** Called when the client closes during a pause. A source whose error is being held would not report the close. */
  close(): void {
    this.complete();
    this.source.cancel();
  }

  cancel(): void {
    this.#end(undefined);
    this.source.cancel();
  }

  pause(): void {
    this.#isPaused = true;
    this.update();
  }

  resume(): void {
    this.#isPaused = false;
    this.update();
  }

  /** Pauses the source while the sink or the user wants that, and resumes it otherwise. */
  update(): void {
    if (this.#buffer.isHolding && this.#ended === undefined) this.#buffer.host.parked.add(this);
    else this.#buffer.host.parked.delete(this);
    if (this.#isPaused || this.#buffer.isHolding) this.source.pause();
    else this.source.resume();
  }

  /** Whether events wait in the buffer, or were dropped from it. */
  get hasUndelivered(): boolean {
    return this.#held > 0;
  }

  /** Resolves when the events that are held now have been delivered. Rejects if the subscription fails, or ends during a pause. */
  delivered(): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#ended?.error !== undefined) reject(this.#ended.error);
      else if (this.#held === 0) resolve();
      else {
        this.#waiting = (this.#waiting ?? new Set()).add(reject);
        this.#hold(() => {
          this.#waiting?.delete(reject);
          resolve();
        });
      }
    });
  }

  #hold(deliver: () => void): void {
    if (this.#ended !== undefined) return;
    this.#held++;
    this.#buffer.hold(() => {
      if (this.#ended !== undefined) return;
      this.#held--;
      deliver();
    });
  }

  #abort(): void {
    const error = cancelled('the watch', this.#buffer.signal);
    if (!this.#end(error)) return;
    this.source.cancel();
    this.#sink.error(error);
  }

  /** Returns false if it has ended before. */
  #end(error: unknown): boolean {
    if (this.#ended !== undefined) return false;
    this.#ended = { error: error ?? (this.#buffer.isHolding ? cancelled('the watch', undefined) : undefined) };
    this.#stopListening?.();
    this.#buffer.delete(this);
    this.#buffer.host.parked.delete(this);
    for (const reject of this.#waiting ?? []) reject(this.#ended.error);
    return true;
  }
}
