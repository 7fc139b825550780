/** Finds the processes in which an import has no effect, although none refuses it. Each function returns warnings. */
import { isConclaveError, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { waitUntil } from '@conclave/sdk/internal';
import { type ReportedProcess, reportsIn } from '../../config/reports/report.ts';
import { type LayerAddress, prefixBelow, storedLayers, subjectOf, textOf } from '../../config/storage/layout.ts';
import { winningSetting } from '../../config/values/setting.ts';
import { withLocal } from './change-check.ts';
import type { LayerContent } from './layer-content.ts';
import type { SettingsProgress } from './progress.ts';
import type { Leaf } from './spelling.ts';
import { StoredLayers } from './stored-layers.ts';
import { listed, namedMax, processNames } from './waiting-change.ts';

/** Time for reading the last reports of the processes that have ended. */
const historyMs = 5_000;

/**
 * Names the settings for which a higher layer wins. A service's own value in place of a shared one is ordinary, so it counts only if the
 * setting is `changed`.
 */
export function overridden(layer: LayerContent, { leaves, changed }: Record<'leaves' | 'changed', readonly Leaf[]>): string[] {
  const { kvs, place, stored } = layer;
  const layers = new StoredLayers(stored);
  const lower: readonly string[] = ['defaults', 'file', ...storedLayers.slice(0, place.names.length + 1)];
  const changedPaths = new Set(changed.map(({ path }) => textOf(path)));
  const found = new Map<string, ReportedProcess[]>();
  for (const { names, processes } of reportsIn(kvs, []))
    for (const process of processes.filter(({ instance }) => (place.names[2] ?? instance) === instance)) {
      const own = layers.upTo(process.instance === null ? names : [...names, process.instance]);
      const higher = withLocal(process.layers, own).filter((setting) => !lower.includes(setting.layer));
      for (const { path } of higher.length === 0 ? [] : leaves) {
        const { layer: winner, key } = winningSetting(higher, path) ?? {};
        const isOrdinary = (winner === 'environment' || winner === 'service') && !changedPaths.has(textOf(path));
        if (winner === undefined || isOrdinary) continue;
        const sentence = `${textOf(path)}: ${winner === 'env' ? `the variable ${key}` : `the layer ${winner}`} wins over the file`;
        found.getOrInsert(sentence, []).push(process);
      }
    }
  const sentences = [...found].map(([sentence, all]) => `${sentence} in ${processNames(all)}: remove that value if the file should apply`);
  return sentences.length > namedMax
    ? [...sentences.slice(0, namedMax), `a higher layer wins for ${found.size - namedMax} more`]
    : sentences;
}

/** Returns the advice for a layer that no reporting process reads. */
export async function adviceWithoutReports(client: Namespace, place: LayerAddress, options: RequestOptions): Promise<string> {
  const { deadlineMs, signal } = options;
  const [environment, service] = place.names;
  const { kvs } = await client.list(prefix(prefixBelow('process', [])), { deadlineMs, signal }).catch((error: unknown) => {
    if (!isConclaveError(error, 'permission-denied')) throw error;
    return { kvs: [] };
  });
  const running = reportsIn(kvs, []).filter(({ names, processes }) => processes.length > 0 && names[1] === (service ?? names[1]));
  const others = [...new Set(running.map(({ names }) => names[0]))];
  if (others.length === 0 || others.includes(environment ?? ''))
    return 'run the service with a role that may report and without report: false';
  return `the processes that report have the environment ${listed(others)}, so check the environment of ${subjectOf(place)}`;
}

/** Names the processes whose reports have ended during an import, unless they have closed properly. */
export async function lostProcesses(client: Namespace, before: LayerContent, progress: SettingsProgress): Promise<string[]> {
  const remaining = new Set(progress.processes.map(({ id }) => id));
  const lost = new Map(before.processes.filter(({ id, isClosing }) => !remaining.has(id) && !isClosing).map((one) => [one.id, one]));
  if (lost.size === 0) return [];
  const open = new Set(lost.keys());
  const reports = prefix(prefixBelow('process', before.place.names.slice(0, 2)));
  // Without the history, every process that has ended is named.
  await waitUntil<void>(
    client,
    { deadlineMs: historyMs },
    (resolve) => {
      const subscription = client.watch(reports, { startRevision: before.revision + 1n }).subscribe({
        next: ({ type, kv }) => {
          const [process] = type === 'put' ? (reportsIn([kv], [])[0]?.processes ?? []) : [];
          if (process?.isClosing === true) lost.delete(process.id);
          if (type === 'delete') open.delete(kv.key.slice(kv.key.lastIndexOf('/') + 1));
          if (open.size === 0) resolve();
        },
        error: () => resolve(),
        complete: resolve,
      });
      return () => subscription.unsubscribe();
    },
    () => undefined,
  );
  if (lost.size === 0) return [];
  return [
    `${processNames([...lost.values()])} stopped reporting during the import without closing: find out whether the file has ended them, or whether they hang`,
  ];
}
