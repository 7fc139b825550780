import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import type { Instant } from './instant.ts';
import { intervalMsOf, type Lease } from './lease.ts';
import { RefusedLeases } from './refused-leases.ts';
import { repeatPart } from './renewal-stream.ts';
import { SharedStream } from './shared-stream.ts';

/** Called for each renewal of a lost lease, and with undefined when no more can come. */
export type OnRescue = (renewed: { readonly ttlSeconds: number; readonly provenAt: Instant } | undefined) => void;

/** DESIGN.md describes the states. */
type State =
  | { readonly name: 'resumed' | 'spare' | 'used' | 'forgotten' }
  | { readonly name: 'refused'; readonly error: ConclaveError }
  | { readonly name: 'rescued'; readonly onRescue: OnRescue };

interface Kept {
  readonly lease: Lease;
  /** Changed only by `#enter`. */
  state: State;
  /** Fires when the next renewal is due. */
  timer: Timer | undefined;
}

/** Shortest renewal interval while a lease aligns with the common ticks, as a fraction of the usual one. A response gets that long. */
const leastIntervalPart = 0.75;
const forgotten: State = { name: 'forgotten' };

/**
 * Renews all leases of a client, each after every third of its TTL. The lease itself decides whether it is still held, and does so
 * whenever its state or its remaining time is read. So each such read can call `forget`. See DESIGN.md.
 */
export class LeaseKeeper {
  readonly #engine: Engine;
  /** All leases but the resumed ones. */
  readonly #kept = new Map<bigint, Kept>();
  /** Most resumed leases are soon idle again. An array, because a busy Map leaves much garbage. */
  readonly #resumed: Kept[] = [];
  readonly #spares = new Set<Lease>();
  readonly #shared: SharedStream;
  readonly #refused: RefusedLeases;

  constructor(engine: Engine) {
    this.#engine = engine;
    this.#refused = new RefusedLeases(engine, (id, sentAt, ttlSeconds) => this.#onAnswer(id, sentAt, ttlSeconds));
    this.#shared = new SharedStream(engine, {
      onOpen: () => this.#renewDue(),
      onAnswer: (id, sentAt, ttlSeconds) => this.#onAnswer(id, sentAt, ttlSeconds),
      onRefusal: (id, error) => this.#onRefusal(id, error),
      onOverdue: () => this.#replaceStream(),
    });
    engine.attach(this);
    engine.meter?.hold(this);
    // A restored store may lack a lease whose next renewal is hours away.
    engine.restoreDetector.subscribe(() => {
      for (const kept of this.#all()) if (kept.state.name !== 'refused') this.#renew(kept);
    });
  }

  slackMs(): number | undefined {
    let least: number | undefined;
    for (const { lease, state } of this.#all())
      if (state.name !== 'rescued' && state.name !== 'spare') least = Math.min(least ?? Number.POSITIVE_INFINITY, lease.remaining());
    return least;
  }

  keep(lease: Lease): void {
    // A lease that was granted slowly or taken over late may have expired.
    if (lease.state !== 'held') return;
    const earlier = this.#kept.get(lease.id);
    if (earlier?.state.name === 'rescued') this.#lose(earlier, 'it is held again');
    const kept = this.#enter({ lease, state: forgotten, timer: undefined }, { name: lease.isIdle ? 'spare' : 'used' });
    this.#schedule(kept);
    if (isDue(kept)) this.#renew(kept);
  }

  /** Renews a lease that is lost here, in case the store still has it, as after an outage. Returns a function that stops the renewals. */
  rescue(lease: Lease, onRescue: OnRescue): () => void {
    const state: State = { name: 'rescued', onRescue };
    if (this.#engine.isClosed || this.#kept.has(lease.id)) onRescue(undefined);
    else this.#renew(this.#enter({ lease, state: forgotten, timer: undefined }, state));
    return () => {
      if (this.#kept.get(lease.id)?.state === state) this.forget(lease);
    };
  }

  /** Resumes the renewals of an idle lease on its original schedule. Returns false if a renewal is already overdue. */
  resume(lease: Lease): boolean {
    const dueMs = intervalMsOf(lease) - lease.ageMs();
    if (dueMs <= 0) return false;
    const kept = this.#enter({ lease, state: forgotten, timer: undefined }, { name: 'resumed' });
    lease.expectRenewal(dueMs);
    kept.timer = this.#engine.runtime.timer(Math.ceil(dueMs), () => this.#onRenewalDue(kept));
    return true;
  }

  /** Treats a spare lease like any other from now on. */
  use(spare: Lease): void {
    spare.isIdle = false;
    const kept = this.#kept.get(spare.id);
    if (kept !== undefined) this.#enter(kept, { name: 'used' });
  }

  forget(lease: Lease): void {
    const resumed = this.#resumed.find((one) => one.lease === lease);
    const kept = resumed ?? this.#kept.get(lease.id);
    if (kept?.lease !== lease) return;
    this.#enter(kept, forgotten).timer?.cancel();
    if (resumed !== undefined) return;
    this.#shared.drop(lease.id);
    this.#closeIfUnused();
  }

  /** Ends all leases as lost, because nothing renews them from now on. */
  close(): void {
    for (const kept of this.#all()) this.#lose(kept, 'the client was closed');
  }

  /** Moves a lease to another state, and returns it. Nothing else changes the collections. */
  #enter(kept: Kept, next: State): Kept {
    const { lease, state } = kept;
    kept.state = next;
    if (state.name === 'resumed') {
      this.#resumed[this.#resumed.indexOf(kept)] = this.#resumed.at(-1) as Kept;
      this.#resumed.pop();
    } else if (next.name === 'forgotten') this.#kept.delete(lease.id);
    if (state.name === 'spare') this.#spares.delete(lease);
    if (state.name === 'refused' && next.name !== 'refused') this.#refused.delete(lease);

    if (next.name === 'resumed') this.#resumed.push(kept);
    else if (next.name !== 'forgotten') this.#kept.set(lease.id, kept);
    if (next.name === 'spare') this.#spares.add(lease);
    if (next.name === 'used') lease.watchExpiry();
    if (next.name === 'refused') this.#refused.add(lease, next.error);
    return kept;
  }

  /** Returns a copy, because leases can end during a loop. */
  #all(): Kept[] {
    for (const kept of [...this.#resumed]) this.#enter(kept, { name: 'used' });
    return [...this.#kept.values()];
  }

  #lose({ lease, state }: Kept, why: string): void {
    if (state.name !== 'rescued') lease.end('lost', why);
    else {
      this.forget(lease);
      state.onRescue(undefined);
    }
  }

  /** Gives up the spare leases, so that the wait for their renewals keeps no process alive. */
  #dropSpares(): void {
    for (const lease of this.#spares) lease.end('lost', 'its renewal is late');
  }

  /** Closes the streams, which keep the process alive, unless a lease is in use. A spare lease needs one only during its renewal. */
  #closeIfUnused(): void {
    if (this.#kept.size > this.#spares.size) return;
    for (const { id } of this.#spares) if (this.#shared.current?.askedAt(id) !== undefined) return;
    this.#shared.close();
    const { balancer, runtime, isClosed } = this.#engine;
    // Watches need not wait for a renewal any longer, unless a rescue follows at once.
    if (balancer.reconnect.isHoldingBack && !isClosed)
      runtime.timer(0, () => this.#shared.current === undefined && balancer.reconnect.onRenewed());
  }

  #schedule(kept: Kept): void {
    kept.timer?.cancel();
    const { runtime, ticks } = this.#engine;
    const intervalMs = intervalMsOf(kept.lease);
    const onRenewalDue = (): void => this.#onRenewalDue(kept);
    kept.lease.expectRenewal(intervalMs);
    // A lease that was renewed before joins the common ticks. They are background timers, but its expiry timer keeps the process alive.
    const isLasting = kept.lease.wasRenewed && kept.state.name !== 'rescued';
    kept.timer = isLasting
      ? ticks.next(intervalMs, leastIntervalPart * intervalMs, onRenewalDue)
      : runtime.timer(intervalMs, onRenewalDue, { background: kept.lease.isIdle });
  }

  #onRenewalDue(kept: Kept): void {
    const { lease } = kept;
    if (kept.state.name === 'resumed') this.#enter(kept, { name: 'used' });
    // Checked first: if the event loop was blocked, the lease may have expired, and must not be renewed.
    if (lease.state !== 'held' && kept.state.name !== 'rescued') return;
    const isRefused = kept.state.name === 'refused';
    const silent = (isRefused ? this.#refused : this.#shared).awaiting(lease.id);
    if (!isRefused && silent.length === 0) {
      this.#renew(kept);
      return;
    }
    this.#schedule(kept);
    if (silent.length === 0) return;
    this.#warn(lease, 'no response to a renewal');
    // Pings only now, after a whole interval: earlier pings could make all clients drop their connections to an overloaded member.
    for (const stream of silent) stream.suspect();
    const askedAt = this.#shared.current?.askedAt(lease.id)?.monotonic ?? Number.POSITIVE_INFINITY;
    if (isRefused) silent[0]?.reopen();
    // The stream may not have reported the renewal as overdue: the store is slow, this process stalls, or other renewals are answered.
    else if (this.#engine.runtime.monotonic() - askedAt >= repeatPart * intervalMsOf(lease)) this.#replaceStream();
    else this.#shared.current?.ask(lease.id, intervalMsOf(lease));
  }

  #renew(kept: Kept): void {
    if (!this.#kept.has(kept.lease.id)) return;
    this.#shared.open();
    // Opening ends the leases that have expired, which closes the stream if no other is in use.
    if (this.#shared.current === undefined) this.#renew(kept);
    else if (this.#shared.current.isOpen) this.#ask(kept);
    else {
      this.#schedule(kept);
      this.#warn(kept.lease, 'no endpoint can be reached');
      if (this.#engine.balancer.pick() === undefined) this.#dropSpares();
    }
  }

  /** Sends a renewal, and plans the next one. */
  #ask(kept: Kept): void {
    this.#schedule(kept);
    this.#shared.current?.ask(kept.lease.id, intervalMsOf(kept.lease));
  }

  #replaceStream(): void {
    this.#dropSpares();
    this.#shared.replace();
  }

  /** Renews the leases that are due on a new stream, because renewals on the previous one may not have arrived. */
  #renewDue(): void {
    for (const kept of this.#all()) {
      const { lease } = kept;
      if (kept.state.name === 'refused') continue;
      const isDueNow = isDue(kept);
      const { current } = this.#shared;
      // Repeating an unanswered renewal does not change the schedule of the next one.
      if (this.#shared.awaiting(lease.id).some((stream) => stream !== current)) current?.ask(lease.id, intervalMsOf(lease));
      else if (isDueNow) this.#ask(kept);
    }
  }

  #onAnswer(id: bigint, sentAt: Instant, ttlSeconds: number): void {
    const kept = this.#kept.get(id);
    if (kept === undefined) return;
    if (ttlSeconds <= 0) this.#lose(kept, 'the server no longer has it');
    else if (kept.state.name === 'rescued') kept.state.onRescue({ ttlSeconds, provenAt: sentAt });
    else {
      kept.lease.prove(sentAt, ttlSeconds);
      const { meter, runtime } = this.#engine;
      meter?.metrics.leaseRenewed((runtime.monotonic() - sentAt.monotonic) / 1_000);
      if (kept.state.name === 'refused') this.#enter(kept, { name: 'used' });
      if (kept.lease.isIdle) this.#closeIfUnused();
    }
  }

  #onRefusal(id: bigint, err: ConclaveError): void {
    const { runtime } = this.#engine;
    const kept = this.#kept.get(id);
    if (kept?.state.name === 'rescued' || kept?.state.name === 'spare') this.#lose(kept, err.message);
    else if (kept !== undefined) {
      runtime.log.warn(
        { code: 'CONCLAVE_LEASE_REFUSED', lease: id.toString(16), err },
        'the server refuses to renew a lease; it will be lost unless a retry succeeds in time. Its user needs the permission to write all its keys',
      );
      this.#shared.drop(id);
      this.#enter(kept, { name: 'refused', error: err });
    }
    // Reopens the stream without a backoff: the other leases are waiting, and the one that ended the stream is no longer on it.
    runtime.endOfTurn(() => this.#shared.current?.open());
  }

  #warn(lease: Lease, reason: string): void {
    const slackMs = Math.round(lease.remaining());
    if (lease.state === 'held' && !lease.isIdle)
      this.#engine.runtime.log.warn({ lease: lease.id.toString(16), slackMs, reason }, 'a lease is at risk');
  }
}

function isDue({ lease, state }: Kept): boolean {
  if (state.name === 'rescued') return true;
  const leftMs = lease.remaining();
  return leftMs > 0 && leftMs < intervalMsOf(lease) * 2;
}
