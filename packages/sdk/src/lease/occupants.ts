import type { Engine } from '../connection/engine.ts';
import { waitUntil } from '../connection/wait-until.ts';

/** Longest time for which a closing client waits until everything is released. */
const patienceMs = 2_000;

interface Occupant {
  readonly giveBack: () => void;
  /** Number of those that have entered before. */
  readonly number: number;
  /** Position in the list; -1 once it has left. */
  at: number;
}

/**
 * Holders of something that other processes wait for, such as locks. Before the client closes, it asks them to release it, and
 * waits for a limited time.
 */
export class Occupants {
  readonly #engine: Engine;
  /** Not a Set: V8 links each table of a busy one to the next, which keeps former entries through the collections of young objects. */
  readonly #present: Occupant[] = [];
  #entered = 0;
  #isClosing = false;
  #onEmpty: () => void = () => {};

  constructor(engine: Engine) {
    this.#engine = engine;
  }

  /** Adds a holder. Returns the function to call once it holds nothing. */
  enter(giveBack: () => void): () => void {
    const present = this.#present;
    const occupant: Occupant = { giveBack, number: this.#entered++, at: present.length };
    present.push(occupant);
    // Deferred, because the caller has not received the returned function yet.
    if (this.#isClosing) this.#engine.runtime.endOfTurn(giveBack);
    return () => {
      if (occupant.at < 0) return;
      const last = present.pop() as Occupant;
      if (last !== occupant) present[occupant.at] = last;
      last.at = occupant.at;
      occupant.at = -1;
      if (present.length === 0) this.#onEmpty();
    };
  }

  /**
   * Asks all holders to release, and waits until they have done so or the time limit is reached. Returns undefined if there are
   * none.
   */
  dismiss(): Promise<void> | undefined {
    if (this.#present.length === 0) return undefined;
    this.#isClosing = true;
    return waitUntil<void>(
      this.#engine,
      { deadlineMs: patienceMs },
      (resolve) => {
        this.#onEmpty = resolve;
        for (const { giveBack } of this.#present.toSorted((one, other) => one.number - other.number)) giveBack();
        return undefined;
      },
      () => {
        this.#engine.runtime.log.warn(
          { count: this.#present.length },
          'the client closes before all locks were released; they are released when their leases expire',
        );
      },
    );
  }
}
