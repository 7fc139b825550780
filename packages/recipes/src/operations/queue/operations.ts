import {
  ConclaveError,
  del,
  type Feed,
  isConclaveError,
  type KeyRange,
  type KeyValue,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  prefix,
  put,
  type RequestOptions,
  range,
  type Target,
  type TxnOutcome,
} from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { nameOfPart, type RevisionLike, toName, toRevision } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { compareAndSwap, warnOfRefusal } from '../../core/journal/compare-and-swap.ts';
import { authorshipIn, authorshipRules } from '../../core/journal/journal.ts';
import { etcdStore } from '../../core/key-store.ts';
import { type Listing, liveListing, readableParts, watchParts } from '../../core/listings/listing.ts';
import { filterRules, type NameFilter, Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, changeTable, OperationTable, type Operator, readTable } from '../../core/operator.ts';
import { aBoolean, anything, aRevision, type CallOptions, OptionTable, oneOf, type Rules, rule, wholeNumber } from '../../core/options.ts';
import {
  count,
  countIn,
  deadKey,
  entryIn,
  fieldsOf,
  keys,
  laterKey,
  laterRange,
  moving,
  numberIn,
  priorities,
  promotionsOf,
  queueRoot,
  readyRange,
  rootOf,
  sequenceIn,
  valueKey,
} from '../../queue/layout.ts';
import type { QueueCounts } from '../../queue/types.ts';
import { consumersIn, type QueueConsumerInfo } from './consumer-info.ts';
import {
  changeItem,
  type ItemChange,
  pauseIn,
  type QueueItemTarget,
  type QueuePause,
  type QueueResumeOptions,
  scopeOf,
  setPaused,
} from './control.ts';
import { cut, keyAt, type PageQuery, type QueueItemFilter, type QueueItemPage, readAll, readItemPage, readKeys } from './item-page.ts';
import { RangeHints, readAhead } from './range-hints.ts';
import { seenEntries } from './seen-entries.ts';

export interface WorkQueueInfo extends QueueCounts {
  readonly name: string;
  /** Limit of the process that has added the last item. */
  readonly maxItems: number | null;
  /** Earliest time at which one of the items that are next in their priority was added or, after a delay, became due. */
  readonly oldestAt: string | null;
  /** True if it has no consumer, although an item has waited for 30 s, or a consumer has died with one. False during a pause. */
  readonly isUnattended: boolean;
  /** True if it has consumers, but an item has waited for 5 minutes. False during a pause. */
  readonly isSlow: boolean;
  /** True if it has reached `maxItems`. */
  readonly isFull: boolean;
  /** Number of items that were ever added. */
  readonly added: number;
  /** Null unless it is paused. */
  readonly pause: QueuePause | null;
  /** True if it has been paused for 15 minutes. */
  readonly isPausedForLong: boolean;
  /** Dead letter that failed last. Of more than 500, only the first 500 by id are compared, and `isLatest` is false. Null without any. */
  readonly lastFailure: (Pick<DeadLetter, 'id' | 'error' | 'failedAt'> & { readonly isLatest: boolean }) | null;
  readonly consumers: readonly QueueConsumerInfo[];
}

export interface WorkQueueList extends Listing {
  /** Sorted by name. */
  readonly queues: readonly WorkQueueInfo[];
}

/** Item whose attempts are used up. */
export interface DeadLetter {
  readonly id: string;
  readonly priority: number;
  readonly attempts: number;
  readonly addedAt: string | null;
  readonly failedAt: string | null;
  /** Error of the last attempt. */
  readonly error: string | null;
  /** First 1,000 characters of the value as JSON; null if it is missing. */
  readonly value: string | null;
  /** Key that has the whole value. */
  readonly key: string;
}

export interface WorkQueueDetails extends Listing {
  /** Null if the queue has no keys. */
  readonly queue: WorkQueueInfo | null;
  /** First 50, by id. */
  readonly deadLetters: readonly DeadLetter[];
}

export interface QueueSweepOptions extends ChangeOptions {
  /** Revision of the result of `get` or `watchOne` that you have seen. Only the items that it counted are taken. Default: the present. */
  readonly seenAt?: RevisionLike | undefined;
}

export interface DeadLetterOptions extends QueueSweepOptions {
  /** Up to 100 ids. Those that are not dead letters are left out. Default: all dead letters. */
  readonly ids?: readonly string[] | undefined;
}

export interface WorkQueueChanged extends Changed {
  /** Number of items that were changed. */
  readonly count: number;
}

/** Change of many entries. */
interface Sweep {
  readonly action: 'retry' | 'discard' | 'purge';
  readonly targets: readonly Target[];
  change(kv: KeyValue): Operation;
}

interface Reader {
  readonly client: Namespace;
  readonly rangeHints: RangeHints;
  readonly options: RequestOptions;
}

const deadLettersMax = 50;
const idsMax = 100;
/** Number of items that one transaction changes. */
const sweepSize = 64;
/** Shortest time between two readings of a feed, because each counts all items. */
const recountMs = 1_000;
/** Interval at which a feed reads again without a change, because waiting items grow old. */
const refreshMs = 30_000;
const unattendedMs = 30_000;
const slowMs = 300_000;
const longPauseMs = 900_000;

const listTable = new OperationTable<NameFilter & CallOptions>('queues.list', filterRules);
const watchTable = new OptionTable<NameFilter>('queues.watch', filterRules);
const itemRules: Rules<QueueItemFilter> = {
  state: oneOf('waiting', 'delayed', 'running', 'dead'),
  id: rule('the id of an item', (value) => typeof value === 'string' && value !== ''),
  after: rule('the field next of an earlier page', (value) => typeof value === 'string'),
  limit: wholeNumber(1, 100),
  reveal: aBoolean,
};
const itemsTable = new OperationTable<QueueItemFilter & CallOptions>('queues.items', itemRules);
const watchItemsTable = new OptionTable<QueueItemFilter>('queues.watchItems', itemRules);
const resumeTable = new OperationTable<QueueResumeOptions>('queues.resume', { ...authorshipRules, ifRevision: aRevision });
const sweepRules = { ...authorshipRules, seenAt: aRevision };
const purgeTable = new OperationTable<QueueSweepOptions>('queues.purge', sweepRules);
const deadLetterTable = new OperationTable<DeadLetterOptions>('a change of dead letters', { ...sweepRules, ids: anything });

/**
 * Work queues of all processes. The server counts the items, so no answer grows with their number.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { queues } = operations(client, { by: 'ada' });
 * for (const { name, waiting, dead } of (await queues.list()).queues) console.log(name, waiting, dead);
 * for (const { id, error } of (await queues.get('mails')).deadLetters) console.log(id, error);
 * queues.watch().subscribe((now) => console.log(now.queues.length)).unsubscribe();
 * queues.watchOne('mails').subscribe((now) => console.log(now.queue?.waiting)).unsubscribe();
 * const { items, next } = await queues.items('mails', { state: 'delayed' });
 * if (next !== null) console.log(await queues.items('mails', { state: 'delayed', after: next }));
 * console.log((await queues.items('mails', { id: 'reminder-42' })).items[0]?.dueAt);
 * queues.watchItems('mails', { state: 'running' }).subscribe((now) => console.log(now.items.length)).unsubscribe();
 * for (const item of items) await (item.attempts > 0 ? queues.runItem('mails', item) : queues.removeItem('mails', item));
 * for (const item of (await queues.items('mails', { state: 'dead' })).items) await queues.retryItem('mails', item);
 * for (const { name } of (await queues.list()).queues) {
 *   await queues.pause(name, { reason: 'maintenance' });
 *   await queues.resume(name);
 * }
 * await queues.retry('mails', { reason: 'the mail server is back' });
 * await queues.discard('mails', { ids: ['reminder-42'] });
 * await queues.purge('mails');
 * ```
 */
export class WorkQueueOperations {
  readonly #operator: Operator;
  readonly #hide: (value: string) => string;
  readonly #rangeHints = new RangeHints();

  /** @internal */
  constructor(operator: Operator, hide: (value: string) => string) {
    this.#operator = operator;
    this.#hide = hide;
  }

  /** Returns the queues that the user may read, with up to three calls for each. */
  async list(options: NameFilter & CallOptions = {}): Promise<WorkQueueList> {
    const { deadlineMs, signal, ...filter } = listTable.check(options);
    const request = { deadlineMs, signal };
    const prefixes = new Selection(filter, 'a queue').below(queueRoot);
    const { client } = this.#operator;
    try {
      const { targets, revision, problems } = await readableParts(client, prefixes, request);
      return { queues: await readQueues(this.#readerOf(request), targets), revision: `${revision}`, isSynced: true, problems };
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Emits the result of `list`, and again after changes, at most once a second. Receives every write to the queues. */
  watch(filter: NameFilter = {}): Feed<WorkQueueList> {
    const prefixes = new Selection(watchTable.check(filter), 'a queue').below(queueRoot);
    const { client } = this.#operator;
    return follow(client, prefixes, async (targets, options) => ({ queues: await readQueues(this.#readerOf(options), targets) }));
  }

  /** Returns one queue with its first dead letters. */
  async get(name: string, options: CallOptions = {}): Promise<WorkQueueDetails> {
    const request = readTable.check(options);
    try {
      return { ...(await readDetails(this.#readerOf(request), toName(name, 'a queue'))), isSynced: true, problems: [] };
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Emits the result of `get`, and again after changes, at most once a second. */
  watchOne(name: string): Feed<WorkQueueDetails> {
    const { client } = this.#operator;
    const validName = toName(name, 'a queue');
    return follow(client, [rootOf(validName)], (_, options) => readDetails(this.#readerOf(options), validName));
  }

  /** Returns a page of the items in one state, or the item with an `id`. It counts nothing, and is empty for an unknown queue. */
  async items(name: string, options: QueueItemFilter & CallOptions = {}): Promise<QueueItemPage> {
    const { deadlineMs, signal, ...filter } = itemsTable.check(options);
    const query = this.#queryOf(name, filter);
    try {
      return { ...(await readItemPage(this.#operator.client, query, { deadlineMs, signal })), isSynced: true, problems: [] };
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Emits the result of `items`, and again after changes, at most once a second. */
  watchItems(name: string, filter: QueueItemFilter = {}): Feed<QueueItemPage> {
    const { client } = this.#operator;
    const query = this.#queryOf(name, watchItemsTable.check(filter));
    if (query.after !== undefined) keyAt(query.after, query.state ?? 'waiting');
    return follow(client, [rootOf(query.name)], (_, options) => readItemPage(client, query, options));
  }

  #readerOf(options: RequestOptions): Reader {
    return { client: this.#operator.client, rangeHints: this.#rangeHints, options };
  }

  #queryOf(name: string, filter: QueueItemFilter): PageQuery {
    return { ...filter, name: toName(name, 'a queue'), rangeHints: this.#rangeHints, hide: this.#hide };
  }

  /**
   * Keeps consumers from taking items. Running items finish, and `add` still works.
   *
   * @throws ConclaveError `invalid-argument` for an unknown queue, …
   */
  async pause(name: string, options: ChangeOptions = {}): Promise<Changed> {
    return await setPaused(this.#operator, { name: toName(name, 'a queue'), isPaused: true }, changeTable.check(options));
  }

  /** Ends a pause. @throws ConclaveError `invalid-argument` for an unknown queue, `conflict`, … */
  async resume(name: string, options: QueueResumeOptions = {}): Promise<Changed> {
    return await setPaused(this.#operator, { name: toName(name, 'a queue'), isPaused: false }, resumeTable.check(options));
  }

  /**
   * Gives one dead letter all its attempts again. It goes to the end of its priority.
   *
   * @throws ConclaveError `conflict` if it is no dead letter or has moved. `details.state` is then its state, or `gone`.
   */
  async retryItem(name: string, item: QueueItemTarget, options: ChangeOptions = {}): Promise<Changed> {
    const changed = await this.#changeItem({ action: 'retry', name, item }, options);
    await this.#lineUp(name, options);
    return changed;
  }

  /**
   * Deletes one waiting, delayed or dead item for good.
   *
   * @throws ConclaveError `conflict` if it is running or has moved. `details.state` is then its state, or `gone`.
   */
  async removeItem(name: string, item: QueueItemTarget, options: ChangeOptions = {}): Promise<Changed> {
    return await this.#changeItem({ action: 'remove', name, item }, options);
  }

  /**
   * Puts one waiting or delayed item ahead of all others, except those that already wait with the priority 9. It still needs a free
   * consumer, and waits during a pause.
   *
   * @throws ConclaveError `conflict` if it is running, dead or has moved. `details.state` is then its state, or `gone`.
   */
  async runItem(name: string, item: QueueItemTarget, options: ChangeOptions = {}): Promise<Changed> {
    return await this.#changeItem({ action: 'run', name, item }, options);
  }

  #changeItem(change: ItemChange, options: ChangeOptions): Promise<Changed> {
    return changeItem(this.#operator, { ...change, name: toName(change.name, 'a queue') }, changeTable.check(options));
  }

  /** Gives dead letters all their attempts again. They go to the end of their priority. */
  async retry(name: string, options: DeadLetterOptions = {}): Promise<WorkQueueChanged> {
    const change = (kv: KeyValue): Operation => {
      const entry = entryIn(kv);
      return moving(
        kv,
        put(laterKey(entry.id, 0), JSON.stringify({ ...entry, attempts: 0, readyMs: Math.floor(this.#operator.client.runtime.wall()) })),
      );
    };
    const checked = deadLetterOptionsOf(options);
    const changed = await this.#sweep(name, { action: 'retry', targets: deadTargets(checked), change }, checked);
    if (changed.count > 0) await this.#lineUp(name, checked);
    return changed;
  }

  /** Moves retried items from the delayed to the waiting ones, as a consumer would. The queue may have none. */
  async #lineUp(name: string, options: CallOptions): Promise<void> {
    const space = this.#operator.client.namespace(rootOf(toName(name, 'a queue')));
    const within = { deadlineMs: options?.deadlineMs, signal: options?.signal };
    const batch: KeyValue[] = [];
    const flush = async (): Promise<void> => {
      const tails = (await space.list(prefix(keys.tails), within)).kvs;
      const moves = promotionsOf({ due: batch.splice(0), sequenceOf: (priority) => sequenceIn(tails, priority) }, space.runtime.wall());
      await space
        .txn()
        .then(...moves)
        .commit(within);
    };
    try {
      for await (const kv of space.scan(laterRange(1), within)) if (batch.push(kv) === sweepSize) await flush();
      if (batch.length > 0) await flush();
    } catch (error) {
      // The retry has been applied. Its items are due, so the next consumer moves the rest.
      if (!isConclaveError(error)) throw error;
    }
  }

  /** Deletes dead letters for good. */
  async discard(name: string, options: DeadLetterOptions = {}): Promise<WorkQueueChanged> {
    const checked = deadLetterOptionsOf(options);
    return await this.#sweep(name, { action: 'discard', targets: deadTargets(checked), change: deleting }, checked);
  }

  /** Deletes the waiting and delayed items for good. Leaves running items with their replacements, dead letters, and later arrivals. */
  async purge(name: string, options: QueueSweepOptions = {}): Promise<WorkQueueChanged> {
    return await this.#sweep(name, { action: 'purge', targets: [prefix(keys.waiting)], change: deleting }, purgeTable.check(options));
  }

  /** Takes several transactions, of which the first is the entry in the journal. After an error, the call can be repeated. */
  async #sweep(given: string, { action, targets, change }: Sweep, options: QueueSweepOptions): Promise<WorkQueueChanged> {
    const { client, by } = this.#operator;
    const name = toName(given, 'a queue');
    const seenAt = options.seenAt === undefined ? undefined : toRevision(options.seenAt, 'seenAt');
    const record = { client, scope: scopeOf(name), action, ...authorshipIn(options, by) };
    const space = client.namespace(rootOf(name));
    const within = { deadlineMs: options.deadlineMs, signal: options.signal };
    const commit = (operations: readonly Operation[]) =>
      space
        .txn()
        .then(...operations)
        .commit(within);
    let count = 0;
    try {
      const counted = await commit(targets.map((target) => list(target, { countOnly: true })));
      if (seenAt !== undefined && seenAt > counted.revision) {
        const message = `the store has not reached revision ${seenAt}, as after a restore, so nothing was changed: list the queue "${name}" again`;
        throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
      }
      const reading = { ...within, revision: counted.revision };
      const seen = seenAt === undefined ? undefined : await seenEntries({ space, targets, seenAt, options: reading });
      const items = seen?.count ?? (counted.responses as ListResult[]).reduce((sum, one) => sum + one.count, 0);
      if (items === 0) return { revision: '0', count: 0 };
      const note = rootOf(name) + keys.note;
      const plan = () => new Map([[note, JSON.stringify({ action, items, revision: `${counted.revision}` })]]);
      const subject = `the queue "${name}"`;
      const recordedAt = await compareAndSwap(etcdStore(client), { subject, targets: [note], plan, record }, within).catch(
        (error: unknown) => {
          // Deleting is the fix for a full store.
          if (change !== deleting || !isConclaveError(error, 'no-space')) throw error;
          warnOfRefusal(record, subject, error);
          return undefined;
        },
      );
      let changedAt = 0n;
      const batch: Operation[] = [];
      const flush = async (): Promise<void> => {
        const { responses, revision } = await commit(batch.splice(0));
        const results = responses as readonly TxnOutcome<boolean, unknown>[];
        changedAt = revision;
        count += results.filter(({ succeeded }) => succeeded).length;
      };
      for (const target of targets) {
        for await (const kv of space.scan(target, reading))
          if (seen?.has(kv) !== false && batch.push(change(kv)) === sweepSize) await flush();
      }
      if (batch.length > 0) await flush();
      return { revision: `${recordedAt ?? changedAt}`, count };
    } catch (error) {
      if (count === 0 || !isConclaveError(error)) throw withCaller(error);
      const message = `the ${action} in the queue "${name}" stopped after ${count} items, so repeat it: ${error.message}`;
      throw withCaller(new ConclaveError({ code: error.code, message, outcome: 'unknown', details: error.details, cause: error }));
    }
  }
}

function deleting(kv: KeyValue): Operation {
  return moving(kv, del(valueKey(entryIn(kv).id)));
}

/** Refuses whatever would select all dead letters by mistake: ids in the place of the options, or `ids: null`. */
function deadLetterOptionsOf(options: DeadLetterOptions): DeadLetterOptions {
  if (typeof options !== 'object' || options === null || Array.isArray(options))
    throw invalidArgument("expected an object of options, such as { ids: ['a'] }");
  const checked = deadLetterTable.check(options);
  const { ids } = options;
  if (ids !== undefined && (!Array.isArray(ids) || ids.length > idsMax || ids.some((id) => typeof id !== 'string')))
    throw invalidArgument(`ids must be a list of at most ${idsMax} texts`);
  return checked;
}

function deadTargets({ ids }: DeadLetterOptions): Target[] {
  return ids === undefined ? [prefix(keys.dead)] : [...new Set(ids)].map(deadKey);
}

async function readQueues(reader: Reader, targets: readonly KeyRange[]): Promise<WorkQueueInfo[]> {
  const queues: WorkQueueInfo[] = [];
  for (const target of targets) {
    const known = reader.rangeHints.names
      .map((name) => ({ name, keys: prefix(rootOf(name)) }))
      .filter(
        ({ keys }) =>
          Buffer.compare(keys.start, target.start) >= 0 && Buffer.compare(keys.end as Uint8Array, target.end as Uint8Array) <= 0,
      )
      .sort((one, other) => Buffer.compare(one.keys.start, other.keys.start));
    // The search for new queues leaves out the known ones, because it would make the store visit all their keys.
    let { start } = target;
    for (const next of [...known, undefined]) {
      for (const name of await namesIn(reader, start, next?.keys.start ?? (target.end as Uint8Array)))
        queues.push((await readQueue(reader, name)).info);
      if (next === undefined) break;
      const { info, exists } = await readQueue(reader, next.name);
      if (exists) queues.push(info);
      start = next.keys.end as Uint8Array;
    }
  }
  return queues.sort((one, other) => (one.name < other.name ? -1 : 1));
}

/** Finds the names of the queues between two keys. Each read continues after the last queue that the one before has reached. */
async function namesIn({ client, options }: Reader, from: Uint8Array, end: Uint8Array): Promise<Set<string>> {
  const names = new Set<string>();
  for (let start = from; Buffer.compare(start, end) < 0;) {
    const { kvs, more } = await client.list(range(start, end), { ...options, limit: readAhead, keysOnly: true });
    for (const { key, keyBytes } of kvs) {
      const bytes = Buffer.from(keyBytes);
      const slash = bytes.indexOf('/', queueRoot.length);
      start = slash < 0 ? Buffer.concat([bytes, Buffer.of(0)]) : Buffer.concat([bytes.subarray(0, slash), Buffer.from('0')]);
      const name = nameOfPart(bytes.subarray(queueRoot.length, Math.max(0, slash)).toString());
      if (name !== '' && key.startsWith(rootOf(name))) names.add(name);
    }
    if (!more) break;
  }
  return names;
}

/** Makes the store visit each entry once: a list with a limit also counts its range. */
async function readQueue({ client, rangeHints, options }: Reader, name: string) {
  const space = client.namespace(rootOf(name));
  const { responses, revision } = await readAll(
    space,
    [
      count(prefix(keys.claims)),
      list(prefix(keys.dead), { limit: readAhead, keysOnly: true }),
      list(prefix(keys.later), { limit: readAhead, keysOnly: true }),
      list(keys.added),
      list(keys.paused),
      list(prefix(keys.consumers)),
      ...priorities.map((priority) => list(readyRange(priority), { limit: 1 })),
    ],
    options,
  );
  const [claims, dead, delayed, added, paused, registered, ...heads] = responses;
  const exists = responses.some((one) => one.count > 0);
  if (exists) rangeHints.counted(name, { delayed: delayed.kvs, dead: dead.kvs });
  else rangeHints.forget(name);
  const latest = dead.kvs.toSorted((one, other) => Number(other.modRevision - one.modRevision))[0];
  const wanted = [latest, delayed.kvs[0]].flatMap((kv) => (kv === undefined ? [] : [kv.keyBytes]));
  const records = (await readKeys(space, wanted, { ...options, revision })).filter((kv) => kv !== undefined);
  const [failure] = records.filter(({ key }) => key.startsWith(keys.dead)).map(entryIn);
  const nowMs = client.runtime.wall();
  const readyMs = (kv: KeyValue): number => countIn(fieldsOf(kv)['readyMs']) || Date.parse(entryIn(kv).addedAt ?? '');
  const due = records.filter((kv) => kv.key.startsWith(keys.later) && numberIn(kv) < nowMs);
  const times = [...due.map((kv) => numberIn(kv) || readyMs(kv)), ...heads.flatMap(({ kvs }) => kvs.map(readyMs))];
  const waiting = heads.reduce((sum, head) => sum + head.count, 0);
  const counts = { waiting, delayed: delayed.count, running: claims.count, dead: dead.count };
  const oldestMs = Math.min(...times.filter(Number.isFinite));
  const consumers = consumersIn(registered.kvs, nowMs);
  const maxItems = countIn(fieldsOf(added.kvs[0])['maxItems']) || null;
  const pause = pauseIn(paused.kvs[0]);
  const info: WorkQueueInfo = {
    name,
    ...counts,
    maxItems,
    oldestAt: new Date(oldestMs).toJSON(),
    isUnattended: pause === null && consumers.length === 0 && (counts.running > 0 || oldestMs <= nowMs - unattendedMs),
    isSlow: pause === null && consumers.length > 0 && oldestMs <= nowMs - slowMs,
    isFull: maxItems !== null && counts.waiting + counts.delayed + counts.running + counts.dead >= maxItems,
    added: Number(added.kvs[0]?.version ?? 0),
    pause,
    // A pause that was written by hand has no time, and must not stay unnoticed.
    isPausedForLong: pause !== null && (pause.at === null || Date.parse(pause.at) <= nowMs - longPauseMs),
    lastFailure: failure
      ? { id: failure.id, error: failure.error && cut(failure.error), failedAt: failure.failedAt, isLatest: !dead.more }
      : null,
    consumers,
  };
  return { info, revision, exists, firstDead: dead.kvs };
}

async function readDetails(reader: Reader, name: string) {
  const space = reader.client.namespace(rootOf(name));
  const { info, revision, exists, firstDead } = await readQueue(reader, name);
  const options = { ...reader.options, revision };
  const wanted = firstDead.slice(0, deadLettersMax).map((kv) => kv.keyBytes);
  const entries = (await readKeys(space, wanted, options)).filter((kv) => kv !== undefined).map(entryIn);
  const values = await readKeys(
    space,
    entries.map(({ id }) => valueKey(id)),
    options,
  );
  const deadLetters = entries.map((entry, at): DeadLetter => {
    const stored = values[at];
    return {
      ...entry,
      error: entry.error && cut(entry.error),
      value: stored ? cut(stored.value) : null,
      key: rootOf(name) + valueKey(entry.id),
    };
  });
  return { queue: exists ? info : null, deadLetters, revision: `${revision}` };
}

/** Returns a feed that reads again after changes. A view would hold all items in memory. */
function follow<T>(
  client: Namespace,
  prefixes: readonly string[],
  read: (targets: readonly KeyRange[], options: RequestOptions) => Promise<T>,
): Feed<T & Listing> {
  return liveListing<T>(client, refreshMs, async (source) => {
    const { signal } = source;
    const parts = await readableParts(client, prefixes, { signal });
    let { revision } = parts;
    let isResting = false;
    let hasMissed = false;
    const changed = (): void => {
      hasMissed = isResting;
      if (isResting) return;
      isResting = true;
      const onRested = (): void => {
        isResting = false;
        if (hasMissed && !signal.aborted) changed();
      };
      client.runtime.timer(recountMs, onRested, { background: true });
      source.changed();
    };
    watchParts(client, parts, source, (event) => {
      revision = event.revision;
      changed();
    });
    return async () => ({ revision: `${revision}`, ...(await read(parts.targets, { signal })), problems: parts.problems });
  });
}
