import { sharedByCopies } from '@conclave/sdk/internal';
import { later } from '../core/time.ts';
import type { JobStore } from './job-store.ts';
import type { JobKeys } from './layout.ts';
import type { LocalJob } from './local-job.ts';
import type { StoredJob } from './stored-job.ts';

/** Longest wait for the first process. It leaves time to start the run within a second. */
const waitMsMax = 800;
/** Part of the wait in which no other process acts, so that a slow start of the run costs no requests. */
const quietPart = 1 / 3;
/** Time before a scheduled time in which a job without a first process is claimed. */
const claimMs = 2_000;
/** Part of that time in which claims are sent. The rest lets their event arrive. */
const claimPart = 0.8;
/** Time for which a closing first process tries to vacate the job. */
const leaveMs = 250;
/** Answer time from which the store is busy. The first process then cannot take the lock within the usual wait. */
export const busyMs = 250;
/** Skew of the random waits towards the longest. Few processes then act early, in fleets of up to about 3,000 (e^8). */
const steepness = 8;
/** Bounds of the time after a failed run in which another process claims the job. */
const handoverMsMin = 100;
const handoverMsMax = 500;
/** Factor by which the process whose run has failed waits longer than the slowest of the others. */
const failedWaitFactor = 1.25;
/** Number of runs after its failure for which a process does not take the job from another one. */
const backoffRuns = 100;
/** Time before a scheduled time from which a job is not taken from another process, because the event might come too late. */
const settledMs = 100;
/** Round trips that must fit between two runs for a process to take a job, and to keep it. The difference prevents flapping. */
const answersToTake = 8;
const answersToKeep = 6;
/** Part of the gap between two scheduled times that requests may take, however long the body runs. */
const requestsPart = 0.1;
/** Rank of a process whose latency to the store is too high for the job. Any nearer process ranks lower, and so takes the job. */
const farRank = 1_000_000;

/** Jobs for which each client is the first process, or has sent a claim. */
const jobsByClient = sharedByCopies('first-places', new WeakMap<LocalJob['client']['runtime'], Set<JobAffinity>>());

export interface JobAffinityInit {
  readonly job: LocalJob;
  readonly keys: JobKeys;
  readonly store: JobStore;
  /** Returns the time between the next two scheduled times. */
  gapMs(): number;
  /** Called when `mayTryAtOnce` may have become true without a change of the keys. */
  onChange(): void;
}

/**
 * Decides which process tries the lock at once when a run is due, and how long the others wait for it. This *first* process is the one that
 * made the last run with success, or has claimed the job since. A wrong answer costs requests or time, but never a run. See DESIGN.md.
 */
export class JobAffinity {
  readonly #job: LocalJob;
  readonly #keys: JobKeys;
  readonly #store: JobStore;
  readonly #gapMs: () => number;
  readonly #onChange: () => void;
  readonly #clientJobs: Set<JobAffinity>;
  /** Token of the last run of this process, or revision of its claim, whichever is later. 0 after a failed run. */
  #own = 0n;
  #ownToken = 0n;
  /** Revision that named the first process when this one started. That process may have ended long ago. */
  #inherited: bigint | undefined;
  /** Revision that names the first process now. */
  #current = 0n;
  /** Rank that the job has in the first process. */
  #currentRank = 0;
  #latest = { token: 0n, hasFailed: false };
  /** Duration of the last run that has ended. */
  #runMs = 0;
  #isVacant = true;
  #isClaiming = false;
  /** Whether this process takes the job back from one that has as many jobs, such as one that has just started. */
  #mayReclaim = false;
  #backoffRunsLeft = 0;
  #claim: { readonly before: number; readonly cancel: () => void } | undefined;
  /** Set while the job is passed on after a failed run. `endsAt` is a monotonic time. */
  #handover: { readonly endsAt: number; readonly cancel: () => void } | undefined;

  constructor({ job, keys, store, gapMs, onChange }: JobAffinityInit) {
    const { runtime } = job.client;
    this.#job = job;
    this.#keys = keys;
    this.#store = store;
    this.#gapMs = gapMs;
    this.#onChange = onChange;
    this.#clientJobs = jobsByClient.getOrInsert(runtime, new Set());
    job.lifetime.signal.addEventListener('abort', () => {
      this.#claim?.cancel();
      this.#handover?.cancel();
      this.#clientJobs.delete(this);
    });
  }

  get isStoreBusy(): boolean {
    return this.#job.client.context.answerMs >= busyMs;
  }

  /** Number of jobs for which this client became the first process before this job, and still is; or `farRank`. */
  get rank(): number {
    if (!this.#hasTimeFor(answersToKeep)) return farRank;
    return this.#clientJobs.has(this) ? [...this.#clientJobs].indexOf(this) : this.#clientJobs.size;
  }

  /** Returns false if another process is expected to start the run, or the store is too busy for the attempts of all. */
  mayTryAtOnce(isTakeover: boolean): boolean {
    // Without claims, only a wait lets another process go first.
    const isYielding = this.#handover !== undefined || (this.#hasFailedHere && this.#store.limitedBy !== undefined);
    return this.#isFirst || (!this.isStoreBusy && (isTakeover || (this.#isVacant && !isYielding)));
  }

  get #isFirst(): boolean {
    return this.#own > 0n && this.#own >= this.#current;
  }

  get #hasFailedHere(): boolean {
    return this.#latest.hasFailed && this.#latest.token === this.#ownToken;
  }

  get #wantsJob(): boolean {
    if (this.#isFirst || this.#hasFailedHere || this.#store.limitedBy !== undefined) return false;
    // The process that was first when this one started may still be there.
    if (this.#isVacant) return this.#current !== this.#inherited || this.#hasTimeFor(answersToTake);
    const hasFewer = this.#mayReclaim ? this.rank <= this.#currentRank : this.#backoffRunsLeft === 0 && this.rank < this.#currentRank;
    return hasFewer && this.#hasTimeFor(answersToTake);
  }

  /** Returns whether this process can make so many requests in turn, and run the body, before the next run is due. */
  #hasTimeFor(answers: number): boolean {
    const gapMs = this.#gapMs();
    return answers * this.#job.client.context.answerMs <= Math.max(gapMs - this.#runMs, requestsPart * gapMs);
  }

  /** Notes that this process has begun a run. */
  noteRun(token: bigint): void {
    this.#own = laterOf(this.#own, token);
    this.#ownToken = token;
    this.#mayReclaim = true;
    this.#backoffRunsLeft = 0;
  }

  /** Finds the first process in the keys. If there is none, or it has too many jobs, plans a claim before the time `next`. */
  update(stored: StoredJob, next: number | undefined): void {
    const before = this.#current;
    this.#findFirst(stored, next);
    if (next !== undefined && (this.#isFirst || this.#isClaiming)) this.#clientJobs.add(this);
    else this.#clientJobs.delete(this);
    if (this.#current !== before || this.#claim?.before !== next) this.#cancelClaim();
    if (this.#claim === undefined && next !== undefined && this.#wantsJob) this.#claimBefore(next, stored);
  }

  /** Returns a random time to wait for the first process. It is well below the gap to the next time, so that no time is skipped. */
  waitMs(gapMs: number): number {
    return Math.min(waitMsMax, gapMs / 2) * (quietPart + (1 - quietPart) * this.#jitter());
  }

  /** Returns a random time to wait on a busy store. The first process to end its wait has time to take the lock before most others. */
  longWaitMs(): number {
    return this.#job.client.context.timeoutMs * this.#jitter();
  }

  /** Tells the others that the job is vacant, if this is its first process. */
  async leave(): Promise<void> {
    if (!this.#isFirst || this.#store.limitedBy !== undefined) return;
    // Without this write, the next run starts after a wait.
    await this.#store.vacateFirst({ deadlineMs: leaveMs }).catch(() => undefined);
  }

  #jitter(): number {
    return this.#hasFailedHere ? failedWaitFactor : spread(this.#job.client.runtime.random());
  }

  #findFirst({ kvs, record, scheduled, manual, isManualLast }: StoredJob, next: number | undefined): void {
    const claim = kvs.get(this.#keys.first);
    const [run] = isManualLast ? manual : scheduled;
    const token = BigInt(run?.token ?? 0);
    const hasFailed = run !== undefined && run.endedAt !== null && run.result !== 'succeeded';
    if (run?.startedAt && run.endedAt) this.#runMs = Date.parse(run.endedAt) - Date.parse(run.startedAt) || 0;
    const known = this.#latest;
    this.#latest = { token, hasFailed };
    this.#current = laterOf(token, claim?.modRevision ?? 0n);
    if (token > this.#own) this.#mayReclaim = false;
    if (token !== known.token && this.#backoffRunsLeft > 0) this.#backoffRunsLeft--;
    if (hasFailed && (token !== known.token || !known.hasFailed) && this.#inherited !== undefined) this.#handOver(next);
    this.#inherited ??= this.#current;
    const isClaimed = this.#current === claim?.modRevision;
    this.#isVacant = this.#current === this.#inherited || this.#current === 0n || (isClaimed ? claim.value === '' : hasFailed);
    this.#currentRank = (isClaimed ? Number(claim.value) : record?.rank) || 0;
  }

  /** Gives the others time to claim the job after a failed run. If none does, the same process goes on without a delay. */
  #handOver(next = Number.POSITIVE_INFINITY): void {
    const { runtime } = this.#job.client;
    if (this.#hasFailedHere) {
      // Leaves explicitly, so that the others see a vacant job.
      void this.leave();
      this.#own = 0n;
      this.#mayReclaim = false;
      this.#backoffRunsLeft = backoffRuns;
    }
    const delayMs = Math.min(handoverMsMax, Math.max(handoverMsMin, (next - runtime.wall()) / 2));
    const end = (): void => {
      this.#handover = undefined;
      if (this.#hasFailedHere) this.#onChange();
    };
    this.#cancelClaim();
    this.#handover?.cancel();
    this.#handover = { endsAt: runtime.monotonic() + delayMs, cancel: later(runtime, delayMs, end, { background: true }) };
  }

  #cancelClaim(): void {
    this.#claim?.cancel();
    this.#claim = undefined;
  }

  #claimBefore(next: number, stored: StoredJob): void {
    const { runtime } = this.#job.client;
    const leftMs = this.#handover !== undefined && this.#isVacant ? this.#handover.endsAt - runtime.monotonic() : next - runtime.wall();
    if (!this.#isVacant && leftMs < settledMs) return;
    const delayMs = leftMs - Math.min(claimMs, leftMs) * (1 - claimPart * this.#jitter());
    this.#claim = { before: next, cancel: later(runtime, delayMs, () => void this.#claimNow(stored), { background: true }) };
  }

  async #claimNow(stored: StoredJob): Promise<void> {
    // The client may have got other jobs since the claim was planned.
    if (!this.#wantsJob || this.#isClaiming) return;
    const wasLeft = this.#isVacant && this.#current !== this.#inherited;
    this.#isClaiming = true;
    this.#clientJobs.add(this);
    const options = { signal: this.#job.lifetime.signal, deadlineMs: claimMs };
    // Without a claim, all processes try the lock, and report the errors of the store.
    const revision = await this.#store.claimFirst(stored, options).catch(() => undefined);
    this.#isClaiming = false;
    if (revision !== undefined) this.#mayReclaim = wasLeft;
    this.#own = laterOf(this.#own, revision ?? 0n);
    this.#onChange();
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
