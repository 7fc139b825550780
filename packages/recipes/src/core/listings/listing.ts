import { isDeepStrictEqual } from 'node:util';
import {
  ConclaveError,
  type Feed,
  isConclaveError,
  isRetryable,
  type Key,
  type KeyRange,
  type KeyValue,
  key,
  list,
  type Namespace,
  prefix,
  type RequestOptions,
  type WatchEvent,
} from '@conclave/sdk';
import { pause, sleep, withCaller } from '@conclave/sdk/internal';
import { depthMax, isTooDeep, parseJson } from '../json-text.ts';
import { ResilientView } from '../resilient-view.ts';

/** Key or prefix that a list leaves out. */
export interface Problem {
  /** Only the status of the cluster has `timed-out`. Later releases may add codes. */
  readonly code: 'invalid-value' | 'too-large' | 'permission-denied' | 'timed-out';
  readonly key: string;
  readonly message: string;
  /** For `permission-denied`: how much of the prefix the user may read. It is `unknown` after a login with a certificate or a token. */
  readonly readable?: 'none' | 'some' | 'unknown';
  /** For `timed-out`: the metrics of members, members that are catching up, or the start of the history. Later releases may add values. */
  readonly waitedFor?: 'metrics' | 'catch-up' | 'history';
}

/** Fields of every answer of the operations. */
export interface Listing {
  /** Revision of the store that the answer shows. */
  readonly revision: string;
  /** False in a feed while the store does not answer, so that the content may be old. */
  readonly isSynced: boolean;
  readonly problems: readonly Problem[];
}

/** Describes a list: the keys that it reads, and how it turns them into an answer. */
export interface ListQuery<T> {
  /** For messages, such as `the jobs`. */
  readonly subject: string;
  readonly prefixes: readonly string[];
  /** Computes the answer, and adds the keys that it leaves out to `problems`. Unchanged keys are the same objects in each call. */
  build(kvs: readonly KeyValue[], problems: Problem[]): T | Promise<T>;
  /** Interval at which a feed builds its answer again, for answers that depend on the time. Default: only after changes. */
  readonly refreshMs?: number | undefined;
}

/** Ranges that the user may read, the current revision, and the prefixes that lack a part. */
export interface Parts {
  readonly targets: readonly KeyRange[];
  readonly revision: bigint;
  readonly problems: readonly Problem[];
}

/** Largest record that a list parses. */
const recordBytesMax = 512 * 1_024;
/** Shortest time between two values of a feed. */
const paceMs = 100;

/** Returns whether a list reads a record. Adds a problem if it is too large, or nested too deeply for `JSON.stringify`. */
export function isReadable({ key, value, valueBytes }: KeyValue, problems: Problem[]): boolean {
  const isLarge = valueBytes.length > recordBytesMax;
  if (!isLarge && !isTooDeep(value)) return true;
  const fault = isLarge ? `has ${valueBytes.length} bytes, and a list reads at most ${recordBytesMax}` : `has more than ${depthMax} levels`;
  problems.push({ code: 'too-large', key, message: `the value ${fault}: correct or delete the key` });
  return false;
}

/**
 * Parses a record with `read`. If the record is too large or `read` throws, adds a problem and returns undefined.
 *
 * @param parse - for a format other than JSON
 */
export function parseRecord<T>(
  kv: KeyValue,
  problems: Problem[],
  read: (json: unknown) => T,
  parse: (text: string) => unknown = parseJson,
): T | undefined {
  if (!isReadable(kv, problems)) return undefined;
  const { key } = kv;
  let reason = parse === parseJson ? 'the value is not JSON' : 'the value does not have the expected format';
  try {
    const json = parse(kv.value);
    // The message of the parser would quote the value, which may be secret.
    reason = '';
    return read(json);
  } catch (error) {
    problems.push({ code: 'invalid-value', key, message: `${reason || (error as Error).message}: correct or delete the key` });
    return undefined;
  }
}

/** Returns the parts of the prefixes that the user may read, without overlaps. */
export async function readableParts(client: Namespace, prefixes: readonly Key[], options: RequestOptions | undefined): Promise<Parts> {
  const within = { deadlineMs: options?.deadlineMs, signal: options?.signal };
  const targets: KeyRange[] = [];
  const problems: Problem[] = [];
  let revision = 0n;
  let readable: Promise<readonly KeyRange[] | undefined> | undefined;
  const add = async (target: KeyRange): Promise<void> => {
    // Checks the permission for the range without counting its keys.
    const result = await client
      .txn()
      .if(key(firstKeyOf(target)).version.lessThan(0))
      .then(list(target))
      .commit(within);
    if (result.revision > revision) revision = result.revision;
    targets.push(target);
  };
  for (const given of new Set(prefixes)) {
    const text = Buffer.from(given).toString();
    try {
      await add(prefix(given));
    } catch (error) {
      if (!isConclaveError(error, 'permission-denied')) throw error;
      readable ??= client.context.readable(within);
      const granted = await readable;
      const parts = merged(granted ?? []).flatMap((one) => overlapOf(one, prefix(given)));
      for (const part of parts) await add(part);
      const keys = text === '' ? 'keys' : `keys below ${JSON.stringify(text)}`;
      const share = granted === undefined ? 'unknown' : parts.length === 0 ? 'none' : 'some';
      const extent = { unknown: 'not read all', none: 'read no', some: 'read only some' }[share];
      const message = `the user may ${extent} ${keys}, so the answer may be incomplete: grant read permission for them`;
      problems.push({ code: 'permission-denied', key: text, message, readable: share });
    }
  }
  return { targets: merged(targets), revision, problems };
}

function firstKeyOf({ start }: KeyRange): Uint8Array {
  return start.length === 0 ? new Uint8Array(1) : start;
}

function overlapOf(one: KeyRange, other: KeyRange): KeyRange[] {
  const start = Buffer.compare(one.start, other.start) > 0 ? one.start : other.start;
  const end = endsBefore(one.end, other.end) ? one.end : other.end;
  return end === undefined || Buffer.compare(start, end) < 0 ? [{ kind: 'range', start, end }] : [];
}

function merged(ranges: readonly KeyRange[]): KeyRange[] {
  const all: KeyRange[] = [];
  for (const one of ranges.toSorted((first, second) => Buffer.compare(first.start, second.start))) {
    const last = all.at(-1);
    if (last === undefined || endsBefore(last.end, one.start)) all.push(one);
    else if (endsBefore(last.end, one.end)) all[all.length - 1] = { ...last, end: one.end };
  }
  return all;
}

/** Compares ends of ranges, where undefined means no upper bound. */
function endsBefore(one: Uint8Array | undefined, other: Uint8Array | undefined): boolean {
  return one !== undefined && (other === undefined || Buffer.compare(one, other) < 0);
}

/** Returns the answer to a query. Reads page by page, at one revision. */
export async function readListing<T>(client: Namespace, query: ListQuery<T>, options: RequestOptions | undefined): Promise<T & Listing> {
  try {
    const { targets, revision, problems: denied } = await readableParts(client, query.prefixes, options);
    const kvs: KeyValue[] = [];
    const problems = [...denied];
    for (const target of targets)
      for await (const kv of client.scan(target, { revision, deadlineMs: options?.deadlineMs, signal: options?.signal })) kvs.push(kv);
    return { ...(await query.build(kvs, problems)), revision: `${revision}`, isSynced: true, problems };
  } catch (error) {
    throw withCaller(error);
  }
}

/** Emits the answer to a query, and again after each change. */
export function watchListing<T>(client: Namespace, query: ListQuery<T>): Feed<T & Listing> {
  return liveListing(client, query.refreshMs, async (source) => {
    const { signal } = source;
    const { targets, problems: denied } = assertSome(await readableParts(client, query.prefixes, { signal }));
    const resilientView = new ResilientView({
      client,
      targets,
      subject: query.subject,
      onKeys: source.changed,
      onSynced: source.setSynced,
      onFailure: source.fail,
      // Also called when a failure aborts the signal.
      onEnd: () => signal.aborted || source.end(),
    });
    await resilientView.open({ signal });
    return async () => {
      const { view } = resilientView;
      const problems = [...denied];
      const revision = `${view?.revision ?? 0n}`;
      return { ...(await query.build([...(view?.values() ?? [])], problems)), revision, problems };
    };
  });
}

/** Refuses a feed that has nothing to follow, and would stay silent for good. */
function assertSome(parts: Parts): Parts {
  if (parts.targets.length > 0) return parts;
  throw new ConclaveError({
    code: 'permission-denied',
    message: parts.problems.map(({ message }) => message).join('; '),
    outcome: 'not-applied',
  });
}

/** Receives the events that a feed of listings depends on. */
export interface ListingSource {
  /** Aborted when the feed ends or starts again. */
  readonly signal: AbortSignal;
  changed(): void;
  setSynced(isSynced: boolean): void;
  /** Starts again after a compaction or a temporary error. Any other error ends the feed. */
  fail(error: unknown): void;
  end(): void;
}

/**
 * Returns a feed of the answers of the function that `start` resolves with. Skips equal answers, and a slow loop gets only the
 * latest. An error before the first answer ends the feed. Later, an outage sets `isSynced` to false.
 */
export function liveListing<T>(
  client: Namespace,
  refreshMs: number | undefined,
  start: (source: ListingSource) => Promise<() => Promise<T & Omit<Listing, 'isSynced'> & Partial<Listing>>>,
): Feed<T & Listing> {
  const { runtime } = client;
  return client.feed<T & Listing>((sink) => {
    const life = new AbortController();
    let run = new AbortController();
    let last: (T & Listing) | undefined;
    let isDirty = true;
    let isPaused = false;
    let isSynced = true;
    let wake = (): void => undefined;
    const emit = (next: T & Listing): void => {
      const isNew = last === undefined || !isDeepStrictEqual({ ...next, revision: '' }, { ...last, revision: '' });
      last = next;
      if (isNew && !life.signal.aborted) sink.next(next);
    };
    const changed = (): void => {
      isDirty = true;
      wake();
    };
    const stop = (): void => {
      life.abort();
      run.abort();
      wake();
    };
    const follow = async (own: AbortController): Promise<void> => {
      const fail = (error: unknown): void => {
        own.abort(error);
        wake();
      };
      const setSynced = (now: boolean): void => {
        isSynced = now;
        if (!now && last !== undefined) emit({ ...last, isSynced });
        else changed();
      };
      const end = (): void => {
        stop();
        sink.complete();
      };
      isDirty = true;
      isSynced = true;
      const current = await start({ signal: own.signal, changed, setSynced, fail, end });
      while (!own.signal.aborted) {
        if (isDirty && !isPaused && (isSynced || last === undefined)) {
          isDirty = false;
          const answer = await current();
          emit({ ...answer, isSynced: isSynced && answer.isSynced !== false });
          await sleep(runtime, paceMs, { background: true });
          continue;
        }
        const timer = refreshMs === undefined ? undefined : runtime.timer(refreshMs, changed, { background: true });
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
        timer?.cancel();
      }
    };
    const keepFollowing = async (): Promise<void> => {
      while (!life.signal.aborted) {
        const own = new AbortController();
        run = own;
        await follow(own).catch((error: unknown) => own.abort(error));
        const error: unknown = own.signal.reason;
        if (life.signal.aborted) return;
        if (isConclaveError(error, 'client-closed')) return sink.complete();
        if (!isConclaveError(error, 'compacted')) {
          if (last === undefined || !isRetryable(error)) return sink.error(error);
          emit({ ...last, isSynced: false });
        }
        // Not a background timer, because nothing else keeps the process alive until the feed starts again.
        await pause(client, 10 * paceMs, life.signal);
      }
    };
    void keepFollowing();
    return {
      cancel: stop,
      pause: () => {
        isPaused = true;
      },
      resume: () => {
        isPaused = false;
        wake();
      },
    };
  });
}

/** Passes on the events after a revision, for ranges of which a feed keeps too little to hold them in a view. */
export function watchParts(client: Namespace, parts: Parts, source: ListingSource, onEvent: (event: WatchEvent) => void): void {
  const { targets, revision } = assertSome(parts);
  const { signal, setSynced, fail, end } = source;
  for (const target of targets)
    client
      .watch(target, { startRevision: revision + 1n, skipsProgress: true, signal })
      .subscribe({ next: onEvent, error: (error: unknown) => signal.aborted || fail(error), complete: end });
  // A watch waits in silence while the store is away. A view of one key reports that.
  const sentinel = new ResilientView({
    client,
    targets: targets.slice(0, 1).map(firstKeyOf),
    subject: 'the changes',
    onSynced: setSynced,
    onFailure: fail,
    onEnd: () => undefined,
  });
  sentinel.open({ signal, lazy: true }).catch(fail);
}
