import type { Runtime, Timer } from '@conclave/wire';
import type { Checkpoint } from '../lease/checkpoint.ts';
import { refusal } from '../refusal.ts';
import { RetryLog } from '../retry-log.ts';

/** Proposes checkpoints to the raft log. */
export interface CheckpointLog {
  /** Tells whether the cluster version has checkpoints. If not, the table has none. */
  isAllowed(): boolean;
  /** Proposes an entry that is valid in this term only, and resolves once it is committed, at the latest when it is applied. */
  propose(checkpoint: Omit<Checkpoint, 'appliedIndex'>, term: number): Promise<unknown>;
}

/** A lease as the leader counts it down. */
export interface CountedLease {
  readonly id: bigint;
  readonly ttlSeconds: number;
  /** Instant of expiry. A renewal moves it. */
  deadline: number;
}

/** Shortest pause between entries that no renewal waits for, and the time that a leader needs to write its first. */
export const checkpointPaceMs = 500;
/** Longest pause between entries while a lease has a checkpoint. A new leader adds the time since the last entry to each such lease. */
const longestPauseMs = 60_000;
/** Leases in one entry, which is applied in one turn. */
const batchLeases = 1000;

/**
 * Writes the lease checkpoints of one term: see "Leases" in DESIGN.md. One entry is under way at a time, so the log has them in the
 * order in which they were decided.
 */
export class LeaseCheckpoints {
  readonly #runtime: Runtime;
  readonly #log: CheckpointLog;
  readonly #term: number;
  readonly #retries: RetryLog;
  readonly #startedAt: number;
  /** The lease clock minus the monotonic clock. */
  readonly #offsetMs: number;
  /** Leases that were not renewed for a while, and get a checkpoint in the next entry. */
  readonly #due: Set<CountedLease> = new Set();
  /** Leases that may have a checkpoint: from its proposal until its clearing is committed. */
  readonly #written: Set<CountedLease> = new Set();
  /** Leases whose renewals wait, including those of the entry under way. */
  readonly #clearings: Map<CountedLease, PromiseWithResolvers<void>> = new Map();
  #wroteAt: number;
  #isWriting = false;
  #isEnded = false;
  #timer: Timer | undefined;
  #timerDue = Number.POSITIVE_INFINITY;

  constructor(runtime: Runtime, log: CheckpointLog, start: { readonly term: number; readonly clockMs: number }) {
    this.#runtime = runtime;
    this.#log = log;
    this.#term = start.term;
    this.#retries = new RetryLog(runtime, 'could not write a checkpoint of leases; retrying');
    this.#startedAt = runtime.monotonic();
    this.#wroteAt = this.#startedAt;
    this.#offsetMs = start.clockMs - this.#startedAt;
  }

  /** Takes over a checkpoint of an earlier leader. */
  inherit(lease: CountedLease): void {
    this.#written.add(lease);
    this.#arm();
  }

  /** Writes a checkpoint of the lease soon, unless it has one or is renewed first. */
  add(lease: CountedLease): void {
    if (this.#written.has(lease) || !this.#log.isAllowed()) return;
    this.#due.add(lease);
    this.#arm();
  }

  /** Returns undefined if the lease certainly has no checkpoint. Otherwise clears it, and resolves once that is committed. */
  clear(lease: CountedLease): Promise<void> | undefined {
    this.#due.delete(lease);
    if (!this.#written.has(lease)) return undefined;
    const clearing = this.#clearings.getOrInsertComputed(lease, () => Promise.withResolvers());
    this.#arm();
    return clearing.promise;
  }

  /** Called when the lease is revoked. */
  forget(lease: CountedLease): void {
    this.#due.delete(lease);
    this.#written.delete(lease);
  }

  /** Called when this member stops leading. */
  end(): void {
    this.#isEnded = true;
    this.#timer?.cancel();
    for (const { reject } of this.#clearings.values()) reject(refusal('no-leader'));
  }

  #nextEntryAt(): number {
    if (this.#clearings.size > 0 || this.#due.size >= batchLeases) return this.#wroteAt;
    if (this.#due.size > 0) return this.#wroteAt + checkpointPaceMs;
    if (this.#written.size === 0) return Number.POSITIVE_INFINITY;
    // The interval is half the age of the term: a short term still advances the lease clock, and a long one writes few entries.
    return this.#wroteAt + Math.min(Math.max(checkpointPaceMs, (this.#wroteAt - this.#startedAt) / 2), longestPauseMs);
  }

  #arm(): void {
    const dueAt = this.#nextEntryAt();
    if (this.#isWriting || this.#isEnded || dueAt >= this.#timerDue) return;
    this.#timer?.cancel();
    this.#timerDue = dueAt;
    const onTimer = (): void => {
      this.#timerDue = Number.POSITIVE_INFINITY;
      // Renewals and revokes may have made the entry needless.
      if (this.#nextEntryAt() <= dueAt) void this.#write();
      else this.#arm();
    };
    this.#timer = this.#runtime.timer(Math.max(0, dueAt - this.#runtime.monotonic()), onTimer, { background: true });
  }

  async #write(): Promise<void> {
    const now = this.#runtime.monotonic();
    const cleared = firstOf(this.#clearings, batchLeases);
    const added = firstOf(this.#due, batchLeases - cleared.length);
    const leases = cleared.map(([{ id }]) => ({ id, endsAtMs: 0 }));
    for (const lease of added) {
      this.#due.delete(lease);
      this.#written.add(lease);
      const deadline = Math.min(lease.deadline, now + lease.ttlSeconds * 1000);
      leases.push({ id: lease.id, endsAtMs: Math.ceil(deadline + this.#offsetMs) });
    }
    this.#wroteAt = now;
    this.#isWriting = true;
    try {
      if (this.#log.isAllowed()) await this.#log.propose({ clockMs: Math.floor(Math.max(0, now + this.#offsetMs)), leases }, this.#term);
      this.#retries.reset();
      for (const [lease, { resolve }] of cleared) {
        this.#written.delete(lease);
        resolve();
      }
    } catch (error) {
      // The entry is in the log despite the error, or the term is over. So its checkpoints are not proposed again.
      if (!this.#isEnded) this.#retries.failed(error);
      for (const [, { reject }] of cleared) reject(error);
    }
    for (const [lease] of cleared) this.#clearings.delete(lease);
    this.#isWriting = false;
    this.#arm();
  }
}

function firstOf<T>(items: Iterable<T>, count: number): T[] {
  const first: T[] = [];
  for (const item of items) {
    if (first.length === count) break;
    first.push(item);
  }
  return first;
}
