import { ConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import { type ChangeSource, undoWrites } from '../core/history.ts';
import type { Authorship } from '../core/journal.ts';
import { etcdStore, type Writes } from '../core/key-store.ts';
import { readableParts, readSurvey } from '../core/listing.ts';
import { changesOf } from './changes.ts';
import { checkChange, type Verdict } from './check.ts';
import {
  isAuthorKey,
  type Layers,
  Layout,
  namesOf,
  type Place,
  placeOf,
  prefixBelow,
  prefixesAround,
  subjectOf,
  textOf,
} from './layout.ts';
import { reportPrefixes } from './report.ts';
import { readSecrets } from './secrets.ts';
import { decides, depthMax, isTooDeep } from './setting.ts';
import { toPlace } from './target.ts';
import { type Plan, replacing, toJson, writeSettings } from './writing.ts';

/** Change by the operations. */
export interface OperatorEdit extends Authorship {
  readonly place: Place;
  readonly action: string;
  readonly undoes?: bigint | undefined;
  readonly plan: Plan;
  /** False if the values may have been typed by a person. */
  readonly isExact: boolean;
  /** Set to write although the check fails. */
  readonly force?: boolean | undefined;
}

export interface SettingEdit {
  readonly path: string;
  /** Undefined removes the setting. */
  readonly value: unknown;
  readonly isText: boolean;
  readonly ifRevision: bigint | number | string | undefined;
}

/** Plans to set or remove one setting. Rejects at once what no service could read. */
export function planOf(place: Place, { path, value, isText, ifRevision }: SettingEdit): (now: Layers) => Writes {
  const layout = new Layout(place.names);
  const key = layout.keyOf(place.layer, namesOf(path));
  if (value === undefined) {
    const plan = replacing(key, undefined, ifRevision);
    return (now) => {
      const writes = plan(now);
      if ([...writes.keys()].some((one) => now.stored.has(one))) return writes;
      assertNotSet(now, place, namesOf(path));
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
  return replacing(key, text, ifRevision);
}

/** Rejects the removal of a setting that has no key, if it is a part of another one or resembles one. */
function assertNotSet({ stored }: Layers, place: Place, path: readonly string[]): void {
  const own = new Layout(place.names).settingsOf(stored).filter(({ layer }) => layer === place.layer);
  const whole = own.find((setting) => decides(setting, path));
  if (whole !== undefined)
    throw invalidArgument(`${textOf(path)} is a part of the value of ${textOf(whole.path)}: set that value without it`);
  const start = prefixBelow(place.layer, place.names);
  // The author key of a removed setting remains, so that a repeated call succeeds.
  if ([...stored.keys()].some((key) => isAuthorKey(key) && key.startsWith(`${start}${textOf(path)}/`))) return;
  const meant = nearest(
    textOf(path),
    own.map((setting) => textOf(setting.path)),
  );
  if (meant !== undefined)
    throw invalidArgument(`${subjectOf(place)} has no setting ${textOf(path)}: did you mean ${JSON.stringify(meant)}?`);
}

/** Writes a change if the reported schemas accept it. @throws ConclaveError `invalid-value`, … */
export async function writeChecked(
  client: Namespace,
  edit: OperatorEdit,
  options: RequestOptions,
): Promise<{ revision: bigint; isChecked: boolean }> {
  const { place, isExact, force, undoes } = edit;
  const { runtime } = client;
  const survey = { subject: 'the reports', prefixes: reportPrefixes(place), build: (kvs: readonly KeyValue[]) => ({ kvs }) };
  const [reports, layers] = await Promise.all([readSurvey(client, survey, options), readableParts(client, prefixesAround(place), options)]);
  let isChecked = false;
  const plan: Plan = async (now) => {
    const writes = await edit.plan(now);
    if (writes.size === 0) return writes;
    const proposal = { runtime, place, stored: now.stored, writes, reports: reports.kvs, isExact, isRestoring: undoes !== undefined };
    const verdict = await checkChange(proposal, [...reports.problems, ...layers.problems]);
    if (!verdict.isValid && force !== true) throw refusalOf(verdict, [...writes.keys()].at(-1) ?? '');
    isChecked = verdict.isChecked && verdict.isValid;
    return writes;
  };
  // A layer that the user may not read must fail the change, and not look empty.
  const targets = layers.problems.length === 0 ? layers.targets : [...layers.targets, prefix(prefixBelow(place.layer, place.names))];
  const revision = await writeSettings({ ...edit, store: etcdStore(client), client, runtime, targets, plan }, options);
  return { revision, isChecked };
}

function refusalOf({ issues, services }: Verdict, key: string): ConclaveError {
  const sentences = issues.slice(0, 10).map(({ path, reason }) => {
    const objecting = services.filter((one) => one.issues.some((issue) => issue.path === path && issue.reason === reason));
    const names = [...new Set(objecting.map(({ service, environment }) => `${service} in ${environment}`))].slice(0, 5);
    return `${path || 'all settings'}${names.length === 0 ? '' : ` (${names.join(', ')})`}: ${reason}`;
  });
  const message = `nothing was written: ${sentences.join('; ')} (set and unset write it nevertheless with the option force)`;
  const details = { key, issues: issues.map(({ path, reason }) => ({ path: path === '' ? [] : path.split('.'), message: reason })) };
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
      const plan: Plan = (now) => undoWrites(now, undo);
      return (await writeChecked(client, { place: toPlace({ subject }), action: 'undo', undoes, by, reason, plan, isExact: false }, undo))
        .revision;
    },
  };
}
