import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import type { Instant } from './instant.ts';
import { type Lease, longTimerMs } from './lease.ts';
import { RenewalStream } from './renewal-stream.ts';

interface Kept {
  readonly lease: Lease;
  timer: Timer | undefined;
}

/** Shortest interval while a lease moves to the common ticks, as a part of the usual one. It is also the time for a response. */
const leastIntervalPart = 0.75;

/**
 * Renews all leases of a client over one stream, each after every third of its TTL. Whether a lease is still held is decided by
 * the lease itself.
 *
 * A server that refuses to renew a lease ends the stream (etcd with authentication, when the lease has keys that the user may not
 * write). That lease is then renewed on a separate stream, so that it cannot interrupt the others.
 */
export class LeaseKeeper {
  readonly #engine: Engine;
  readonly #kept = new Map<bigint, Kept>();
  /** Reused leases before their first renewal. Most rest again by then, and would make a Map leave much garbage (see Occupants). */
  readonly #resumed: Kept[] = [];
  /** Opened for the first renewal: most locks are released before they need one. */
  #stream: RenewalStream | undefined;
  /** Previous stream, open while responses on it are overdue. */
  #former: RenewalStream | undefined;
  /** Leases that the server refused to renew. They are renewed on the separate stream, one at a time, in this order. */
  readonly #refused = new Set<Kept>();
  #apart: RenewalStream | undefined;

  constructor(engine: Engine) {
    this.#engine = engine;
    engine.attach(this);
    engine.meter?.hold(this);
    // A restored store may lack a lease whose next renewal is hours away.
    engine.timeline.subscribe(() => {
      for (const kept of this.#all()) if (!this.#refused.has(kept)) this.#renew(kept);
    });
  }

  slackMs(): number | undefined {
    let least: number | undefined;
    // Reading the remaining time can end a lease, which removes it from the map.
    for (const { lease } of this.#all()) {
      const leftMs = lease.remaining();
      if (least === undefined || leftMs < least) least = leftMs;
    }
    return least;
  }

  keep(lease: Lease): void {
    // A lease that was granted slowly or taken over late may have expired.
    if (lease.state !== 'held') return;
    const kept: Kept = { lease, timer: undefined };
    this.#kept.set(lease.id, kept);
    this.#schedule(kept);
    if (this.#isDue(kept)) this.#renew(kept);
  }

  /** Renews a lease again that was idle, at the times at which it would have been renewed anyway. Returns false if one has passed. */
  resume(lease: Lease): boolean {
    const dueMs = this.#intervalMs(lease) - lease.ageMs();
    if (dueMs <= 0) return false;
    const kept: Kept = { lease, timer: undefined };
    this.#resumed.push(kept);
    lease.expectTurn(dueMs);
    kept.timer = this.#engine.runtime.timer(Math.ceil(dueMs), () => this.#onTurn(this.#admit(kept)));
    return true;
  }

  forget(lease: Lease): void {
    this.#takeResumed(lease)?.timer?.cancel();
    const kept = this.#kept.get(lease.id);
    if (kept?.lease !== lease) return;
    kept.timer?.cancel();
    this.#kept.delete(lease.id);
    this.#acquit(kept);
    if (this.#kept.size > 0) return;
    for (const stream of [this.#stream, this.#former]) stream?.close();
    this.#stream = undefined;
    this.#former = undefined;
  }

  /** Ends all leases as lost, because nothing renews them from now on. */
  close(): void {
    for (const { lease } of this.#all()) lease.end('lost', 'the client was closed');
  }

  #all(): Kept[] {
    for (const kept of [...this.#resumed]) this.#admit(kept);
    return [...this.#kept.values()];
  }

  /** Treats a resumed lease like any other from now on. */
  #admit(kept: Kept): Kept {
    if (this.#takeResumed(kept.lease) === undefined) return kept;
    this.#kept.set(kept.lease.id, kept);
    kept.lease.watchExpiry();
    return kept;
  }

  #takeResumed(lease: Lease): Kept | undefined {
    const resumed = this.#resumed;
    const at = resumed.findIndex((one) => one.lease === lease);
    if (at < 0) return undefined;
    const kept = resumed[at];
    resumed[at] = resumed.at(-1) as Kept;
    resumed.pop();
    return kept;
  }

  #isDue({ lease }: Kept): boolean {
    const leftMs = lease.remaining();
    // Reading the remaining time can end the lease.
    return leftMs > 0 && leftMs < this.#intervalMs(lease) * 2;
  }

  #intervalMs(lease: Lease): number {
    return Math.min(longTimerMs, (lease.ttlSeconds * 1_000) / 3);
  }

  #schedule(kept: Kept): void {
    kept.timer?.cancel();
    const { runtime, ticks } = this.#engine;
    const intervalMs = this.#intervalMs(kept.lease);
    const onTurn = (): void => this.#onTurn(kept);
    kept.lease.expectTurn(intervalMs);
    // A lease that lasts joins the common ticks. Its own timer keeps the process alive.
    kept.timer = kept.lease.wasRenewed ? ticks.next(intervalMs, leastIntervalPart * intervalMs, onTurn) : runtime.timer(intervalMs, onTurn);
  }

  #onTurn(kept: Kept): void {
    // Checked first: if the event loop was blocked, the lease may have expired, and must not be renewed.
    if (kept.lease.state !== 'held') return;
    const { id } = kept.lease;
    const isRefused = this.#refused.has(kept);
    const stream = isRefused ? this.#apart : this.#stream;
    const askedAt = stream?.askedAt(id);
    if (!isRefused && askedAt === undefined) {
      this.#renew(kept);
      return;
    }
    this.#schedule(kept);
    if (askedAt === undefined) return;
    this.#warn(kept.lease, 'no response to a renewal');
    if (isRefused) this.#apart?.reopen();
    else this.#replaceStream();
  }

  #renew(kept: Kept): void {
    this.#stream ??= this.#newStream();
    if (!this.#stream.isOpen) this.#stream.open();
    if (this.#stream.isOpen) {
      this.#ask(kept);
      return;
    }
    this.#schedule(kept);
    this.#warn(kept.lease, 'no endpoint can be reached');
  }

  #newStream(): RenewalStream {
    return new RenewalStream(this.#engine, {
      onOpen: () => this.#renewDue(),
      onAnswer: (id, sentAt, ttlSeconds) => this.#onAnswer(id, sentAt, ttlSeconds),
      onRefusal: (id, error) => this.#onRefusal(id, error),
    });
  }

  /**
   * Repeats overdue renewals on a new stream. Keeps the previous stream open: if every response takes longer than a third of the
   * TTL, they arrive only there.
   */
  #replaceStream(): void {
    this.#former?.close();
    this.#former = this.#stream;
    this.#stream = this.#newStream();
    this.#former?.retire();
    this.#stream.open(this.#former);
  }

  /** Sends a renewal. The response has time until the next one is due. */
  #ask(kept: Kept): void {
    this.#schedule(kept);
    this.#stream?.ask(kept.lease.id);
  }

  /**
   * Renews the leases that are due, because renewals on the previous stream may not have arrived. Leases that were renewed
   * recently wait for their turn.
   */
  #renewDue(): void {
    for (const kept of this.#all()) {
      if (!this.#refused.has(kept) && this.#isDue(kept)) this.#ask(kept);
    }
  }

  #onAnswer(id: bigint, sentAt: Instant, ttlSeconds: number): void {
    const kept = this.#kept.get(id);
    if (kept === undefined) return;
    const { lease } = kept;
    if (ttlSeconds <= 0) {
      lease.end('lost', 'the server no longer has it');
      return;
    }
    lease.prove(sentAt, ttlSeconds);
    const { meter, runtime } = this.#engine;
    meter?.metrics.leaseRenewed((runtime.monotonic() - sentAt.monotonic) / 1_000);
    this.#acquit(kept);
  }

  #onRefusal(id: bigint, error: ConclaveError): void {
    const kept = this.#kept.get(id);
    if (kept !== undefined) this.#setApart(kept, error);
    // Reopened at once instead of after a backoff: the other leases are waiting, and the lease that ended the stream is no longer
    // on it.
    this.#engine.runtime.endOfTurn(() => this.#stream?.open());
  }

  #setApart(kept: Kept, err: ConclaveError): void {
    const lease = kept.lease.id.toString(16);
    this.#engine.runtime.log.warn(
      { code: 'CONCLAVE_LEASE_REFUSED', lease, err },
      'the server refuses to renew a lease; it will be lost unless a retry succeeds in time. Its user needs the permission to write all its keys',
    );
    kept.lease.refusal = err;
    this.#refused.add(kept);
    this.#apart ??= new RenewalStream(this.#engine, {
      onOpen: () => this.#askApart(),
      onAnswer: (id, sentAt, ttlSeconds) => {
        this.#onAnswer(id, sentAt, ttlSeconds);
        this.#askApart();
      },
      onRefusal: (id) => this.#putLast(id),
    });
    this.#apart.open();
  }

  #askApart(): void {
    const [next] = this.#refused;
    if (next !== undefined) this.#apart?.ask(next.lease.id);
  }

  #putLast(id: bigint): void {
    const kept = this.#kept.get(id);
    if (kept !== undefined && this.#refused.delete(kept)) this.#refused.add(kept);
  }

  /** Moves a lease back to the shared stream after it was renewed, or forgets its refusal after it ended. */
  #acquit(kept: Kept): void {
    kept.lease.refusal = undefined;
    if (!this.#refused.delete(kept) || this.#refused.size > 0) return;
    this.#apart?.close();
    this.#apart = undefined;
  }

  #warn(lease: Lease, reason: string): void {
    const slackMs = Math.round(lease.remaining());
    if (lease.state === 'held') this.#engine.runtime.log.warn({ lease: lease.id.toString(16), slackMs, reason }, 'a lease is at risk');
  }
}
