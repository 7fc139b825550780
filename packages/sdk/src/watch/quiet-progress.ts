import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import type { Watcher } from './watcher.ts';

const periodMs = 30_000;

/** The parts of a watch stream that the periodic progress requests use. */
interface Followed {
  /** Does not call back if the stream is paused, or breaks. */
  askWhetherOrdered(done: (isOrdered: boolean | undefined) => void): void;
  requestProgress(): void;
}

/**
 * Requests progress periodically, so that watches of unchanged keys advance with the store and do not resume in compacted history.
 *
 * An answer does not identify its request, and etcd's `created` can overtake it. So an answer counts for a watch only if it is provably
 * newer than that watch: there were more answers than earlier requests, or its revision is above that of the creation.
 */
export class QuietProgress {
  readonly #engine: Engine;
  readonly #stream: Followed;
  /** Revision of the store and number of requests when the server confirmed a watch, if a request was unanswered then. */
  readonly #created = new WeakMap<Watcher, { readonly revision: number; readonly requests: number }>();
  #requests = 0;
  #answers = 0;
  #isOrdered: boolean | undefined;
  #timer: Timer | undefined;

  constructor(engine: Engine, stream: Followed) {
    this.#engine = engine;
    this.#stream = stream;
  }

  /** Whether the member is known to send its answers after the events that they cover. */
  get isTrusted(): boolean {
    return this.#isOrdered === true;
  }

  onCreated(watcher: Watcher, revision: number): void {
    if (this.#requests > this.#answers) this.#created.set(watcher, { revision, requests: this.#requests });
    if (this.#timer === undefined && !watcher.skipsProgress) this.#schedule();
  }

  /** Counts a progress request, whoever has made it. */
  onRequest(): void {
    this.#requests++;
  }

  onAnswer(revision: number, confirmed: Iterable<Watcher>): void {
    this.#answers++;
    if (!this.isTrusted) return;
    for (const watcher of confirmed) {
      const created = this.#created.get(watcher);
      if (created === undefined || this.#answers > created.requests || revision > created.revision) watcher.pass(revision);
    }
  }

  close(): void {
    this.#timer?.cancel();
  }

  #schedule(): void {
    this.#timer = this.#engine.ticks.next(periodMs, periodMs / 2, () => {
      if (this.#isOrdered === false) return;
      this.#schedule();
      this.#stream.askWhetherOrdered((isOrdered) => {
        this.#isOrdered = isOrdered;
        if (isOrdered === true) this.#stream.requestProgress();
      });
    });
  }
}
