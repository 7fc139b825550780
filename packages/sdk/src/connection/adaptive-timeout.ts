import type { Runtime, Timer } from '@conclave/wire';

/** The timeout as a multiple of the answer time, and its floor. */
const timeoutFactor = 8;
const timeoutMsMin = 100;
/** Upper limit of the timeout, and of delays after an outage. It equals the default TTL: by then, all leases are renewed or expired. */
export const waitMsMax = 10_000;
/** The timeout until there is a measurement. */
const timeoutMsInitial = 500;
/** Least time between two reports that a request is overdue. */
const reminderMs = 500;
/** Minimum wait before a reaction that is costly if the member was only busy, such as another handshake. An election takes less. */
export const silentMs = 2_000;
/** Time for which a Conclave server with many clients holds renewals and probes, to confirm them together. */
export const batchMs = 200;
/** Shortest step of the clock. A stall of this process counts as one step. */
const stepMsMin = timeoutMsMin / 4;
const stepMsMax = 500;

/** Request that waits for its answer. */
export interface Timed {
  /** Bounds of its timeout, in milliseconds. Default: none. */
  readonly leastMs?: number;
  readonly mostMs?: number;
  /** Called after the timeout, and again after each further one, at least `reminderMs` apart. */
  onOverdue?(): void;
}

/** Record of a {@link Timed}. Only {@link AdaptiveTimeout} changes its fields. */
export interface Wait {
  readonly timed: Timed;
  readonly startedAt: number;
  /** Number of samples taken before the wait began. */
  readonly round: number;
  overdueAt: number | undefined;
  /** Position among the open waits; -1 once it has ended. */
  position: number;
}

/**
 * Measures the answer time of the store, and derives the client's timeout from it. Both use a clock that stops while this process
 * stalls, because the lag of its own event loop says nothing about the store. See DESIGN.md.
 */
export class AdaptiveTimeout {
  readonly #runtime: Runtime;
  readonly #waits: Wait[] = [];
  /** The last three samples. The initial ones let a single answer lower the median, but not raise it. */
  readonly #samples: [number, number, number] = [timeoutMsInitial / timeoutFactor, timeoutMsInitial / timeoutFactor, 0];
  #round = 0;
  #stalledMs = 0;
  #timer: Timer | undefined;
  #stepMs = Number.POSITIVE_INFINITY;
  #stepEndsAt = Number.POSITIVE_INFINITY;
  #isClosed = false;

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** Median of the last three round trips, so that a single election or slow member does not count. */
  get answerMs(): number {
    const [first, second, third] = this.#samples;
    return Math.max(Math.min(first, second), Math.min(Math.max(first, second), third));
  }

  /** The timeout without its minimum. It is the window for random delays, so that the clients of a fleet do not act at once. */
  get spreadMs(): number {
    return Math.min(waitMsMax, timeoutFactor * this.answerMs);
  }

  /** Time after which an answer is overdue. That fails no call: it makes the client try another member. */
  get timeoutMs(): number {
    return Math.max(timeoutMsMin, this.spreadMs);
  }

  /** Starts to time a request. Call `end` or `measure` afterwards. */
  begin(timed: Timed = {}): Wait {
    // The timer outlives the wait, so that many short calls share one.
    if (this.#stepMs > stepMsMin) this.#startStep(stepMsMin);
    const wait = { timed, startedAt: this.now(), round: this.#round, overdueAt: undefined, position: this.#waits.length };
    this.#waits.push(wait);
    return wait;
  }

  /** Ends a wait, and returns its duration in milliseconds; 0 if it is not open. */
  end(wait: Wait | undefined): number {
    if (wait === undefined || wait.position < 0) return 0;
    const last = this.#waits.pop() as Wait;
    if (last !== wait) this.#waits[wait.position] = last;
    last.position = wait.position;
    wait.position = -1;
    return this.now() - wait.startedAt;
  }

  /**
   * Ends a wait that the store has answered, and records its duration as a sample. Requests that overlap give one sample.
   *
   * @param heldMs - time for which the server may have held the request on purpose. It does not raise the measurement.
   */
  measure(wait: Wait | undefined, heldMs = 0): number {
    const isSample = wait?.round === this.#round && wait.position >= 0;
    const tookMs = this.end(wait);
    if (isSample) this.#samples[this.#round++ % this.#samples.length] = Math.max(tookMs - heldMs, Math.min(tookMs, this.answerMs));
    return tookMs;
  }

  /** Replaces all samples, when they no longer describe the store. */
  restart(answerMs: number): void {
    this.#samples.fill(answerMs);
  }

  close(): void {
    this.#isClosed = true;
    this.#timer?.cancel();
  }

  /** Returns the time on the clock that stops during stalls. */
  now(): number {
    return Math.min(this.#runtime.monotonic(), this.#stepEndsAt) - this.#stalledMs;
  }

  /** Schedules the next step of the clock. An infinite step sets no timer. */
  #startStep(stepMs: number): void {
    const now = this.#runtime.monotonic();
    this.#stalledMs += Math.max(0, now - this.#stepEndsAt);
    this.#stepMs = stepMs;
    this.#stepEndsAt = now + stepMs;
    this.#timer?.cancel();
    if (this.#isClosed || stepMs === Number.POSITIVE_INFINITY) return;
    this.#timer = this.#runtime.timer(stepMs, () => this.#onStep(), { background: true });
  }

  #onStep(): void {
    const now = this.now();
    const { timeoutMs } = this;
    const youngestMs = this.#waits.reduce((least, { startedAt }) => Math.min(least, now - startedAt), Number.POSITIVE_INFINITY);
    // Long waits need less precision.
    const stepMs = Math.min(stepMsMax, Math.max(stepMsMin, Math.floor(youngestMs / timeoutFactor)));
    this.#startStep(this.#waits.length === 0 ? Number.POSITIVE_INFINITY : stepMs);
    const isDue = ({ timed: { leastMs = 0, mostMs = Number.POSITIVE_INFINITY }, startedAt, overdueAt }: Wait): boolean => {
      const ownMs = Math.min(mostMs, Math.max(leastMs, timeoutMs));
      return overdueAt === undefined ? now - startedAt >= ownMs : now - overdueAt > Math.max(reminderMs, ownMs);
    };
    for (const wait of this.#waits.filter(isDue)) {
      wait.overdueAt = now;
      if (wait.position >= 0) wait.timed.onOverdue?.();
    }
  }
}
