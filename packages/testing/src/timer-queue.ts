import TinyQueue from 'tinyqueue';

/** A timer in a {@link TimerQueue}. */
export interface QueuedTimer {
  readonly due: number;
  /** Position in the order of creation. Decides between timers that are due at the same time. */
  readonly seq: number;
  readonly callback: () => void;
  isCancelled: boolean;
}

/** Timers in order of (due, seq). Cancelled timers are skipped, and removed once they are the majority. */
export class TimerQueue {
  #heap = new TinyQueue<QueuedTimer>([], order);
  #cancelled = 0;

  get size(): number {
    return this.#heap.length - this.#cancelled;
  }

  push(timer: QueuedTimer): void {
    this.#heap.push(timer);
  }

  cancel(timer: QueuedTimer): void {
    if (timer.isCancelled) return;
    timer.isCancelled = true;
    this.#cancelled++;
    if (this.#cancelled > 64 && this.#cancelled * 2 > this.#heap.length) this.#sweep();
  }

  /** Returns the next timer and leaves it in the queue. */
  peek(): QueuedTimer | undefined {
    while (this.#heap.peek()?.isCancelled) {
      this.#heap.pop();
      this.#cancelled--;
    }
    return this.#heap.peek();
  }

  /** Removes and returns the next timer. Cancelling it has no effect from now on. */
  shift(): QueuedTimer | undefined {
    const top = this.peek();
    if (top === undefined) return undefined;
    this.#heap.pop();
    top.isCancelled = true;
    return top;
  }

  #sweep(): void {
    this.#heap = new TinyQueue(
      this.#heap.data.filter((timer) => !timer.isCancelled),
      order,
    );
    this.#cancelled = 0;
  }
}

function order(one: QueuedTimer, other: QueuedTimer): number {
  return one.due === other.due ? one.seq - other.seq : one.due - other.due;
}
