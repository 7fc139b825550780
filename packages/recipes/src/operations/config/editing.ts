import { ConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { reportPrefixes, reportsIn } from '../../config/reports/report.ts';
import { changesOf } from '../../config/storage/changes.ts';
import { assertUnchanged, type Seen } from '../../config/storage/conflicts.ts';
import {
  isAuthorKey,
  type LayerAddress,
  type Layers,
  Layout,
  namesOf,
  placeOf,
  prefixBelow,
  prefixesAround,
  type Stored,
  subjectOf,
  textOf,
} from '../../config/storage/layout.ts';
import { readSecrets } from '../../config/storage/secrets.ts';
import { concerns, trialIn } from '../../config/storage/trial-record.ts';
import { type Plan, replacing, type SettingsEdit, toJson, writeSettings } from '../../config/storage/writing.ts';
import { unknownName } from '../../config/validation/json-schema.ts';
import { areRelated, depthMax, isTooDeep, partsOf, setsPath } from '../../config/values/setting.ts';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import { type ChangeSource, undoWrites } from '../../core/journal/history.ts';
import type { Authorship } from '../../core/journal/journal.ts';
import { etcdStore, type Snapshot, type Writes } from '../../core/key-store.ts';
import { readableParts, readListing } from '../../core/listings/listing.ts';
import { type CheckResult, checkChange } from './change-check.ts';
import { StoredLayers } from './stored-layers.ts';
import { toPlace } from './target.ts';
import { assertInUse, type WrittenChange } from './waiting-change.ts';

/** Change by the operations. */
export interface OperatorEdit extends Authorship, Pick<SettingsEdit, 'secret' | 'seen' | 'endsTrial' | 'force'> {
  readonly place: LayerAddress;
  readonly action: string;
  readonly undoes?: bigint | undefined;
  plan(now: Layers & Snapshot, reports: readonly KeyValue[]): Writes;
  /** False if the values may have been typed by a person. */
  readonly isExact: boolean;
}

export interface SettingEdit {
  readonly path: string;
  /** Undefined removes the setting. */
  readonly value: unknown;
  readonly isText: boolean;
  /** Set to accept a path that looks misspelt. */
  readonly force?: boolean | undefined;
}

/** Plans to set or remove one setting. Rejects at once what no service could read. */
export function planOf(
  place: LayerAddress,
  { path, value, isText, force }: SettingEdit,
): (now: Layers, reports: readonly KeyValue[]) => Writes {
  const layout = new Layout(place.names);
  const key = layout.keyOf(place.layer, namesOf(path));
  if (value === undefined) {
    const plan = replacing(key, undefined);
    return (now, reports) => {
      const writes = plan(now);
      if ([...writes.keys()].some((one) => now.stored.has(one))) return writes;
      // The processes of a trial have the value, and drop it when they see this change.
      if (place.layer === 'service' && concerns(trialIn(now.stored, place.names)?.edits ?? [], key)) return writes;
      assertNoPart(now, place, namesOf(path));
      if (force !== true) assertSpelling(now, reports, place, namesOf(path));
      return new Map();
    };
  }
  if (isText && typeof value !== 'string') throw invalidArgument(`with isText, the value for ${path} must be text, not ${typeof value}`);
  if (typeof value === 'number' && !Number.isFinite(value)) throw invalidArgument(`the value for ${path} must be a finite number`);
  const text = isText ? (value as string) : toJson(value, path);
  const setting = layout.settingOf(key, text);
  if (setting?.fault !== undefined) throw invalidArgument(`${path}: ${setting.fault}`);
  if (isTooDeep(setting?.value, depthMax - namesOf(path).length))
    throw invalidArgument(`the value for ${path} has more than ${depthMax} levels`);
  return replacing(key, text);
}

/** Rejects the removal of a setting that has no key, if it is a part of another one. */
function assertNoPart({ stored }: Layers, place: LayerAddress, path: readonly string[]): void {
  const whole = new Layout(place.names).settingsOf(stored).find((setting) => setting.layer === place.layer && setsPath(setting, path));
  if (whole !== undefined)
    throw invalidArgument(`${textOf(path)} is a part of the value of ${textOf(whole.path)}: set that value without it`);
}

/** Rejects the removal of a path that neither a schema nor a layer has, if it resembles a known one. */
function assertSpelling({ stored }: Layers, reports: readonly KeyValue[], place: LayerAddress, path: readonly string[]): void {
  const start = prefixBelow(place.layer, place.names) + textOf(path);
  // The author key of a removed setting remains, so that a repeated call succeeds.
  if ([...stored.keys()].some((key) => isAuthorKey(key) && (key.startsWith(`${start}/`) || key.startsWith(`${start}.`)))) return;
  const versions = reportsIn(reports, []).flatMap((report) => report.versions);
  const schemas = versions.flatMap(({ schema }) => (schema === null ? [] : [schema]));
  const unknown = unknownName(schemas, path);
  // A schema that takes any name in this place does not tell whether the path exists.
  if (unknown === undefined && unknownName(schemas, path.with(-1, '')) !== undefined) return;
  const known = [
    ...new StoredLayers(stored).upTo(place.names).flatMap((setting) => partsOf(setting.value, setting.path).map((part) => part.path)),
    ...versions.flatMap(({ layers }) => layers.map((one) => namesOf(one.path))),
  ];
  if (known.some((one) => one.length >= path.length && areRelated(one, path))) return;
  const meant =
    unknown?.meant === undefined
      ? nearest(textOf(path), new Set(known.map((one) => textOf(one.slice(0, path.length)))))
      : textOf(path.with(path.indexOf(unknown.name), unknown.meant));
  if (meant !== undefined)
    throw unknownNameError(`${subjectOf(place)} has no setting ${textOf(path)}: did you mean ${JSON.stringify(meant)}?`, {
      suggestion: meant,
    });
}

/** Obeys `ifRevision` for a change that is not written yet. @throws ConclaveError `conflict`, … */
export async function assertAsSeen(
  client: Namespace,
  { seen, place, stored }: { readonly seen: Seen | undefined; readonly place: LayerAddress; readonly stored: Stored },
  { deadlineMs, signal }: RequestOptions,
): Promise<void> {
  if (seen === undefined) return;
  const { targets } = await readableParts(client, prefixesAround(place), { deadlineMs, signal });
  await assertUnchanged(seen, { place, now: stored }, (revision) => etcdStore(client).read(targets, { revision, deadlineMs, signal }));
}

/** Writes a change if the reported schemas accept it. @throws ConclaveError `invalid-value`, … */
export async function writeChecked(
  client: Namespace,
  edit: OperatorEdit,
  options: RequestOptions,
): Promise<WrittenChange & { readonly whyUnchecked: string | null }> {
  const { place, isExact, force, undoes } = edit;
  const { runtime } = client;
  const query = { subject: 'the reports', prefixes: reportPrefixes(place), build: (kvs: readonly KeyValue[]) => ({ kvs }) };
  const [reports, layers] = await Promise.all([readListing(client, query, options), readableParts(client, prefixesAround(place), options)]);
  // An undo restores what was there, and the plan of an import has checked its names.
  const allowsNew = undoes !== undefined || edit.action === 'import';
  let whyUnchecked: string | null = null;
  const plan: Plan = async (now) => {
    const writes = edit.plan(now, reports.kvs);
    if (writes.size === 0) return writes;
    const proposal = { runtime, place, stored: now.stored, writes, reports: reports.kvs, isExact, allowsNew };
    const check = await checkChange(proposal, [...reports.problems, ...layers.problems]);
    if (!check.isValid && force !== true) throw refusalOf(check, [...writes.keys()].at(-1) ?? '');
    whyUnchecked = check.isValid ? check.whyUnchecked : 'the check has failed, and the option force has overridden it';
    return writes;
  };
  // A layer that the user may not read must fail the change, and not look empty.
  const targets = layers.problems.length === 0 ? layers.targets : [...layers.targets, prefix(prefixBelow(place.layer, place.names))];
  const revision = await writeSettings({ ...edit, store: etcdStore(client), client, runtime, targets, plan }, options);
  const processes = reportsIn(reports.kvs, []).flatMap((report) => report.processes);
  const isDuringRefusal = processes.some(({ instance, refusals }) => (place.names[2] ?? instance) === instance && refusals.length > 0);
  if (revision === 0n) return { place, revision, isDuringRefusal, whyUnchecked: 'there was nothing to change' };
  const denied = reports.problems.filter(({ code }) => code === 'permission-denied').map(({ key }) => key);
  if (denied.length > 0 && force !== true)
    runtime.log.warn(
      { code: 'CONCLAVE_CHANGE_NOT_CHECKED' },
      `a change of ${subjectOf(place)} was written without a full check: grant the user read permission for ${denied.join(', ')}`,
    );
  return { place, revision, isDuringRefusal, whyUnchecked };
}

export function refusalOf({ issues, services }: CheckResult, key: string): ConclaveError {
  const sentences = issues.slice(0, 10).map(({ path, reason }) => {
    const objecting = services.filter((one) => one.issues.some((issue) => issue.path === path && issue.reason === reason));
    const names = [...new Set(objecting.map(({ service, environment }) => `${service} in ${environment}`))].slice(0, 5);
    return `${path || 'all settings'}${names.length === 0 ? '' : ` (${names.join(', ')})`}: ${reason}`;
  });
  const refusal = `nothing was written: ${sentences.join('; ')}`;
  const message = `${refusal} (set and unset write it nevertheless with the option force)`;
  const details = {
    key,
    refusal,
    issues: issues.map(({ path, reason }) => ({ path: path === '' ? [] : path.split('.'), message: reason })),
  };
  return new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details });
}

/** Describes the changes of the settings below some prefixes. Default: all settings. */
export function settingChanges(prefixes: readonly string[] = prefixesAround(placeOf([]))): ChangeSource {
  return {
    ...changesOf(prefixes),
    async secrets(client, options) {
      const { secrets } = await readSecrets(client, prefixes, options);
      return (key, value) => secrets.inKey(key, value);
    },
    async undo(client, undo) {
      const { subject, revision: undoes, by, reason } = undo;
      const plan = (now: Snapshot): Writes => undoWrites(now, undo);
      const written = await writeChecked(
        client,
        { place: toPlace({ subject }), action: 'undo', undoes, by, reason, plan, isExact: false },
        undo,
      );
      await assertInUse(client, written, undo);
      return written.revision;
    },
  };
}
