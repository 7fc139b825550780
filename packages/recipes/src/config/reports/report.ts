import type { KeyValue } from '@conclave/sdk';
import { type ProcessInfo, processIn, timeIn } from '../../core/identity.ts';
import { type Problem, parseRecord } from '../../core/listings/listing.ts';
import { type LayerAddress, namesIn, namesOf, prefixBelow, root } from '../storage/layout.ts';
import { Secrets } from '../storage/secrets.ts';
import type { JsonSchema } from '../validation/json-schema.ts';
import { type ConfigLayer, depthMax, isPlain, isTooDeep } from '../values/setting.ts';

/** Value of a layer outside of the store, as a process reports it. */
export interface LocalValue {
  readonly layer: ConfigLayer;
  /** Path of the file, or name of the variable. */
  readonly key?: string | undefined;
  readonly path: string;
  readonly value?: unknown;
  /** Reason why the value is left out. */
  readonly hidden?: 'secret' | 'not-reported' | undefined;
}

/** Reason why a setting is not in use. */
export interface SettingIssue {
  /** Empty if the issue concerns all settings together. */
  readonly path: string;
  readonly reason: string;
}

/** Transaction that waits, because a process refuses the store. */
export interface Refusal {
  readonly revision: string;
  /** Invalid settings, which may be those of another transaction. */
  readonly issues: readonly SettingIssue[];
}

/** Settings that a process keeps while it refuses the store. */
interface KeptSettings {
  /** Revision at which the store had them; 0 if they come from the cache or a lazy start. */
  readonly revision: string;
  /** Digest that the copy has once it holds these settings. */
  readonly digest: string;
  /** Program whose last good copy it uses; null if there is none for a new process. */
  readonly program: string | null;
}

/** Content of the key `process/<environment>/<service>/stopped-<program>/layers`, on a lease. Readers of reports skip that ending. */
export interface FailedStart extends Pick<ProcessRecord, 'instance' | 'revision' | 'keys' | 'issues'> {
  /** Environment and service. */
  readonly names: readonly string[];
  readonly process: ProcessInfo | null;
}

/** Answer of a process to a trial in which it takes part. */
export interface TrialAnswer {
  readonly id: string;
  /** Latest round after which it had the value, and `verify` has passed. */
  readonly round: number;
  /** Reason why it has dropped the value, to follow the name of the process. */
  readonly failure: string | null;
}

/** Content of the key `schema/<environment>/<service>/<version>`, which a process writes at its start and which outlasts it. */
export interface VersionRecord {
  readonly schema: JsonSchema | null;
  readonly layers: readonly LocalValue[];
  /** Set if it was reported by default. It then has no values, and may be that of a script, so it binds only while a process has it. */
  readonly isBare?: boolean | undefined;
}

/** Content of the key `process/<environment>/<service>/<id>`, on a lease. The key `…/layers` has its list of {@link LocalValue}. */
export interface ProcessRecord {
  readonly instance: string | null;
  /** Digest of the schema. */
  readonly version: string;
  readonly since: string | null;
  /** Revision up to which the process has accepted or refused all changes. */
  readonly revision: string;
  /** Number of keys in its layers at that revision. Shows whether it has seen a deletion. */
  readonly keys: number;
  /** Newest first. */
  readonly refusals: readonly Refusal[];
  /** Set while it refuses the store. Missing up to 0.9.0, whose processes take later changes. */
  readonly kept: KeptSettings | undefined;
  readonly issues: readonly SettingIssue[];
  /** False without `report: true`. */
  readonly hasTrials: boolean;
  readonly trial: TrialAnswer | undefined;
  /** Set in the last report of a process, so that a trial can tell its end from a crash. */
  readonly isClosing: boolean;
}

export interface ReportedVersion extends VersionRecord {
  readonly version: string;
  readonly key: string;
  /** Process that has written the key. */
  readonly process: ProcessInfo | null;
}

export interface ReportedProcess extends ProcessRecord {
  readonly id: string;
  readonly createdAt: bigint;
  readonly process: ProcessInfo | null;
  readonly layers: readonly LocalValue[];
}

/** Reports of one service in one environment. Both lists begin with the one that has started last. */
export interface ServiceReport {
  readonly names: readonly [environment: string, service: string];
  readonly versions: ReportedVersion[];
  readonly processes: ReportedProcess[];
}

export const layersSuffix = '/layers';

const failedStartKey = new RegExp(`^${root}process/([^/]+)/([^/]+)/stopped-\\w+${layersSuffix}$`);
const localLayers: readonly unknown[] = ['defaults', 'file', 'secret-file', 'env'];
/** Records that are parsed already, with their problems. A feed passes the same objects again. */
const parsed = new WeakMap<KeyValue, { readonly record: unknown; readonly problems: readonly Problem[] }>();

/** Returns the prefixes of the reports of the services that read a layer. */
export function reportPrefixes({ names }: LayerAddress): readonly string[] {
  return ['schema', 'process'].map((kind) => prefixBelow(kind, names.slice(0, 2)));
}

/** Returns the reports among some keys, in the order of their services' keys. Their messages lose the secrets among the keys. */
export function reportsIn(kvs: readonly KeyValue[], problems: Problem[]): readonly ServiceReport[] {
  const own = kvs.filter(({ key }) => key.startsWith(`${root}schema/`) || key.startsWith(`${root}process/`));
  const byKey = new Map(own.map((kv) => [kv.key, kv]));
  const startOf = ({ key, createRevision, modRevision }: KeyValue): bigint =>
    key.startsWith(`${root}schema/`) ? modRevision : createRevision;
  const reports = new Map<string, ServiceReport>();
  let secrets: Secrets | undefined;
  for (const kv of own.toSorted((one, other) => Number(startOf(other) - startOf(one)))) {
    const { key } = kv;
    const [kind, environment = '', service = '', id, ...rest] = key.slice(root.length).split('/');
    if (kind === 'process' && `/${rest.join('/')}` === layersSuffix) continue;
    const names = namesIn([environment, service]) as ServiceReport['names'] | undefined;
    if (names === undefined || !id || rest.length > 0) {
      problems.push({ code: 'invalid-value', key, message: 'the key is no report of a service: delete it' });
      continue;
    }
    const report = reports.getOrInsert(`${environment}/${service}`, { names, versions: [], processes: [] });
    if (kind === 'schema') {
      const version = parseOnce(kv, problems, toVersion);
      if (version !== undefined) report.versions.push({ ...version, version: id, key });
      continue;
    }
    const process = parseOnce(kv, problems, toProcess);
    const layers = byKey.get(key + layersSuffix);
    if (process === undefined) continue;
    // The path may have become secret since the report was written.
    const shown = (message: string): string => {
      secrets ??= new Secrets(kvs);
      return secrets.withoutQuotes(names, message);
    };
    report.processes.push({
      ...withMessages(process, shown),
      id,
      createdAt: kv.createRevision,
      layers: (layers && parseOnce(layers, problems, toLayers)) ?? [],
    });
  }
  return [...reports].sort(([one], [other]) => (one < other ? -1 : 1)).map(([, report]) => report);
}

export function failedStartKeyOf(names: readonly string[], program: string): string {
  return `${prefixBelow('process', names.slice(0, 2))}stopped-${program}${layersSuffix}`;
}

/** Returns the failed starts among some keys. */
export function failedStartsIn(kvs: readonly KeyValue[]): readonly FailedStart[] {
  let secrets: Secrets | undefined;
  return kvs.flatMap((kv) => {
    const [, environment = '', service = ''] = failedStartKey.exec(kv.key) ?? [];
    const names = namesIn([environment, service]);
    const record = names && parseOnce(kv, [], toProcess);
    if (names === undefined || record === undefined) return [];
    const known = secrets ?? new Secrets(kvs);
    secrets = known;
    return [{ ...withMessages(record, (message) => known.withoutQuotes(names, message)), names }];
  });
}

function withMessages<T extends ProcessRecord>(record: T, shown: (message: string) => string): T {
  const { issues, refusals, trial } = record;
  const inIssues = (all: readonly SettingIssue[]): SettingIssue[] => all.map(({ path, reason }) => ({ path, reason: shown(reason) }));
  return {
    ...record,
    issues: inIssues(issues),
    refusals: refusals.map((one) => ({ ...one, issues: inIssues(one.issues) })),
    trial: trial?.failure ? { ...trial, failure: shown(trial.failure) } : trial,
  };
}

function parseOnce<T>(kv: KeyValue, problems: Problem[], read: (json: unknown) => T): T | undefined {
  const known = parsed.getOrInsertComputed(kv, () => {
    const own: Problem[] = [];
    const record = parseRecord(kv, own, (json) => {
      if (isTooDeep(json)) throw new TypeError('the report is nested too deeply');
      return read(json);
    });
    return { record, problems: own };
  });
  problems.push(...known.problems);
  return known.record as T | undefined;
}

function toVersion(json: unknown): Omit<ReportedVersion, 'version' | 'key'> {
  const { schema, layers, isBare } = Object(json);
  if (schema !== null && !isPlain(schema)) throw new TypeError('the report of a version needs a schema, as an object or null');
  return { schema, layers: toLayers(layers), isBare: isBare === true, process: processIn(json) };
}

function toProcess(json: unknown): Omit<ReportedProcess, 'id' | 'createdAt' | 'layers'> {
  const { instance, version, since, revision, keys, refusals, kept, issues, hasTrials, trial, isClosing } = Object(json);
  if (typeof version !== 'string' || !Number.isSafeInteger(keys)) throw new TypeError('the report of a process needs version and keys');
  return {
    process: processIn(json),
    instance: typeof instance === 'string' ? instance : null,
    version,
    since: timeIn(since),
    revision: toDigits(revision),
    keys,
    refusals: listOf(refusals)
      .filter((one) => one['isOpen'] === true)
      .map((one) => ({ revision: toDigits(one['revision']), issues: toIssues(one['issues']) })),
    kept:
      kept === undefined
        ? undefined
        : {
            revision: toDigits(kept.revision),
            digest: String(kept.digest),
            program: typeof kept.program === 'string' ? kept.program : null,
          },
    issues: toIssues(issues),
    hasTrials: hasTrials === true,
    trial: toAnswer(trial),
    isClosing: isClosing === true,
  };
}

function toAnswer(json: unknown): TrialAnswer | undefined {
  const { id, round, failure } = Object(json);
  if (typeof id !== 'string' || !Number.isSafeInteger(round)) return undefined;
  return { id, round, failure: typeof failure === 'string' ? failure : null };
}

function toLayers(json: unknown): readonly LocalValue[] {
  return listOf(json).map(({ layer, key, path, value, hidden }) => {
    if (!localLayers.includes(layer) || typeof path !== 'string' || path.split('.').includes('') || namesOf(path).length > depthMax)
      throw new TypeError('a reported value needs a layer and a path');
    const shown = value === undefined ? ({ hidden: hidden === 'secret' ? hidden : 'not-reported' } as const) : { value };
    return { layer: layer as ConfigLayer, key: typeof key === 'string' ? key : undefined, path, ...shown };
  });
}

function toIssues(json: unknown): readonly SettingIssue[] {
  return listOf(json).map(({ path, reason }) => {
    if (typeof path !== 'string' || typeof reason !== 'string') throw new TypeError('a reported issue needs a path and a reason');
    return { path, reason };
  });
}

function toDigits(json: unknown): string {
  if (typeof json !== 'string' || !/^\d{1,18}$/.test(json)) throw new TypeError('a reported revision must be digits in quotes');
  return json;
}

function listOf(json: unknown): readonly Record<string, unknown>[] {
  if (!Array.isArray(json) || !json.every(isPlain)) throw new TypeError('the report lacks a list of objects');
  return json;
}
