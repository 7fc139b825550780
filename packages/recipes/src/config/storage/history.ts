import { isDeepStrictEqual } from 'node:util';
import { isConclaveError, type Namespace } from '@conclave/sdk';
import { readHistory } from '../../core/journal/history.ts';
import { withDigits } from '../../core/json-text.ts';
import type { Setting, StoredLayer } from '../values/setting.ts';
import { authorshipOf } from './authorship.ts';
import { changesOf } from './changes.ts';
import { authorKeyOf, type Layers, type Layout, lastWriteOf, type Stored, subjectOf, textOf } from './layout.ts';

/** Change of one setting in one layer. */
export interface ConfigChange {
  readonly kind: 'setting';
  /** Layer with its names, such as `service/prod/cart`, as in a `Change` of the operations. */
  readonly subject: string;
  /** Effect on this setting, also if it was part of a rollback or an undo. */
  readonly action: 'set' | 'unset';
  readonly layer: StoredLayer;
  /** Path of the setting, such as `http.timeoutMs`. */
  readonly path: string;
  /** Value before the change; undefined if there was none, or if it is secret. */
  readonly old: unknown;
  /** Value after the change; undefined if there is none, or if it is secret. */
  readonly value: unknown;
  /** Revision of the change; undefined if the key was deleted by hand, so that the revision is not known. */
  readonly revision: bigint | undefined;
  /** Author of the change, if specified. */
  readonly by: string | undefined;
  /** Time of the change by the clock of its author, as ISO text. Missing for changes by other clients and by 0.1.0. */
  readonly at?: string | undefined;
  /** Reason for the change, if specified. */
  readonly reason?: string | undefined;
}

/** Parts of a configuration that are needed to read its history. */
export interface HistorySource {
  /** Reads all layers at a revision. Default: the current one. */
  read(revision?: bigint): Promise<Layers>;
  /** Client for the journal; undefined with the option `fixed`. */
  readonly client: Namespace | undefined;
  readonly layout: Layout;
  readonly validator: { isSecret(path: readonly string[]): boolean };
}

/**
 * Reads the latest changes, newest first: from the history of the store, with two or three reads for each transaction, and then
 * from the journal.
 */
export async function lastChanges(source: HistorySource, limit: number): Promise<readonly ConfigChange[]> {
  const found: ConfigChange[] = [];
  let now = await source.read();
  let count = 0;
  // The history of the store shows nothing once all keys were deleted by hand.
  let hasEnded = now.stored.size === 0;
  try {
    while (count < limit && now.stored.size > 0) {
      const at = await changeBefore(now, async (revision) => (await source.read(revision)).stored);
      const before = at > 1n ? await source.read(at - 1n) : { revision: 0n, stored: new Map() };
      const changes = changesBetween(source, before, now);
      found.push(...changes.map((change) => withDigits({ ...change, revision: at })));
      if (changes.length > 0) count++;
      now = before;
    }
  } catch (error) {
    if (!isConclaveError(error, 'compacted')) throw error;
    hasEnded = true;
  }
  return hasEnded && count < limit ? [...found, ...(await recordedUpTo(source, now.revision, limit - count))] : found;
}

/** Returns the changes that the journal has, as far as the user may read it. */
async function recordedUpTo(source: HistorySource, revision: bigint, limit: number): Promise<readonly ConfigChange[]> {
  const { client, layout } = source;
  if (client === undefined) return [];
  const sources = [{ ...changesOf(layout.prefixes), prefixes: [] }];
  const { changes } = await readHistory(client, { sources, before: revision + 1n, limit: Math.min(Math.ceil(limit), 10_000) }, undefined);
  return changes.flatMap((change) => {
    const origin = {
      revision: BigInt(change.revision),
      by: change.by || undefined,
      at: change.at ?? undefined,
      reason: change.reason ?? undefined,
    };
    return change.edits.flatMap((edit): ConfigChange[] => {
      const setting = layout.settingOf(edit.key, edit.value ?? '');
      if (setting === undefined) return [];
      const old = layout.settingOf(edit.key, edit.old ?? '')?.value;
      // The journal does not tell whether a hidden value was written or deleted, but it has the action of the transaction.
      const isUnset = edit.hidden === null ? edit.value === null : change.action === 'unset';
      return [toChange(source, setting, { action: isUnset ? 'unset' : 'set', old, value: setting.value, ...origin })];
    });
  });
}

/** Compares two snapshots setting by setting. */
export function changesBetween(source: HistorySource, before: Layers, after: Layers): readonly ConfigChange[] {
  const oldByKey = new Map(source.layout.settingsOf(before.stored).map((setting) => [setting.key, setting]));
  const newByKey = new Map(source.layout.settingsOf(after.stored).map((setting) => [setting.key, setting]));
  return [...new Set([...oldByKey.keys(), ...newByKey.keys()])].flatMap((key = ''): ConfigChange[] => {
    const old = oldByKey.get(key);
    const current = newByKey.get(key);
    if (isDeepStrictEqual(old?.value, current?.value)) return [];
    // The author key of a setting removed by this recipe remains, with the revision of the removal.
    const authoredAt = after.stored.get(authorKeyOf(key))?.revision ?? 0n;
    const revision = current?.revision ?? (authoredAt > (old?.revision ?? 0n) ? authoredAt : undefined);
    const action = current === undefined ? 'unset' : 'set';
    const origin = { revision, ...authorshipOf(after.stored, { key, revision }) };
    return [toChange(source, (current ?? old) as Setting, { action, old: old?.value, value: current?.value, ...origin })];
  });
}

/** Adds the fields that name the setting, and removes secret values. */
function toChange(
  { layout, validator }: HistorySource,
  setting: Setting,
  fields: Omit<ConfigChange, 'kind' | 'subject' | 'layer' | 'path'>,
): ConfigChange {
  const layer = setting.layer as StoredLayer;
  const subject = subjectOf(layout.placeOf(layer));
  const hidden = validator.isSecret(setting.path) ? { old: undefined, value: undefined } : {};
  return withDigits({ kind: 'setting', subject, layer, path: textOf(setting.path), ...fields, ...hidden });
}

/** Returns the revision of the change that led to a snapshot. @param read - resolves with undefined for a compacted revision */
async function changeBefore({ revision, stored }: Layers, read: (revision: bigint) => Promise<Stored | undefined>): Promise<bigint> {
  let last = lastWriteOf(stored.values());
  if ((await read(last))?.size === stored.size) return last;
  // Keys were deleted by hand after the last visible write. Since then their number has only decreased, which allows a binary
  // search.
  let since = revision;
  while (since - last > 1n) {
    const middle = (last + since) / 2n;
    if ((await read(middle))?.size === stored.size) since = middle;
    else last = middle;
  }
  return since;
}
