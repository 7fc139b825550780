import { later } from '../core/time.ts';
import type { JobStore } from './job-store.ts';
import type { JobKeys } from './layout.ts';
import type { LocalJob } from './local-job.ts';
import type { StoredJob } from './stored-job.ts';

/** Longest wait for the first process. It leaves time to start the run within a second. */
const waitMsMax = 800;
/** Part of the wait in which no other process acts, so that a slow start of the run costs no requests. */
const quietPart = 1 / 3;
/** Time before a scheduled time in which a vacant first place is claimed. */
const claimMs = 2_000;
/** Part of that time in which claims are sent. The rest lets their event arrive. */
const claimPart = 0.8;
/** Time for which a closing process tries to give up the first place. */
const leaveMs = 250;
/** Duration from which a read is slow. The first process then cannot take the lock within the usual wait. */
const slowReadMs = 250;
/** Longest wait on a busy store, as a multiple of the duration of a read, and in milliseconds. */
const longWaitFactor = 16;
const longWaitMsMax = 30_000;
/** Skew of the random waits towards the longest. Few processes then act early, in fleets of up to about 3,000 (e^8). */
const steepness = 8;

/**
 * Decides which process tries the lock at once when a run is due, and how long the others wait for it. The *first* process is the one
 * that has made the last run, or has claimed the place since. A wrong answer costs requests or time, but never a run.
 */
export class Precedence {
  readonly #job: LocalJob;
  readonly #keys: JobKeys;
  readonly #store: JobStore;
  /** Token of the last run of this process, or revision of its claim, whichever is later. */
  #own = 0n;
  /** Revision that named the first process when this one started. That process may have ended long ago. */
  #inherited: bigint | undefined;
  /** Revision that names the first process now. */
  #current = 0n;
  #isVacant = true;
  #lastReadMs = 0;
  /** Duration of the quicker of the last two reads. A single slow read may have waited for the end of an outage. */
  #usualReadMs = 0;
  #claim: { readonly before: number; readonly cancel: () => void } | undefined;

  constructor(job: LocalJob, keys: JobKeys, store: JobStore) {
    this.#job = job;
    this.#keys = keys;
    this.#store = store;
    job.lifetime.signal.addEventListener('abort', () => this.#claim?.cancel());
  }

  get wasReadSlow(): boolean {
    return this.#lastReadMs >= slowReadMs;
  }

  get isStoreBusy(): boolean {
    return this.#usualReadMs >= slowReadMs;
  }

  /** Returns false if another process is expected to start the run, or the store is too busy for the attempts of all. */
  mayTryAtOnce(isTakeover: boolean): boolean {
    return this.#isFirst || (!this.isStoreBusy && (isTakeover || this.#isVacant));
  }

  get #isFirst(): boolean {
    return this.#own > 0n && this.#own >= this.#current;
  }

  /** Notes that this process has begun a run. */
  noteRun(token: bigint): void {
    this.#own = laterOf(this.#own, token);
  }

  noteRead(tookMs: number): void {
    this.#usualReadMs = Math.min(this.#lastReadMs, tookMs);
    this.#lastReadMs = tookMs;
  }

  /** Finds the first process in the keys. If there is none, plans a claim shortly before the time `next`. */
  update(stored: StoredJob, next: number | undefined): void {
    const claim = stored.kvs.get(this.#keys.first);
    const tokens = [stored.scheduled[0], stored.manual[0]].map((run) => BigInt(run?.token ?? 0));
    const current = tokens.reduce(laterOf, claim?.modRevision ?? 0n);
    const before = this.#current === current ? this.#claim?.before : undefined;
    this.#current = current;
    this.#inherited ??= current;
    this.#isVacant = current === this.#inherited || current === 0n || (current === claim?.modRevision && claim.value === '');
    if (this.#isVacant && before === next) return;
    this.#claim?.cancel();
    this.#claim = undefined;
    if (this.#isVacant && next !== undefined && this.#store.limitedBy === undefined) this.#claimBefore(next, stored);
  }

  /** Returns a random time to wait for the first process. It is at most half the gap to the next time, so that no time is skipped. */
  waitMs(gapMs: number): number {
    return Math.min(waitMsMax, gapMs / 2) * (quietPart + (1 - quietPart) * spread(this.#job.client.runtime.random()));
  }

  /** Returns a random time to wait on a busy store. The first process to end its wait has time to take the lock before most others. */
  longWaitMs(): number {
    return Math.min(longWaitMsMax, longWaitFactor * this.#usualReadMs) * spread(this.#job.client.runtime.random());
  }

  /** Tells the others that the first place is vacant, if this process has it. */
  async leave(): Promise<void> {
    if (!this.#isFirst || this.#store.limitedBy !== undefined) return;
    // Without this write, the next run starts after a wait.
    await this.#store.vacateFirst({ deadlineMs: leaveMs }).catch(() => undefined);
  }

  #claimBefore(next: number, stored: StoredJob): void {
    const { client, lifetime } = this.#job;
    const { runtime } = client;
    const claim = async (): Promise<void> => {
      // Without a claim, all processes try the lock, and report the errors of the store.
      const revision = await this.#store.claimFirst(stored, { signal: lifetime.signal, deadlineMs: claimMs }).catch(() => undefined);
      this.#own = laterOf(this.#own, revision ?? 0n);
    };
    const leftMs = next - runtime.wall();
    const delayMs = leftMs - Math.min(claimMs, leftMs) * (1 - claimPart * spread(runtime.random()));
    this.#claim = { before: next, cancel: later(runtime, delayMs, () => void claim(), { background: true }) };
  }
}

function laterOf(one: bigint, other: bigint): bigint {
  if (one > other) return one;
  return other;
}

/**
 * Turns a uniform number from 0 to 1 into one whose density grows exponentially up to 1. Whatever the number of processes, only a few
 * then draw a number close to the smallest.
 */
function spread(uniform: number): number {
  return Math.log1p(uniform * Math.expm1(steepness)) / steepness;
}
