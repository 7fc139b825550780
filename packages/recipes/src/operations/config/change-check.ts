import type { KeyValue, Namespace } from '@conclave/sdk';
import {
  type LocalValue,
  type ReportedProcess,
  type ReportedVersion,
  reportsIn,
  type ServiceReport,
  type SettingIssue,
} from '../../config/reports/report.ts';
import { type LayerAddress, namesOf, prefixBelow, type Stored, textOf, withChanges } from '../../config/storage/layout.ts';
import { declares, type JsonSchema, unknownName } from '../../config/validation/json-schema.ts';
import { areRelated, partsOf, type Setting, winningSetting } from '../../config/values/setting.ts';
import type { Change, ChangeEdit } from '../../core/journal/history.ts';
import type { Writes } from '../../core/key-store.ts';
import type { Listing, Problem } from '../../core/listings/listing.ts';
import { readBySchema, unknownValue } from './json-schema-validator.ts';
import { StoredLayers } from './stored-layers.ts';

/** Version of a service that a change affects. */
export interface CheckedService {
  readonly environment: string;
  readonly service: string;
  /** Digest of its schema; null if it has reported none. */
  readonly version: string | null;
  readonly result: 'valid' | 'invalid' | 'unchecked';
  /** Issues that the change causes, or the reason why it was not checked. */
  readonly issues: readonly SettingIssue[];
}

/** Result of checking a change against the JSON Schemas that the services have reported. */
export interface SettingsCheck extends Listing {
  /** False if a schema refuses the change, if its path looks misspelt, or if its value would delete a secret below that path. */
  readonly isValid: boolean;
  /** True if the change was checked against every known service that it affects, and a schema has its path. */
  readonly isChecked: boolean;
  /** Reason why `isChecked` is false; otherwise null. */
  readonly whyUnchecked: string | null;
  /** Issues of all services. */
  readonly issues: readonly SettingIssue[];
  readonly services: readonly CheckedService[];
  /** Keys that would change, with their old and new values. Secrets are hidden. */
  readonly edits: readonly ChangeEdit[];
  /** Paths that the layer would no longer set. */
  readonly deleted: readonly string[];
  /** Trial that the value has failed within the last week, if the user may read the journal. For a secret, that of any value of its path. */
  readonly failedTrial?: Change;
}

export type CheckResult = Omit<SettingsCheck, keyof Listing | 'edits' | 'deleted'>;

export interface Proposal {
  readonly runtime: Namespace['runtime'];
  readonly place: LayerAddress;
  /** Content of the layers around the place. */
  readonly stored: Stored;
  readonly writes: Writes;
  /** Keys of the reports. */
  readonly reports: readonly KeyValue[];
  /** Set for values that have no other readings. */
  readonly isExact: boolean;
  /** Set to accept paths that no schema has. */
  readonly allowsNew: boolean;
  /** Set to assume that only the known services read a shared layer, so that a path which they all lack is an error. */
  readonly hasNoOtherReaders?: boolean;
  /** Set for the values of a file, whose null cannot be read as the text "null". */
  readonly hasExactNulls?: boolean;
  /** Called for each path that `allowsNew` has accepted, with a similar name that a schema has. */
  onNewPath?(path: string, meant: string | undefined): void;
}

/** Settings that one or more processes have, apart from the layers that all of their service share. */
interface Variant {
  /** Names of their highest layer with keys. */
  readonly names: readonly string[];
  readonly layers: readonly LocalValue[];
}

/** Content of the store without and with a change. */
interface Comparison extends Proposal {
  readonly before: StoredLayers;
  readonly after: StoredLayers;
}

/** Checks a change against each running version of the services that it affects, or against the latest one if none runs. */
export async function checkChange(proposal: Proposal, problems: Problem[]): Promise<CheckResult> {
  const { place, stored, writes, allowsNew, hasExactNulls = false } = proposal;
  const changes = [...writes].map(([key, value]) => {
    const isExact = proposal.isExact || (hasExactNulls && value === 'null');
    return [key, value === undefined ? undefined : { key, value, revision: undefined, isExact }] as const;
  });
  const after = new StoredLayers(withChanges(stored, new Map(changes)));
  const comparison = { ...proposal, before: new StoredLayers(stored), after };
  const reports = new Map(reportsIn(proposal.reports, problems).map((report) => [JSON.stringify(report.names), report]));
  for (const { names } of [place, ...after.places].filter((one) => one.names.length >= 2)) {
    const own = names.slice(0, 2) as [string, string];
    reports.getOrInsert(JSON.stringify(own), { names: own, versions: [], processes: [] });
  }
  const denied = problems.filter(({ code }) => code === 'permission-denied').map(({ key }) => key);
  const denial = denied.length === 0 ? undefined : `the user lacks read permission for ${denied.join(', ')}`;
  const services: CheckedService[] = [];
  const schemas: JsonSchema[] = [];
  /** Schemas that were reported by default and that no process has. They may be those of scripts, so they refuse nothing. */
  const idle: JsonSchema[] = [];
  for (const report of reports.values()) {
    const { names, versions, processes } = report;
    for (const [version, variants] of variantsOf(report, comparison)) {
      const add = (result: CheckedService['result'], issues: readonly SettingIssue[]): void =>
        void services.push({ environment: names[0], service: names[1], version, result, issues });
      const reported = versions.find((one) => one.version === version);
      if (!reported?.schema) {
        const isHidden = reported === undefined && denied.some((key) => prefixBelow('schema', names).startsWith(key));
        add('unchecked', [{ path: '', reason: (isHidden && denial) || 'the service has reported no JSON Schema' }]);
        continue;
      }
      const found = await newIssues(comparison, reported.schema, variants);
      if (typeof found === 'string') {
        add('unchecked', [{ path: '', reason: found }]);
        problems.push(unusable(reported, found));
      } else if (reported.isBare === true && processes.length === 0) {
        const objections = found.map(({ path, reason }) => `${path || 'all settings'}: ${reason}`).join('; ');
        if (found.length === 0) add('valid', []);
        else
          add('unchecked', [{ path: '', reason: `no process reports now, and the last schema would refuse the change (${objections})` }]);
        idle.push(reported.schema);
      } else {
        add(found.length === 0 ? 'valid' : 'invalid', found);
        schemas.push(reported.schema);
      }
    }
  }
  const unchecked = services.find(({ result }) => result === 'unchecked');
  const whyIncomplete =
    denial ??
    (unchecked && `${unchecked.service} in ${unchecked.environment}: ${unchecked.issues[0]?.reason}`) ??
    (services.length === 0 ? 'no service that reads the layer has reported' : undefined);
  const written = after.upTo(place.names).filter(({ key = '' }) => writes.has(key));
  const unheard = schemas.length + idle.length === 0 ? [] : unknownPaths(written, [...schemas, ...idle]);
  const lacking =
    schemas.length === 0 ? unheard : unknownPaths(written, schemas).filter(({ path }) => unheard.some((one) => one.path === path));
  if (allowsNew) for (const { path, meant } of lacking) proposal.onNewPath?.(path, meant);
  const unknown = allowsNew ? [] : lacking;
  // A path without a similar name is an error only if every service that reads the layer was checked.
  const knowsAllReaders = whyIncomplete === undefined && (place.names.length >= 2 || proposal.hasNoOtherReaders === true);
  const others = proposal.hasNoOtherReaders === true ? [] : [...reports.values()].flatMap(otherSchemasOf);
  const unowned = others.length === 0 ? unknown : unknownPaths(written, others);
  // An open schema has every name, also a misspelt one.
  const doubtful = unknown.filter(({ path, names, meant }) =>
    meant === undefined ? unowned.some((one) => one.path === path) : !others.some((schema) => declares(schema, names)),
  );
  const misspelt = doubtful.filter(({ meant }) => schemas.length > 0 && (meant !== undefined || knowsAllReaders));
  const issues = [
    ...misspelt.map(({ path, reason }) => ({ path, reason })),
    ...services.flatMap((one) => (one.result === 'invalid' ? one.issues : [])),
  ];
  const whyUnknown = doubtful.length === misspelt.length ? 'no running process has the path' : 'no reported schema has the path';
  const whyUnchecked = whyIncomplete ?? (unknown.length === misspelt.length ? null : whyUnknown);
  return { isValid: issues.length === 0, isChecked: whyUnchecked === null, whyUnchecked, issues: distinct(issues), services };
}

/** Returns all stored schemas of a service whose processes report only by default. A script or a worker may have names of its own. */
function otherSchemasOf({ versions, processes }: ServiceReport): readonly JsonSchema[] {
  const isBare = ({ version }: ReportedProcess): boolean => versions.some((one) => one.version === version && one.isBare);
  return processes.length > 0 && processes.every(isBare) ? versions.map(({ schema }) => schema).filter((schema) => schema !== null) : [];
}

export function unusable({ key }: ReportedVersion, reason: string): Problem {
  return { code: 'invalid-value', key, message: `${reason}: correct the schema of the service, or delete the key` };
}

/** Puts the layers that a process has reported around those of the store. */
export function withLocal(layers: readonly LocalValue[], stored: readonly Setting[]): readonly (Setting & Pick<LocalValue, 'hidden'>)[] {
  const local = layers.map(({ layer, key, path, value = unknownValue, hidden }) => ({
    layer,
    key,
    revision: undefined,
    by: undefined,
    path: namesOf(path),
    value,
    hidden,
  }));
  const isBelow = ({ layer }: Setting): boolean => layer === 'defaults' || layer === 'file';
  return [...local.filter(isBelow), ...stored, ...local.filter((one) => !isBelow(one))];
}

/** Returns the distinct variants of the processes that read a layer, by their version. */
function variantsOf(
  { names, versions, processes }: ServiceReport,
  { place, after }: Comparison,
): ReadonlyMap<string | null, readonly Variant[]> {
  const [, , instance] = place.names;
  const own = processes.filter((one) => (instance ?? one.instance) === one.instance);
  const latest = [versions.find(({ isBare }) => !isBare) ?? versions[0] ?? []].flat();
  // An instance that does not run is checked with the local layers of the other processes.
  const samples = own.length > 0 ? own : (processes.length > 0 ? processes : latest).map((one) => ({ ...one, instance: instance ?? null }));
  const found = new Map<string | null, Map<string, Variant>>(samples.length === 0 ? [[null, new Map()]] : []);
  for (const { version, layers, instance: name } of samples) {
    const variant = { layers, names: name !== null && (name === instance || after.has([...names, name])) ? [...names, name] : names };
    found.getOrInsert(version, new Map()).set(JSON.stringify(variant), variant);
  }
  return new Map([...found].map(([version, variants]) => [version, [...variants.values()]]));
}

/** Returns the issues that a change causes, so that an invalid setting does not block the others, or why they are not known. */
async function newIssues(
  { runtime, writes, before, after }: Comparison,
  schema: JsonSchema,
  variants: readonly Variant[],
): Promise<SettingIssue[] | string> {
  const found: SettingIssue[] = [];
  for (const { names, layers } of variants) {
    const now = await readBySchema(runtime, schema, withLocal(layers, after.upTo(names)));
    if (typeof now === 'string') return now;
    if (now.issues === undefined) continue;
    const earlier = await readBySchema(runtime, schema, withLocal(layers, before.upTo(names)));
    const known = typeof earlier === 'string' ? [] : (earlier.issues ?? []);
    for (const { path, message, hint } of now.issues) {
      const setting = winningSetting(now.settings, path);
      const isWritten = setting !== undefined && writes.has(setting.key ?? '') && setting.path.length <= path.length;
      if (isWritten || !known.some((old) => old.message === message && old.path.length === path.length && areRelated(old.path, path)))
        found.push({ path: textOf(path), reason: [message, hint].filter(Boolean).join('; ') });
    }
  }
  return distinct(found);
}

interface UnknownPath extends SettingIssue {
  /** Path up to and including its first unknown name. */
  readonly names: readonly string[];
  readonly meant: string | undefined;
}

function unknownPaths(written: readonly Setting[], schemas: readonly JsonSchema[]): readonly UnknownPath[] {
  return written
    .flatMap(({ path, value }) => partsOf(value, path))
    .flatMap(({ path }) => {
      const unknown = unknownName(schemas, path);
      if (unknown === undefined) return [];
      const { name, at, meant } = unknown;
      const advice = meant === undefined ? '' : `: did you mean ${JSON.stringify(meant)}?`;
      const reason = `the schema has no name ${JSON.stringify(name)}${advice}`;
      return [{ path: textOf(path), reason, names: path.slice(0, at + 1), meant }];
    });
}

function distinct(issues: readonly SettingIssue[]): SettingIssue[] {
  return [...new Map(issues.map((issue) => [`${issue.path} ${issue.reason}`, issue])).values()];
}
