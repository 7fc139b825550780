/** Makes the last write of a trial, for the process that runs it or for any other. */

import { ConclaveError, type KeyRange, type KeyValue, type Namespace, type RequestOptions } from '@conclave/sdk';
import { type ReportedProcess, reportsIn } from '../../config/reports/report.ts';
import { byKey, type LayerAddress, type Layers, namesOf, subjectOf } from '../../config/storage/layout.ts';
import {
  changesOfTrial,
  settingKeyOf,
  supersedingPath,
  type TrialRecord,
  trialIn,
  trialKeyOf,
  triedKeyOf,
} from '../../config/storage/trial-record.ts';
import { describeProcess } from '../../core/identity.ts';
import { compareAndSwap } from '../../core/journal/compare-and-swap.ts';
import { type Authorship, type Edit, entriesFrom } from '../../core/journal/journal.ts';
import { etcdStore, type Snapshot, type Writes } from '../../core/key-store.ts';
import { parseRecord } from '../../core/listings/listing.ts';
import type { Verdict } from '../core/stages.ts';
import { writeChecked } from './editing.ts';

/** Trial of a service. */
export interface Trial {
  readonly client: Namespace;
  readonly place: LayerAddress;
  readonly record: TrialRecord;
}

/** Begins the `action` of the journal's entry for a trial that has changed nothing. The outcome follows. */
const returnAction = 'trial-';

/** End of a trial, as the journal has it. */
export interface RecordedEnd {
  /** Undefined if the values were written. */
  readonly verdict: Verdict | undefined;
  readonly revision: bigint;
}

/**
 * Writes the values to the layer, as one ordinary change, and deletes the key of the trial in the same transaction.
 *
 * @param assertReady - called last before each attempt
 * @throws ConclaveError `conflict` if the trial has ended, is superseded, or has a failed process; `invalid-value`, …
 */
export async function promoteTrial(
  { client, place, record }: Trial,
  options: Authorship & RequestOptions,
  assertReady?: () => void,
): Promise<bigint> {
  const { names } = place;
  const plan = ({ stored }: Layers, reports: readonly KeyValue[]): Writes => {
    if (trialIn(stored, names)?.id !== record.id) throw notPromoted(record, 'it has ended');
    const path = supersedingPath(record, stored);
    if (path !== undefined) throw notPromoted(record, `${path} was changed since it began`);
    const failed = reportsIn(reports, [])[0]?.processes.find(({ trial }) => trial?.id === record.id && trial.failure !== null);
    if (failed !== undefined) throw notPromoted(record, `${nameOf(failed)} ${failed.trial?.failure}`);
    assertReady?.();
    return new Map([...changesOfTrial(record.edits, names, stored)].map(([key, now]) => [key, now?.value]));
  };
  const edit = {
    place,
    plan,
    action: record.isImport ? 'import' : record.edits.every(({ text }) => text === undefined) ? 'unset' : 'set',
    by: options.by,
    reason: options.reason ?? record.reason ?? undefined,
    force: record.isForced,
    secret: record.secret.map(namesOf),
    isExact: false,
    endsTrial: record,
  };
  return (await writeChecked(client, edit, options)).revision;
}

function notPromoted({ id }: TrialRecord, cause: string): ConclaveError {
  return new ConclaveError({ code: 'conflict', message: `the trial ${id} was not promoted, because ${cause}`, outcome: 'not-applied' });
}

/**
 * Deletes the key of a trial, and records the verdict in the journal. Resolves with the revision, or with 0 if the key is gone.
 *
 * @param options - with `isGone`, only records the verdict, and resolves with 0 if the journal has an end already
 */
export function returnTrial(
  trial: Trial,
  { outcome, message }: Verdict,
  options: Pick<Authorship, 'by'> & RequestOptions & { readonly isGone?: boolean },
): Promise<bigint> {
  const { client, place, record } = trial;
  const { names } = place;
  const key = trialKeyOf(names);
  const attempted = record.edits.map((edit): Partial<Edit> => {
    const tried = triedKeyOf(settingKeyOf(names, edit));
    return edit.isSecret ? { key: tried, hidden: 'secret' } : { key: tried, value: edit.text ?? null };
  });
  const plan = (now: Snapshot): Writes => {
    // The key may be that of a later trial. An entry needs a write, so this deletes a key that never exists.
    if (options.isGone) return new Map(endIn(now, record) ? [] : [[triedKeyOf(key), undefined]]);
    return new Map(trialIn(byKey(now.keys.values()), names)?.id === record.id ? [[key, undefined]] : []);
  };
  const reason = `${message}${record.reason === null ? '' : ` (its reason: ${record.reason})`}`;
  const recording = { client, scope: scopeOf(place), action: returnAction + outcome, by: options.by, reason, attempted, trial: record.id };
  const targets = [options.isGone ? entriesSince(trial) : key];
  return compareAndSwap(etcdStore(client), { subject: 'settings', targets, record: recording, plan }, options);
}

/** Finds the end of a trial in the journal, which has it also after later changes. @throws ConclaveError `permission-denied`, … */
export async function readEnd(trial: Trial, options: RequestOptions): Promise<RecordedEnd | undefined> {
  return endIn(await etcdStore(trial.client).read([entriesSince(trial)], options), trial.record);
}

function endIn({ keys }: Snapshot, { id }: TrialRecord): RecordedEnd | undefined {
  for (const kv of keys.values() as Iterable<KeyValue>) {
    const { trial, action, reason } = parseRecord(kv, [], Object) ?? {};
    if (trial !== id) continue;
    const outcome = String(action).slice(returnAction.length) as Verdict['outcome'];
    return {
      verdict: String(action).startsWith(returnAction) ? { outcome, message: String(reason) } : undefined,
      revision: kv.createRevision,
    };
  }
  return undefined;
}

function entriesSince({ place, record }: Trial): KeyRange {
  return entriesFrom({ scope: scopeOf(place) }, record.since);
}

function scopeOf(place: LayerAddress): string {
  return `config/${subjectOf(place)}`;
}

/** Returns the sentence for a trial that has ended without a change, such as `the trial 1f3a failed at stage 1 of 3: …`. */
export function verdictOf({ id, stage, stages }: TrialRecord, outcome: Verdict['outcome'], cause: string): Verdict {
  const verb = outcome === 'failed' ? outcome : `was ${outcome}`;
  return { outcome, message: `the trial ${id} ${verb} at stage ${stage} of ${stages.length}: ${cause}` };
}

export function nameOf({ id, instance, process }: ReportedProcess): string {
  const name = process === null ? `the process ${id}` : describeProcess(process);
  return instance === null ? name : `${name} (instance ${JSON.stringify(instance)})`;
}
