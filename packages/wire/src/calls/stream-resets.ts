import type { Runtime, Timer } from '../runtime/runtime.ts';

/**
 * Half of the burst of stream resets that a Node HTTP/2 server tolerates by default. After 1,000 resets at once, or 33 a second for a long
 * time, it closes the connection with a GOAWAY that marks calls as unprocessed although it has received them.
 */
const burst = 500;
const perSecond = 16;

/** Limits the rate at which the streams of one connection are reset. */
class ResetAllowance {
  readonly #runtime: Runtime;
  #left = burst;
  #countedAt: number;

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
    this.#countedAt = runtime.monotonic();
  }

  /**
   * Uses up one reset.
   * @returns false if none is allowed now.
   */
  take(): boolean {
    const now = this.#runtime.monotonic();
    this.#left = Math.min(burst, this.#left + ((now - this.#countedAt) * perSecond) / 1_000);
    this.#countedAt = now;
    if (this.#left < 1) return false;
    this.#left--;
    return true;
  }
}

/** A call that the client gave up while its stream is still open. */
export interface GivenUpCall {
  /** Sends RST_STREAM. */
  reset(): void;
}

/**
 * Resets abandoned streams of one connection, no faster than servers tolerate. Further ones wait for their turn, or until
 * the call ends by itself, as most do.
 */
export class StreamResets {
  readonly #runtime: Runtime;
  readonly #allowance: ResetAllowance;
  readonly #waiting = new Set<GivenUpCall>();
  #timer: Timer | undefined;

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
    this.#allowance = new ResetAllowance(runtime);
  }

  add(call: GivenUpCall): void {
    this.#waiting.add(call);
    this.#goOn();
  }

  /** Called when the call has ended by itself. */
  remove(call: GivenUpCall): void {
    this.#waiting.delete(call);
  }

  /** Resets all remaining streams at once, because the connection is being closed. */
  close(): void {
    this.#timer?.cancel();
    for (const call of this.#waiting) call.reset();
    this.#waiting.clear();
  }

  #goOn(): void {
    for (const call of this.#waiting) {
      if (!this.#allowance.take()) break;
      this.#waiting.delete(call);
      call.reset();
    }
    if (this.#waiting.size > 0) this.#timer ??= this.#runtime.timer(1_000 / perSecond, () => this.#onTurn(), { background: true });
  }

  #onTurn(): void {
    this.#timer = undefined;
    this.#goOn();
  }
}
