import {
  get,
  type KeyRange,
  type KeyValue,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  prefix,
  type RequestOptions,
  range,
} from '@conclave/sdk';
import { invalidArgument } from '../core/errors.ts';
import { timeIn } from '../core/identity.ts';
import type { Listing } from '../core/listing.ts';
import { consumersIn, isHung, type QueueConsumerInfo } from './consumer-info.ts';
import {
  entryIn,
  fieldsOf,
  keys,
  numberIn,
  ownerOf,
  priorities,
  type QueueItemState,
  readyRange,
  rootOf,
  stateOf,
  tailKey,
  valueKey,
} from './layout.ts';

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
  /** Replaces a value that looks secret. It gets the whole value, because a part may not show that. */
  hide(value: string): string;
}

/** Sends reads in one transaction. */
type Read = (operations: readonly Operation[]) => Promise<readonly unknown[]>;

/** Entries to read: up to `limit`, at one revision, and beyond the entry `after`. */
interface Search {
  readonly read: Read;
  readonly revision: bigint;
  readonly after: Buffer | undefined;
  readonly limit: number;
}

const charactersMax = 1_000;
/** Number of positions that the first read of a priority covers. */
const windowSize = 128;
/** Number and width of the samples with which one request looks for the start of a backlog. */
const samples = 32;
const sampleWidth = 4;
const prefixes = { delayed: keys.later, running: keys.claims, dead: keys.dead } as const;

/** Reads one page at one revision. Counts nothing, and reads only the values on the page. */
export async function readItemPage(
  client: Namespace,
  query: PageQuery,
  options: RequestOptions,
): Promise<Omit<QueueItemPage, 'isSynced' | 'problems'>> {
  const { name, state = 'waiting', limit = 25, reveal = false } = query;
  const after = query.after === undefined ? undefined : keyAt(query.after, state);
  const space = client.namespace(rootOf(name));
  const commit = (operations: readonly Operation[]) =>
    space
      .txn()
      .then(...operations)
      .commit(options);
  const read: Read = async (operations) => (operations.length === 0 ? [] : (await commit(operations)).responses);
  const { responses, revision } = await commit([
    state === 'waiting' ? list(prefix(keys.tails)) : list(beyond(after, prefix(prefixes[state])), { limit: limit + 1 }),
    ...(state === 'running' ? [list(prefix(keys.consumers))] : []),
  ]);
  const [first, registered] = responses as unknown as [ListResult, ListResult?];
  const found = state === 'waiting' ? await readWaiting(first.kvs, { read, revision, after, limit: limit + 1 }) : first.kvs;
  const kvs = found.slice(0, limit);
  const values = (await read(kvs.map((kv) => get(valueKey(entryIn(kv).id), { revision })))) as readonly (KeyValue | undefined)[];
  const nowMs = client.runtime.wall();
  const consumers = consumersIn(registered?.kvs ?? [], nowMs);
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

/** Returns the key of the entry at a position. @param state - state that the entry must have. Default: any. */
export function keyAt(position: string, state?: QueueItemState): Buffer {
  const key = Buffer.from(typeof position === 'string' ? position : '', 'base64url');
  const found = stateOf(key.toString());
  if (found !== undefined && found === (state ?? found)) return key;
  throw invalidArgument(
    `this is not a position among the ${state ?? 'listed'} items: take it from a list of them, or start at the first page`,
  );
}

function cut(text: string): string {
  return text.length > charactersMax ? text.slice(0, charactersMax).replace(/[\ud800-\udbff]$/, '') : text;
}

function beyond(after: Buffer | undefined, whole: KeyRange): KeyRange {
  return after === undefined ? whole : { ...whole, start: Buffer.concat([after, Buffer.of(0)]) };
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
  const { read, revision, after, limit } = search;
  const entries: KeyValue[] = [];
  const from = after === undefined ? 0 : numberIn({ key: after.toString() });
  let { start } = beyond(after, readyRange(priority));
  for (let to = from + windowSize, width = windowSize; ; width *= 2) {
    const isLast = to > tail;
    const end = readyRange(priority, 0, isLast ? undefined : to).end as Uint8Array;
    if (Buffer.compare(start, end) >= 0) return entries;
    const [page] = (await read([list(range(start, end), { limit: limit - entries.length, revision })])) as [ListResult];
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
async function backlogStart(priority: number, span: { from: number; to: number }, { read, revision }: Search): Promise<number> {
  let { from, to } = span;
  while (to - from > windowSize) {
    const step = Math.ceil((to - from) / samples);
    const starts = Array.from({ length: samples }, (_, at) => from + at * step).filter((start) => start < to);
    const reads = starts.map((start) => list(readyRange(priority, start, start + sampleWidth), { countOnly: true, revision }));
    const hit = ((await read(reads)) as readonly ListResult[]).findIndex((sample) => sample.count > 0);
    if (hit === 0) return from;
    to = starts[hit] ?? to;
    from = starts.at(hit < 0 ? -1 : hit - 1) as number;
  }
  return to;
}
