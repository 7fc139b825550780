import { type KeyValue, type ListOperation, type ListResult, list, type Namespace, prefix } from '@conclave/sdk';
import { ConsumerList, type Listed, type Registered } from './consumer-list.ts';
import { ConsumerOrder, type OrderPosition } from './consumer-order.ts';
import { type Head, Heads } from './heads.ts';
import { batchMax, count, keys, laterRange, numberIn, sequenceIn } from './layout.ts';

/** Each read covers the delayed entries that are due within this time. */
const horizonMs = 60_000;
/** Number of extra entries in each read, because more consumers may want items by now. */
const extraEntries = 4;

/** Queue as one consumer sees it at one revision. */
export interface QueueSnapshot extends Pick<OrderPosition, 'predecessors' | 'beforeThem' | 'isStuck'> {
  readonly revision: bigint;
  /** Key of this consumer. */
  readonly own: KeyValue | undefined;
  readonly isPaused: boolean;
  /** True if a replacement waits for the end of an attempt, or was left behind. */
  readonly hasReplacements: boolean;
  /** Other consumers that were listed, and do not fail every item. */
  readonly healthyOthers: readonly Registered[];
  /** Ready entries after those that the consumers before this one will take. None while the queue is paused. */
  readonly head: Head;
  /** Delayed entries that are due. */
  readonly due: readonly KeyValue[];
  /** Time by the wall clock at which more delayed entries may be due. */
  readonly nextDueMs: number;
  /** True if `nextDueMs` is only the end of the period that was read, and no entry is due then. */
  readonly isHorizon: boolean;
  /** Claims of consumers that are gone; undefined if there may be some, which the next read will show. */
  readonly orphans: readonly KeyValue[] | undefined;
  /** Returns the position for the next ready entry of a priority. */
  sequenceOf(priority: number): number;
}

/** Reads for a transaction, and the function that takes their results. */
export interface SnapshotRead {
  readonly reads: readonly ListOperation[];
  take(results: readonly ListResult[], revision: bigint): QueueSnapshot;
}

/** Snapshot of a consumer that knows only its own key. If it wants items, it reads again. */
const emptySnapshot: Omit<QueueSnapshot, 'revision' | 'own'> = {
  predecessors: [],
  beforeThem: undefined,
  isStuck: false,
  isPaused: false,
  hasReplacements: false,
  healthyOthers: [],
  head: { entries: [], isComplete: false },
  due: [],
  nextDueMs: Number.POSITIVE_INFINITY,
  isHorizon: false,
  orphans: [],
  sequenceOf: () => 0,
};

/** Builds the reads of a consumer, so that their responses grow neither with the items nor with the idle consumers. */
export class SnapshotReader {
  readonly order: ConsumerOrder;
  readonly #ownKey: string;
  readonly #wall: () => number;
  readonly #consumers = new ConsumerList();
  readonly #heads = new Heads();
  /** Number of items that the consumers before this one wanted at the last read. */
  #ahead = 0;

  constructor(ownKey: string, runtime: Namespace['runtime']) {
    this.order = new ConsumerOrder(ownKey, runtime);
    this.#ownKey = ownKey;
    this.#wall = () => runtime.wall();
  }

  /**
   * @param wants - number of items that the consumer can take. With none, it reads only its own key.
   * @param ownRevision - last write of the consumer; undefined if the same transaction writes its key
   * @param looksFar - looks for the next delayed entry beyond `horizonMs` too, which makes etcd count all delayed entries
   */
  prepare(wants: number, ownRevision?: bigint, looksFar = false): SnapshotRead {
    if (wants === 0) return { reads: [list(this.#ownKey)], take: ([own], revision) => ({ ...emptySnapshot, revision, own: own?.kvs[0] }) };
    const untilMs = looksFar ? Number.POSITIVE_INFINITY : this.#wall() + horizonMs;
    const consumers = this.#consumers.prepare(ownRevision);
    const reads = [
      ...consumers.reads,
      list(this.#ownKey),
      count(keys.paused),
      count(prefix(keys.replacements)),
      list(prefix(keys.tails)),
      list(laterRange(untilMs), { limit: batchMax }),
      ...this.#heads.reads(Math.ceil(1.5 * this.#ahead) + wants + extraEntries),
    ];
    const take = (results: readonly ListResult[], revision: bigint): QueueSnapshot => {
      const listed = consumers.take(results.slice(0, consumers.reads.length));
      const snapshot = this.#take(listed, results.slice(consumers.reads.length), { revision, untilMs });
      if (ownRevision === undefined) this.#consumers.isBusy = snapshot.head.entries.length > 0;
      const knowsPlace = listed.hasAllOlder || (snapshot.beforeThem !== undefined && snapshot.head.entries.length === 0);
      return knowsPlace ? snapshot : { ...emptySnapshot, revision, own: snapshot.own };
    };
    return { reads, take };
  }

  #take(listed: Listed, results: readonly ListResult[], { revision, untilMs }: { revision: bigint; untilMs: number }): QueueSnapshot {
    const [ownKeys, pause, replacements, tails, delayed] = results as [ListResult, ListResult, ListResult, ListResult, ListResult];
    const own = ownKeys.kvs.find(({ lease }) => lease !== 0n);
    const isPaused = pause.count > 0;
    const head = this.#heads.take(results.slice(5), tails.kvs);
    const { entries, isComplete } = isPaused ? { entries: [], isComplete: true } : head;
    const nowMs = this.#wall();
    const due = delayed.kvs.filter((kv) => numberIn(kv) <= nowMs);
    const next = delayed.kvs.find((kv) => numberIn(kv) > nowMs);
    const { predecessors, beforeThem, isStuck, ahead } = this.order.take(listed, entries.length + due.length > 0);
    this.#ahead = ahead;
    return {
      revision,
      own,
      predecessors,
      beforeThem,
      isStuck,
      isPaused,
      hasReplacements: replacements.count > 0,
      healthyOthers: listed.consumers.filter(({ kv, fields }) => kv.key !== this.#ownKey && fields['failing'] !== true),
      head: { entries: entries.slice(this.#ahead), isComplete },
      due,
      nextDueMs: next === undefined ? untilMs : numberIn(next),
      isHorizon: next === undefined,
      orphans: listed.orphans(beforeThem === undefined),
      sequenceOf: (priority) => sequenceIn(tails.kvs, priority),
    };
  }
}
