/** Obeys the option `ifRevision` of a change of settings. */
import { isDeepStrictEqual } from 'node:util';
import { ConclaveError, isConclaveError } from '@conclave/sdk';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import type { Snapshot } from '../../core/key-store.ts';
import { areRelated, merged, type Setting, setsPath, valueAt } from '../values/setting.ts';
import {
  authorKeyOf,
  authorOf,
  byKey,
  isAuthorKey,
  type LayerAddress,
  Layout,
  locate,
  namesOf,
  type Stored,
  signedKeyOf,
  subjectOf,
} from './layout.ts';
import { concerns, isTrialKey, parseTrial } from './trial-record.ts';

/** Settings that a change replaces or removes, and the revision at which its author has seen them. */
export interface Seen {
  readonly revision: bigint;
  readonly edits: readonly SeenEdit[];
}

interface SeenEdit {
  readonly path: string;
  readonly isRemoval: boolean;
}

interface Comparison {
  readonly place: LayerAddress;
  readonly since: bigint;
  /** Undefined if the store no longer has the revision. */
  readonly before: Stored | undefined;
  readonly now: Stored;
}

/** @param entries - new values by their paths; undefined for a removal */
export function seenAt(ifRevision: RevisionLike | undefined, entries: readonly (readonly [string, unknown])[]): Seen | undefined {
  if (ifRevision === undefined) return undefined;
  const edits = entries.map(([path, value]) => ({ path, isRemoval: value === undefined }));
  return { revision: toRevision(ifRevision, 'ifRevision', 0n), edits };
}

/**
 * Compares the layers with their past, because only that tells which part of an object was changed, and what another client has deleted.
 *
 * @param read - returns the keys of `now` at a revision
 * @throws ConclaveError `conflict`
 */
export async function assertUnchanged(
  { revision: since, edits }: Seen,
  { place, now }: Pick<Comparison, 'place' | 'now'>,
  read: (revision: bigint) => Promise<Snapshot>,
): Promise<void> {
  let before: Stored | undefined;
  try {
    before = since === 0n ? new Map() : byKey((await read(since)).keys.values());
  } catch (error) {
    if (!isConclaveError(error, 'compacted') && !isConclaveError(error, 'future-revision')) throw error;
  }
  const comparison = { place, since, before, now };
  for (const edit of edits) {
    const key = changedKey(edit, comparison);
    if (key !== undefined) throw changeOf(key, comparison);
    if (since > 0n) assertNoNewTrial(edit, comparison);
  }
}

/** Returns a key whose change matters for the edit. */
function changedKey(edit: SeenEdit, { place, since, before, now }: Comparison): string | undefined {
  const path = namesOf(edit.path);
  const own = new Layout(place.names).keyOf(place.layer, path);
  const isReplaced = (key = ''): boolean => key === own || key.startsWith(`${own}.`);
  const keys = new Set([...now.keys(), ...(before?.keys() ?? [])].map((key) => signedKeyOf(key) ?? key));
  const related = [...keys].filter((key) => !isAuthorKey(key) && concerns([edit], key));
  const changed = related.filter((key) => lastChangeOf(key, now) > since || (before?.has(key) === true && !now.has(key)));
  if (before === undefined) return changed[0];

  const differs = ({ names }: LayerAddress, counts: (setting: Setting) => boolean): boolean => {
    const [old, present] = [before, now].map((stored) => {
      const ofPath = new Map(related.flatMap((key) => stored.get(key) ?? []).map((one) => [one.key, one]));
      const settings = new Layout(names).settingsOf(ofPath).filter(counts);
      return [settings.some((setting) => setsPath(setting, path)), valueAt(merged(settings), path)];
    });
    return !isDeepStrictEqual(old, present);
  };
  const matters = (key: string): boolean => {
    const other = locate(key)?.place ?? place;
    // Nobody has seen the revision 0, which only asks that this layer has never had the setting.
    if (since === 0n && other.layer !== place.layer) return false;
    if (other.names.length >= place.names.length) return differs(other, ({ layer }) => layer === other.layer);
    // A lower layer matters where it shows through, now or after the removal.
    return differs(place, (setting) => !edit.isRemoval || !isReplaced(setting.key));
  };
  return changed.find(isReplaced) ?? changed.find(matters);
}

/** The change would end a trial that its author does not know of. */
function assertNoNewTrial(edit: SeenEdit, { since, before, now }: Comparison): void {
  for (const { key, value } of now.values()) {
    const trial = isTrialKey(key) ? parseTrial(value) : undefined;
    if (trial === undefined || !trial.edits.some(({ path }) => areRelated(namesOf(path), namesOf(edit.path)))) continue;
    if (before === undefined ? trial.since < since : parseTrial(before.get(key)?.value ?? '')?.id === trial.id) continue;
    const message = `the trial ${trial.id} of ${edit.path} was begun${trial.by ? ` by ${trial.by}` : ''} after revision ${since}, and this change would end it: nothing was written`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }
}

/** The author key of a removed setting remains, and has the revision of the removal. */
function lastChangeOf(key: string, stored: Stored): bigint {
  const written = stored.get(key)?.revision ?? 0n;
  const authored = stored.get(authorKeyOf(key))?.revision ?? 0n;
  return written > authored ? written : authored;
}

function changeOf(key: string, { place, since, now }: Comparison): ConclaveError {
  const found = locate(key);
  const subject = `${found?.rest} in ${subjectOf(found?.place ?? place)}`;
  const revision = lastChangeOf(key, now);
  if (revision <= since) {
    const message = `${subject} was deleted after revision ${since}: nothing was written`;
    return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }
  const by = authorOf(now, { key, revision });
  const message = `${subject} was changed at revision ${revision}${by === undefined ? '' : ` by ${by}`}, after ${since}: nothing was written`;
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied', details: { revision, by } });
}
