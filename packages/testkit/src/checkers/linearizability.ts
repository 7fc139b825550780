/** A sequential specification. */
export interface SequentialModel<S, C> {
  readonly initial: S;
  /** Returns the state after the call, or undefined if the response of the call is impossible in this state. */
  step(state: S, call: C): S | undefined;
  /** Returns a key that is the same only for equal states. */
  keyOf(state: S): string;
}

/** A call with its times and response. */
export interface TimedCall<C> {
  readonly call: number;
  readonly return: number;
  /** True if the outcome is unknown: the call may take effect at any time after it was made, or never. */
  readonly isUnknown: boolean;
  readonly what: C;
}

export type Verdict<C> =
  | { readonly status: 'linearizable' }
  /**
   * `longest` is an order that explains as many calls as possible. `stuckAt` has the calls that could follow, none of
   * which fits.
   */
  | { readonly status: 'illegal'; readonly longest: readonly TimedCall<C>[]; readonly stuckAt: readonly TimedCall<C>[] }
  /** The search exceeded its limit. */
  | { readonly status: 'undecided' };

const STEPS_MAX = 5_000_000;

/**
 * Searches for an order of the calls that respects real time and explains all responses. Uses the algorithm of Wing and
 * Gong, with Lowe's memoization of visited pairs (completed calls, state). Only the part of the completed calls after the
 * fully completed prefix is stored.
 *
 * The search is exponential in the number of overlapping calls, and easiest with unique values. Check each key separately
 * if the model allows it.
 */
export function checkLinearizable<S, C>(
  model: SequentialModel<S, C>,
  calls: readonly TimedCall<C>[],
  stepsMax: number = STEPS_MAX,
): Verdict<C> {
  return new Search(model, calls, stepsMax).run();
}

/** A step of the search, with the state before it. */
interface Move<S> {
  readonly at: number;
  readonly state: S;
  readonly prefix: number;
  readonly firstReturn: number;
}

class Search<S, C> {
  readonly #model: SequentialModel<S, C>;
  /** Calls in the order of their start. */
  readonly #calls: readonly TimedCall<C>[];
  readonly #stepsMax: number;
  /** Indexes of calls with a known outcome, in the order of their return. */
  readonly #byReturn: readonly number[];
  /** Indexes of calls with an unknown outcome, in the order of their start. */
  readonly #unknown: readonly number[];
  readonly #isDone: Uint8Array;
  readonly #unknownDone = new Set<number>();
  /** Visited places of the search, by completed known calls and state, with the sets of unknown calls completed there. */
  readonly #visited = new Map<string, ReadonlySet<number>[]>();
  readonly #moves: Move<S>[] = [];
  /** All calls before this index are completed or unknown. */
  #prefix = 0;
  /** Position in `#byReturn` of the first call that is not completed. Calls that started after its return must follow it. */
  #firstReturn = 0;
  #longest: readonly number[] = [];
  #stuckAt: readonly number[] = [];

  constructor(model: SequentialModel<S, C>, calls: readonly TimedCall<C>[], stepsMax: number) {
    this.#model = model;
    this.#calls = calls.toSorted((a, b) => a.call - b.call);
    this.#stepsMax = stepsMax;
    this.#isDone = new Uint8Array(calls.length);
    const places = this.#calls.map((_, at) => at);
    this.#unknown = places.filter((at) => this.#call(at).isUnknown);
    this.#byReturn = places.filter((at) => !this.#call(at).isUnknown).sort((a, b) => this.#call(a).return - this.#call(b).return);
    this.#advance();
  }

  run(): Verdict<C> {
    let state = this.#model.initial;
    let after = -1;
    for (let steps = 0; steps < this.#stepsMax; steps++) {
      if (this.#firstReturn === this.#byReturn.length) return { status: 'linearizable' };
      const next = this.#take(state, after);
      if (next !== undefined) {
        state = next;
        after = -1;
        continue;
      }
      if (this.#stuckAt.length === 0 || this.#moves.length > this.#longest.length) this.#noteStuck();
      const move = this.#moves.pop();
      if (move === undefined) {
        const callsAt = (places: readonly number[]): TimedCall<C>[] => places.map((at) => this.#call(at));
        return { status: 'illegal', longest: callsAt(this.#longest), stuckAt: callsAt(this.#stuckAt) };
      }
      this.#undo(move);
      state = move.state;
      after = move.at;
    }
    return { status: 'undecided' };
  }

  /** Takes the first call after `after` that fits and leads to an unvisited place. Returns undefined if there is none. */
  #take(state: S, after: number): S | undefined {
    for (const at of this.#candidates(after)) {
      const next = this.#model.step(state, this.#call(at).what);
      if (next === undefined) continue;
      const move = { at, state, prefix: this.#prefix, firstReturn: this.#firstReturn };
      this.#do(at);
      if (this.#isNew(`${this.#doneKey()}|${this.#model.keyOf(next)}`)) {
        this.#moves.push(move);
        return next;
      }
      this.#undo(move);
    }
    return undefined;
  }

  /**
   * Returns false if the search was here before with a subset of the unknown calls used now. It had more options then,
   * and failed.
   */
  #isNew(place: string): boolean {
    const before = this.#visited.getOrInsert(place, []);
    if (before.some((used) => used.isSubsetOf(this.#unknownDone))) return false;
    before.push(new Set(this.#unknownDone));
    return true;
  }

  /** Returns the calls that may come next: first those with a known outcome, then the unknown ones. */
  *#candidates(after: number): Generator<number> {
    const bound = this.#bound();
    const wasUnknown = after >= 0 && this.#call(after).isUnknown;
    if (!wasUnknown) {
      for (let at = Math.max(after + 1, this.#prefix); at < this.#calls.length && this.#call(at).call <= bound; at++) {
        if (this.#isDone[at] === 0 && !this.#call(at).isUnknown) yield at;
      }
    }
    for (const at of this.#unknown) {
      if (this.#call(at).call > bound) return;
      if (this.#isDone[at] === 0 && (!wasUnknown || at > after)) yield at;
    }
  }

  #do(at: number): void {
    this.#isDone[at] = 1;
    if (this.#call(at).isUnknown) this.#unknownDone.add(at);
    this.#advance();
  }

  #undo({ at, prefix, firstReturn }: Move<S>): void {
    this.#isDone[at] = 0;
    this.#unknownDone.delete(at);
    this.#prefix = prefix;
    this.#firstReturn = firstReturn;
  }

  #advance(): void {
    while (this.#prefix < this.#calls.length && (this.#isDone[this.#prefix] === 1 || this.#call(this.#prefix).isUnknown)) this.#prefix++;
    while (this.#firstReturn < this.#byReturn.length && this.#isDone[this.#byReturn[this.#firstReturn] as number] === 1)
      this.#firstReturn++;
  }

  /** Names the set of calls that are done, of those that must be. */
  #doneKey(): string {
    const bound = this.#bound();
    let key = `${this.#prefix}`;
    for (let at = this.#prefix; at < this.#calls.length && this.#call(at).call <= bound; at++) {
      if (this.#isDone[at] === 1 && !this.#call(at).isUnknown) key += `,${at - this.#prefix}`;
    }
    return key;
  }

  /** Returns the time after which no call can start and still come next. */
  #bound(): number {
    const first = this.#byReturn[this.#firstReturn];
    return first === undefined ? Number.POSITIVE_INFINITY : this.#call(first).return;
  }

  #noteStuck(): void {
    this.#longest = this.#moves.map((move) => move.at);
    this.#stuckAt = [...this.#candidates(-1)].filter((at) => !this.#call(at).isUnknown);
  }

  #call(at: number): TimedCall<C> {
    return this.#calls[at] as TimedCall<C>;
  }
}
