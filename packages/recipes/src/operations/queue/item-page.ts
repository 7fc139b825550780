import {
  get,
  type Key,
  type KeyRange,
  type KeyValue,
  list,
  type Namespace,
  type Operation,
  type OperationResults,
  prefix,
  type RequestOptions,
  range,
  type TxnOutcome,
} from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import { timeIn } from '../../core/identity.ts';
import type { Listing } from '../../core/listings/listing.ts';
import { locate } from '../../queue/item-search.ts';
import {
  entryIn,
  fieldsOf,
  keys,
  laterKey,
  numberIn,
  ownerOf,
  priorities,
  type QueueItemState,
  readyRange,
  rootOf,
  stateOf,
  tailKey,
  valueKey,
} from '../../queue/layout.ts';
import { consumersIn, isHung, type QueueConsumerInfo } from './consumer-info.ts';
import { type RangeHints, readAhead } from './range-hints.ts';

export interface QueueItemInfo {
  readonly id: string;
  readonly state: QueueItemState;
  readonly priority: number;
  /** Number of attempts that have begun. */
  readonly attempts: number;
  readonly addedAt: string | null;
  /** End of the delay of a delayed item. Null if it is due at once, and in other states. */
  readonly dueAt: string | null;
  /** Start of the attempt of a running item. Null in other states, and if its consumer is of a release that does not record it. */
  readonly startedAt: string | null;
  /** Time and error of the last attempt that failed. */
  readonly failedAt: string | null;
  readonly error: string | null;
  /** Consumer of a running item. Null in other states, and if it has died: the next free consumer then returns the item. */
  readonly consumer: QueueConsumerInfo | null;
  /** True if its attempt is 10 s past the time limit or, without a limit, has run for 5 minutes. */
  readonly isHung: boolean;
  /** First 1,000 characters of the value as JSON, or `(secret)`. Null if it is missing. Bytes that are not UTF-8 become U+FFFD. */
  readonly value: string | null;
  readonly isCut: boolean;
  /** Size of the whole value. */
  readonly valueBytes: number;
  /** Key that has the whole value. */
  readonly key: string;
  /** Opaque place of the item in its state. */
  readonly position: string;
  /** Revision at which it has entered its state. */
  readonly revision: string;
}

export interface QueueItemFilter {
  /** Default: `waiting`. */
  readonly state?: QueueItemState | undefined;
  /** Lists only the item with this id, in whatever state it is. That may take a search of all waiting and delayed keys. Default: all. */
  readonly id?: string | undefined;
  /** Continues a list with its `next`. Default: the first page. */
  readonly after?: string | undefined;
  /** Number of items, from 1 to 100. Default: 25. */
  readonly limit?: number | undefined;
  /** Shows values that look secret. Default: false. */
  readonly reveal?: boolean | undefined;
}

export interface QueueItemPage extends Listing {
  readonly state: QueueItemState;
  /** Waiting items in the order in which they are handed out, delayed ones by their time, running ones by consumer, dead ones by id. */
  readonly items: readonly QueueItemInfo[];
  /** Value of `after` for the next page. Null on the last one. */
  readonly next: string | null;
}

export interface PageQuery extends QueueItemFilter {
  readonly name: string;
  readonly rangeHints: RangeHints;
  /** Replaces a value that looks secret. It gets the whole value, because a part may not show that. */
  hide(value: string): string;
}

/** Entries to read: up to `limit`, at one revision, and beyond the entry `after`. */
interface Search {
  /** Namespace of the queue. */
  readonly space: Namespace;
  readonly options: RequestOptions & { readonly revision: bigint };
  readonly after: Buffer | undefined;
  readonly limit: number;
}

const charactersMax = 1_000;
/** Number of positions that the first read of a priority covers. */
const windowSize = 128;
/** Number and width of the samples with which one request looks for the start of a backlog. */
const samples = 32;
const sampleWidth = 4;
/** Ends of the reads of delayed entries, after the last known time. */
const stepsMs = [100, 1_600, 25_000, 400_000, 6_400_000];

/** Reads one page at one revision. Counts nothing, and reads only the values on the page. */
export async function readItemPage(
  client: Namespace,
  query: PageQuery,
  options: RequestOptions,
): Promise<Omit<QueueItemPage, 'isSynced' | 'problems'>> {
  const { name, limit = 25, reveal = false } = query;
  const after = query.after === undefined ? undefined : keyAt(query.after, query.state ?? 'waiting');
  const space = client.namespace(rootOf(name));
  const located = query.id === undefined ? undefined : await locate(space, query.id, () => options);
  const state = stateOf(located?.entry?.key ?? '') ?? query.state ?? 'waiting';
  const side = await space.list(prefix(state === 'running' ? keys.consumers : keys.tails), { ...options, revision: located?.revision });
  const revision = located?.revision ?? side.revision;
  const search = { space, options: { ...options, revision }, after, limit: limit + 1 };
  const readers = {
    waiting: () => readWaiting(side.kvs, search),
    running: () => readRunning(search),
    delayed: () => readParked(query, 'delayed', search),
    dead: () => readParked(query, 'dead', search),
  };
  // The search returns a waiting or delayed entry without its content.
  const readLocated = async () => (located?.entry ? (await space.list(located.entry.keyBytes, search.options)).kvs : []);
  const found = await (located === undefined ? readers[state]() : readLocated());
  const kvs = found.slice(0, limit);
  const values = await readKeys(
    space,
    kvs.map((kv) => valueKey(entryIn(kv).id)),
    search.options,
  );
  const nowMs = client.runtime.wall();
  const consumers = consumersIn(state === 'running' ? side.kvs : [], nowMs);
  const items = kvs.map((kv, at): QueueItemInfo => {
    const entry = entryIn(kv);
    const stored = values[at];
    const value = stored && (reveal ? stored.value : query.hide(stored.value));
    const consumer = consumers.find(({ id }) => id === ownerOf(kv)) ?? null;
    const startedAt = state === 'running' ? timeIn(fieldsOf(kv)['startedAt']) : null;
    return {
      ...entry,
      state,
      dueAt: state === 'delayed' && numberIn(kv) > 0 ? new Date(numberIn(kv)).toJSON() : null,
      startedAt,
      error: entry.error && cut(entry.error),
      consumer,
      isHung: consumer !== null && isHung(startedAt, consumer.timeLimitMs, nowMs),
      value: value === undefined ? null : cut(value),
      isCut: value !== undefined && value.length > charactersMax,
      valueBytes: stored?.valueBytes.length ?? 0,
      key: rootOf(name) + valueKey(entry.id),
      position: Buffer.from(kv.keyBytes).toString('base64url'),
      revision: `${kv.modRevision}`,
    };
  });
  return { state, items, next: found.length > limit ? (items.at(-1)?.position ?? null) : null, revision: `${revision}` };
}

/** Sends reads in one transaction. */
export async function readAll<const Reads extends readonly Operation[]>(
  space: Namespace,
  reads: Reads,
  options: RequestOptions,
): Promise<TxnOutcome<true, OperationResults<Reads>>> {
  const result = await space
    .txn()
    .then<Reads>(...reads)
    .commit(options);
  if (!result.succeeded) throw new Error('the store has failed a transaction without conditions');
  return result;
}

/** Reads single keys at one revision. */
export async function readKeys(
  space: Namespace,
  wanted: readonly Key[],
  { revision, ...options }: Search['options'],
): Promise<readonly (KeyValue | undefined)[]> {
  const reads = wanted.map((key) => get(key, { revision }));
  return reads.length === 0 ? [] : (await readAll(space, reads, options)).responses;
}

/** Returns the key of the entry at a position. @param state - state that the entry must have. Default: any. */
export function keyAt(position: string, state?: QueueItemState): Buffer {
  const key = Buffer.from(typeof position === 'string' ? position : '', 'base64url');
  const found = stateOf(key.toString());
  if (found !== undefined && found === (state ?? found)) return key;
  throw invalidArgument(
    `this is not a position among the ${state ?? 'listed'} items: take it from a list of them, or start at the first page`,
  );
}

export function cut(text: string): string {
  return text.length > charactersMax ? text.slice(0, charactersMax).replace(/[\ud800-\udbff]$/, '') : text;
}

function beyond(after: Buffer | undefined, whole: KeyRange): KeyRange {
  return after === undefined ? whole : { ...whole, start: justAfter(after) };
}

function justAfter(key: Uint8Array): Buffer {
  return Buffer.concat([key, Buffer.of(0)]);
}

async function readRunning({ space, options, after, limit }: Search): Promise<readonly KeyValue[]> {
  return (await space.list(beyond(after, prefix(keys.claims)), { ...options, limit })).kvs;
}

/**
 * Reads adjacent ranges until the page is full: up to each range hint, for delayed entries then in growing spans of time, then the rest.
 */
async function readParked({ name, rangeHints }: PageQuery, state: 'delayed' | 'dead', search: Search): Promise<KeyValue[]> {
  const { space, options, after, limit } = search;
  const whole = beyond(after, prefix(state === 'dead' ? keys.dead : keys.later));
  const known = rangeHints.of(name, state).filter((key) => Buffer.compare(key, whole.start) >= 0);
  const last = known.at(-1) ?? after;
  const fromMs = last === undefined ? space.runtime.wall() : numberIn({ key: last.toString() });
  const guessed = state === 'dead' ? [] : stepsMs.map((ms) => Buffer.from(laterKey('', fromMs + ms)));
  const entries: KeyValue[] = [];
  let { start } = whole;
  for (const [at, end] of [...known.map(justAfter), ...guessed, whole.end as Uint8Array].entries()) {
    if (Buffer.compare(start, end) >= 0) continue;
    const isKnown = at < known.length;
    const { kvs, count } = await space.list(range(start, end), { ...options, limit: isKnown ? limit - entries.length : readAhead });
    // A hint that is too far ahead is replaced by a nearer one.
    if (!isKnown || count > readAhead) rangeHints.paged(name, state, kvs);
    if (entries.push(...kvs) >= limit) break;
    start = end;
  }
  return entries;
}

async function readWaiting(tails: readonly KeyValue[], search: Search): Promise<KeyValue[]> {
  const firstPriority = Number(search.after?.toString()[keys.waiting.length] ?? priorities[0]);
  const entries: KeyValue[] = [];
  for (const priority of priorities.filter((one) => one <= firstPriority)) {
    const tail = tails.find(({ key }) => key === tailKey(priority));
    const limit = search.limit - entries.length;
    if (tail === undefined || limit === 0) continue;
    const after = priority === firstPriority ? search.after : undefined;
    entries.push(...(await readPriority(priority, Number(tail.version), { ...search, after, limit })));
  }
  return entries;
}

/** Reads adjacent ranges of positions until the page is full. A single list with a limit would make etcd visit the whole backlog. */
async function readPriority(priority: number, tail: number, search: Search): Promise<KeyValue[]> {
  const { space, options, after, limit } = search;
  const entries: KeyValue[] = [];
  const from = after === undefined ? 0 : numberIn({ key: after.toString() });
  let { start } = beyond(after, readyRange(priority));
  for (let to = from + windowSize, width = windowSize; ; width *= 2) {
    const isLast = to > tail;
    const end = readyRange(priority, 0, isLast ? undefined : to).end as Uint8Array;
    if (Buffer.compare(start, end) >= 0) return entries;
    const page = await space.list(range(start, end), { ...options, limit: limit - entries.length });
    entries.push(...page.kvs);
    if (isLast || entries.length === limit) return entries;
    start = end;
    to = (page.kvs.length > 0 ? to : await backlogStart(priority, { from: to, to: tail }, search)) + width;
  }
}

/**
 * Returns a position shortly after the start of the entries in a span, from narrow samples. The samples may miss scattered entries,
 * so the result only says where a read may end.
 */
async function backlogStart(priority: number, span: { from: number; to: number }, { space, options }: Search): Promise<number> {
  const { revision, ...request } = options;
  let { from, to } = span;
  while (to - from > windowSize) {
    const step = Math.ceil((to - from) / samples);
    const starts = Array.from({ length: samples }, (_, at) => from + at * step).filter((start) => start < to);
    const reads = starts.map((start) => list(readyRange(priority, start, start + sampleWidth), { countOnly: true, revision }));
    const hit = (await readAll(space, reads, request)).responses.findIndex((sample) => sample.count > 0);
    if (hit === 0) return from;
    to = starts[hit] ?? to;
    from = starts.at(hit < 0 ? -1 : hit - 1) as number;
  }
  return to;
}
