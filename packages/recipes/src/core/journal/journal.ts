import { type KeyRange, type KeyValue, type Namespace, prefix, type RequestOptions, range } from '@conclave/sdk';
import { randomId } from '@conclave/sdk/internal';
import { type ProcessInfo, processIn, processOf, timeIn } from '../identity.ts';
import { etcdStore, type Snapshot, type Writes } from '../key-store.ts';
import { type Problem, parseRecord } from '../listings/listing.ts';
import { assertValue, type Rules, rule } from '../options.ts';

/** Author and reason of a change, which the journal records. */
export interface Authorship {
  /** Person or program that makes the change. Default: none. */
  readonly by?: string | undefined;
  /** Up to 2,000 characters. Default: none. */
  readonly reason?: string | undefined;
}

/** Describes a transaction for the journal. */
export interface Recording extends Authorship {
  readonly client: Namespace;
  /** Part of the journal, which mirrors the prefix of the changed keys, such as `flags/shop`. Scopes must not nest. */
  readonly scope: string;
  /** Verb, such as `set` or `pause`. */
  readonly action: string;
  /** Revision of the change that this one undoes. */
  readonly undoes?: bigint | undefined;
  /** Returns false for a written key that only accompanies the change. Default: all keys are recorded. */
  isEdit?(key: string): boolean;
  /** Returns whether a value must stay out of the journal. */
  isSecret?(key: string, value: string): boolean;
  /** Edits to record in place of the writes, for a change that was tried and not made, or that affects further keys. */
  readonly attempted?: readonly Partial<Edit>[];
  /** Key of the entry. Default: a new one. */
  readonly entryKey?: string | undefined;
  /** Id of the trial that the change ends. */
  readonly trial?: string | undefined;
  /** Makes an entry without edits, which the lists of changes of every release skip. */
  readonly adopted?: JournalEntry['adopted'];
}

/** Change of one key. */
export interface Edit {
  readonly key: string;
  /** Stored text before the change; null if there was none, or if it is hidden. */
  readonly old: string | null;
  /** Stored text after the change; null if the key was deleted, or if it is hidden. */
  readonly value: string | null;
  /** Reason why the values are not shown. */
  readonly hidden: 'secret' | 'too-large' | null;
  /** Set if a secret was deleted. Missing in the entries of releases up to 0.3.0. */
  readonly isDeleted?: true;
}

export interface JournalEntry {
  readonly scope: string;
  readonly at: string;
  readonly by: string | null;
  readonly user?: string;
  readonly reason: string | null;
  readonly process: ProcessInfo | null;
  readonly action: string;
  readonly undoes: string | null;
  readonly trial?: string;
  readonly edits: readonly Edit[];
  /** Keys that an import has found equal to its file, each with its `modRevision`, or with `0` if both lacked it. */
  readonly adopted?: Readonly<Record<string, string>>;
}

/** Prefix of the journal. Ends with the version of the format. */
export const journalRoot = 'conclave/journal/1/';
/** Number of entries that each scope keeps. */
export const entriesMax = 500;
/** Number of old entries that one change deletes at most. More than one, because concurrent changes can exceed the limit. */
const trimMax = 3;
/** Size from which an entry has no values. */
const entryBytesMax = 256 * 1_024;
/** Size of the edits, as JSON, that an entry keeps beside the longest author and reason. */
export const editBytesMax: number = entryBytesMax - 32 * 1_024;
const reasonCharactersMax = 2_000;

export const authorshipRules: Rules<Authorship> = {
  by: rule('text', (value) => typeof value === 'string'),
  reason: rule(
    `text of at most ${reasonCharactersMax} characters`,
    (value) => typeof value === 'string' && value.length <= reasonCharactersMax,
  ),
};

/** Returns the validated author and reason. @param defaultBy - author of the operations that make the change */
export function authorshipIn(options: Authorship | undefined, defaultBy?: string): Authorship {
  const by = options?.by ?? defaultBy;
  const reason = options?.reason ?? undefined;
  if (by !== undefined) assertValue('by', by, authorshipRules.by);
  if (reason !== undefined) assertValue('reason', reason, authorshipRules.reason);
  return { by, reason };
}

/** Returns the keys of the oldest entries, which must go so that the scope has room for another. */
export async function surplusOf({ client, scope }: Recording, options: RequestOptions | undefined): Promise<readonly string[]> {
  const { kvs, count } = await client.list(prefix(`${journalRoot}${scope}/`), { ...options, keysOnly: true, limit: trimMax });
  return kvs.slice(0, Math.max(0, count + 1 - entriesMax)).map(({ key }) => key);
}

/** Returns the entry that records a change, followed by the deletions of the surplus. Returns none if no value changes. */
export function journalWrites(recording: Recording, now: Snapshot, writes: Writes, surplus: readonly string[]): Writes {
  const { client, scope, action, by, reason, undoes, isEdit, isSecret, attempted, trial, adopted } = recording;
  const made = [...writes].flatMap(([key, value]): object[] => {
    const old = now.keys.get(key)?.value;
    if (old === value || isEdit?.(key) === false) return [];
    if (![old, value].some((text) => text !== undefined && isSecret?.(key, text))) return [{ key, old, value }];
    return [{ key, hidden: 'secret', ...(value === undefined && { isDeleted: true }) }];
  });
  const edits = attempted ?? made;
  if (edits.length === 0 && adopted === undefined) return new Map();
  const { runtime } = client;
  const head = {
    at: new Date(runtime.wall()),
    by: by?.slice(0, reasonCharactersMax),
    user: client.context.username,
    reason,
    ...processOf(client),
    action,
    undoes: undoes?.toString(),
    trial,
    adopted,
  };
  let text = JSON.stringify({ ...head, edits });
  if (Buffer.byteLength(text) > entryBytesMax)
    text = JSON.stringify({ ...head, edits: (edits as Edit[]).map(({ key, hidden }) => ({ key, hidden: hidden ?? 'too-large' })) });
  // Keys sort by the revision that was read. Changes of different keys may have read the same one.
  const id = `${hexOf(now.revision)}-${randomId(runtime, { parts: 1, bits: 48 })}`;
  return new Map([[recording.entryKey ?? `${journalRoot}${scope}/${id}`, text], ...surplus.map((key) => [key, undefined] as const)]);
}

/** Writes an entry that accompanies no other write. */
export async function writeEntry(recording: Recording, now: Snapshot, options: RequestOptions): Promise<void> {
  const writes = journalWrites(recording, now, new Map(), await surplusOf(recording, options));
  const [receipt] = writes.keys();
  await etcdStore(recording.client).write(writes, { targets: [], since: now.revision, existing: [], receipt }, options);
}

/** Returns the entries of the changes that have read this revision or a later one. */
export function entriesFrom({ scope }: Pick<Recording, 'scope'>, revision: bigint): KeyRange {
  return range(`${journalRoot}${scope}/${hexOf(revision)}`, `${journalRoot}${scope}0`);
}

function hexOf(revision: bigint): string {
  return revision.toString(16).padStart(16, '0');
}

/** Parses an entry. Adds a problem and returns undefined if it is invalid. */
export function readEntry(kv: KeyValue, problems: Problem[]): JournalEntry | undefined {
  const text = (given: unknown): string | null => (typeof given === 'string' ? given : null);
  return parseRecord(kv, problems, (json) => {
    const stored = Object(json) as Record<string, unknown>;
    const at = timeIn(stored['at']);
    const action = text(stored['action']);
    if (at === null || action === null || !Array.isArray(stored['edits']))
      throw new TypeError('an entry of the journal needs at, action and edits');
    const edits = stored['edits'].map((edit: Partial<Edit> | null): Edit => {
      if (typeof edit?.key !== 'string') throw new TypeError('an edit in the journal needs a key');
      const hidden = edit.hidden === 'secret' || edit.hidden === 'too-large' ? edit.hidden : null;
      return { key: edit.key, old: text(edit.old), value: text(edit.value), hidden, ...(edit.isDeleted === true && { isDeleted: true }) };
    });
    const scope = kv.key.slice(journalRoot.length, kv.key.lastIndexOf('/'));
    return {
      scope,
      at,
      by: text(stored['by']),
      ...(typeof stored['user'] === 'string' && { user: stored['user'] }),
      reason: text(stored['reason']),
      process: processIn(stored),
      action,
      undoes: text(stored['undoes']),
      ...(typeof stored['trial'] === 'string' && { trial: stored['trial'] }),
      edits,
      ...(action === 'adopt' && { adopted: Object(stored['adopted']) }),
    };
  });
}
