import {
  ConclaveError,
  type Feed,
  isConclaveError,
  type KeyRange,
  type KeyValue,
  key as keyOf,
  type Namespace,
  put,
  type RequestOptions,
  type WatchEvent,
} from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { type RevisionLike, toRevision } from '../arguments.ts';
import { invalidArgument, unknownNameError } from '../errors.ts';
import type { ProcessInfo } from '../identity.ts';
import { parseJson } from '../json-text.ts';
import { etcdStore, type Snapshot, type Writes } from '../key-store.ts';
import { type Listing, liveListing, type Problem, readableParts, watchParts } from '../listings/listing.ts';
import { anything, assertValue, describe, type Rules, wholeNumber } from '../options.ts';
import { aTime, epochMsOf, type TimeLike } from '../time-like.ts';
import { type Authorship, type Edit, type JournalEntry, journalRoot, readEntry } from './journal.ts';
import { replayHistory } from './replay.ts';

/** Later releases may add kinds. */
export type ChangeKind =
  'setting' | 'flag' | 'override' | 'job' | 'lock' | 'counter' | 'rate-limit' | 'barrier' | 'semaphore' | 'queue' | 'absence' | 'access';

/** Change of one key, with the name that people know it by. */
export interface ChangeEdit extends Edit {
  /** Path of the setting, name of the flag, job or lock, or id of the instance. */
  readonly name: string;
  /** Difference in a few words, such as `10 → 20` or `killed`. Missing if the `action` of the change says all there is to say. */
  readonly summary?: string;
  /** Effect of an undo on this key, in the same form. Missing if the change cannot be undone, or has no `summary`. */
  readonly undoSummary?: string;
}

/** Transaction in which a person has changed something. */
export interface Change {
  /** Identifies the change, for `undo`. */
  readonly revision: string;
  readonly kind: ChangeKind;
  /** Layer of the settings, project, service, job or lock, such as `service/prod/cart` or `shop`. */
  readonly subject: string;
  /** Names within a subject that has several. Settings have `layer`, and up to `environment`, `service` and `instance`. */
  readonly subjectParts?: Readonly<Record<string, string>>;
  /** Verb, such as `set`, `kill` or `pause`; `write` for a change that is not recorded. */
  readonly action: string;
  /** False for a change made with another client or without the permission for the journal. It has no time, author or reason. */
  readonly isRecorded: boolean;
  /** Time by the clock of the author's machine. */
  readonly at: string | null;
  readonly by: string | null;
  /** User name with which the author logged in. Not verified. Missing without a password login, and before 0.3.0. */
  readonly user?: string;
  readonly reason: string | null;
  readonly process: ProcessInfo | null;
  /** Revision of the change that this one has undone. */
  readonly undoes: string | null;
  /** Id of the trial that has ended with this entry. Missing for other changes. */
  readonly trial?: string;
  readonly edits: readonly ChangeEdit[];
  /** False if its kind cannot be undone, a requested run has started, or a later change in the same list stands in the way. */
  readonly canUndo?: boolean;
}

export interface ChangeList extends Listing {
  /** Newest first. */
  readonly changes: readonly Change[];
  /** Whether older changes were left out because of `limit`. */
  readonly hasMore: boolean;
}

export interface HistoryOptions {
  /**
   * Earliest time, as a {@link TimeLike}, or as text such as `2030-01-31T03:00:00Z`. A change without a time is left out only if a recorded
   * change shows that it is older. Default: none.
   */
  readonly since?: TimeLike | string | undefined;
  /** Lists only changes before this revision, to continue a list. Default: none. */
  readonly before?: RevisionLike | undefined;
  /** Maximum number of changes, from 1 to 10,000. Default: 100. */
  readonly limit?: number | undefined;
  /** Leaves out the changes of other clients, for which the store goes through its history. Default: false. */
  readonly recordedOnly?: boolean | undefined;
}

/** The values are checked when the history is read. */
export const historyRules: Rules<HistoryOptions> = { since: anything, before: anything, limit: anything, recordedOnly: anything };

/** Describes the keys of a recipe that people change. */
export interface ChangeSource {
  readonly kind: ChangeKind;
  /** Prefixes within the journal, such as `flags/` or `flags/shop/`. */
  readonly scopes: readonly string[];
  /** Prefixes whose history shows the changes of other clients. */
  readonly prefixes: readonly string[];
  /** Returns undefined for a key that people do not change. `scope` is that of its entries in the journal. */
  locate(key: string): { readonly scope: string; readonly subject: string; readonly name: string } | undefined;
  /** Returns true for a key that the recipe deletes by itself, so that its deletion is not a change by a person. Default: none. */
  isConsumed?(key: string): boolean;
  /** Returns a function that tells whether a value must not be shown. Default: no value is secret. */
  secrets?(client: Namespace, options: RequestOptions): Promise<(key: string, value: string) => boolean>;
  /** Splits a subject that consists of several names. */
  partsOf?(subject: string): Readonly<Record<string, string>>;
  /** Describes an edit in a few words. Returns undefined if the action says all there is to say, which is the default. */
  summarize?(edit: Pick<Edit, 'key' | 'old' | 'value'>): string | undefined;
  /** Returns whether a change can be undone, as long as no later one stands in the way. Default: none can. */
  canUndo?(change: Change): boolean;
  /** Returns whether two different keys decide the same value, so that a change of one blocks the undo of the other. Default: none do. */
  overlaps?(one: string, other: string): boolean;
  /** Undoes a change that `canUndo` accepts, usually with `recordedUndo`. */
  undo?(client: Namespace, undo: Undo): Promise<bigint>;
}

/** Change to undo. All its keys are located in `scope`, and no value is hidden. */
export interface Undo extends Authorship, RequestOptions {
  readonly scope: string;
  readonly subject: string;
  readonly revision: bigint;
  /** Revision up to which no later change stands in the way. */
  readonly checkedAt: bigint;
  readonly edits: readonly ChangeEdit[];
}

export interface HistoryQuery extends HistoryOptions {
  readonly sources: readonly ChangeSource[];
  /** Default: all changes. */
  keep?(change: Change): boolean;
}

interface Range {
  readonly targets: readonly KeyRange[];
  /** Changes up to this revision are left out. */
  readonly after: bigint;
  readonly upTo: bigint;
}

const limitMax = 10_000;
const pageSize = 50;
/** Size from which the values of a change that is not recorded are left out. */
const valueBytesMax = 128 * 1_024;

/** Lists the entries of the journal, together with the other changes that the history of the store still has. */
export async function readHistory(
  client: Namespace,
  query: HistoryQuery,
  options: RequestOptions | undefined,
  after = 0n,
): Promise<ChangeList> {
  const { sources, keep = () => true } = query;
  const { sinceMs, before, limit } = boundsOf(query);
  const within = { deadlineMs: options?.deadlineMs, signal: options?.signal };
  try {
    const journal = await readableParts(client, journalPrefixes(sources), within);
    const keys = await readableParts(
      client,
      sources.flatMap(({ prefixes }) => prefixes),
      within,
    );
    const revision = keys.revision || journal.revision;
    const upTo = before !== undefined && before <= revision ? before - 1n : revision;
    const problems = [...journal.problems, ...keys.problems];
    const {
      changes: dated,
      recorded,
      floor,
    } = await recordedChanges(client, { ...query, sinceMs, limit }, { targets: journal.targets, after, upTo, problems }, within);
    const others =
      query.recordedOnly === true ? [] : await otherChanges(client, sources, { targets: keys.targets, after: floor, upTo }, within);
    const all = [...dated, ...others.filter((change) => !recorded.has(change.revision) && keep(change))];
    all.sort((one, other) => Number(BigInt(other.revision) - BigInt(one.revision)));
    const changes = await presented(client, sources, all.slice(0, limit), within);
    return { changes, hasMore: all.length > limit, revision: `${revision}`, isSynced: true, problems };
  } catch (error) {
    throw withCaller(error);
  }
}

/** Emits the result of {@link readHistory}, and again after each change. */
export function followHistory(client: Namespace, query: HistoryQuery): Feed<ChangeList> {
  const { sources } = query;
  const { limit } = boundsOf(query);
  return liveListing(client, undefined, async (source) => {
    const { signal } = source;
    const parts = await readableParts(client, [...journalPrefixes(sources), ...sources.flatMap(({ prefixes }) => prefixes)], { signal });
    const problems = new Map<string, Problem>();
    let isOutdated = false;
    watchParts(client, parts, source, ({ key, type, kv }) => {
      problems.delete(key);
      // An entry was redacted.
      if (key.startsWith(journalRoot) && type === 'put' && kv.version > 1n) isOutdated = true;
      if (key.startsWith(journalRoot) || sources.some((one) => isOwn(one, key))) source.changed();
    });
    let last: ChangeList | undefined;
    return async () => {
      if (isOutdated) last = undefined;
      isOutdated = false;
      const added = await readHistory(client, query, { signal }, BigInt(last?.revision ?? 0));
      const changes = [...added.changes, ...(last?.changes ?? [])];
      for (const problem of added.problems) problems.set(problem.key, problem);
      last = {
        ...added,
        changes: await presented(client, sources, changes.slice(0, limit), { signal }),
        hasMore: changes.length > limit || added.hasMore || last?.hasMore === true,
        problems: [...problems.values()],
      };
      return last;
    };
  });
}

/** Restores the values from before a change. Resolves with the new revision. */
export async function undoChange(
  client: Namespace,
  sources: readonly ChangeSource[],
  options: Authorship & RequestOptions & { readonly revision: bigint },
): Promise<bigint> {
  const { source, undo } = await prepareUndo(client, sources, options);
  return await source.undo(client, undo);
}

/** Reads a change, and rejects unless it can be undone. */
export async function prepareUndo(
  client: Namespace,
  sources: readonly ChangeSource[],
  options: Authorship & RequestOptions & { readonly revision: bigint },
): Promise<{ readonly source: Required<Pick<ChangeSource, 'undo'>>; readonly undo: Undo }> {
  const { revision, deadlineMs, signal } = options;
  const { changes, problems } = await readHistory(client, { sources, before: revision + 1n }, options, revision - 1n);
  const [change] = changes;
  if (change === undefined) {
    throw noSuchChange(`neither the journal nor the history of the store has a change at revision ${revision}`, problems);
  }
  if (changes.length > 1)
    throw invalidArgument(
      `revision ${revision} has changed ${changes.map(({ subject }) => subject).join(' and ')}: set each back by itself`,
    );
  const source = sources.find(({ kind }) => kind === change.kind);
  const scope = source?.locate(change.edits[0]?.key ?? '')?.scope;
  if (source?.undo === undefined || scope === undefined || source.canUndo?.(change) !== true)
    throw invalidArgument(
      `the ${change.action} of the ${change.kind} ${change.subject} cannot be undone: only some changes can be undone, such as those of settings and flags`,
    );
  const keep = ({ subject }: Change): boolean => subject === change.subject;
  const later = await readHistory(client, { sources: [source], limit: limitMax, keep }, options, revision);
  const obstacle = obstacleTo(change, later.changes, source);
  if (obstacle !== undefined) {
    const message = `${obstacle.edits[0]?.name} was changed again at revision ${obstacle.revision}, so nothing was written: if that was not an undo, undo the later changes first`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }
  const textAt = async (key: string, at: bigint): Promise<string | null> =>
    (await client.get(key, { revision: at, deadlineMs, signal }))?.value ?? null;
  const edits: ChangeEdit[] = [];
  try {
    for (const edit of change.edits) {
      const { key, hidden } = edit;
      edits.push(
        hidden === null ? edit : { ...edit, old: await textAt(key, revision - 1n), value: await textAt(key, revision), hidden: null },
      );
    }
  } catch (cause) {
    if (!isConclaveError(cause, 'compacted')) throw cause;
    const message = `the journal has no secret or very large values, and the history of the store no longer has revision ${revision - 1n}: set the value again`;
    throw new ConclaveError({ code: 'compacted', message, outcome: 'not-applied', cause, details: cause.details });
  }
  return { source: { undo: source.undo }, undo: { ...options, scope, subject: change.subject, edits, checkedAt: BigInt(later.revision) } };
}

/** Returns the newest later change of the same values that was not undone. @param changes - newest first */
function obstacleTo({ revision, subject, edits }: Change, changes: readonly Change[], source: ChangeSource): Change | undefined {
  const overlaps = (one: string, other: string): boolean => one === other || source.overlaps?.(one, other) === true;
  const undone = new Set<string>();
  for (const later of changes) {
    if (Number(later.revision) <= Number(revision)) break;
    if (later.subject !== subject || undone.has(later.revision)) continue;
    if (later.undoes !== null && Number(later.undoes) > Number(revision)) undone.add(later.undoes);
    else if (later.edits.some((one) => edits.some(({ key }) => overlaps(key, one.key)))) return later;
  }
  return undefined;
}

/** Hides the secrets of changes, and describes them. A change whose key the recipe has consumed cannot be undone. */
async function presented(
  client: Namespace,
  sources: readonly ChangeSource[],
  given: readonly Change[],
  options: RequestOptions,
): Promise<Change[]> {
  const changes = described(sources, await masked(client, sources, given, options));
  const consumable = ({ kind, edits, canUndo }: Change): string[] => {
    const source = canUndo ? sources.find((one) => one.kind === kind) : undefined;
    return edits.flatMap(({ key, value }) => (value !== null && source?.isConsumed?.(key) ? key : []));
  };
  const keys = changes.flatMap(consumable);
  const gone = new Set<string>();
  for (let at = 0; at < keys.length; at += pageSize) {
    const page = keys.slice(at, at + pageSize);
    try {
      const now = await etcdStore(client).read(page, options);
      for (const key of page) if (!now.keys.has(key)) gone.add(key);
    } catch (error) {
      // A user may read the journal without these keys. The undo checks them in any case.
      if (!isConclaveError(error, 'permission-denied')) throw error;
    }
  }
  return changes.map((change) => (consumable(change).some((key) => gone.has(key)) ? { ...change, canUndo: false } : change));
}

/** Adds to each change what its recipe knows about it. @param changes - newest first, with their secrets hidden */
function described(sources: readonly ChangeSource[], changes: readonly Change[]): Change[] {
  return changes.map((change) => {
    const source = sources.find(({ kind }) => kind === change.kind) as ChangeSource;
    const isReversible = source.canUndo?.(change) === true;
    return {
      ...change,
      ...(source.partsOf && { subjectParts: source.partsOf(change.subject) }),
      edits: change.edits.map((edit) => summarized(edit, source, isReversible)),
      canUndo: isReversible && obstacleTo(change, changes, source) === undefined,
    };
  });
}

function summarized(edit: ChangeEdit, source: ChangeSource, isReversible: boolean): ChangeEdit {
  const { key, old, value, hidden } = edit;
  // A feed passes its earlier changes again. Their values may have become secret since.
  if (edit.summary !== undefined && hidden === null) return edit;
  const summary = source.summarize?.(edit);
  if (summary === undefined) return edit;
  if (edit.isDeleted) return { ...edit, summary: '(secret) → (none)', ...(isReversible && { undoSummary: '(none) → (secret)' }) };
  if (hidden !== null) return { ...edit, summary: `(${hidden})`, ...(isReversible && { undoSummary: `(${hidden})` }) };
  const undoSummary = isReversible ? source.summarize?.({ key, old: value, value: old }) : undefined;
  return { ...edit, summary, ...(undoSummary !== undefined && { undoSummary }) };
}

/** Removes the values from the entry of a change. */
export async function redactChange(client: Namespace, revision: bigint, options: RequestOptions): Promise<void> {
  const { targets, problems } = await readableParts(client, [journalRoot], options);
  for (const target of targets) {
    const [kv] = (await client.list(target, { ...options, minCreateRevision: revision, maxCreateRevision: revision })).kvs;
    const entry = kv && readEntry(kv, []);
    if (kv === undefined || entry === undefined) continue;
    const text = JSON.stringify({ ...(parseJson(kv.value) as object), edits: entry.edits.map(({ key }) => ({ key, hidden: 'secret' })) });
    // An entry that was deleted in between must not come back.
    await client.txn().if(keyOf(kv.key).createRevision.equals(revision)).then(put(kv.key, text)).commit(options);
    return;
  }
  throw noSuchChange(`the journal has no change at revision ${revision}`, problems);
}

function noSuchChange(text: string, problems: readonly Problem[]): ConclaveError {
  const denial = problems.find(({ code }) => code === 'permission-denied');
  const message = `${text}; ${denial?.message ?? 'take the revision from the list of changes'}`;
  return denial === undefined
    ? unknownNameError(message)
    : new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied' });
}

/** Returns the writes that undo a change. @throws ConclaveError `conflict` if one of its keys has another value by now */
export function undoWrites({ keys }: Snapshot, { revision, edits, checkedAt }: Undo): Writes {
  for (const { key, name, value } of edits) {
    const now = keys.get(key);
    if ((now?.value ?? null) === value && (now?.modRevision ?? 0n) <= checkedAt) continue;
    const message = `${name} was changed again after revision ${revision}, so nothing was written: if that was not an undo, undo the later changes first`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }
  return new Map(edits.map(({ key, old }) => [key, old ?? undefined]));
}

function boundsOf({ since, before, limit = 100 }: HistoryOptions): { sinceMs: number; before: bigint | undefined; limit: number } {
  assertValue('limit', limit, wholeNumber(1, limitMax));
  const isText = typeof since === 'string' && /^\d{4}-\d\d-\d\d/.test(since);
  const sinceMs = since === undefined ? Number.NEGATIVE_INFINITY : isText ? Date.parse(since) : epochMsOf(since);
  if (Number.isNaN(sinceMs))
    throw invalidArgument(`since must be ${aTime.expected}, or text such as 2030-01-31T03:00:00Z, not ${describe(since)}`);
  return { sinceMs, before: before === undefined ? undefined : toRevision(before, 'before'), limit };
}

function journalPrefixes(sources: readonly ChangeSource[]): string[] {
  return sources.flatMap(({ scopes }) => scopes.map((scope) => journalRoot + scope));
}

function isOwn({ prefixes, locate }: ChangeSource, key: string): boolean {
  return prefixes.some((start) => key.startsWith(start)) && locate(key) !== undefined;
}

/** Reads the journal, newest first. `floor` is the revision up to which other changes are too old for the list. */
async function recordedChanges(
  client: Namespace,
  { sources, keep, sinceMs, limit }: HistoryQuery & { readonly sinceMs: number; readonly limit: number },
  { targets, after, upTo, problems }: Range & { readonly problems: Problem[] },
  options: RequestOptions,
): Promise<{ changes: Change[]; recorded: Set<string>; floor: bigint }> {
  const changes: Change[] = [];
  const recorded = new Set<string>();
  const old: bigint[] = [];
  let floor = after;
  let oldestRecent = upTo + 1n;
  for (const target of upTo > after ? targets : []) {
    const before = changes.length;
    // The store reads the whole range for any sorted or filtered list, so there is only one, without values.
    const { kvs } = await client.list(target, { ...options, keysOnly: true, minCreateRevision: after + 1n, maxCreateRevision: upTo });
    const keys = kvs.toSorted((one, other) => Number(other.createRevision - one.createRevision));
    // A single old entry does not end the list, because the clock of its author may have been wrong.
    let isRecent = true;
    for (let at = 0; at < keys.length; at += pageSize) {
      const page = keys.slice(at, at + pageSize);
      if (!isRecent || changes.length - before > limit) {
        const next = page[0]?.createRevision ?? 0n;
        if (next > floor) floor = next;
        break;
      }
      isRecent = false;
      for (const kv of (
        await etcdStore(client).read(
          page.map(({ keyBytes }) => keyBytes),
          options,
        )
      ).keys.values() as Iterable<KeyValue>) {
        const entry = readEntry(kv, problems);
        const revision = kv.createRevision;
        if (entry !== undefined) recorded.add(`${revision}`);
        if (entry !== undefined && Date.parse(entry.at) < sinceMs) {
          old.push(revision);
          continue;
        }
        isRecent = true;
        if (entry !== undefined && revision < oldestRecent) oldestRecent = revision;
        const change = entry && toChange(sources, revision, entry);
        if (change !== undefined && keep?.(change) !== false) changes.push(change);
      }
    }
  }
  for (const revision of old) if (revision < oldestRecent && revision > floor) floor = revision;
  return { changes, recorded, floor };
}

/** Leaves out keys of other scopes: a user who may write one part of the journal must not make an undo write elsewhere. */
function toChange(
  sources: readonly ChangeSource[],
  revision: bigint,
  { scope, edits: stored, ...entry }: JournalEntry,
): Change | undefined {
  const source = sources.find(({ scopes }) => scopes.some((start) => `${scope}/`.startsWith(start)));
  let subject: string | undefined;
  const edits = stored.flatMap((edit) => {
    const place = source?.locate(edit.key);
    if (place?.scope !== scope) return [];
    subject ??= place.subject;
    return [{ name: place.name, ...edit }];
  });
  if (source === undefined || subject === undefined) return undefined;
  return { revision: `${revision}`, kind: source.kind, subject, isRecorded: true, ...entry, edits };
}

/** Returns all changes that the history of the store has, as if none was recorded. */
async function otherChanges(client: Namespace, sources: readonly ChangeSource[], range: Range, options: RequestOptions): Promise<Change[]> {
  const found = new Map<string, Change & { readonly edits: ChangeEdit[] }>();
  const add = ({ key, kv, prevKv, type, revision }: WatchEvent): void => {
    const source = sources.find((one) => isOwn(one, key));
    const place = source?.locate(key);
    const old = prevKv?.value ?? null;
    const value = type === 'put' ? kv.value : null;
    if (source === undefined || place === undefined || old === value || (value === null && source.isConsumed?.(key))) return;
    const { scope, subject, name } = place;
    const unknown = { action: 'write', isRecorded: false, at: null, by: null, reason: null, process: null, undoes: null };
    const change = found.getOrInsert(`${revision} ${scope}`, {
      revision: `${revision}`,
      kind: source.kind,
      subject,
      ...unknown,
      edits: [],
    });
    const isLarge = Math.max(kv.valueBytes.length, prevKv?.valueBytes.length ?? 0) > valueBytesMax;
    change.edits.push(isLarge ? { name, key, old: null, value: null, hidden: 'too-large' } : { name, key, old, value, hidden: null });
  };
  await replayHistory(client, { ...range, add, restart: () => found.clear() }, options);
  return [...found.values()];
}

/** Hides secret values, including those that became known as secret after their change. */
async function masked(
  client: Namespace,
  sources: readonly ChangeSource[],
  changes: readonly Change[],
  options: RequestOptions,
): Promise<Change[]> {
  const secrets = new Map<ChangeKind, ((key: string, value: string) => boolean) | undefined>();
  for (const { kind, secrets: read } of sources)
    if (changes.some((change) => change.kind === kind)) secrets.set(kind, await read?.(client, options));
  return changes.map((change) => {
    const isSecret = ({ key, old, value }: Edit): boolean =>
      [old, value].some((text) => text !== null && secrets.get(change.kind)?.(key, text));
    return {
      ...change,
      edits: change.edits.map((edit) => (isSecret(edit) ? { ...edit, old: null, value: null, hidden: 'secret' } : edit)),
    };
  });
}
