import { type KeyValue, type ListOperation, type ListResult, list, prefix } from '@conclave/sdk';
import { type Head, Heads } from './heads.ts';
import { countIn, fieldsOf, keys, laterRange, numberIn, tailKey } from './layout.ts';

/** Number of items that one transaction claims, settles or moves, each. With its reads, it stays below 128 operations. */
export const batchMax = 16;
/** Time ahead for which each read looks for delayed entries. */
const horizonMs = 60_000;
/** Entries that a read takes beyond the expected need, because the line may have grown. */
const spare = 4;

/** Queue as one consumer sees it at one revision. */
export interface Scene {
  readonly revision: bigint;
  /** Key of this consumer. */
  readonly own: KeyValue | undefined;
  /** Nearest consumer before this one that waits for items. */
  readonly before: KeyValue | undefined;
  /** Ready entries after those that the consumers before this one will take. */
  readonly head: Head;
  /** Delayed entries that are due. */
  readonly due: readonly KeyValue[];
  /** Time by the wall clock at which more may be due. */
  readonly nextDueMs: number;
  /** True if that time is the end of what was read, and not that of an entry. */
  readonly isHorizon: boolean;
  /** Claims of consumers that are gone; undefined if there may be some, which the next read will show. */
  readonly orphans: readonly KeyValue[] | undefined;
  sequenceOf(priority: number): number;
}

/** Reads for a transaction, and the function that takes their results. */
export interface Look {
  readonly reads: readonly ListOperation[];
  take(results: readonly ListResult[], revision: bigint): Scene;
}

const unseen: Omit<Scene, 'revision' | 'own'> = {
  before: undefined,
  head: { entries: [], isComplete: false },
  due: [],
  nextDueMs: Number.POSITIVE_INFINITY,
  isHorizon: false,
  orphans: [],
  sequenceOf: () => 0,
};

/** Builds the reads of a consumer, so that their cost depends on the number of consumers, and not on that of the items. */
export class Lookout {
  readonly #ownKey: string;
  readonly #wall: () => number;
  readonly #heads = new Heads();
  /** Number of items that the consumers before this one wanted at the last read. */
  #ahead = 0;
  #listsClaims = false;

  constructor(ownKey: string, wall: () => number) {
    this.#ownKey = ownKey;
    this.#wall = wall;
  }

  /**
   * @param wants - number of items that the consumer can take. With none, it reads only its own key.
   * @param isFar - looks for the next delayed entry beyond the horizon, for which etcd counts all of them
   */
  look(wants: number, isFar = false): Look {
    if (wants === 0) return { reads: [list(this.#ownKey)], take: ([own], revision) => ({ ...unseen, revision, own: own?.kvs[0] }) };
    const untilMs = isFar ? Number.POSITIVE_INFINITY : this.#wall() + horizonMs;
    const reads = [
      list(prefix(keys.consumers)),
      list(prefix(keys.claims), { countOnly: !this.#listsClaims }),
      list(prefix(keys.tails)),
      list(laterRange(untilMs), { limit: batchMax }),
      ...this.#heads.reads(Math.ceil(1.5 * this.#ahead) + wants + spare),
    ];
    return { reads, take: (results, revision) => this.#take(results, revision, untilMs) };
  }

  #take(results: readonly ListResult[], revision: bigint, untilMs: number): Scene {
    const [registered, claims, tails, delayed, ...pages] = results as [ListResult, ListResult, ListResult, ListResult, ...ListResult[]];
    // A key without a lease was written by hand, and would keep its place for good.
    const consumers = registered.kvs.filter(({ lease }) => lease !== 0n).map((kv) => ({ kv, fields: fieldsOf(kv) }));
    const own = consumers.find(({ kv }) => kv.key === this.#ownKey)?.kv;
    const line = consumers
      .filter(({ kv, fields }) => countIn(fields['wants']) > 0 && kv.modRevision < (own?.modRevision ?? 0n))
      .sort((one, other) => Number(one.kv.modRevision - other.kv.modRevision));
    this.#ahead = line.reduce((sum, { fields }) => sum + Math.min(batchMax, countIn(fields['wants'])), 0);

    const hasListed = this.#listsClaims;
    this.#listsClaims = claims.count > consumers.reduce((sum, { fields }) => sum + countIn(fields['holds']), 0);
    const alive = new Set(consumers.map(({ kv }) => kv.key.slice(keys.consumers.length)));
    const orphans = claims.kvs.filter(({ key }) => !alive.has(key.split('/')[1] ?? ''));

    const { entries, isComplete } = this.#heads.take(pages, tails.kvs);
    const nowMs = this.#wall();
    const next = delayed.kvs.find((kv) => numberIn(kv) > nowMs);
    return {
      revision,
      own,
      before: line.at(-1)?.kv,
      head: { entries: entries.slice(this.#ahead), isComplete },
      due: delayed.kvs.filter((kv) => numberIn(kv) <= nowMs),
      nextDueMs: next === undefined ? untilMs : numberIn(next),
      isHorizon: next === undefined,
      orphans: this.#listsClaims && !hasListed ? undefined : orphans,
      sequenceOf: (priority) => Number(tails.kvs.find(({ key }) => key === tailKey(priority))?.version ?? 0n),
    };
  }
}
