/** Finds the stored settings that processes keep while they refuse the store, and the changes that they lack. */
import { isDeepStrictEqual } from 'node:util';
import type { KeyValue } from '@conclave/sdk';
import type { ReportedProcess, ServiceReport } from '../../config/reports/report.ts';
import { copyIn, copyKeyOf, hasDigest } from '../../config/storage/copy-record.ts';
import { authorKeyOf, copyPrefixOf, Layout, pathIn, type Stored, signedKeyOf, withChanges } from '../../config/storage/layout.ts';
import { areRelated, type ConfigLayer, merged, partsOf, type Setting, valueAt } from '../../config/values/setting.ts';
import { withLocal } from './change-check.ts';
import { unknownValue } from './json-schema-validator.ts';
import { issuesAgainst } from './progress.ts';
import { StoredLayers } from './stored-layers.ts';

/** Keys that the operations have read. */
interface Reading {
  readonly kvs: readonly KeyValue[];
  readonly stored: Stored;
  readonly layers: StoredLayers;
  /** Prefixes that the user may not read whole. */
  readonly denied: readonly string[];
}

/** Value that is not an object, and that would be different if the processes used the store. */
interface UnusedChange {
  readonly layer: ConfigLayer;
  readonly path: readonly string[];
  /** False if the store has the value, true if the copy has it. */
  readonly isOld: boolean;
  /** False if it only waits. */
  readonly isRefused: boolean;
}

/** Processes of one service that refuse the store, and use the same settings. */
export interface RefusingGroup {
  readonly report: ServiceReport;
  readonly process: ReportedProcess;
  readonly size: number;
  /** Environment and service, and the instance if it has a layer. */
  readonly names: readonly string[];
  /** Stored keys in use. Without a copy, those that have changed since have an unknown value. */
  readonly stored: Stored;
  readonly settings: readonly Setting[];
  readonly whyUnknown: string | null;
  readonly changes: readonly UnusedChange[];
}

export function refusingGroupsOf(report: ServiceReport, reading: Reading): readonly RefusingGroup[] {
  const namesOf = ({ instance }: ReportedProcess): readonly string[] =>
    instance !== null && reading.layers.has([...report.names, instance]) ? [...report.names, instance] : report.names;
  const refusing = report.processes.filter(({ refusals }) => refusals.length > 0);
  const groups = Map.groupBy(refusing, (one) =>
    JSON.stringify([namesOf(one), one.version, one.kept && [one.kept.program, one.kept.digest], one.refusals, one.layers]),
  );
  return [...groups.values()].map((all) => {
    const process = all[0] as ReportedProcess;
    const own = process.instance === null ? report.names : [...report.names, process.instance];
    const now = reading.layers.upTo(own);
    const copy = copyOf(process, own, reading);
    const stored = typeof copy === 'string' ? withUnknownValues(process, own, reading.stored) : copy;
    const settings = new StoredLayers(stored).upTo(own);
    const changes = changesOf(process, { now, before: settings }, reading.stored);
    const whyUnknown = typeof copy === 'string' ? copy : null;
    return { report, process, size: all.length, names: namesOf(process), stored, settings, whyUnknown, changes };
  });
}

/** Returns the copy that a process uses, or the reason why that is not known. */
function copyOf({ kept }: ReportedProcess, names: readonly string[], reading: Reading): Stored | string {
  if (kept === undefined) return 'release 0.9.0 and earlier keep no last good copy';
  if (kept.program === null) return 'there is no last good copy';
  const key = copyKeyOf(names, kept.program);
  const kv = reading.kvs.find((one) => one.key === key);
  if (kv === undefined && reading.denied.some((start) => key.startsWith(start))) return `the user may not read ${copyPrefixOf(names)}`;
  return (kv && hasDigest(kv, kept.digest) && copyIn(names, kv)?.stored) || 'the last good copy is not saved yet';
}

/** Takes back the changes that a process has reported. The author key of a deleted setting has the revision of the deletion. */
function withUnknownValues(process: ReportedProcess, names: readonly string[], stored: Stored): Stored {
  const { prefixes } = new Layout(names);
  // A cache has no revision, so only the listed transactions are known to differ from it.
  const reported = process.kept?.revision === '0' ? { ...process, kept: undefined } : process;
  const changed = [...stored.values()]
    .filter(({ key, revision = 0n }) => prefixes.some((start) => key.startsWith(start)) && issuesAgainst(reported, revision))
    .map(({ key }) => signedKeyOf(key) ?? key);
  return withChanges(stored, new Map(changed.map((key) => [key, { key, value: JSON.stringify(unknownValue), revision: 0n }])));
}

function changesOf(
  { layers, refusals }: ReportedProcess,
  { now, before }: Readonly<Record<'now' | 'before', readonly Setting[]>>,
  stored: Stored,
): readonly UnusedChange[] {
  const wanted = merged(withLocal(layers, now));
  const used = merged(withLocal(layers, before));
  const partsIn = (settings: readonly Setting[], others: readonly Setting[]) => {
    const revisions = new Map(others.map(({ key, revision }) => [key, revision]));
    return settings
      .filter(({ key, revision }) => revisions.get(key) !== revision)
      .flatMap(({ key = '', layer, path, value }) => {
        const { revision = 0n } = stored.get(key) ?? stored.get(authorKeyOf(key)) ?? {};
        return partsOf(value, path).map((part) => ({ layer, path: part.path, revision: Number(revision), isOld: settings === before }));
      })
      .filter(({ path }) => !isDeepStrictEqual(valueAt(wanted, path), valueAt(used, path)));
  };
  const parts = [...partsIn(now, before), ...partsIn(before, now)];
  const invalid = refusals.flatMap(({ issues }) => issues.map(({ path }) => pathIn(path)));
  // A rule about several settings may name one that has not changed. The first change that was not used has then broken it.
  const isFirstInvalid = invalid.some((issue) => !parts.some(({ path }) => areRelated(issue, path)));
  const first = parts.reduce((least, { revision }) => Math.min(least, revision), Number(refusals.at(-1)?.revision ?? 0));
  return parts.map(({ revision, ...part }) => ({
    ...part,
    isRefused: invalid.some((issue) => areRelated(issue, part.path)) || (isFirstInvalid && revision === first),
  }));
}
