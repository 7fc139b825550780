import {
  type Comparison,
  ConclaveError,
  del,
  get,
  isConclaveError,
  isRetryable,
  type KeyValue,
  key,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  prefix,
  put,
  type RequestOptions,
} from '@conclave/sdk';
import { Gate, Overdue, waitUntil } from '@conclave/sdk/internal';
import { recipeError, wrapWithOutcome } from '../core/errors.ts';
import { afterConflict, controllerUnder, later } from '../core/time.ts';
import type { Consumer } from './consumer.ts';
import { serve } from './consumer-loop.ts';
import { locate, stateIn, unchanged, type Whereabouts, whereabouts } from './item-search.ts';
import {
  count,
  countReads,
  countsIn,
  type Entry,
  entering,
  fieldsOf,
  keys,
  latenessMax,
  laterKey,
  ownerOf,
  readyKey,
  replacementKey,
  rootOf,
  sequenceIn,
  tailKey,
  valueKey,
} from './layout.ts';
import { storingReplacement } from './replacement.ts';
import type { QueueAdded, QueueCounts, QueueRemoved } from './types.ts';

export interface StoreInit {
  readonly client: Namespace;
  readonly name: string;
  readonly maxItems: number;
}

export interface Addition {
  readonly entry: Entry;
  /** Value as JSON. */
  readonly text: string;
  readonly delayMs: number;
  /** Time by the wall clock at which the delay ends. Default: `delayMs` after the write. */
  readonly dueMs: number | undefined;
  readonly replace: boolean;
  /** Identifies this call of `add`. The id of the entry cannot, because the caller may choose it. */
  readonly unique: string;
}

export interface Removal {
  readonly id: string;
  /** Identifies this call of `remove`. */
  readonly unique: string;
}

/** Items of a queue: in etcd, or in memory for the option `fixed`. */
export interface ItemStore {
  /** Resolves with the state of the existing item if the id exists. `deadlineMs` limits the whole call. */
  add(addition: Addition, options: RequestOptions): Promise<QueueAdded['state']>;
  /** Resolves with the state in which it has found the item. */
  remove(removal: Removal, options: RequestOptions): Promise<QueueRemoved['state']>;
  counts(options: RequestOptions): Promise<QueueCounts>;
  /** Supplies a consumer with items until it has closed. Never rejects. */
  serve(consumer: Consumer): Promise<void>;
}

/** Version of the key `added` up to which the queue certainly has room. Valid until that key is deleted. */
interface Room {
  readonly createRevision: bigint;
  readonly version: bigint;
}

/** State of the queue before an `add`. */
interface Counters {
  /** Keys of the values and replacements that were looked for and found. */
  readonly existing: ReadonlySet<string>;
  readonly tails: readonly KeyValue[];
  readonly added: KeyValue | undefined;
  readonly hasConsumer: boolean;
}

/** Limits of one call of `add` or `remove`. */
interface Call {
  /** Returns the options for the next request. */
  rest(): RequestOptions;
  /** Ends a wait for other calls. */
  readonly waiting: AbortSignal;
}

/** Calls for one id, which run one at a time. */
interface Turn {
  readonly gate: Gate;
  calls: number;
  /** State in which the latest call has left the item, and the number of adds that were made before it began. Unset without an item. */
  left?: { readonly state: QueueAdded['state']; readonly adds: number } | undefined;
}

/** Transaction that changes one item. */
interface Write {
  /** `follow` stores the replacement of a running item. Only it and a creation can still apply after `remove` has found nothing to delete. */
  readonly kind: 'create' | 'follow' | 'replace' | 'remove';
  readonly id: string;
  readonly marker: string;
  readonly conditions: readonly Comparison[];
  readonly operations: readonly Operation[];
}

/** Number of items that one object adds at a time. Far below `latenessMax`, so that they do not overtake each other too far. */
const addsMax = 32;
/** Number of writes with an unknown outcome that one object remembers. */
const unknownWritesMax = 1_000;

export function queueFull({ name, maxItems }: StoreInit, dead: number): ConclaveError {
  const cure = dead > 0 ? `retry or discard its dead letters (${dead})` : 'run more consumers';
  return recipeError('queue-full', `the queue "${name}" has reached its limit of ${maxItems} items: add later, ${cure}, or raise maxItems`);
}

export function notReplaceable({ name }: StoreInit, id: string, state: 'running' | 'dead'): ConclaveError {
  const cause = state === 'dead' ? 'is a dead letter' : 'is running, and the queue has a consumer of Conclave 0.9.0 or older';
  const cure = state === 'dead' ? 'remove it first' : 'update all consumers, or add it again when the attempt has ended';
  const message = `the item "${id}" of the queue "${name}" ${cause}, so it was not replaced: ${cure}`;
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied', details: { state } });
}

function mayStillArrive({ name }: StoreInit, id: string): ConclaveError {
  const cause = `an earlier add of the item "${id}" to the queue "${name}" may still arrive, and the full store cannot record its removal`;
  return new ConclaveError({ code: 'no-space', message: `${cause}: remove it again when the store has room`, outcome: 'not-applied' });
}

/** Queue in etcd. layout.ts has its keys, and DESIGN.md its rules. */
export class SharedStore implements ItemStore {
  readonly #init: StoreInit;
  readonly #space: Namespace;
  readonly #gate = new Gate(addsMax);
  /** Lets one call at a time count the items, so that the others can use its result. */
  readonly #counting = new Gate(1);
  readonly #noConsumer: Overdue;
  /** Orders the calls that name an item, by its id. */
  readonly #turns = new Map<string, Turn>();
  #adds = 0;
  /** Writes with an unknown outcome, by their markers. */
  readonly #unknownWrites = new Map<string, Pick<Write, 'kind' | 'id'>>();
  /** Read that is not sent yet, with the keys of the values that it looks for. */
  #nextRead: { readonly values: string[]; readonly found: Promise<Counters> } | undefined;
  #room: Room | undefined;
  /** Version that `added` has certainly reached. A lower one shows a restore. */
  #reached = 0n;
  /** Id of the last item without a delay. */
  #lastId = '';
  /** Id of the item whose wait for a consumer is being timed. */
  #timedId: string | undefined;

  constructor(init: StoreInit) {
    this.#init = init;
    this.#space = init.client.namespace(rootOf(init.name));
    this.#noConsumer = new Overdue(init.client.runtime, () => void this.#warnIfNoConsumer());
  }

  add(addition: Addition, options: RequestOptions): Promise<QueueAdded['state']> {
    return this.#call('adding to', options, (call) => {
      const add = (): Promise<QueueAdded['state']> => this.#gate.pass(() => this.#add(addition, call), call.waiting);
      // No other call can name a generated id before this one has returned it.
      if (addition.entry.id === addition.unique) return add();
      const number = ++this.#adds;
      return this.#inTurn(addition.entry.id, call, async (turn) => {
        // The item has existed during this call, so a burst of duplicates needs no requests of its own.
        if (!addition.replace && turn.left !== undefined && number <= turn.left.adds) return turn.left.state;
        turn.left = undefined;
        const adds = this.#adds;
        const state = await add();
        turn.left = { state: state ?? 'waiting', adds };
        return state;
      });
    });
  }

  remove(removal: Removal, options: RequestOptions): Promise<QueueRemoved['state']> {
    return this.#call('removing from', options, (call) =>
      this.#inTurn(removal.id, call, (turn) => {
        turn.left = undefined;
        return this.#gate.pass(() => this.#remove(removal, call), call.waiting);
      }),
    );
  }

  async counts(options: RequestOptions): Promise<QueueCounts> {
    return countsIn(
      await this.#space
        .txn()
        .then(...countReads)
        .commit(options),
    );
  }

  serve(consumer: Consumer): Promise<void> {
    return serve(this.#space, consumer);
  }

  /** Applies the deadline and the signal to a whole call. @param action - begins the message of an error */
  async #call<T>(action: string, { deadlineMs, signal }: RequestOptions, work: (call: Call) => Promise<T>): Promise<T> {
    const { runtime } = this.#space;
    const startedAt = runtime.monotonic();
    const rest = (): RequestOptions => ({ deadlineMs: deadlineMs && Math.max(1, startedAt + deadlineMs - runtime.monotonic()), signal });
    const ended = controllerUnder(signal);
    const cancelTimer = deadlineMs === undefined ? undefined : later(runtime, deadlineMs, () => ended.abort());
    const waiting = ended.signal;
    try {
      return await work({ rest, waiting });
    } catch (error) {
      if (waiting.aborted && error === waiting.reason && error !== signal?.reason) {
        const message = `${action} the queue "${this.#init.name}" waited ${deadlineMs} ms for earlier calls: check the store, or raise timeoutMs`;
        throw new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied' });
      }
      if (signal?.aborted !== true || error !== signal.reason) throw error;
      throw recipeError('cancelled', `${action} the queue "${this.#init.name}" was cancelled`, error);
    } finally {
      cancelTimer?.();
      ended.release();
    }
  }

  async #inTurn<T>(id: string, { waiting }: Call, work: (turn: Turn) => Promise<T>): Promise<T> {
    const turn = this.#turns.getOrInsertComputed(id, () => ({ gate: new Gate(1), calls: 0 }));
    turn.calls++;
    try {
      return await turn.gate.pass(() => work(turn), waiting);
    } finally {
      if (--turn.calls === 0) this.#turns.delete(id);
    }
  }

  async #add(addition: Addition, call: Call): Promise<QueueAdded['state']> {
    const { entry, text, delayMs, replace, unique } = addition;
    const { id } = entry;
    const { rest, waiting } = call;
    const value = valueKey(id);
    if (id !== unique) await this.#endUnknownWrites(id, call);
    for (let round = 0; ; round++) {
      const marker = `${unique}-${round}`;
      const old = replace ? await this.#replaceable(id, call) : undefined;
      if (old !== undefined && (await this.#mustFollow(old, call))) {
        const operations = [storingReplacement(entry, text, this.#dueMsOf(addition))];
        if (await this.#write({ kind: 'follow', id, marker, conditions: unchanged(old), operations }, call)) return 'running';
        await afterConflict(this.#space.runtime, round);
        continue;
      }
      // A generated id can exist only after a write of this call.
      const wanted = id === unique && round === 0 ? [] : [value, replacementKey(id)];
      const { existing, tails, added, hasConsumer } = await this.#read(wanted, rest, waiting);
      if (old === undefined && wanted.some((one) => existing.has(one))) {
        const state = replace ? 'gone' : stateIn(await whereabouts(this.#space, id, rest()));
        if (state !== 'gone') return state === 'delayed' ? 'waiting' : state;
        continue;
      }
      const hasRoom = old === undefined ? await this.#roomFor(addition, added, call) : [];
      if (hasRoom === undefined) continue;
      const tail = tailKey(entry.priority);
      const sequence = sequenceIn(tails, entry.priority);
      const place = delayMs > 0 ? laterKey(id, this.#dueMsOf(addition)) : readyKey(entry, { sequence, rank: 0 });
      const conditions = old === undefined ? [key(value).missing(), ...hasRoom] : unchanged(old);
      conditions.push(key(tail).version.lessThan(sequence + latenessMax));
      const operations: Operation[] = [put(value, text), ...entering(entry, place, old?.entry)];
      if (old === undefined) operations.push(put(keys.added, JSON.stringify({ maxItems: this.#init.maxItems })));
      if (old?.replacement !== undefined) operations.push(del(old.replacement.keyBytes));
      if (delayMs === 0) operations.push(put(tail, ''));
      if (await this.#write({ kind: old === undefined ? 'create' : 'replace', id, marker, conditions, operations }, call)) {
        const version = added?.version ?? 0n;
        if (old === undefined && version >= this.#reached) this.#reached = version + 1n;
        this.#noteArrival(addition, hasConsumer);
        return old === undefined ? undefined : 'waiting';
      }
      if (old !== undefined) await afterConflict(this.#space.runtime, round);
    }
  }

  /** Returns the time by the wall clock at which an item is due. Without a delay that is 0, which is due by every clock. */
  #dueMsOf({ delayMs, dueMs }: Addition): number {
    return delayMs === 0 ? 0 : (dueMs ?? this.#space.runtime.wall() + delayMs);
  }

  /** Returns the item with an id, or undefined if there is none. Refuses a dead letter. */
  async #replaceable(id: string, { rest }: Call): Promise<Whereabouts | undefined> {
    const found = await locate(this.#space, id, rest);
    const state = stateIn(found);
    if (state === 'dead') throw notReplaceable(this.#init, id, state);
    return state === 'gone' ? undefined : found;
  }

  /** Returns whether a living consumer runs an item, so that its replacement must wait. Refuses if a consumer would overlook that. */
  async #mustFollow(old: Whereabouts, { rest }: Call): Promise<boolean> {
    if (old.entry === undefined || stateIn(old) !== 'running') return false;
    const ownerKey = keys.consumers + ownerOf(old.entry);
    // A key without a lease was written by hand, and is no consumer.
    const consumers = (await this.#space.list(prefix(keys.consumers), rest())).kvs.filter(({ lease }) => lease !== 0n);
    if (!consumers.some((kv) => kv.key === ownerKey)) return false;
    if (consumers.some((kv) => fieldsOf(kv)['replaces'] !== true)) throw notReplaceable(this.#init, old.id, 'running');
    return true;
  }

  /** Returns the conditions that the queue has room, or undefined if another call has just filled it with the item to replace. */
  async #roomFor({ entry, replace }: Addition, added: KeyValue | undefined, { rest, waiting }: Call): Promise<Comparison[] | undefined> {
    const countOnce = async (): Promise<Room> => this.#roomAfter(added) ?? (await this.#countRoom(rest()));
    try {
      const room = this.#roomAfter(added) ?? (await this.#counting.pass(countOnce, waiting));
      // A room that was counted before the key `added` existed stays valid when the first add creates that key.
      const isSameKey = room.createRevision === 0n ? [] : [key(keys.added).createRevision.equals(room.createRevision)];
      return [...isSameKey, key(keys.added).version.lessThan(room.version)];
    } catch (error) {
      if (!replace || !isConclaveError(error, 'queue-full')) throw error;
      if ((await whereabouts(this.#space, entry.id, rest())).value === undefined) throw error;
      return undefined;
    }
  }

  async #remove({ id, unique }: Removal, call: Call): Promise<QueueRemoved['state']> {
    await this.#endUnknownWrites(id, call).catch((error: unknown) => {
      // A full store refuses the markers, and must still let the item be deleted.
      if (!isConclaveError(error, 'no-space')) throw error;
    });
    for (let round = 0; ; round++) {
      const found = await locate(this.#space, id, call.rest);
      const state = stateIn(found);
      // A running item loses only its replacement.
      const doomed = (state === 'running' ? [found.replacement] : [found.value, found.entry, found.replacement]).filter(
        (kv) => kv !== undefined,
      );
      const lateKind = state === 'running' ? 'follow' : 'create';
      if (doomed.length === 0 && this.#unknownWrites.values().some((write) => write.id === id && write.kind === lateKind)) {
        // The store was full, or an add has failed since this call began.
        await this.#endUnknownWrites(id, call).catch((error: unknown) => {
          throw isConclaveError(error, 'no-space') ? mayStillArrive(this.#init, id) : error;
        });
        continue;
      }
      if (doomed.length === 0) return state;
      const conditions = unchanged(found);
      const operations = doomed.map((kv) => del(kv.keyBytes));
      try {
        if (await this.#write({ kind: 'remove', id, marker: `${unique}-${round}`, conditions, operations }, call)) return state;
      } catch (error) {
        // A full store refuses the marker, but deleting is its fix.
        if (!isConclaveError(error, 'no-space')) throw error;
        const unmarked = this.#space
          .txn()
          .if(...conditions)
          .then(...operations);
        if ((await unmarked.commit(call.rest())).succeeded) return state;
        // etcd may apply the write that fills it, and still report the error.
        if (error.outcome !== 'not-applied') throw error;
      }
      await afterConflict(this.#space.runtime, round);
    }
  }

  /** Resolves with whether the conditions held. */
  async #write({ kind, id, marker, conditions, operations }: Write, { rest }: Call): Promise<boolean> {
    try {
      const { succeeded } = await this.#space
        .txn()
        .if(...conditions)
        .then(...operations)
        .once(marker)
        .commit(rest());
      return succeeded;
    } catch (error) {
      // The response was lost, and a compaction has taken the results of the operations, which no caller needs.
      if (isConclaveError(error, 'result-unavailable') && error.details !== undefined) return error.details.succeeded;
      if (isConclaveError(error) && error.outcome === 'unknown') this.#unknownWrites.set(marker, { kind, id });
      if (this.#unknownWrites.size > unknownWritesMax) this.#unknownWrites.delete(this.#unknownWrites.keys().next().value as string);
      throw error;
    }
  }

  /** Uses up the markers of earlier writes to an item, so that none of them can apply after this call. */
  async #endUnknownWrites(id: string, { rest }: Call): Promise<void> {
    for (const [marker, write] of this.#unknownWrites) {
      if (write.id !== id) continue;
      try {
        await this.#space
          .txn()
          .then(count(valueKey(id)))
          .once(marker)
          .commit(rest());
      } catch (error) {
        // Both errors show that the marker is used up: by the earlier write, or by a copy of this request.
        const isUsedUp = isConclaveError(error, 'once-mismatch') || isConclaveError(error, 'result-unavailable');
        if (!isUsedUp) throw wrapWithOutcome(error, 'not-applied');
      }
      this.#unknownWrites.delete(marker);
    }
  }

  /**
   * Reads the counters, together with the other calls of the same turn of the event loop. A call never joins a read that was sent
   * before it began, so its item follows every item that was added by then.
   */
  async #read(values: readonly string[], rest: () => RequestOptions, waiting: AbortSignal): Promise<Counters> {
    const shared = this.#nextRead;
    if (shared !== undefined) {
      shared.values.push(...values);
      const join = (resolve: (found: Counters | undefined) => void): undefined => void shared.found.then(resolve, () => resolve(undefined));
      const found = await waitUntil(this.#space, { signal: waiting }, join, (): never => {
        throw waiting.reason;
      });
      // The shared read may have failed by the deadline or signal of another call, so this call reads again with its own.
      return found ?? (await this.#readNow(values, rest()));
    }
    const all = [...values];
    const found = new Promise<void>((resolve) => this.#space.runtime.endOfTurn(resolve)).then(() => {
      this.#nextRead = undefined;
      return this.#readNow(all, rest());
    });
    this.#nextRead = { values: all, found };
    return await found;
  }

  async #readNow(values: readonly string[], options: RequestOptions): Promise<Counters> {
    const reached = this.#reached;
    const { responses } = await this.#space
      .txn()
      .then(get(keys.added), list(prefix(keys.tails)), count(prefix(keys.consumers)), ...values.map(count))
      .commit(options);
    const [added, tails, consumers, ...counts] = responses as readonly [KeyValue | undefined, ListResult, ListResult, ...ListResult[]];
    if ((added?.version ?? 0n) < reached) {
      this.#room = undefined;
      this.#reached = 0n;
    }
    const existing = new Set(values.filter((_, at) => counts[at]?.count !== 0));
    return { existing, tails: tails.kvs, added, hasConsumer: consumers.count > 0 };
  }

  #roomAfter(added: KeyValue | undefined): Room | undefined {
    const room = this.#room;
    return room?.createRevision === (added?.createRevision ?? 0n) && (added?.version ?? 0n) < room.version ? room : undefined;
  }

  /** Counts the items. Only `add` creates values, so the count can rise by no more than the version of `added`. */
  async #countRoom(options: RequestOptions): Promise<Room> {
    const [added, values, dead] = await this.#space
      .txn()
      .then(get(keys.added), count(prefix(keys.values)), count(prefix(keys.dead)))
      .commit(options);
    const free = this.#init.maxItems - (values?.count ?? 0);
    if (free <= 0) throw queueFull(this.#init, dead?.count ?? 0);
    this.#room = { createRevision: added?.createRevision ?? 0n, version: (added?.version ?? 0n) + BigInt(free) };
    return this.#room;
  }

  /** Times the wait of a ready item for a consumer. A delayed item may have taken the place of one that was timed. */
  #noteArrival({ entry: { id }, delayMs }: Addition, hasConsumer: boolean): void {
    if (delayMs === 0) {
      this.#lastId = id;
      this.#timeWaitOf(hasConsumer ? undefined : (this.#timedId ?? id));
      return;
    }
    if (this.#lastId === id) this.#lastId = '';
    if (this.#timedId === id) this.#timeWaitOf(this.#lastId || undefined);
  }

  /** Times the wait of an item from now on, unless it is timed already. Without an id, stops timing. */
  #timeWaitOf(id: string | undefined): void {
    if (id !== this.#timedId) this.#noConsumer.set(false);
    this.#timedId = id;
    this.#noConsumer.set(id !== undefined);
  }

  async #warnIfNoConsumer(): Promise<void> {
    const { client, name } = this.#init;
    const [timedId = '', lastId] = [this.#timedId, this.#lastId];
    try {
      const [timed, last, consumers] = await this.#space
        .txn()
        .then(count(valueKey(timedId)), count(valueKey(lastId)), count(prefix(keys.consumers)))
        .commit();
      if (consumers?.count !== 0) return this.#timeWaitOf(undefined);
      // A consumer has come and gone, or the item was removed.
      if (timed?.count === 0) return this.#timeWaitOf(last?.count === 0 && lastId === this.#lastId ? undefined : this.#lastId);
      client.runtime.log.warn(
        { code: 'CONCLAVE_QUEUE_NO_CONSUMER', queue: name },
        `items have waited in the queue "${name}" for 30 s, and it has no consumer: start one, or check the name`,
      );
    } catch (error) {
      // After an outage, the next minute brings another check.
      if (!isRetryable(error)) this.#timeWaitOf(undefined);
    }
  }
}
