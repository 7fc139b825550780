import type { WireErrorKey } from '@conclave/protocol';
import type { StatusError } from '@conclave/wire';
import { refusal } from '../refusal.ts';
import type { ReplicaContext } from './options.ts';

/** Called without an error when reads may go ahead. */
export type BarrierDone = (error: StatusError | undefined) => void;

/** Returns true if a read need not wait until the confirmed index is applied. */
export type MayPass = (index: number) => boolean;

interface Waiter {
  readonly done: BarrierDone;
  readonly mayPass: MayPass | undefined;
  /** Instant at which the read fails with a timeout. */
  readonly expiresAt: number;
}

/** The reads of one turn, which share a ReadIndex request. */
interface Asked {
  waiters: Waiter[];
  /** Context of the first request made for them. */
  readonly context: number;
}

/** Reads that go ahead once `index` is applied. */
interface Confirmed {
  waiters: Waiter[];
  readonly index: number;
}

/** Time without a response after which a ReadIndex request is repeated: the message may be lost, or its leader gone. */
const repeatMs = 500;

/**
 * Linearizable reads (thesis section 6.4). The reads of one turn share a ReadIndex request, and go ahead when the confirmed index is applied.
 * Each request, also a repeated one, has its own context, and its response holds for all reads that were queued before the request. A response
 * that arrives after the request was repeated is therefore still valid.
 */
export class ReadBarriers {
  /** Counts for `/metrics`: requests that were repeated, and reads that timed out. */
  readonly counts = { slow: 0, failed: 0 };
  readonly #context: Pick<ReplicaContext<never>, 'runtime' | 'raft' | 'requestTimeoutMs'>;
  #gathered: Waiter[] = [];
  /** By context, ascending. */
  #asked: Asked[] = [];
  /** By index, ascending: later requests confirm no lower index. */
  #confirmed: Confirmed[] = [];
  /** Like `#confirmed`, for the reads that may pass earlier. */
  #passing: Confirmed[] = [];
  #lastContext = 0;
  #lastAskedAt = Number.NEGATIVE_INFINITY;
  /** Responses up to this context came from an earlier leader and are ignored. */
  #voidContext = 0;
  #isRepeatDue = false;

  constructor(context: Pick<ReplicaContext<never>, 'runtime' | 'raft' | 'requestTimeoutMs'>) {
    this.#context = context;
  }

  /** Adds a read to this turn's request. */
  gather(done: BarrierDone, mayPass?: MayPass): void {
    this.#gathered.push(this.#waiter(done, mayPass));
  }

  /** Adds a read whose index is known. */
  await(index: number, done: BarrierDone, mayPass?: MayPass): void {
    this.#confirm(index, [this.#waiter(done, mayPass)]);
  }

  #waiter(done: BarrierDone, mayPass: MayPass | undefined): Waiter {
    return { done, mayPass, expiresAt: this.#context.runtime.monotonic() + this.#context.requestTimeoutMs };
  }

  /** Sends the ReadIndex request for the gathered reads, or repeats the last one. Without a leader the reads stay gathered. */
  request(): void {
    if (this.#gathered.length === 0 && !this.#isRepeatDue) return;
    const context = this.#lastContext + 1;
    if (!this.#context.raft.readIndex(contextBytes(context))) return;
    if (this.#isRepeatDue) this.counts.slow++;
    this.#lastContext = context;
    this.#lastAskedAt = this.#context.runtime.monotonic();
    this.#isRepeatDue = false;
    if (this.#gathered.length === 0) return;
    this.#asked.push({ waiters: this.#gathered, context });
    this.#gathered = [];
  }

  /** Called when raft has confirmed a request. */
  confirmed(contextOfAnswer: Uint8Array, index: number): void {
    const context = contextNumber(contextOfAnswer);
    if (context <= this.#voidContext) return;
    let answered = 0;
    while (answered < this.#asked.length && this.#asked[answered]!.context <= context) answered += 1;
    for (const { waiters } of this.#asked.splice(0, answered)) this.#confirm(index, waiters);
  }

  #confirm(index: number, all: readonly Waiter[]): void {
    let waiters = all;
    if (all.some(({ mayPass }) => mayPass !== undefined)) {
      this.#passing.push({ index, waiters: all.filter(({ mayPass }) => mayPass !== undefined) });
      waiters = all.filter(({ mayPass }) => mayPass === undefined);
    }
    const last = this.#confirmed.at(-1);
    if (last !== undefined && last.index >= index) last.waiters.push(...waiters);
    else this.#confirmed.push({ index, waiters: [...waiters] });
  }

  /** Releases the reads that `index` covers, once it is applied, and those that may pass. */
  applied(index: number): void {
    if (this.#passing.length > 0) this.#releasePassing(index);
    let ready = 0;
    while (ready < this.#confirmed.length && this.#confirmed[ready]!.index <= index) ready += 1;
    if (ready === 0) return;
    for (const { waiters } of this.#confirmed.splice(0, ready)) this.#finish(waiters, undefined);
  }

  #releasePassing(appliedIndex: number): void {
    const ready: Waiter[] = [];
    for (const batch of this.#passing) {
      const waiting: Waiter[] = [];
      for (const waiter of batch.waiters) (batch.index <= appliedIndex || waiter.mayPass!(batch.index) ? ready : waiting).push(waiter);
      batch.waiters = waiting;
    }
    this.#passing = this.#passing.filter(({ waiters }) => waiters.length > 0);
    this.#finish(ready, undefined);
  }

  /** Marks a request without a response for repetition, unless a newer one was sent. */
  repeatOverdue(): void {
    const { runtime } = this.#context;
    this.#isRepeatDue = this.#asked.length > 0 && runtime.monotonic() - this.#lastAskedAt >= repeatMs;
  }

  /** Queues unconfirmed reads for the new leader, and ignores later responses of the old one. */
  leaderChanged(): void {
    this.#voidContext = this.#lastContext;
    this.#gathered = [...this.#asked.flatMap(({ waiters }) => waiters), ...this.#gathered];
    this.#asked = [];
    this.#isRepeatDue = false;
  }

  expire(): void {
    this.#gathered = this.#expireAmong(this.#gathered, 'request-timeout');
    for (const asked of this.#asked) asked.waiters = this.#expireAmong(asked.waiters, 'request-timeout');
    this.#asked = this.#asked.filter(({ waiters }) => waiters.length > 0);
    for (const confirmed of [...this.#confirmed, ...this.#passing])
      confirmed.waiters = this.#expireAmong(confirmed.waiters, 'request-timeout-applied-index');
  }

  #expireAmong(waiters: Waiter[], key: WireErrorKey): Waiter[] {
    const now = this.#context.runtime.monotonic();
    const expired = waiters.filter((waiter) => waiter.expiresAt <= now);
    if (expired.length === 0) return waiters;
    this.counts.failed += expired.length;
    this.#finish(expired, refusal(key));
    return waiters.filter((waiter) => waiter.expiresAt > now);
  }

  /** Fails all reads. */
  abandon(error: StatusError): void {
    const waiters = [this.#gathered, ...[...this.#asked, ...this.#confirmed, ...this.#passing].map((batch) => batch.waiters)].flat();
    this.#gathered = [];
    this.#asked = [];
    this.#confirmed = [];
    this.#passing = [];
    this.#finish(waiters, error);
  }

  /** A callback that throws must not end the member. */
  #finish(waiters: readonly Waiter[], error: StatusError | undefined): void {
    for (const { done } of waiters) {
      try {
        done(error);
      } catch (cause) {
        this.#context.runtime.log.error({ code: 'CONCLAVE_SERVER_ERROR', err: cause }, 'a read failed in its callback');
      }
    }
  }
}

function contextBytes(context: number): Uint8Array {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setFloat64(0, context);
  return bytes;
}

function contextNumber(bytes: Uint8Array): number {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength).getFloat64(0);
}
