import { setMaxListeners } from 'node:events';
import {
  del,
  get,
  isConclaveError,
  isRetryable,
  type KeyValue,
  key,
  type Lease,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  prefix,
  put,
  range,
  type Target,
  txn,
  type WatchEvent,
  type WatchOptions,
} from '@conclave/sdk';
import { Overdue, onAbort, pause, retry, sharedByCopies, waitUntil } from '@conclave/sdk/internal';
import { recipeError } from '../core/errors.ts';
import { toGuard } from '../core/guard.ts';
import { processOf } from '../core/identity.ts';
import { atWallTime, later } from '../core/time.ts';
import type { Consumer, NextState } from './consumer.ts';
import { patienceMs } from './consumer-order.ts';
import {
  batchMax,
  deadKey,
  type Entry,
  entryIn,
  keys,
  laterKey,
  moving,
  numberIn,
  promotionsOf,
  replacementKey,
  rootOf,
  valueKey,
} from './layout.ts';
import { adoptReplacements, takingOver } from './replacement.ts';
import { type QueueSnapshot, SnapshotReader } from './snapshot-reader.ts';

/** Result of an attempt that the store has yet to record. */
interface Settlement {
  readonly claim: KeyValue;
  readonly nextState: NextState;
}

/** Ready entry with its key. */
interface Ready {
  readonly from: KeyValue;
  readonly entry: Entry;
}

/** Ready entry that a transaction claims for this consumer. */
interface NewClaim extends Ready {
  readonly claimKey: string;
}

/** Changes of one transaction. */
interface Plan {
  readonly settlements: readonly Settlement[];
  readonly newClaims: readonly NewClaim[];
  /** Operations that make due entries ready. */
  readonly promotions: readonly Operation[];
}

/** Numbers in the key of a consumer. */
interface Declared {
  /** Number of items that it can take. */
  readonly wants: number;
  /** Number of its claims. */
  readonly holds: number;
  /** Number of its bodies whose claims were lost. */
  readonly abandoned: number;
}

/** Pause before a consumer that has failed takes a new lease. */
const restartMs = 1_000;
/** Pause after a failed watch, which keeps a lasting cause from becoming a busy loop. */
const rewatchMs = 50;
/** Time for which a consumer takes no items, because the next one must run alone or elsewhere. */
const holdBackMs = 1_000;
/** Time without a write of a healthy consumer after which a failing one no longer leaves items to it. */
const yieldMs = 60_000;
/** Time between two searches for replacements that were left behind. */
const adoptionMs = 5_000;

/** Consumer of each client that is running an item alone. A crash ends all consumers of a client, so only one may do so at a time. */
const runningAlone = sharedByCopies('running-alone', new WeakMap<Namespace['runtime'], ConsumerLoop>());

/** Supplies a consumer with items, and takes a new lease whenever one is lost. @param space - namespace of the queue */
export async function serve(space: Namespace, consumer: Consumer): Promise<void> {
  const { closing, settings } = consumer;
  while (!closing.aborted) {
    try {
      const lease = await space.lease.grant({ ttlSeconds: settings.ttlSeconds, signal: closing });
      await new ConsumerLoop(space, consumer, lease).work().finally(() => lease[Symbol.asyncDispose]());
    } catch (error) {
      consumer.failed(error);
      await pause(space, restartMs, closing);
    }
  }
}

/**
 * Claims and settles the items of a consumer under one lease. Each of its transactions compares and rewrites the key of the
 * consumer. A request that is repeated or late therefore changes nothing.
 */
class ConsumerLoop {
  readonly #space: Namespace;
  readonly #consumer: Consumer;
  readonly #lease: Lease;
  readonly #id: string;
  readonly #ownKey: string;
  readonly #lost = new AbortController();
  /** Keys of the claims, until they are settled. */
  readonly #claims = new Set<string>();
  /** Set while an item runs alone, or waits to do so. */
  readonly #isolation: Overdue;
  /** Latest write of a healthy consumer, and the monotonic time at which an item was first left to it. */
  #yielded = { revision: 0, since: 0 };
  /** Monotonic time of the next search for replacements that were left behind. */
  #adoptAt = 0;
  #reader: SnapshotReader;
  #finished: readonly Settlement[] = [];
  /** Key of the consumer as it was last written. */
  #own: KeyValue | undefined;
  #declared: Declared = { wants: 0, holds: 0, abandoned: 0 };
  /** Set while the consumer takes no items. Cancels the timer that ends this time. */
  #cancelHoldBack: (() => void) | undefined;
  #wake = (): void => undefined;
  /** Undefined while the own key is not watched. */
  #stopWatching: (() => void) | undefined;

  constructor(space: Namespace, consumer: Consumer, lease: Lease) {
    this.#space = space;
    this.#consumer = consumer;
    this.#lease = lease;
    this.#id = lease.id.toString(16);
    this.#ownKey = keys.consumers + this.#id;
    this.#reader = new SnapshotReader(this.#ownKey, space.runtime);
    this.#isolation = new Overdue(space.runtime, () => void this.#warnIfItemsWait());
    consumer.onChange = () => {
      if (consumer.running === 0) this.#endHoldBack();
      this.#wake();
    };
    setMaxListeners(0, this.#lost.signal);
  }

  /** Resolves when the consumer has closed and holds no item. Rejects when the lease is lost. */
  async work(): Promise<void> {
    const { signal } = this.#lease;
    const stopListening = onAbort(signal, () => this.#lose(signal.reason));
    try {
      let snapshot = await this.#write(this.#plan(undefined));
      this.#watchOwnKey(snapshot.revision);
      while (!this.#consumer.closing.aborted || this.#claims.size > 0) snapshot = await this.#step(snapshot);
    } catch (error) {
      const cause: unknown = this.#lost.signal.aborted ? this.#lost.signal.reason : error;
      if (this.#claims.size > 0) this.#consumer.lostClaims(cause);
      this.#consumer.failed(cause);
      this.#lose(cause);
      throw cause;
    } finally {
      stopListening();
      this.#stopWatching?.();
      this.#endHoldBack();
      this.#endRunningAlone();
      this.#isolation.set(false);
    }
  }

  #lose(cause?: unknown): void {
    const message = `the consumer of the queue "${this.#consumer.name}" has lost its lease or its key, and with it its items`;
    this.#lost.abort(recipeError('claim-lost', message, cause, 'unknown'));
  }

  get #isHeldBack(): boolean {
    return this.#consumer.closing.aborted || this.#cancelHoldBack !== undefined || runningAlone.get(this.#space.runtime) === this;
  }

  /** Returns the number of items that the consumer can take. @param settled - number of its items that the same transaction settles */
  #freeSlots(settled = 0): number {
    const { settings, running } = this.#consumer;
    return this.#isHeldBack ? 0 : settings.concurrency - running - this.#finished.length + settled;
  }

  /** Returns the entries that can start now. Stops taking items while the next must wait to run alone, or is left to another consumer. */
  #startable(share: readonly Ready[], snapshot: QueueSnapshot): readonly Ready[] {
    const { runtime } = this.#space;
    const consumer = this.#consumer;
    const isLeft = ({ entry }: Ready): boolean => consumer.endangers(entry) && this.#mayYield(snapshot);
    const at = share.findIndex((one) => consumer.mustRunAlone(one.entry) || isLeft(one));
    const isAlone = at === 0 && !isLeft(share[0] as Ready);
    if (share.length > 0 || snapshot.head.isComplete) this.#isolation.set(isAlone);
    if (at < 0) return share;
    if (at > 0) return share.slice(0, at);
    if (isAlone && consumer.running === 0 && !runningAlone.has(runtime)) {
      runningAlone.set(runtime, this);
      return share.slice(0, 1);
    }
    this.#cancelHoldBack = later(runtime, holdBackMs, () => {
      this.#endHoldBack();
      this.#wake();
    });
    return [];
  }

  /** Returns whether a healthy consumer can be expected to take an item. It may hang, or be busy for hours. */
  #mayYield({ healthyOthers }: QueueSnapshot): boolean {
    const now = this.#space.runtime.monotonic();
    const revision = healthyOthers.reduce((latest, { kv }) => Math.max(latest, Number(kv.modRevision)), 0);
    if (revision !== this.#yielded.revision) this.#yielded = { revision, since: now };
    return revision > 0 && now - this.#yielded.since < yieldMs;
  }

  /** Reads the ready entries, which a consumer does not follow while it takes none. */
  async #warnIfItemsWait(): Promise<void> {
    const { running, settings, closing } = this.#consumer;
    if (running >= settings.concurrency || closing.aborted) return;
    const readyOrDue = range(keys.waiting, laterKey('', this.#space.runtime.wall()));
    // The loop itself reports the errors of the store.
    const ready = await this.#space.list(readyOrDue, { countOnly: true }).catch(() => undefined);
    if (ready !== undefined && ready.count > 0) this.#consumer.warnOfIsolation();
  }

  #endHoldBack(): void {
    this.#cancelHoldBack?.();
    this.#cancelHoldBack = undefined;
  }

  #endRunningAlone(): void {
    if (runningAlone.get(this.#space.runtime) === this) runningAlone.delete(this.#space.runtime);
  }

  /** Returns whether the consumer has results to record, or numbers in its key that are no longer true. */
  #isOutdated(): boolean {
    const { wants, holds, abandoned } = this.#declared;
    if (abandoned !== this.#consumer.abandoned) return true;
    return this.#finished.length > 0 || holds !== this.#claims.size || wants !== Math.min(batchMax, this.#freeSlots());
  }

  /** Writes, reads or waits, whichever is needed next. Resolves with the new snapshot. */
  async #step(snapshot: QueueSnapshot): Promise<QueueSnapshot> {
    if (this.#stopWatching === undefined) return await this.#resync();
    if (this.#claims.size === 0) this.#endRunningAlone();
    if (snapshot.hasReplacements && this.#space.runtime.monotonic() >= this.#adoptAt) return await this.#adopt();
    const plan = this.#plan(snapshot);
    // The first consumer in the order makes due entries ready. Another one does so only if they keep it from taking its own items.
    const hasPromotions = plan.promotions.length > 0 && (snapshot.predecessors.length === 0 || snapshot.head.entries.length > 0);
    const hasChanges = plan.settlements.length > 0 || plan.newClaims.length > 0 || hasPromotions;
    if (hasChanges || this.#isOutdated()) return await this.#write(plan);
    if (snapshot.orphans === undefined || (this.#freeSlots() > 0 && !snapshot.head.isComplete)) return await this.#read(false);
    const looksFar = await this.#waitForWork(snapshot);
    if (this.#consumer.closing.aborted && this.#claims.size === 0) return snapshot;
    return await (this.#isOutdated() ? this.#write(this.#plan(undefined)) : this.#read(looksFar));
  }

  /** Checks the own key after a gap in its history. The store may have been restored, with older positions. */
  async #resync(): Promise<QueueSnapshot> {
    await pause(this.#space, rewatchMs, this.#lost.signal);
    this.#reader = new SnapshotReader(this.#ownKey, this.#space.runtime);
    const snapshot = await this.#read(false);
    this.#watchOwnKey(snapshot.revision);
    return snapshot;
  }

  async #adopt(): Promise<QueueSnapshot> {
    await this.#retry((options) => adoptReplacements(this.#space, options));
    this.#adoptAt = this.#space.runtime.monotonic() + adoptionMs;
    return await this.#read(false);
  }

  /** @param snapshot - undefined if it is too old to choose items from */
  #plan(snapshot: QueueSnapshot | undefined): Plan {
    const orphans = (snapshot?.orphans ?? []).slice(0, batchMax).map((claim) => ({
      claim,
      nextState: this.#consumer.afterCrash(entryIn(claim)),
    }));
    const settlements = distinct([...this.#finished, ...orphans], ({ nextState }) => nextState.entry.id).slice(0, batchMax);
    // A waiting consumer takes no more than it has declared, because those behind it take the next items.
    const freeSlots = this.#freeSlots(this.#declared.wants > 0 ? 0 : settlements.filter((one) => this.#finished.includes(one)).length);
    let slot = 0;
    // An entry that is due is made ready before any of a lower priority is taken.
    const duePriority = Math.max(0, ...(snapshot?.due ?? []).map((kv) => entryIn(kv).priority));
    const share = (snapshot?.head.entries ?? [])
      .slice(0, Math.min(batchMax, freeSlots))
      .map((from) => ({ from, entry: entryIn(from) }))
      .filter(({ entry }) => entry.priority >= duePriority);
    const startable = snapshot === undefined || freeSlots <= 0 ? [] : this.#startable(share, snapshot);
    const newClaims = startable.map(({ from, entry }): NewClaim => {
      // Claims use the same few keys again, because each deleted key slows down the reads of its range.
      while (this.#claims.has(`${keys.claims}${this.#id}/${slot}`)) slot++;
      return { from, claimKey: `${keys.claims}${this.#id}/${slot++}`, entry: { ...entry, attempts: entry.attempts + 1 } };
    });
    return { settlements, newClaims, promotions: snapshot === undefined ? [] : promotionsOf(snapshot, this.#space.runtime.wall()) };
  }

  async #write({ settlements, newClaims, promotions }: Plan): Promise<QueueSnapshot> {
    const own = settlements.filter((one) => this.#finished.includes(one));
    const declared = {
      wants: this.#isHeldBack ? 0 : Math.min(batchMax, this.#freeSlots(own.length) - newClaims.length),
      holds: this.#claims.size - own.length + newClaims.length,
      abandoned: this.#consumer.abandoned,
    };
    const after = this.#own?.modRevision ?? 0n;
    const startedAt = new Date(this.#space.runtime.wall()).toJSON();
    const record = this.#recordOf(declared, after, newClaims.length > 0 ? startedAt : undefined);
    const claiming = newClaims.map(({ from, claimKey, entry }) => moving(from, put(claimKey, JSON.stringify({ ...entry, startedAt }))));
    const writes = [
      ...settlements.map((one) => operationOf(one, this.#space.runtime.wall())),
      ...unlessPaused(claiming),
      ...promotions,
      put(this.#ownKey, record, { lease: this.#lease }),
    ];
    // In a backlog, earlier items may finish before the answer comes. The next transaction can then settle them and claim new ones.
    const readsAhead = newClaims.length === batchMax && declared.holds > batchMax;
    const snapshotRead = this.#reader.prepare(readsAhead ? batchMax : declared.wants);
    const reads = [...newClaims.flatMap(({ claimKey, entry }) => [get(claimKey), get(valueKey(entry.id))]), ...snapshotRead.reads];
    const request = this.#space.background
      .txn()
      .if(key(this.#ownKey).modRevision.equals(after))
      .then(...writes, ...reads)
      .else(...reads);
    const result = await this.#retry((options) => request.commit(options), newClaims.length);
    const responses: readonly unknown[] = result.responses;
    const snapshot = snapshotRead.take(responses.slice(-snapshotRead.reads.length) as ListResult[], result.revision);
    // If the condition has failed, an earlier copy of this request was applied, or the key is no longer ours.
    this.#assertOwn(snapshot, record);
    this.#own = snapshot.own?.keep();
    this.#declared = declared;
    this.#finished = this.#finished.filter((one) => !own.includes(one));
    const found = responses.slice(-reads.length) as (KeyValue | undefined)[];
    for (const [at, { entry }] of newClaims.entries()) this.#begin(entry, found[2 * at], found[2 * at + 1]);
    const finishing = settlements.map(async (one, at) => {
      const hasApplied = result.succeeded && (responses[at] as { succeeded: boolean }).succeeded;
      const isRecorded = hasApplied || (await this.#settleAlone(one, !result.succeeded && own.includes(one)));
      if (isRecorded) this.#consumer.settled(one.nextState);
    });
    await Promise.all(finishing);
    for (const { claim } of own) this.#claims.delete(claim.key);
    return snapshot;
  }

  /**
   * Ends a claim that a replacement may have kept from being settled. Resolves with whether its next state was recorded.
   *
   * @param wasRecorded - result if the claim has already ended
   */
  async #settleAlone(settlement: Settlement, wasRecorded: boolean): Promise<boolean> {
    const { claim, nextState } = settlement;
    const { id } = nextState.entry;
    const reading = this.#space.txn().then(get(claim.keyBytes), list(valueKey(id), { keysOnly: true }), get(replacementKey(id)));
    for (let isRecorded = wasRecorded; ;) {
      const [entry, value, replacement] = await this.#retry((options) => reading.commit(options));
      if (entry?.modRevision !== claim.modRevision) return isRecorded;
      // The replacement may have been removed since.
      const operation = takingOver({ id, value: value?.kvs[0], entry, replacement }) ?? operationOf(settlement, this.#space.runtime.wall());
      await this.#retry((options) => this.#space.txn().then(operation).commit(options));
      isRecorded = replacement === undefined;
    }
  }

  /** Returns the value of the own key. @param startedAt - start of the items that the same transaction claims */
  #recordOf({ wants, holds, abandoned }: Declared, after: bigint, startedAt: string | undefined): string {
    const { settings, busySinceMs, client } = this.#consumer;
    const busySince = busySinceMs === undefined ? startedAt : new Date(busySinceMs);
    return JSON.stringify({
      wants,
      holds,
      concurrency: settings.concurrency,
      after: `${after}`,
      passed: this.#reader.order.passed,
      failing: this.#consumer.isFailing || undefined,
      replaces: true,
      // The fields below are for operators. Other consumers read this record too, so an idle one leaves out what it can.
      abandoned: abandoned || undefined,
      busySince,
      timeLimitMs: busySince && settings.timeLimitMs && Math.min(Math.ceil(settings.timeLimitMs), Number.MAX_SAFE_INTEGER),
      ...processOf(client),
    });
  }

  async #read(looksFar: boolean): Promise<QueueSnapshot> {
    const { reads, take } = this.#reader.prepare(this.#declared.wants, this.#own?.modRevision, looksFar);
    const request = this.#space.txn().then(...reads);
    const result = await this.#retry((options) => request.commit(options));
    const snapshot = take(result.responses as readonly ListResult[], result.revision);
    this.#assertOwn(snapshot, this.#own?.value);
    return snapshot;
  }

  #assertOwn(snapshot: QueueSnapshot, record: string | undefined): void {
    if (snapshot.own?.value !== record) this.#lose();
    this.#lost.signal.throwIfAborted();
    this.#consumer.succeeded();
  }

  /**
   * Repeats a request until it is answered. While the store refuses it, the consumer keeps its lease, because its finished items
   * would otherwise be repeated. But a consumer that wants items delays those behind it, so it gives up: at once if it has no
   * claims, and otherwise after `ttlSeconds`.
   *
   * @param newClaims - number of items that the request claims
   */
  #retry<T>(call: Parameters<typeof retry<T>>[2], newClaims = 0): Promise<T> {
    const consumer = this.#consumer;
    const { runtime } = this.#space;
    let refusedAt: number | undefined;
    return retry(this.#space, { signal: this.#lost.signal }, call, (error) => {
      if (isConclaveError(error, 'client-closed') || isConclaveError(error, 'lease-not-found')) return false;
      consumer.failed(error);
      if (consumer.closing.aborted) return isRetryable(error) && this.#claims.size + newClaims > 0;
      // A full store refuses the other consumers too, so giving up would not help them.
      if (isRetryable(error, 'no-space') || this.#declared.wants === 0) return true;
      refusedAt ??= runtime.monotonic();
      return this.#claims.size > 0 && runtime.monotonic() - refusedAt < consumer.settings.ttlSeconds * 1_000;
    });
  }

  /** Starts the body, unless another consumer has got the item. */
  #begin(entry: Entry, claim: KeyValue | undefined, value: KeyValue | undefined): void {
    if (claim === undefined || claim.modRevision !== this.#own?.modRevision) return;
    const root = rootOf(this.#consumer.name);
    const token = claim.modRevision;
    const isAlive = key(root + this.#ownKey).createRevision.equals(this.#own.createRevision);
    const guard = toGuard(this.#consumer.client, { ...key(root + claim.key).modRevision.equals(token), and: [isAlive] });
    this.#claims.add(claim.key);
    this.#consumer.attempt({ entry, text: value?.value, token, guard, lease: this.#lease, lost: this.#lost.signal }, (nextState) => {
      this.#finished = [...this.#finished, { claim, nextState }];
    });
  }

  /**
   * Waits until a body ends, or until the consumer may have an item to take. The first consumer watches the items. Each of the others
   * watches the one before it, and the second also checks that the first does its work. Resolves with true if the period that was
   * read has ended, and had no delayed entry.
   */
  #waitForWork(snapshot: QueueSnapshot): Promise<boolean> {
    const { revision, predecessors, beforeThem, isStuck, isPaused, nextDueMs, isHorizon } = snapshot;
    const space = this.#space;
    const start = (resolve: (looksFar: boolean) => void, reject: (error: unknown) => void): (() => void) => {
      const undo: (() => void)[] = [];
      const wake = (): void => resolve(false);
      // The next read deals with the cause of a failed watch.
      const fail = (error: unknown): void =>
        isRetryable(error, 'compacted') ? void undo.push(later(space.runtime, rewatchMs, wake)) : reject(error);
      const watch = (target: Target, next: (event: WatchEvent) => void, ignore?: WatchOptions['ignore']): void => {
        const watching = space.watch(target, { startRevision: revision + 1n, ignore, skipsProgress: true });
        const subscription = watching.subscribe({ next, error: fail, complete: wake });
        undo.push(() => subscription.unsubscribe());
      };
      const watchWork = (onWork: (looksFar: boolean) => void): void => {
        let dueMs = Number.POSITIVE_INFINITY;
        let cancel: (() => void) | undefined;
        const awaitTime = (atMs: number, looksFar: boolean): void => {
          if (atMs >= dueMs) return;
          dueMs = atMs;
          cancel?.();
          cancel = atWallTime(space.runtime, atMs, () => onWork(looksFar));
        };
        // The key of a delayed entry has its time, so the second consumer need not read it.
        const onEntry = ({ kv }: WatchEvent): void => {
          const isDelayed = kv.key.startsWith(keys.later);
          if (isDelayed && predecessors.length > 0) awaitTime(numberIn(kv), false);
          else if (isDelayed || !isPaused) onWork(false);
        };
        if (isPaused) watch(keys.paused, () => onWork(false), 'put');
        watch(prefix(keys.waiting), onEntry, 'delete');
        watch(prefix(keys.consumers), () => onWork(false), 'put');
        awaitTime(nextDueMs, isHorizon);
        undo.push(() => cancel?.());
      };
      const standBehind = (farthest: KeyValue, nearest: KeyValue): void => {
        let isChecking = false;
        const checkSoon = (looksFar: boolean): void => {
          if (isChecking) return;
          isChecking = true;
          this.#reader.order.expect(farthest);
          // A timer may fire a millisecond early.
          undo.push(later(space.runtime, patienceMs + 2, () => resolve(looksFar)));
        };
        watch(nearest.keyBytes, ({ kv }) => {
          this.#reader.order.follow(kv);
          wake();
        });
        if (beforeThem !== undefined) watch(beforeThem.keyBytes, () => checkSoon(false));
        else if (isStuck) checkSoon(false);
        else watchWork(checkSoon);
      };
      this.#wake = wake;
      if (snapshot.hasReplacements) undo.push(later(space.runtime, this.#adoptAt - space.runtime.monotonic(), wake));
      const [farthest] = predecessors;
      if (this.#freeSlots() > 0 && farthest !== undefined) standBehind(farthest, predecessors.at(-1) ?? farthest);
      else if (this.#freeSlots() > 0) watchWork(resolve);
      return () => {
        for (const step of undo) step();
      };
    };
    return waitUntil(space, { signal: this.#lost.signal }, start, (lost) => {
      throw lost?.reason;
    });
  }

  /** Notices a key that was deleted, or a lease that was revoked, sooner than the next renewal would. */
  #watchOwnKey(revision: bigint): void {
    const subscription = this.#space.watch(this.#ownKey, { startRevision: revision + 1n, skipsProgress: true }).subscribe({
      next: ({ type }) => type === 'delete' && this.#lose(),
      error: (error: unknown) => {
        if (!isConclaveError(error, 'compacted')) return this.#lose(error);
        this.#stopWatching = undefined;
        this.#wake();
      },
    });
    this.#stopWatching = () => subscription.unsubscribe();
  }
}

/** Makes the store refuse claims that were planned before a pause, or that arrive late. */
function unlessPaused(claims: readonly Operation[]): Operation[] {
  const isOpen = key(keys.paused).missing();
  return claims.length === 0
    ? []
    : [
        txn()
          .if(isOpen)
          .then(...claims),
      ];
}

/** Returns the operation that ends a claim, unless the item has a replacement. */
function operationOf({ claim, nextState }: Settlement, nowMs: number): Operation {
  return txn()
    .if(key(claim.keyBytes).modRevision.equals(claim.modRevision), key(replacementKey(nextState.entry.id)).missing())
    .then(del(claim.keyBytes), recording(nextState, nowMs));
}

function recording(nextState: NextState, nowMs: number): Operation {
  const { id } = nextState.entry;
  if (nextState.kind === 'done') return del(valueKey(id));
  if (nextState.kind === 'dead') return put(deadKey(id), JSON.stringify(nextState.entry));
  // Without a delay, the entry is due by every clock.
  return put(laterKey(id, nextState.delayMs === 0 ? 0 : nowMs + nextState.delayMs), JSON.stringify(nextState.entry));
}

/** Keeps the first of the values with the same id. A transaction must not write a key twice, which records written by hand could cause. */
function distinct<T>(all: readonly T[], idOf: (one: T) => string): T[] {
  const seen = new Set<string>();
  return all.filter((one) => !seen.has(idOf(one)) && seen.add(idOf(one)));
}
