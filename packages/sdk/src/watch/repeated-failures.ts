import type { Runtime } from '@conclave/wire';
import type { ConclaveError } from '../errors/conclave-error.ts';
import { idOf, toText } from '../kv/text.ts';
import { Backoff } from '../timing/backoff.ts';
import type { WatchSpec } from './watcher.ts';

/** Failures in a row that are reported at once, and without a warning. */
const toleratedFailures = 2;
const delayInitialMs = 100;
const delayMaxMs = 5_000;
/** Time after which a watch counts as working, and after which a new watch is unrelated to a failed one. */
const relatedMs = 15_000;
const rangesMax = 1_000;

/** The same object for all subscriptions to one watch. */
interface Watched extends WatchSpec {
  readonly startRevision: number | undefined;
}

/** Subscription that follows a failed one. */
export interface Repeat {
  readonly startedAt: number;
  readonly previous: Failure;
}

interface Failure {
  readonly startRevision: number | undefined;
  readonly count: number;
  readonly backoff: Backoff;
  readonly reportedAt: number;
}

/** Slows down a program that answers a watch's error by opening the same watch again, as RxJS's `retry` does. */
export class RepeatedFailures {
  readonly #runtime: Runtime;
  /** Latest failure of each range. */
  readonly #ofRange = new Map<string, Failure>();
  readonly #ofWatch = new WeakMap<WatchSpec, Failure>();

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** Called at each subscription. */
  repeatOf(spec: Watched): Repeat | undefined {
    const previous = this.#ofWatch.get(spec) ?? this.#failureOfTwin(spec, spec.startRevision);
    return previous && { startedAt: this.#runtime.monotonic(), previous };
  }

  /** Returns the time for which the error is to be held back, in milliseconds. */
  fail(spec: Watched, repeat: Repeat | undefined, err: ConclaveError): number {
    if (err.code === 'client-closed') return 0;
    const now = this.#runtime.monotonic();
    const previous = repeat !== undefined && now - repeat.startedAt < relatedMs ? repeat.previous : undefined;
    const count = (previous?.count ?? 0) + 1;
    const backoff = previous?.backoff ?? new Backoff(this.#runtime, delayInitialMs, delayMaxMs);
    const delayMs = count > toleratedFailures ? backoff.next() : 0;
    const failure = { startRevision: spec.startRevision, count, backoff, reportedAt: now + delayMs };
    const isCompacted = err.code === 'compacted';
    this.#ofWatch.set(spec, failure);
    // Separate reads of the history find its beginning by this error. They start at revision 1, or ask for previous values.
    if (isCompacted && (spec.startRevision ?? 0) > 1 && !spec.prevKv) {
      if (this.#ofRange.size >= rangesMax) this.#ofRange.clear();
      this.#ofRange.set(rangeIdOf(spec), failure);
    }
    if (count !== toleratedFailures + 1) return delayMs;
    const cure = isCompacted
      ? "its startRevision is compacted. Use onCompacted: 'relist', or list the keys again before each attempt"
      : 'remove the cause';
    const message = `the watch of ${JSON.stringify(toText(spec.key))} fails each time it is opened, and delivers no changes: ${cure}`;
    this.#runtime.log.warn({ code: 'CONCLAVE_WATCH_FAILING', err }, message);
    return delayMs;
  }

  /** Returns the recent failure of another watch with the same keys and start, for a loop that makes a new watch each time. */
  #failureOfTwin(spec: WatchSpec, startRevision: number | undefined): Failure | undefined {
    if (this.#ofRange.size === 0) return undefined;
    const id = rangeIdOf(spec);
    const failure = this.#ofRange.get(id);
    if (failure === undefined) return undefined;
    if (failure.startRevision === startRevision && this.#runtime.monotonic() - failure.reportedAt < relatedMs) return failure;
    this.#ofRange.delete(id);
    return undefined;
  }
}

function rangeIdOf({ key, rangeEnd }: WatchSpec): string {
  return `${key.length} ${idOf(key)}${idOf(rangeEnd)}`;
}
