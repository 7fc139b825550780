import type { KeyValue, Namespace } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { Redaction } from '../../config/reports/redaction.ts';
import { type LocalValue, type ReportedProcess, reportPrefixes, reportsIn, type SettingIssue } from '../../config/reports/report.ts';
import { authorshipOf } from '../../config/storage/authorship.ts';
import { byKey, type LayerAddress, Layout, locate, namesOf, prefixesAround, type Stored, textOf } from '../../config/storage/layout.ts';
import { Secrets, secretRoot } from '../../config/storage/secrets.ts';
import { settingKeyOf, trialIn } from '../../config/storage/trial-record.ts';
import { defaultsFor, type JsonSchema, unknownName } from '../../config/validation/json-schema.ts';
import { areRelated, type ConfigLayer, isPlain, merged, partsOf, type Setting, setsPath, valueAt } from '../../config/values/setting.ts';
import { unknownNameError } from '../../core/errors.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import type { Listing, Problem } from '../../core/listings/listing.ts';
import { unusable, withLocal } from './change-check.ts';
import { readBySchema, unknownValue } from './json-schema-validator.ts';
import { issuesAgainst } from './progress.ts';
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
  /** Number of reporting processes that refuse this value, and keep an earlier one. */
  readonly refusedBy: number;
}

export interface EffectiveSetting extends ShownValue {
  readonly path: string;
  /** Layers that set the path, beginning with the one that wins. */
  readonly origins: readonly SettingOrigin[];
}

/** Settings that result from a layer and those below it, with the layers that the service has reported. */
export interface EffectiveSettings extends Listing {
  /** Each value that is not an object, sorted by path. */
  readonly settings: readonly EffectiveSetting[];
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
export interface SettingExplanation extends EffectiveSetting, Listing {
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

export function overviewPrefixes(place: LayerAddress): readonly string[] {
  const ofService = place.names.length >= 2 ? [...prefixesAround(place), ...reportPrefixes(place)] : new Layout(place.names).prefixes;
  return [...ofService, secretRoot];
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
  /** Number of processes that refuse a stored setting, by its key. */
  readonly #refusals = new Map<string, number>();

  constructor(init: OverviewInit) {
    const { kvs, problems, place } = init;
    this.#init = init;
    this.#stored = byKey(kvs.filter(({ key }) => locate(key) !== undefined));
    this.#layers = new StoredLayers(this.#stored);
    this.#secrets = new Secrets(kvs);
    const { versions = [], processes = [] } = reportsIn(kvs, problems)[0] ?? {};
    this.#processes = processes.filter(({ instance }) => (place.names[2] ?? instance) === instance);
    this.#sample = this.#processes[0] ?? processes[0] ?? versions[0];
    this.#version = versions.find(({ version }) => version === this.#sample?.version);
    for (const process of this.#processes)
      for (const key of this.#keysRefusedBy(process)) this.#refusals.set(key, (this.#refusals.get(key) ?? 0) + 1);
  }

  async settings(): Promise<Omit<EffectiveSettings, keyof Listing>> {
    const { settings, issues } = await this.#read();
    const byPath = new Map<string, SettingOrigin[]>();
    for (const setting of settings)
      for (const { path, value } of partsOf(setting.value, setting.path))
        byPath.getOrInsert(textOf(path), []).unshift(this.#originOf(setting, path, value));
    const parts = partsOf(merged(settings), []).map(({ path }) => path);
    const paths = parts.map(textOf);
    const effective = paths.sort().map((path) => {
      const origins = byPath.get(path) ?? [];
      return { path, value: origins[0]?.value ?? null, hidden: origins[0]?.hidden ?? null, origins };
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
    const { settings } = await this.#read();
    const originsIn = (all: readonly Shown[]): SettingOrigin[] =>
      all
        .filter((one) => setsPath(one, path))
        .map((one) => this.#originOf(one, path, valueAt(merged([one]), path)))
        .reverse();
    const origins = originsIn(settings);
    const whole = merged(settings);
    if (origins.length === 0 && isStrict) this.#assertSpelling(whole, path);
    const value = valueAt(whole, path);
    // An object is made of the parts of several layers.
    const hidden = (isPlain(value) ? origins : origins.slice(0, 1)).find((one) => one.hidden !== null)?.hidden ?? null;
    const { names } = this.#init.place;
    const winnerIn = (layers: readonly LocalValue[], own: readonly string[]): SettingOrigin | null =>
      originsIn(withLocal(layers, this.#layers.upTo(own)))[0] ?? null;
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
      value: hidden === null ? plain(value) : null,
      hidden,
      origins,
      exceptions,
      ...(field && { field }),
      ...this.#trialAt(path),
    };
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

  /** Returns the settings of all layers, lowest first, in the readings that the schema prefers. */
  async #read(): Promise<{ readonly settings: readonly Shown[]; readonly issues: readonly SettingIssue[] }> {
    const { runtime, place, problems } = this.#init;
    const given = withLocal(this.#sample?.layers ?? [], this.#layers.upTo(place.names, problems));
    const version = this.#version;
    if (!version?.schema) return { settings: given, issues: [] };
    const reading = await readBySchema(runtime, version.schema, given);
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
    return {
      layer,
      value: hidden === null ? plain(value) : null,
      hidden,
      ...made,
      refusedBy: (revision === undefined ? undefined : this.#refusals.get(key ?? '')) ?? 0,
    };
  }

  /** Returns the keys that a process does not use. */
  #keysRefusedBy(process: ReportedProcess): string[] {
    return [...this.#stored.values()].filter(({ revision }) => issuesAgainst(process, revision ?? 0n) !== undefined).map(({ key }) => key);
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

function plain(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value ?? null, (_, part) => (part === unknownValue ? null : part)));
}
