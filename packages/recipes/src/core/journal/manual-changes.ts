import { isConclaveError, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import type { Snapshot } from '../key-store.ts';
import { type Authorship, type Edit, type JournalEntry, journalRoot, readEntry, writeEntry } from './journal.ts';

/** Change that no import has made. Its fields are null if the journal has no entry for it. */
export interface ManualChange {
  readonly at: string | null;
  readonly by: string | null;
  readonly reason: string | null;
}

interface ImportedKeys {
  /** Part of the journal that records the keys. */
  readonly scope: string;
  /** Content that the file was compared with. */
  readonly now: Snapshot;
  /** Selects among the keys that exist, and those that the journal names. */
  includes(key: string): boolean;
  /** Returns whether two different texts of a key mean the same. Default: never. */
  isSame?(one: string, other: string): boolean;
}

/** Edit or adoption of one key. */
type KeyEvent = { readonly revision: bigint; readonly entry: Omit<JournalEntry, 'adopted'> } & (
  | { readonly edit: Edit; readonly adoptedRevision?: undefined }
  | { readonly edit?: undefined; readonly adoptedRevision: string }
);

const unrecorded: ManualChange = { at: null, by: null, reason: null };
/** Number of adopted keys in one entry of the journal. */
const adoptedMax = 1_000;

/**
 * Returns the keys whose last change was neither made nor adopted by an import, with that change. A key that is older than all entries
 * counts as imported if any of them is an import. So does a key that has the value of its last import again, for example after an undo.
 *
 * @throws ConclaveError `permission-denied` if the user may not read the journal, …
 */
export async function manualChanges(
  client: Namespace,
  keys: ImportedKeys,
  options: RequestOptions,
): Promise<ReadonlyMap<string, ManualChange>> {
  const { now, isSame } = keys;
  const { eventsByKey, oldestRevision, hasImport } = await readEvents(client, keys, options);
  const changes = new Map<string, ManualChange>();
  for (const [key, all] of eventsByKey) {
    const { modRevision, value = null } = now.keys.get(key) ?? {};
    const { events, written } = withoutTakenBack(all, modRevision, value);
    const isValue = (text: string | null): boolean => text === value || (text !== null && value !== null && isSame?.(text, value) === true);
    if (isImported(events, written, isValue) || (events.length === 0 && written === undefined)) continue;
    const last = events.find(({ edit }) => edit !== undefined);
    if (last !== undefined && (written === undefined ? last.edit?.value === null : written === last.revision)) {
      const { action, at, by, reason } = last.entry;
      if (action !== 'import') changes.set(key, { at, by, reason });
    } else if (written === undefined || !(hasImport && written < oldestRevision)) changes.set(key, unrecorded);
  }
  return changes;
}

/**
 * Returns the keys whose current value is from a file, as far as the journal shows: an import has written or adopted it.
 *
 * @throws ConclaveError as {@link manualChanges}
 */
export async function keysFromFiles(client: Namespace, keys: ImportedKeys, options: RequestOptions): Promise<ReadonlySet<string>> {
  const { eventsByKey } = await readEvents(client, keys, options);
  const found = [...eventsByKey].filter(([key, all]) => {
    const { modRevision, value = null } = keys.now.keys.get(key) ?? {};
    const { events, written } = withoutTakenBack(all, modRevision, value);
    const [last] = events;
    if (last?.edit === undefined) return last?.adoptedRevision === `${written}`;
    // An import that splits an object into keys also writes the parts that its file lacks.
    const isSplit = last.entry.edits.some((edit) => key.startsWith(`${edit.key}.`));
    return last.entry.action === 'import' && last.revision === written && !isSplit;
  });
  return new Set(found.map(([key]) => key));
}

/** Reads the events of each key, newest first. */
async function readEvents(client: Namespace, { scope, now, includes }: ImportedKeys, { deadlineMs, signal }: RequestOptions) {
  const eventsByKey = new Map<string, KeyEvent[]>([...now.keys.keys()].filter(includes).map((key) => [key, []]));
  const add = (key: string, event: KeyEvent): void => {
    if (includes(key)) eventsByKey.getOrInsert(key, []).push(event);
  };
  let oldestRevision = now.revision;
  let hasImport = false;
  for await (const kv of client.scan(prefix(`${journalRoot}${scope}/`), { revision: now.revision, deadlineMs, signal })) {
    const stored = readEntry(kv, []);
    if (stored === undefined) continue;
    const { adopted = {}, ...entry } = stored;
    const revision = kv.createRevision;
    if (revision < oldestRevision) oldestRevision = revision;
    hasImport ||= entry.action === 'import';
    for (const edit of entry.edits) add(edit.key, { revision, entry, edit });
    for (const [key, adoptedRevision] of Object.entries(adopted)) add(key, { revision, entry, adoptedRevision });
  }
  for (const all of eventsByKey.values()) all.sort((one, other) => Number(other.revision - one.revision));
  return { eventsByKey, oldestRevision, hasImport };
}

/** Returns the events and the revision of a key as if the imports that took themselves back had never run. @param all - newest first */
function withoutTakenBack(
  all: readonly KeyEvent[],
  modRevision: bigint | undefined,
  value: string | null,
): { readonly events: readonly KeyEvent[]; readonly written: bigint | undefined } {
  const undos = all.filter(({ entry }) => entry.action === 'import' && entry.undoes !== null);
  const skipped = new Set(undos.flatMap(({ revision, entry }) => [`${revision}`, entry.undoes]));
  // A later adoption names the revision of the undo.
  const isRestored = all[0] === undos[0] && modRevision !== undefined && undos[0]?.revision === modRevision;
  const events = all.filter(({ revision }) => !skipped.has(`${revision}`));
  const { adoptedRevision = '', revision = 0n, edit } = events[0] ?? {};
  const isUnrecorded = edit?.hidden === null && edit.value !== value;
  if (!isRestored || isUnrecorded) return { events, written: modRevision };
  return { events, written: /^\d+$/.test(adoptedRevision) ? BigInt(adoptedRevision) : revision };
}

/** Returns whether a key has the value that the last import has written or adopted. @param events - newest first */
function isImported(events: readonly KeyEvent[], modRevision: bigint | undefined, isValue: (text: string | null) => boolean): boolean {
  const last = events.find(({ entry, edit }) => entry.action === 'import' || edit === undefined);
  if (last?.adoptedRevision === `${modRevision ?? 0n}`) return true;
  // An adoption has no values, because they may be secret. The entry of the adopted change has them.
  const edit = last?.edit ?? events.find(({ revision }) => `${revision}` === last?.adoptedRevision)?.edit;
  return edit?.hidden === null && isValue(edit.value);
}

/**
 * Records that a file agrees with the manual changes of some keys, so that later imports may replace them. The entry names revisions,
 * so it cannot adopt a concurrent change. Never rejects: a failure only warns.
 *
 * @param keys - with `isOptional`, a user who may not read the journal gets no warning
 */
export async function adopt(
  client: Namespace,
  keys: ImportedKeys & { readonly isOptional?: boolean },
  { by, reason, deadlineMs, signal }: Authorship & RequestOptions,
): Promise<void> {
  const { scope, now, isOptional = false } = keys;
  const request = { deadlineMs, signal };
  let manual: readonly string[] | undefined;
  try {
    manual = [...(await manualChanges(client, keys, request)).keys()];
    for (let at = 0; at < manual.length; at += adoptedMax) {
      const revisions = manual.slice(at, at + adoptedMax).map((key) => [key, `${now.keys.get(key)?.modRevision ?? 0n}`]);
      const record = { client, scope, action: 'adopt', by, reason, adopted: Object.fromEntries(revisions) };
      await writeEntry(record, now, request);
    }
  } catch (err) {
    const isDenied = isConclaveError(err, 'permission-denied');
    if (isDenied && isOptional && manual === undefined) return;
    const remedy = isDenied
      ? `grant the user read and write permission for the prefix ${journalRoot}${scope}/`
      : `import the file again once the store accepts writes (${(err as Error).message})`;
    client.runtime.log.warn(
      { code: 'CONCLAVE_CHANGE_NOT_RECORDED', err },
      `the import could not record that its file agrees with ${scope}, so a manual change may still stop a later import: ${remedy}`,
    );
  }
}
