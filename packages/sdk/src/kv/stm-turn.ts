import type { TimeLimit } from '../call/time-limit.ts';
import { type WaitHost, waitUntil } from '../timing/wait-until.ts';

interface Line {
  holder: StmTurn;
  /** Wakes each call that waits, the oldest first. */
  readonly waiting: Map<StmTurn, () => void>;
  /** Number of times that the turn has passed on. */
  passes: number;
  /** Number of holders in a row that have ended without writing the key. */
  unusedTurns: number;
}

/** Calls of one client that have met a conflict, by the id of its key. */
export type StmLines = Map<string, Line>;

/**
 * Place of one call of `stm` among those of its client that compete for a key. Of attempts that start together, all but one must fail,
 * so they take turns. A turn only spares work: the conditions of a commit decide alone whether it applies.
 */
export class StmTurn {
  readonly #host: WaitHost;
  readonly #lines: StmLines;
  #key: string | undefined;
  /** Unused turns in a row after which this call goes ahead without the turn. Doubles each time, so that few attempts are in vain. */
  #unusedTurnsMax = 1;
  /** Set when the current wait has ended without the turn. */
  #mayGoAhead = false;

  constructor(host: WaitHost, lines: StmLines) {
    this.#host = host;
    this.#lines = lines;
  }

  /** Returns whether this call has the turn for the key. It gets it if no other call has it. */
  take(key: string): boolean {
    if (key !== this.#key) this.pass();
    this.#key = key;
    return this.#lines.getOrInsertComputed(key, () => ({ holder: this, waiting: new Map(), passes: 0, unusedTurns: 0 })).holder === this;
  }

  /**
   * Waits for the turn, after `take` has returned false. Takes it from a holder that keeps it for all of `patienceMs`, such as one with a
   * slow body. Returns without it if the holders no longer write.
   *
   * @throws ConclaveError `cancelled`, `deadline-exceeded`
   */
  async wait(patienceMs: number, limit: TimeLimit): Promise<void> {
    const line = this.#lines.get(this.#key as string) as Line;
    // The next attempt reports that the client has closed.
    const part = { close: () => giveTurn(line, this) };
    const start = (wake: () => void): (() => void) => {
      line.waiting.set(this, wake);
      this.#host.parked?.add(part);
      return () => this.#host.parked?.delete(part);
    };
    this.#mayGoAhead = false;
    while (line.holder !== this && !this.#mayGoAhead) {
      const { passes } = line;
      await waitUntil<void>(
        this.#host,
        { deadlineMs: Math.min(patienceMs, limit.remainingMs), signal: limit.signal },
        start,
        () => undefined,
      );
      limit.check();
      // This counts as no pass, so that the others do not wait again for each slow body ahead of them.
      if (line.passes === passes) line.holder = this;
    }
    line.waiting.delete(this);
  }

  /**
   * Leaves the line. If this call has the turn, the next one gets it.
   *
   * @param isUnused - true if the call ends without writing the key. The others may do the same, and then need no turns.
   */
  pass(isUnused = false): void {
    const line = this.#key === undefined ? undefined : this.#lines.get(this.#key);
    line?.waiting.delete(this);
    if (line?.holder !== this) return;
    const [next] = line.waiting.keys();
    if (next === undefined) this.#lines.delete(this.#key as string);
    else giveTurn(line, next);
    line.unusedTurns = isUnused ? line.unusedTurns + 1 : 0;
    if (!isUnused) return;
    for (const [other, wake] of line.waiting) {
      if (line.unusedTurns < other.#unusedTurnsMax) continue;
      other.#unusedTurnsMax *= 2;
      other.#mayGoAhead = true;
      line.waiting.delete(other);
      wake();
    }
  }
}

function giveTurn(line: Line, next: StmTurn): void {
  const wake = line.waiting.get(next);
  line.waiting.delete(next);
  line.holder = next;
  line.passes++;
  wake?.();
}
