import { isConclaveError, type KeyValue, type Namespace } from '@conclave/sdk';
import type { ServiceReport } from '../../config/reports/report.ts';
import { changesIn, isInStore, lacksOldValue, lastRevisionOf, refusedChangesIn, stopKeyOf } from '../../config/storage/lasting-refusals.ts';
import { byKey, locate, pathIn, prefixBelow, signedKeyOf, textOf } from '../../config/storage/layout.ts';
import { areRelated, winningSetting } from '../../config/values/setting.ts';
import { withLocal } from './change-check.ts';
import { readBySchema } from './json-schema-validator.ts';
import { StoredLayers } from './stored-layers.ts';

/** Stored change with which a new process of a service would not start. */
export interface StoppingChange {
  readonly environment: string;
  readonly service: string;
  readonly revision: string;
  /** Paths that are invalid. An empty one stands for all settings together. */
  readonly paths: readonly string[];
}

interface Invalid {
  readonly revision: string;
  readonly path: string;
  /** Set if a running process tells a new one that the change was refused. */
  readonly hasWitness?: boolean;
}

/**
 * Finds the changes that have stopped a start, and the invalid ones that a new process could use only in part. Takes these from the
 * running processes, or from the latest schema if none runs.
 */
export async function stoppingChanges(
  client: Namespace,
  kvs: readonly KeyValue[],
  {
    services,
    reports,
  }: { readonly services: readonly Record<'environment' | 'service', string>[]; readonly reports: readonly ServiceReport[] },
): Promise<readonly StoppingChange[]> {
  const stored = byKey(kvs.filter(({ key }) => locate(key) !== undefined));
  const layers = new StoredLayers(stored);
  const texts = new Map(kvs.map(({ key, value }) => [key, value]));
  const byNames = new Map(reports.map((report) => [JSON.stringify(report.names), report]));
  const found: StoppingChange[] = [];
  for (const { environment, service } of services) {
    const names = [environment, service];
    const report = byNames.get(JSON.stringify(names));
    const invalid = report === undefined ? [] : await invalidChanges(client, report, layers);
    const stopping: Invalid[] = changesIn(texts.get(stopKeyOf(names))).filter((one) => isInStore(one, stored));
    for (const revision of new Set(invalid.map((one) => one.revision))) {
      const own = invalid.filter((one) => one.revision === revision);
      // The author key of a deleted setting has the revision of the deletion.
      const keys = [...stored.values()].filter((one) => `${one.revision}` === revision).map(({ key }) => signedKeyOf(key) ?? key);
      const paths = [...new Set(keys)].flatMap((key) => {
        const { place, rest = '/' } = locate(key) ?? {};
        return place !== undefined && areRelated(place.names, names) && !rest.includes('/') ? [pathIn(rest)] : [];
      });
      const named = paths.filter((path) => own.some((one) => one.path !== '' && areRelated(pathIn(one.path), path)));
      const isPartlyValid = paths.length > Math.max(1, named.length) && (named.length > 0 || own.some(({ path }) => path === ''));
      if (!isPartlyValid) continue;
      const recorded = refusedChangesIn(kvs, names).filter((one) => lastRevisionOf(one) === BigInt(revision));
      if (recorded.length > 0 && !recorded.some(lacksOldValue)) continue;
      const isRefused = recorded.length > 0 || own.some(({ hasWitness }) => hasWitness);
      if (!isRefused || (await isCompacted(client, names, BigInt(revision) - 1n))) stopping.push(...own);
    }
    for (const revision of new Set(stopping.map((one) => one.revision))) {
      const paths = new Set(stopping.filter((one) => one.revision === revision).map(({ path }) => path));
      found.push({ environment, service, revision, paths: [...paths] });
    }
  }
  return found;
}

async function invalidChanges({ runtime }: Namespace, report: ServiceReport, layers: StoredLayers): Promise<readonly Invalid[]> {
  const { names, versions, processes } = report;
  const atomic = versions.filter(({ isAtomic }) => isAtomic);
  if (processes.length > 0)
    return processes
      .filter(({ version }) => atomic.some((one) => one.version === version))
      .flatMap(({ refusals, verdicts }) =>
        refusals.flatMap(({ revision, isOpen, issues }) =>
          isOpen ? issues.map(({ path }) => ({ revision, path, hasWitness: verdicts?.get(BigInt(revision)) === 'refused' })) : [],
        ),
      );
  const [latest] = versions;
  if (!latest?.isAtomic || latest.schema === null) return [];
  const reading = await readBySchema(runtime, latest.schema, withLocal(latest.layers, layers.upTo(names)));
  if (typeof reading === 'string') return [];
  return (reading.issues ?? []).flatMap(({ path }) => {
    const revision = path.length === 0 ? undefined : winningSetting(reading.settings, path)?.revision;
    return revision === undefined ? [] : [{ revision: `${revision}`, path: textOf(path) }];
  });
}

function isCompacted(client: Namespace, names: readonly string[], revision: bigint): Promise<boolean> {
  return client.list(prefixBelow('service', names), { revision, countOnly: true }).then(
    () => false,
    // A store that does not answer has findings of its own.
    (error: unknown) => isConclaveError(error, 'compacted'),
  );
}
