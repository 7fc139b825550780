import {
  del,
  type KeyRange,
  type KeyValue,
  key,
  type ListOperation,
  type ListResult,
  list,
  type Operation,
  prefix,
  put,
  range,
  type Target,
  txn,
} from '@conclave/sdk';
import { nameOfPart, namePart } from '../core/arguments.ts';
import { timeIn } from '../core/identity.ts';
import { folderNeeds, type RecipeNeeds } from '../core/key-needs.ts';
import type { QueueCounts } from './types.ts';

/** Prefix of all queues. Ends with the version of the format. */
export const queueRoot = 'conclave/queue/1/';
/** Priorities in the order in which they are served. */
export const priorities: readonly number[] = [9, 8, 7, 6, 5, 4, 3, 2, 1, 0];
/** An entry is refused if its position is this far behind the tail of its priority. Consumers therefore need not look further back. */
export const latenessMax = 256;
/** Number of items that one transaction claims, settles or moves, each. With its reads, it stays below 128 operations. */
export const batchMax = 16;

/** Keys of a queue, relative to its prefix. */
export const keys = {
  /** The version of this key counts the items that were ever added. */
  added: 'added',
  /** Last change by an operator, which the journal records. */
  note: 'note',
  /** Exists while the queue is paused. */
  paused: 'paused',
  values: 'values/',
  tails: 'tails/',
  /** Contains the entries that are ready, and `later`, so that one watch covers both. */
  waiting: 'waiting/',
  later: 'waiting/later/',
  claims: 'claims/',
  /** Contains the items that wait for the end of an attempt with their id. */
  replacements: 'replacements/',
  consumers: 'consumers/',
  dead: 'dead/',
} as const;

export type QueueItemState = keyof QueueCounts;

/** State of an item. It lies under exactly one key: ready, later, claimed or dead. */
export interface Entry {
  readonly id: string;
  readonly priority: number;
  readonly addedAt: string | null;
  /** Number of attempts that have begun. */
  readonly attempts: number;
  /** Error of the last attempt that failed, and its time. */
  readonly error: string | null;
  readonly failedAt: string | null;
}

/** Position of a ready entry within its priority. */
export interface Arrival {
  /** Version of the tail that the writer has read. */
  readonly sequence: number;
  /** Position among the entries of one transaction, below 100. */
  readonly rank: number;
}

const digits = (number: number): string => `${Math.max(0, Math.ceil(number))}`.padStart(15, '0');

export const rootOf = (name: string): string => `${queueRoot}${namePart(name)}/`;
export const valueKey = (id: string): string => keys.values + namePart(id);
export const deadKey = (id: string): string => keys.dead + namePart(id);
export const replacementKey = (id: string): string => keys.replacements + namePart(id);
export const tailKey = (priority: number): string => `${keys.tails}${priority}`;
export const laterKey = (id: string, dueMs: number): string => `${keys.later}${digits(dueMs)}/${namePart(id)}`;

export function readyKey({ id, priority }: Entry, { sequence, rank }: Arrival): string {
  return `${keys.waiting}${priority}/${digits(sequence)}.${`${rank}`.padStart(2, '0')}/${namePart(id)}`;
}

/** Returns the ready entries of a priority with a sequence number from `from` up to, but without, `to`. */
export function readyRange(priority: number, from: number = 0, to: number = Number.POSITIVE_INFINITY): KeyRange {
  const level = `${keys.waiting}${priority}/`;
  return range(level + digits(from), level + (Number.isFinite(to) ? digits(to) : ':'));
}

/** Returns the delayed entries that are due before a time. */
export function laterRange(beforeMs: number): KeyRange {
  return Number.isFinite(beforeMs) ? range(keys.later, keys.later + digits(beforeMs)) : prefix(keys.later);
}

/** Returns the sequence number of a ready entry, or the time at which a delayed one is due; 0 for a key written by hand. */
export function numberIn(kv: Pick<KeyValue, 'key'>): number {
  return Number(/^waiting\/\w+\/(\d{15})/.exec(kv.key)?.[1] ?? 0);
}

/** Returns the state that the key of an entry stands for; undefined for any other key. */
export function stateOf(key: string): QueueItemState | undefined {
  if (key.startsWith(keys.later)) return 'delayed';
  if (key.startsWith(keys.waiting)) return 'waiting';
  if (key.startsWith(keys.claims)) return 'running';
  return key.startsWith(keys.dead) ? 'dead' : undefined;
}

/** Returns the id of the consumer that has a claim. */
export function ownerOf(claim: KeyValue): string {
  return claim.key.split('/')[1] ?? '';
}

/** Returns the fields of a JSON object, and none for any other value. */
export function fieldsOf(kv: KeyValue | undefined): Readonly<Record<string, unknown>> {
  try {
    return Object(JSON.parse(kv?.value ?? '{}'));
  } catch {
    // The callers have a default for each field, so that a record written by hand cannot stop a queue.
    return {};
  }
}

export function countIn(given: unknown): number {
  return Number.isSafeInteger(given) ? Math.max(0, given as number) : 0;
}

export function entryIn(kv: KeyValue): Entry {
  const { id, priority, addedAt, attempts, error, failedAt } = fieldsOf(kv);
  return {
    id: kv.key.startsWith(keys.claims) && typeof id === 'string' ? id : nameOfPart(kv.key.slice(kv.key.lastIndexOf('/') + 1)),
    priority: priorities.includes(priority as number) ? (priority as number) : 0,
    addedAt: timeIn(addedAt),
    attempts: countIn(attempts),
    error: typeof error === 'string' ? error : null,
    failedAt: timeIn(failedAt),
  };
}

/** Returns an operation that replaces an entry, if it is still as it was read. */
export function moving(from: KeyValue, ...operations: Operation[]): Operation {
  return txn()
    .if(key(from.keyBytes).modRevision.equals(from.modRevision))
    .then(del(from.keyBytes), ...operations);
}

/** Returns the operations that write an entry at the key `place`, and delete the one that the item had. */
export function entering(entry: Entry, place: string, old: KeyValue | undefined): Operation[] {
  // A transaction must not delete a key that it puts.
  const leaving = old === undefined || old.key === place ? [] : [del(old.keyBytes)];
  return [...leaving, put(place, JSON.stringify(entry))];
}

export interface DueEntries {
  readonly due: readonly KeyValue[];
  /** Returns the position for the next ready entry of a priority. */
  sequenceOf(priority: number): number;
}

/** Returns the operations that put up to 100 due entries at the end of their priorities. */
export function promotionsOf({ due, sequenceOf }: DueEntries, nowMs: number): Operation[] {
  const entries = due.map((from) => ({ from, entry: entryIn(from) }));
  const moves = entries.map(({ from, entry }, rank) => {
    const sequence = sequenceOf(entry.priority);
    return txn()
      .if(key(tailKey(entry.priority)).version.lessThan(sequence + latenessMax))
      .then(
        moving(from, put(readyKey(entry, { sequence, rank }), JSON.stringify({ ...entry, readyMs: numberIn(from) || Math.floor(nowMs) }))),
      );
  });
  const used = new Set(entries.map(({ entry }) => entry.priority));
  const tails = [...used].map((priority) => put(tailKey(priority), ''));
  return [...moves, ...tails];
}

/** Returns the position for the next ready entry of a priority. */
export function sequenceIn(tails: readonly KeyValue[], priority: number): number {
  return Number(tails.find((tail) => tail.key === tailKey(priority))?.version ?? 0n);
}

export const count = (target: Target): ListOperation => list(target, { countOnly: true });

/** Reads from which {@link countsIn} takes the numbers. */
export const countReads: readonly ListOperation[] = [
  count(range(keys.waiting, keys.later)),
  count(prefix(keys.later)),
  count(prefix(keys.claims)),
  count(prefix(keys.dead)),
];

export function countsIn(responses: readonly unknown[]): QueueCounts {
  const [waiting = 0, delayed = 0, running = 0, dead = 0] = (responses as readonly ListResult[]).slice(0, 4).map((one) => one.count);
  return { waiting, delayed, running, dead };
}

export const queueNeeds: RecipeNeeds = (owner) => folderNeeds(owner, queueRoot);
