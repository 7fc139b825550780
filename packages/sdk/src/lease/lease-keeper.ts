import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import type { Instant } from './instant.ts';
import { type Lease, longTimerMs } from './lease.ts';
import { RenewalStream, repeatPart } from './renewal-stream.ts';

/** Called for each renewal of a lost lease, and with undefined when no more can come. */
export type OnRescue = (renewed: { readonly ttlSeconds: number; readonly provenAt: Instant } | undefined) => void;

interface Kept {
  readonly lease: Lease;
  /** Set for a lease that has expired locally. Its renewals go to this callback, and the `Lease` object stays lost. */
  readonly onRescue?: OnRescue;
  timer: Timer | undefined;
}

/** Shortest renewal interval while a lease aligns with the common ticks, as a fraction of the usual one. A response gets that long. */
const leastIntervalPart = 0.75;
/** Limit for replaced streams that stay open: as many as repeats of a renewal fit into the rest of a lease's TTL. */
const previousStreamsMax = 2 / repeatPart;

/**
 * Renews all leases of a client over one stream, each after every third of its TTL. Whether a lease is still held is decided by
 * the lease itself. See DESIGN.md.
 *
 * A server that refuses to renew a lease ends the stream (etcd with authentication, when the lease has keys that the user may not
 * write). That lease is then renewed on a separate stream, so that it cannot interrupt the others.
 */
export class LeaseKeeper {
  readonly #engine: Engine;
  readonly #kept = new Map<bigint, Kept>();
  /** Reused leases before their first renewal. Most are idle again by then. An array, because a busy Map leaves much garbage. */
  readonly #resumed: Kept[] = [];
  /** Kept leases that nothing uses yet. */
  readonly #spares = new Set<Lease>();
  /** Opened for the first renewal: most locks are released before they need one. */
  #stream: RenewalStream | undefined;
  /** Replaced streams, the oldest first. Each stays open while a response on it could still renew a lease. */
  #previousStreams: RenewalStream[] = [];
  /** Leases that the server refused to renew. They are renewed on the separate stream, one at a time, in this order. */
  readonly #refused = new Set<Kept>();
  #isolatedStream: RenewalStream | undefined;

  constructor(engine: Engine) {
    this.#engine = engine;
    engine.attach(this);
    engine.meter?.hold(this);
    // A restored store may lack a lease whose next renewal is hours away.
    engine.restoreDetector.subscribe(() => {
      for (const kept of this.#all()) if (!this.#refused.has(kept)) this.#renew(kept);
    });
  }

  slackMs(): number | undefined {
    let least: number | undefined;
    // Reading the remaining time can end a lease, which removes it from the map.
    for (const { lease, onRescue } of this.#all()) {
      if (onRescue !== undefined || lease.isIdle) continue;
      const leftMs = lease.remaining();
      if (least === undefined || leftMs < least) least = leftMs;
    }
    return least;
  }

  keep(lease: Lease): void {
    // A lease that was granted slowly or taken over late may have expired.
    if (lease.state !== 'held') return;
    const kept: Kept = { lease, timer: undefined };
    const rescued = this.#kept.get(lease.id);
    if (rescued?.onRescue !== undefined) this.#lose(rescued, 'it is held again');
    this.#kept.set(lease.id, kept);
    if (lease.isIdle) this.#spares.add(lease);
    this.#schedule(kept);
    if (this.#isDue(kept)) this.#renew(kept);
  }

  /**
   * Renews a lease that has expired locally, in case the store still has it, as it does after an outage. The lease stays lost.
   *
   * @returns a function that stops the renewals
   */
  rescue(lease: Lease, onRescue: OnRescue): () => void {
    const kept: Kept = { lease, onRescue, timer: undefined };
    if (this.#engine.isClosed || this.#kept.has(lease.id)) onRescue(undefined);
    else {
      this.#kept.set(lease.id, kept);
      this.#renew(kept);
    }
    return () => {
      if (this.#kept.get(lease.id) === kept) this.forget(lease);
    };
  }

  /** Resumes the renewals of an idle lease on its original schedule. Returns false if a renewal is already overdue. */
  resume(lease: Lease): boolean {
    const dueMs = intervalMsOf(lease) - lease.ageMs();
    if (dueMs <= 0) return false;
    const kept: Kept = { lease, timer: undefined };
    this.#resumed.push(kept);
    lease.expectRenewal(dueMs);
    kept.timer = this.#engine.runtime.timer(Math.ceil(dueMs), () => this.#onRenewalDue(this.#admit(kept)));
    return true;
  }

  /** Treats a spare lease like any other from now on. */
  use(spare: Lease): void {
    this.#spares.delete(spare);
    spare.isIdle = false;
    spare.watchExpiry();
  }

  forget(lease: Lease): void {
    this.#takeResumed(lease)?.timer?.cancel();
    const kept = this.#kept.get(lease.id);
    if (kept?.lease !== lease) return;
    kept.timer?.cancel();
    this.#kept.delete(lease.id);
    this.#spares.delete(lease);
    this.#clearRefusal(kept);
    for (const previous of this.#previousStreams) previous.drop(lease.id);
    this.#closeIfUnused();
  }

  /** Closes the streams, which keep the process alive, unless a lease is in use. A spare lease needs one only during its renewal. */
  #closeIfUnused(): void {
    if (this.#kept.size > this.#spares.size) return;
    for (const id of this.#kept.keys()) if (this.#stream?.askedAt(id) !== undefined) return;
    for (const stream of [this.#stream, ...this.#previousStreams.splice(0)]) stream?.close();
    this.#stream = undefined;
    const { balancer, runtime, isClosed } = this.#engine;
    // Watches need not wait for a renewal any longer, unless a rescue follows at once.
    if (balancer.reconnect.isHoldingBack && !isClosed) runtime.timer(0, () => this.#stream === undefined && balancer.reconnect.onRenewed());
  }

  /** Gives up the spare leases, so that the wait for their renewals keeps no process alive. */
  #dropSpares(): void {
    for (const lease of this.#spares) lease.end('lost', 'its renewal is late');
  }

  /** Ends all leases as lost, because nothing renews them from now on. */
  close(): void {
    for (const kept of this.#all()) this.#lose(kept, 'the client was closed');
  }

  #lose({ lease, onRescue }: Kept, why: string): void {
    if (onRescue === undefined) lease.end('lost', why);
    else this.forget(lease);
    onRescue?.(undefined);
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

  #isDue({ lease, onRescue }: Kept): boolean {
    if (onRescue !== undefined) return true;
    const leftMs = lease.remaining();
    // Reading the remaining time can end the lease.
    return leftMs > 0 && leftMs < intervalMsOf(lease) * 2;
  }

  #schedule(kept: Kept): void {
    kept.timer?.cancel();
    const { runtime, ticks } = this.#engine;
    const intervalMs = intervalMsOf(kept.lease);
    const onRenewalDue = (): void => this.#onRenewalDue(kept);
    kept.lease.expectRenewal(intervalMs);
    // A lease that was renewed before joins the common ticks. They are background timers, but its expiry timer keeps the process alive.
    const isLasting = kept.lease.wasRenewed && kept.onRescue === undefined;
    kept.timer = isLasting
      ? ticks.next(intervalMs, leastIntervalPart * intervalMs, onRenewalDue)
      : runtime.timer(intervalMs, onRenewalDue, { background: kept.lease.isIdle });
  }

  #onRenewalDue(kept: Kept): void {
    // Checked first: if the event loop was blocked, the lease may have expired, and must not be renewed.
    if (kept.lease.state !== 'held' && kept.onRescue === undefined) return;
    const { id } = kept.lease;
    const isRefused = this.#refused.has(kept);
    const streams = isRefused ? [this.#isolatedStream] : [...this.#previousStreams, this.#stream];
    const silent = streams.filter((stream) => stream?.askedAt(id) !== undefined);
    if (!isRefused && silent.length === 0) {
      this.#renew(kept);
      return;
    }
    this.#schedule(kept);
    if (silent.length === 0) return;
    this.#warn(kept.lease, 'no response to a renewal');
    // Pings only now, after a whole interval: earlier pings could make all clients drop their connections to an overloaded member.
    for (const stream of silent) stream?.suspect();
    const askedAt = this.#stream?.askedAt(id)?.monotonic ?? Number.POSITIVE_INFINITY;
    if (isRefused) this.#isolatedStream?.reopen();
    // The stream may not have reported the renewal as overdue: the store is slow, this process stalls, or other renewals are answered.
    else if (this.#engine.runtime.monotonic() - askedAt >= repeatPart * intervalMsOf(kept.lease)) this.#replaceStream();
    else this.#stream?.ask(id, intervalMsOf(kept.lease));
  }

  #renew(kept: Kept): void {
    if (!this.#kept.has(kept.lease.id)) return;
    this.#stream ??= this.#newStream();
    if (!this.#stream.isOpen) this.#stream.open();
    // Opening ends the leases that have expired, which closes the stream if no other is in use.
    if (this.#stream === undefined) this.#renew(kept);
    else if (this.#stream.isOpen) this.#ask(kept);
    else {
      this.#schedule(kept);
      this.#warn(kept.lease, 'no endpoint can be reached');
      if (this.#engine.balancer.pick() === undefined) this.#dropSpares();
    }
  }

  #newStream(): RenewalStream {
    const stream: RenewalStream = new RenewalStream(this.#engine, {
      onOpen: () => this.#renewDue(),
      onAnswer: (id, sentAt, ttlSeconds) => {
        for (const previous of this.#previousStreams) {
          if (previous === stream) break;
          previous.drop(id, stream);
        }
        this.#onAnswer(id, sentAt, ttlSeconds);
      },
      onRefusal: (id, error) => this.#onRefusal(id, error),
      onOverdue: () => this.#replaceStream(),
    });
    return stream;
  }

  /** Repeats overdue renewals on a new stream. Keeps the earlier streams open: if all members are slow, the oldest answers first. */
  #replaceStream(): void {
    this.#dropSpares();
    const previous = this.#stream;
    if (previous === undefined) return;
    this.#previousStreams = [...this.#previousStreams.filter(({ isOpen }) => isOpen), previous];
    if (this.#previousStreams.length > previousStreamsMax) this.#previousStreams.shift()?.close();
    this.#stream = this.#newStream();
    previous.retire();
    this.#stream.open(previous);
  }

  /** Sends a renewal, and plans the next one. */
  #ask(kept: Kept): void {
    this.#schedule(kept);
    this.#stream?.ask(kept.lease.id, intervalMsOf(kept.lease));
  }

  /**
   * Renews the leases that are due, because renewals on the previous stream may not have arrived. Leases that were renewed
   * recently wait for their turn.
   */
  #renewDue(): void {
    for (const kept of this.#all()) {
      const { lease } = kept;
      if (this.#refused.has(kept)) continue;
      const isDue = this.#isDue(kept);
      // Repeating an unanswered renewal does not change the schedule of the next one.
      if (this.#previousStreams.some((previous) => previous.askedAt(lease.id) !== undefined))
        this.#stream?.ask(lease.id, intervalMsOf(lease));
      else if (isDue) this.#ask(kept);
    }
  }

  #onAnswer(id: bigint, sentAt: Instant, ttlSeconds: number): void {
    const kept = this.#kept.get(id);
    if (kept === undefined) return;
    const { lease } = kept;
    if (ttlSeconds <= 0) {
      this.#lose(kept, 'the server no longer has it');
      return;
    }
    if (kept.onRescue !== undefined) {
      kept.onRescue({ ttlSeconds, provenAt: sentAt });
      return;
    }
    lease.prove(sentAt, ttlSeconds);
    const { meter, runtime } = this.#engine;
    meter?.metrics.leaseRenewed((runtime.monotonic() - sentAt.monotonic) / 1_000);
    this.#clearRefusal(kept);
    if (lease.isIdle) this.#closeIfUnused();
  }

  #onRefusal(id: bigint, error: ConclaveError): void {
    const kept = this.#kept.get(id);
    if (kept !== undefined && (kept.onRescue !== undefined || kept.lease.isIdle)) this.#lose(kept, error.message);
    else if (kept !== undefined) this.#isolate(kept, error);
    // Reopened at once instead of after a backoff: the other leases are waiting, and the lease that ended the stream is no longer
    // on it.
    this.#engine.runtime.endOfTurn(() => this.#stream?.open());
  }

  #isolate(kept: Kept, err: ConclaveError): void {
    const lease = kept.lease.id.toString(16);
    this.#engine.runtime.log.warn(
      { code: 'CONCLAVE_LEASE_REFUSED', lease, err },
      'the server refuses to renew a lease; it will be lost unless a retry succeeds in time. Its user needs the permission to write all its keys',
    );
    kept.lease.refusal = err;
    for (const previous of this.#previousStreams) previous.drop(kept.lease.id);
    this.#refused.add(kept);
    this.#isolatedStream ??= new RenewalStream(this.#engine, {
      onOpen: () => this.#renewIsolated(),
      onAnswer: (id, sentAt, ttlSeconds) => {
        this.#onAnswer(id, sentAt, ttlSeconds);
        this.#renewIsolated();
      },
      onRefusal: (id) => this.#putLast(id),
    });
    this.#isolatedStream.open();
  }

  #renewIsolated(): void {
    const [next] = this.#refused;
    if (next !== undefined) this.#isolatedStream?.ask(next.lease.id, intervalMsOf(next.lease));
  }

  #putLast(id: bigint): void {
    const kept = this.#kept.get(id);
    if (kept !== undefined && this.#refused.delete(kept)) this.#refused.add(kept);
  }

  /** Moves a lease back to the shared stream after it was renewed, or forgets its refusal after it ended. */
  #clearRefusal(kept: Kept): void {
    kept.lease.refusal = undefined;
    if (!this.#refused.delete(kept) || this.#refused.size > 0) return;
    this.#isolatedStream?.close();
    this.#isolatedStream = undefined;
  }

  #warn(lease: Lease, reason: string): void {
    const slackMs = Math.round(lease.remaining());
    if (lease.state === 'held' && !lease.isIdle)
      this.#engine.runtime.log.warn({ lease: lease.id.toString(16), slackMs, reason }, 'a lease is at risk');
  }
}

/** Returns the time between two renewals of a lease. */
export function intervalMsOf({ ttlSeconds }: { readonly ttlSeconds: number }): number {
  return Math.min(longTimerMs, (ttlSeconds * 1_000) / 3);
}
