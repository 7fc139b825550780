import type { KeyValue, Namespace } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { Redaction } from '../../config/reports/redaction.ts';
import {
  type LocalValue,
  type ReportedProcess,
  type ReportedVersion,
  reportPrefixes,
  reportsIn,
  type SettingIssue,
} from '../../config/reports/report.ts';
import { authorshipOf } from '../../config/storage/authorship.ts';
import {
  byKey,
  copyPrefixOf,
  type LayerAddress,
  Layout,
  locate,
  namesOf,
  pathIn,
  prefixesAround,
  type Stored,
  storedLayers,
  textOf,
} from '../../config/storage/layout.ts';
import { Secrets, secretRoot } from '../../config/storage/secrets.ts';
import { settingKeyOf, trialIn } from '../../config/storage/trial-record.ts';
import { defaultsFor, type JsonSchema, unknownName } from '../../config/validation/json-schema.ts';
import {
  areRelated,
  type ConfigLayer,
  isPlain,
  merged,
  partsOf,
  type Setting,
  type StoredLayer,
  setsPath,
  valueAt,
} from '../../config/values/setting.ts';
import { unknownNameError } from '../../core/errors.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import type { Listing, Problem } from '../../core/listings/listing.ts';
import { unusable, withLocal } from './change-check.ts';
import { readBySchema, unknownValue } from './json-schema-validator.ts';
import { type RefusingGroup, refusingGroupsOf } from './refusing-groups.ts';
import { fieldAt, pathsIn, type SettingField } from './setting-field.ts';
import { StoredLayers } from './stored-layers.ts';
import { TrialFleet, type TrialInfo } from './trial-info.ts';

/** Value for people to see. */
export interface ShownValue {
  /** Null if it is hidden, or if there is none. */
  readonly value: unknown;
  /** Reason why the value is not shown. An object or a list is hidden as a whole if a part of it is. */
  readonly hidden: 'secret' | 'not-reported' | null;
}

/** Value that one layer has for a path. */
export interface SettingOrigin extends ShownValue {
  /** `schema` stands for a default of the schema. */
  readonly layer: ConfigLayer | 'schema';
  /** Key in the store, path of the file, or name of the variable. */
  readonly key: string | null;
  readonly revision: string | null;
  readonly by: string | null;
  readonly at: string | null;
  readonly reason: string | null;
  /** Number of reporting processes that keep an earlier value, because they refuse this one or it waits. */
  readonly refusedBy: number;
}

/** Value that some processes use in place of the one that the layers give. It is `not-reported` if it is not known. */
export interface KeptValue extends ShownValue {
  /** A change is `waiting` if it only needs the correction of another setting. */
  readonly state: 'refused' | 'waiting';
  /** True if that change is a removal. */
  readonly isRemoval: boolean;
  readonly processes: number;
  /** Layer of the kept value. Null if the path had no value, or if that is not known. */
  readonly layer: SettingOrigin['layer'] | null;
  /** Reason why the last good copy of the processes cannot tell the value; otherwise null. */
  readonly whyUnknown: string | null;
}

/** Invalid setting for which processes of a service use none of the later changes. */
export interface SettingBlocker extends SettingIssue {
  readonly environment: string;
  readonly service: string;
  /** Instance of the processes, if it has settings of its own. */
  readonly instance: string | null;
  readonly processes: number;
  /** Number of the service's processes that report. */
  readonly total: number;
}

/** Value that the layers give. The processes in `kept` do not use it. */
export interface EffectiveSetting extends ShownValue {
  readonly path: string;
  /** Layers that set the path, beginning with the highest. */
  readonly origins: readonly SettingOrigin[];
  /** Values in use while a change of the path is refused or waits. Otherwise empty. */
  readonly kept: readonly KeptValue[];
}

/** Settings that result from a layer and those below it, with the layers that the service has reported. */
export interface EffectiveSettings extends Listing {
  /** Each value that is not an object, sorted by path. Includes a removed one that processes keep. */
  readonly settings: readonly EffectiveSetting[];
  /** Settings that hold up all changes in a service that reads the layer. Correct or delete them. */
  readonly blockers: readonly SettingBlocker[];
  /** For a service, the paths that the layers of its instances set. They win over `settings` in those instances. */
  readonly instanceSettings: readonly { readonly instance: string; readonly path: string }[];
  /** Objections of the reported schema. */
  readonly issues: readonly SettingIssue[];
  /** Reported JSON Schema, for an editor. */
  readonly schema: JsonSchema | null;
  /** Accepted values of `settings` and of the other paths of the schema, sorted by path. Missing without a schema. */
  readonly fields?: readonly SettingField[];
  /** Process whose defaults, file and variables are shown: the one that has started last. Null if none is known. */
  readonly reportedBy: ProcessInfo | null;
  /** Trial of the service, whose participants have other values. Missing if there is none. */
  readonly trial?: TrialInfo;
}

/** Reason why a path has its value. */
export interface SettingExplanation extends EffectiveSetting, Pick<EffectiveSettings, 'blockers'>, Listing {
  /** Accepted values. Missing if no reported schema has the path. */
  readonly field?: SettingField;
  /** Trial of this path, a parent or a child. Missing if there is none. */
  readonly trial?: TrialInfo;
  /** Reporting processes in which another layer or value wins, such as a variable or the layer of their instance. */
  readonly exceptions: readonly {
    readonly process: ProcessInfo | null;
    readonly instance: string | null;
    readonly origin: SettingOrigin | null;
  }[];
}

type Shown = Omit<Setting, 'layer'> & Pick<LocalValue, 'hidden'> & Pick<SettingOrigin, 'layer'>;

interface SchemaReading {
  readonly settings: readonly Shown[];
  readonly issues: readonly SettingIssue[];
}

const unreported = { value: null, hidden: 'not-reported', origins: [] } as const;

export function overviewPrefixes(place: LayerAddress): readonly string[] {
  return [...prefixesAround(place), ...reportPrefixes(place), secretRoot, copyPrefixOf(place.names)];
}

export interface OverviewInit {
  readonly runtime: Namespace['runtime'];
  readonly place: LayerAddress;
  readonly reveal: boolean;
  readonly kvs: readonly KeyValue[];
  readonly problems: Problem[];
}

/** Merges the layers as a process would, from the keys of the store alone. */
export class Overview {
  readonly #init: OverviewInit;
  readonly #stored: Stored;
  readonly #layers: StoredLayers;
  readonly #secrets: Secrets;
  readonly #processes: readonly ReportedProcess[];
  readonly #sample;
  readonly #version;
  readonly #groups: readonly RefusingGroup[];

  constructor(init: OverviewInit) {
    const { kvs, problems, place } = init;
    const isOfService = place.names.length >= 2;
    this.#init = init;
    this.#stored = byKey(kvs.filter(({ key }) => locate(key) !== undefined));
    this.#layers = new StoredLayers(this.#stored);
    const denied = problems.map(({ key }) => key);
    // Some keys only tell the values in use, so the user needs no permission for them.
    const needed = [...(isOfService ? [...prefixesAround(place), ...reportPrefixes(place)] : new Layout(place.names).prefixes), secretRoot];
    problems.splice(0, problems.length, ...problems.filter(({ key }) => needed.includes(key)));
    const reports = reportsIn(kvs, isOfService ? problems : []);
    const readersAmong = (all: readonly ReportedProcess[]) => all.filter(({ instance }) => (place.names[2] ?? instance) === instance);
    const { versions = [], processes = [] } = (isOfService && reports[0]) || {};
    this.#processes = readersAmong(processes);
    this.#sample = this.#processes[0] ?? processes[0] ?? versions[0];
    this.#version = versions.find(({ version }) => version === this.#sample?.version);
    const reading = { kvs, stored: this.#stored, layers: this.#layers, denied };
    this.#groups = reports.flatMap((report) => refusingGroupsOf({ ...report, processes: readersAmong(report.processes) }, reading));
    // A copy may have the only note that marks a path as secret.
    this.#secrets = new Secrets([...kvs, ...this.#groups.flatMap(({ stored, whyUnknown }) => (whyUnknown ? [] : [...stored.values()]))]);
  }

  async settings(): Promise<Omit<EffectiveSettings, keyof Listing>> {
    const { settings, issues } = await this.#readOwn();
    const keptAt = await this.#readKept();
    const byPath = new Map<string, SettingOrigin[]>();
    for (const setting of settings)
      for (const { path, value } of partsOf(setting.value, setting.path))
        byPath.getOrInsert(textOf(path), []).unshift(this.#originOf(setting, path, value));
    const whole = merged(settings);
    const changed = this.#groups.flatMap((group) => this.#changesOf(group));
    const parts = [...partsOf(whole, []), ...changed.filter(({ path }) => valueAt(whole, path) === undefined)].map(({ path }) => path);
    const effective = [...new Set(parts.map(textOf))].sort().map((path) => {
      const origins = byPath.get(path) ?? [];
      return { path, value: origins[0]?.value ?? null, hidden: origins[0]?.hidden ?? null, origins, kept: keptAt(pathIn(path)) };
    });
    const { layer, names } = this.#init.place;
    const instances = new Set(layer === 'service' ? [...this.#stored.keys()].flatMap((key) => locate(key)?.place.names[2] ?? []) : []);
    const instanceSettings = [...instances].flatMap((instance) =>
      this.#layers.upTo([...names, instance]).flatMap((one) => (one.layer === 'instance' ? [{ instance, path: textOf(one.path) }] : [])),
    );
    const schema = this.#version?.schema ?? null;
    const secretPaths = this.#secrets.declaredFor(names).map(({ path }) => path);
    const known = new Map([...parts, ...(schema === null ? [] : pathsIn(schema))].map((path) => [textOf(path), path]));
    return {
      ...(schema !== null && { fields: [...known.keys()].sort().flatMap((path) => this.#fieldAt(known.get(path) ?? []) ?? []) }),
      settings: effective,
      blockers: this.#blockers(),
      instanceSettings,
      issues,
      // A path can have become secret since the schema was reported.
      schema: schema && secretPaths.length > 0 ? new Redaction({ secretPaths }, false).schema(schema) : schema,
      reportedBy: this.#sample?.process ?? null,
      ...this.#trialAt([]),
    };
  }

  /** @param isStrict - whether to reject a path that no layer sets and that resembles another */
  async explain(path: readonly string[], isStrict: boolean): Promise<Omit<SettingExplanation, keyof Listing>> {
    const { settings } = await this.#readOwn();
    const { origins, ...shown } = this.#valueIn(settings, path);
    const kept = (await this.#readKept())(path);
    if (origins.length + kept.length === 0 && isStrict) this.#assertSpelling(merged(settings), path);
    const { names } = this.#init.place;
    const winnerIn = (layers: readonly LocalValue[], own: readonly string[]): SettingOrigin | null =>
      this.#originsIn(withLocal(layers, this.#layers.upTo(own)), path)[0] ?? null;
    const usual = JSON.stringify(winnerIn(this.#sample?.layers ?? [], names));
    const exceptions = this.#processes
      .map(({ process, instance, layers }) => ({
        process,
        instance,
        origin: winnerIn(layers, instance === null ? names : [...names.slice(0, 2), instance]),
      }))
      .filter(({ origin }) => JSON.stringify(origin) !== usual);
    const field = this.#fieldAt(path);
    return {
      path: textOf(path),
      ...shown,
      origins,
      kept,
      blockers: this.#blockers(),
      exceptions,
      ...(field && { field }),
      ...this.#trialAt(path),
    };
  }

  #originsIn(settings: readonly Shown[], path: readonly string[]): readonly SettingOrigin[] {
    return settings
      .filter((one) => setsPath(one, path))
      .map((one) => this.#originOf(one, path, valueAt(merged([one]), path)))
      .reverse();
  }

  #valueIn(all: readonly Shown[], path: readonly string[]): ShownValue & Pick<EffectiveSetting, 'origins'> {
    const settings = all.filter((one) => setsPath(one, path));
    const origins = this.#originsIn(settings, path);
    const value = valueAt(merged(settings), path);
    // An object is made of the parts of several layers.
    const hidden = (isPlain(value) ? origins : origins.slice(0, 1)).find((one) => one.hidden !== null)?.hidden ?? null;
    return { value: hidden === null ? plain(value) : null, hidden, origins };
  }

  /** Leaves out the changes of higher layers. */
  #changesOf({ changes }: RefusingGroup): RefusingGroup['changes'] {
    return changes.filter(({ layer }) => storedLayers.indexOf(layer as StoredLayer) <= this.#init.place.names.length);
  }

  /** Resolves with a function that returns the values that processes keep for a path. */
  async #readKept(): Promise<(path: readonly string[]) => readonly KeptValue[]> {
    const readings = await Array.fromAsync(this.#groups, async (group) => {
      const { report, process } = group;
      const version = report.versions.find((one) => one.version === process.version);
      const { settings } = await this.#read(withLocal(process.layers, group.settings), version, []);
      return { ...group, settings, changes: this.#changesOf(group) };
    });
    return (path) =>
      counted(
        readings.flatMap(({ settings, changes, size, whyUnknown }): KeptValue[] => {
          const own = changes.filter((change) => areRelated(change.path, path));
          if (own.length === 0) return [];
          const { value, hidden, origins } = whyUnknown === null ? this.#valueIn(settings, path) : unreported;
          const state = own.some(({ isRefused }) => isRefused) ? 'refused' : 'waiting';
          const isRemoval = own.every(({ isOld }) => isOld);
          return [{ value, hidden, state, isRemoval, processes: size, layer: origins[0]?.layer ?? null, whyUnknown }];
        }),
      );
  }

  #blockers(): readonly SettingBlocker[] {
    const all = this.#groups.flatMap(({ report, process, size, names: [environment = '', service = '', instance = null] }) => {
      // A process of 0.9.0 takes later changes.
      if (process.kept === undefined) return [];
      // Each transaction that waits repeats the issues.
      const issues = new Map(process.refusals.flatMap((one) => one.issues).map((issue) => [JSON.stringify(issue), issue]));
      return [...issues.values()].map((issue) => ({
        ...issue,
        environment,
        service,
        instance,
        processes: size,
        total: report.processes.length,
      }));
    });
    return counted(all);
  }

  #trialAt(path: readonly string[]): { readonly trial?: TrialInfo } {
    const { place, kvs, reveal } = this.#init;
    const names = place.names.slice(0, 2);
    const record = names.length < 2 ? undefined : trialIn(this.#stored, names);
    if (!record?.edits.some((edit) => areRelated(namesOf(edit.path), path))) return {};
    // A path can have become secret since the trial began.
    const edits = record.edits.map((edit) => ({
      ...edit,
      isSecret: edit.isSecret || (edit.text !== undefined && this.#secrets.inKey(settingKeyOf(names, edit), edit.text)),
    }));
    return { trial: new TrialFleet(names, edits, kvs).describe({ ...record, edits }, reveal) };
  }

  #fieldAt(path: readonly string[]): SettingField | undefined {
    const schema = this.#version?.schema;
    const field = schema && fieldAt(schema, path, (choice) => this.#secrets.inValue(this.#init.place.names, path, choice));
    return field ? { path: textOf(path), ...field } : undefined;
  }

  #readOwn(): Promise<SchemaReading> {
    const { place, problems } = this.#init;
    return this.#read(withLocal(this.#sample?.layers ?? [], this.#layers.upTo(place.names, problems)), this.#version, problems);
  }

  /** Returns the settings of all layers, lowest first, in the readings that the schema prefers. */
  async #read(given: readonly (Setting & Shown)[], version: ReportedVersion | undefined, problems: Problem[]): Promise<SchemaReading> {
    if (!version?.schema) return { settings: given, issues: [] };
    const reading = await readBySchema(this.#init.runtime, version.schema, given);
    if (typeof reading === 'string') {
      problems.push(unusable(version, reading));
      return { settings: given, issues: [] };
    }
    const unknown = { layer: 'schema', key: undefined, revision: undefined, by: undefined } as const;
    const defaults = defaultsFor(version.schema, merged(reading.settings), []).map(
      (one): Shown => ({ ...unknown, ...one, ...(one.value === undefined && { value: unknownValue, hidden: 'not-reported' }) }),
    );
    const issues = (reading.issues ?? []).map(({ path, message, hint }) => ({ path: textOf(path), reason: message || (hint ?? '') }));
    return { settings: [...defaults, ...reading.settings], issues };
  }

  #originOf(setting: Shown, path: readonly string[], value: unknown): SettingOrigin {
    const { place, reveal } = this.#init;
    const { layer, key, revision } = setting;
    const names = (revision === undefined ? undefined : locate(key ?? '')?.place.names) ?? place.names;
    const isSecret = this.#secrets.inValue(names, path, value);
    const hidden = setting.hidden ?? (isSecret && !reveal ? 'secret' : null);
    const { by = null, at = null, reason = null } = authorshipOf(this.#stored, setting);
    const made = { key: key ?? null, revision: revision?.toString() ?? null, by, at, reason };
    const isUnusedBy = ({ stored, names: own }: RefusingGroup): boolean =>
      revision !== undefined && names.every((name, at) => name === own[at]) && stored.get(key ?? '')?.revision !== revision;
    const refusedBy = this.#groups.filter(isUnusedBy).reduce((sum, { size }) => sum + size, 0);
    return { layer, value: hidden === null ? plain(value) : null, hidden, ...made, refusedBy };
  }

  #assertSpelling(whole: unknown, path: readonly string[]): void {
    const schema = this.#version?.schema;
    const at = path.findIndex((_, count) => valueAt(whole, path.slice(0, count + 1)) === undefined);
    const name = path[at] ?? '';
    const found = schema
      ? unknownName([schema], path)
      : { name, meant: nearest(name, Object.keys(Object(valueAt(whole, path.slice(0, at))))) };
    if (found?.meant !== undefined)
      throw unknownNameError(`the settings have no name ${JSON.stringify(found.name)}: did you mean ${JSON.stringify(found.meant)}?`, {
        suggestion: found.meant,
      });
  }
}

/** Joins the entries that differ only in their numbers of processes. */
function counted<T extends { readonly processes: number }>(entries: readonly T[]): readonly T[] {
  const alike = Map.groupBy(entries, (one) => JSON.stringify({ ...one, processes: 0 }));
  return [...alike.values()].map((all) => ({ ...(all[0] as T), processes: all.reduce((sum, one) => sum + one.processes, 0) }));
}

function plain(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value ?? null, (_, part) => (part === unknownValue ? null : part)));
}
