import { isDeepStrictEqual } from 'node:util';
import type { Feed, FeedHost, FeedSink } from './feed.ts';

/** @hidden */
export interface LiveValueRules<T> {
  /** Returns whether a new value is the last one. */
  isFinal(value: T): boolean;
  /** Returns whether a new value changes nothing, and is dropped. */
  isRepeat(value: T, current: T): boolean;
  /** Called when a subscriber is added or removed. */
  readonly onSubscription: (() => void) | undefined;
}

interface Follower {
  notify(): void;
  complete?(): void;
}

/**
 * Current value with its subscribers. Unlike a `BehaviorSubject`, it gives its last value to those that subscribe after the end,
 * and never delivers an older value after a newer one when a subscriber sets it.
 *
 * @hidden
 * @example
 * ```ts
 * const state = new LiveValue({ done: 0, total: 2 });
 * state.subscribe(({ done }) => console.log(done));
 * state.everyValue(client).subscribe(console.log);
 * state.feed(client, ({ total }) => total).subscribe(console.log);
 * state.update({ done: 1 });
 * state.set({ done: 0, total: 5 });
 * state.end();
 * ```
 */
export class LiveValue<T> {
  #value: T;
  readonly #followers = new Set<Follower>();
  readonly #rules: LiveValueRules<T> | undefined;
  #isEnded = false;

  constructor(value: T, rules?: LiveValueRules<T>) {
    this.#value = value;
    this.#rules = rules;
  }

  get value(): T {
    return this.#value;
  }

  get isEnded(): boolean {
    return this.#isEnded;
  }

  get hasListeners(): boolean {
    return this.#followers.size > 0;
  }

  /** Ignored after the end. */
  set(value: T): void {
    if (this.#isEnded || this.#rules?.isRepeat(value, this.#value) === true) return;
    const isFinal = this.#rules?.isFinal(value) === true;
    this.#value = value;
    this.#isEnded = isFinal;
    for (const follower of [...this.#followers]) {
      // An earlier subscriber has set a newer value, which all have received.
      if (!Object.is(this.#value, value)) return;
      follower.notify();
      if (isFinal) follower.complete?.();
    }
  }

  /** Replaces some fields of a value that is an object. */
  update(changed: Partial<T>): void {
    this.set({ ...this.#value, ...changed });
  }

  /** Completes all subscriptions. The value remains available. */
  end(): void {
    this.#isEnded = true;
    for (const follower of [...this.#followers]) follower.complete?.();
    this.#followers.clear();
  }

  /** Calls back with the current value before it returns, then with each new one. Returns the unsubscribe function. */
  subscribe(listener: (value: T) => void): () => void {
    return this.#follow({ notify: () => listener(this.#value) });
  }

  /** Emits the current value, then each new one. A slow loop misses none. */
  everyValue(client: FeedHost): Feed<T> {
    return client.feed<T>((sink) => {
      const cancel = this.#follow({ notify: () => sink.next(this.#value), complete: () => sink.complete() });
      return { cancel, pause() {}, resume() {} };
    });
  }

  /**
   * Emits a part of the value: the current one, then each new one. Skips equal values. A slow loop gets only the latest.
   *
   * @param pick - gets a function that makes this subscription pick again, for a part that also depends on something else
   * @param isEqual - a cheaper comparison, for large values
   */
  feed<Part>(
    client: FeedHost,
    pick: (value: T, again: () => void) => Part,
    isEqual: (one: Part, other: Part) => boolean = isDeepStrictEqual,
  ): Feed<Part> {
    return client.feed<Part>((sink) => {
      const again = (): void => void (this.#followers.has(follower) && !this.#isEnded && follower.notify());
      const follower: PartFollower<Part> = new PartFollower(() => pick(this.#value, again), sink, isEqual);
      return { cancel: this.#follow(follower), pause: () => follower.pause(), resume: () => follower.resume() };
    });
  }

  #follow(follower: Follower): () => void {
    this.#followers.add(follower);
    this.#rules?.onSubscription?.();
    follower.notify();
    if (this.#isEnded) follower.complete?.();
    return () => {
      this.#followers.delete(follower);
      this.#rules?.onSubscription?.();
    };
  }
}

/** Returns a value for named states, which ends with one of `final`. It drops the repeat of a state that is only a name. */
export function liveState<State extends { readonly state: string }>(
  initial: State,
  final: readonly State['state'][],
  onSubscription?: () => void,
): LiveValue<State> {
  return new LiveValue<State>(initial, { isFinal: ({ state }) => final.includes(state), isRepeat: isSameName, onSubscription });
}

function isSameName(one: { readonly state: string }, other: { readonly state: string }): boolean {
  return one.state === other.state && Object.keys(one).length === 1 && Object.keys(other).length === 1;
}

class PartFollower<Part> implements Follower {
  readonly #read: () => Part;
  readonly #sink: FeedSink<Part>;
  readonly #isEqual: (one: Part, other: Part) => boolean;
  #last: { readonly part: Part } | undefined;
  #isPaused = false;
  #hasFailed = false;

  constructor(read: () => Part, sink: FeedSink<Part>, isEqual: (one: Part, other: Part) => boolean) {
    this.#read = read;
    this.#sink = sink;
    this.#isEqual = isEqual;
  }

  notify(): void {
    if (this.#isPaused || this.#hasFailed) return;
    let part: Part;
    try {
      part = this.#read();
    } catch (error) {
      // An error of one subscriber must not affect the others.
      this.#hasFailed = true;
      this.#sink.error(error);
      return;
    }
    if (this.#last !== undefined && this.#isEqual(this.#last.part, part)) return;
    this.#last = { part };
    this.#sink.next(part);
  }

  complete(): void {
    if (!this.#hasFailed) this.#sink.complete();
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    this.notify();
  }
}
