import { isConclaveError, type KeyValue, prefix } from '@conclave/sdk';
import { Layout, locate, pathIn, placeOf, prefixBelow } from '../storage/layout.ts';
import { type JsonSchema, jsonSchemaOf } from '../validation/json-schema.ts';
import { readBySchema } from '../validation/json-schema-validator.ts';
import type { RefusedChange, WasAccepted } from '../validation/recovery.ts';
import { areRelated } from '../values/setting.ts';
import { type ReportedProcess, reportPrefixes, reportsIn } from './report.ts';
import type { ReporterInit } from './reporter.ts';

type Service = Pick<ReporterInit, 'client' | 'names' | 'schema' | 'jsonSchema'>;

/** Returns a function that tells from the reports of a service how it decided on a transaction. Reads them once, when first asked. */
export function earlierDecisions(service: Service): WasAccepted {
  const { client, names } = service;
  const read = (start: string): Promise<readonly KeyValue[] | undefined> =>
    client.list(prefix(start)).then(
      ({ kvs }) => kvs,
      // Reports are optional, and so is the permission to read them.
      (error: unknown) => (isConclaveError(error, 'permission-denied') || isConclaveError(error, 'compacted') ? [] : undefined),
    );
  let reading: Promise<(readonly KeyValue[] | undefined)[]> | undefined;
  return async (change) => {
    reading ??= Promise.all([...reportPrefixes(placeOf(names)), prefixBelow('instance', names.slice(0, 2))].map(read));
    const [versions, reports, instances = []] = await reading;
    const { revision, stored, issues } = change;
    const isForInstance = [...stored.values()].some((one) => one.revision === revision && locate(one.key)?.place.layer === 'instance');
    const processes = (reportsIn(reports ?? [], [])[0]?.processes ?? []).filter(
      (one) => BigInt(one.revision) >= revision && (!isForInstance || one.instance === names[2]),
    );
    if (processes.some((one) => one.createdAt < revision && one.refusals.some((refusal) => refusal.revision === `${revision}`)))
      return false;
    // As after a failed read of the history, the valid settings stay in use, and the issue of the invalid one says so.
    if (versions === undefined || reports === undefined) return true;
    const hasAccepted = (one: ReportedProcess): boolean =>
      !one.refusals.some(({ isOpen }) => isOpen) &&
      !overriddenBy(one, isForInstance ? [] : instances).some((path) => issues.some((issue) => areRelated(issue.path, pathIn(path))));
    return processes.some(hasAccepted) || (await wasLooser(service, versions, change)) || undefined;
  };
}

/** Returns the paths at which a process has values of its own, which would hide an invalid one. */
function overriddenBy({ layers, instance }: ReportedProcess, instances: readonly KeyValue[]): readonly string[] {
  const local = layers.filter(({ layer }) => layer === 'env' || layer === 'secret-file').map(({ path }) => path);
  const stored = instances.flatMap(({ key }) => locate(key) ?? []).filter(({ place }) => place.names[2] === instance);
  return [...local, ...stored.map(({ rest }) => rest)];
}

/**
 * Returns whether the JSON Schema that was the newest at the time of a transaction allows what the present one refuses. The old one
 * alone proves nothing, because JSON Schema cannot express every rule.
 */
async function wasLooser(service: Service, versions: readonly KeyValue[], { revision, stored, issues }: RefusedChange): Promise<boolean> {
  const { client, names, schema, jsonSchema = jsonSchemaOf(schema) } = service;
  // A version writes its key at each start. A transaction before the first start belongs to the first version.
  const startOf = ({ createRevision, modRevision }: KeyValue): bigint => (modRevision < revision ? modRevision : createRevision);
  const sorted = versions.toSorted((one, other) => Number(startOf(one) - startOf(other)));
  const version = sorted.findLast((one) => startOf(one) < revision) ?? sorted[0];
  const earlier = version && reportsIn([version], [])[0]?.versions[0]?.schema;
  if (!earlier || !jsonSchema) return false;
  const settings = new Layout(names).settingsOf(stored);
  const refuses = async (candidate: JsonSchema): Promise<boolean | undefined> => {
    const reading = await readBySchema(client.runtime, candidate, settings);
    if (typeof reading === 'string') return undefined;
    return (reading.issues ?? []).some(({ path }) => issues.some((issue) => areRelated(issue.path, path)));
  };
  return (await refuses(jsonSchema as JsonSchema)) === true && (await refuses(earlier)) === false;
}
