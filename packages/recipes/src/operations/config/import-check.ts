/** Checks the file of an import against the reported schemas, and says which line, process or kept secret stands in its way. */
import { ConclaveError, type Namespace } from '@conclave/sdk';
import { reportsIn, type SettingIssue } from '../../config/reports/report.ts';
import { pathIn, prefixBelow, textOf } from '../../config/storage/layout.ts';
import { areRelated, valueAt } from '../../config/values/setting.ts';
import type { Writes } from '../../core/key-store.ts';
import { type CheckedService, checkChange } from './change-check.ts';
import { droppedByAll } from './import-verdict.ts';
import { placesIn, type SettingsFile } from './imported-file.ts';
import type { LayerContent } from './layer-content.ts';
import { type Leaf, leavesIn, storedText } from './spelling.ts';
import { listed, namedMax, processNames } from './waiting-change.ts';

interface FileChange {
  readonly file: SettingsFile;
  /** Content of the file, from `LayerContent.spell`. */
  readonly wanted: unknown;
  readonly writes: Writes;
  readonly keptSecrets: readonly Leaf[];
  /** Set to check the unchanged settings of the file too. */
  readonly isWhole: boolean;
  readonly force: boolean;
  readonly allowNew: boolean;
}

/** @throws ConclaveError `invalid-value` */
export async function checkImport(
  { runtime }: Namespace,
  layer: LayerContent,
  change: FileChange,
): Promise<{ readonly warnings: readonly string[]; readonly newPaths: ReadonlySet<string> }> {
  const { place, stored, kvs, problems } = layer;
  const { file, wanted, isWhole, force, allowNew } = change;
  const start = prefixBelow(place.layer, place.names);
  const unchanged = isWhole ? leavesIn(wanted).filter(({ path }) => !change.writes.has(start + textOf(path))) : [];
  const writes = new Map([...change.writes, ...unchanged.map(({ path, value }) => [start + textOf(path), storedText(value)] as const)]);
  const warnings: string[] = [];
  const newPaths = new Set<string>();
  if (writes.size === 0) return { warnings, newPaths };
  const onNewPath = (path: string, meant: string | undefined): void => {
    newPaths.add(path);
    if (meant !== undefined) warnings.push(`${path} is not in the reported schema: did you mean ${JSON.stringify(meant)}?`);
  };
  const names = { allowsNew: allowNew, hasNoOtherReaders: isWhole, onNewPath };
  const check = await checkChange(
    { runtime, place, stored, writes, reports: kvs, isExact: false, hasExactNulls: true, ...names },
    problems,
  );
  const issues = check.isValid && !allowNew ? droppedByAll(layer, unchanged) : check.issues;
  if (issues.length === 0 && check.whyUnchecked !== null) warnings.push(`the values were not checked: ${check.whyUnchecked}`);
  if (issues.length === 0) return { warnings, newPaths };

  const placeOf = await placesIn(file);
  const sentences = issues.slice(0, namedMax).map(({ path, reason }) => `${placeOf(pathIn(path))}: ${path || 'all settings'}: ${reason}`);
  const faults = sentences.join('; ') + (issues.length > namedMax ? `; and ${issues.length - namedMax} more` : '');
  if (force) return { warnings: [...warnings, `the check has failed: ${faults}`], newPaths };
  const objecting = check.services.filter(({ result }) => result === 'invalid');
  const forNames = objecting.length > 0 || isWhole ? '' : 'pass the option allowNew if the next deploy adds the names, ';
  const message = [
    `nothing was written: ${faults} (correct the file, ${forNames}or pass the option force)`,
    ...blamedSecrets(change, issues),
    ...blamedProcesses(layer, objecting),
  ].join('. ');
  const listed = issues.map(({ path, reason }) => ({ path: path === '' ? [] : pathIn(path), message: reason }));
  const details = { key: start, issues: listed, options: forNames === '' ? ['force'] : ['allowNew', 'force'] };
  throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details });
}

/** Names the kept secrets that are the remains of an object which the file has removed. */
function blamedSecrets({ wanted, keptSecrets }: FileChange, issues: readonly SettingIssue[]): readonly string[] {
  const blamed = keptSecrets.filter(({ path }) => {
    const removed = path.slice(0, path.findIndex((_, at) => valueAt(wanted, path.slice(0, at + 1)) === undefined) + 1);
    return issues.some((issue) => areRelated(pathIn(issue.path), removed));
  });
  const paths = listed(blamed.map(({ path }) => textOf(path)));
  return paths === '' ? [] : [`Pruning keeps ${paths} as secret, which leaves a part of what the file removes: first unset all of that`];
}

function blamedProcesses({ kvs }: LayerContent, objecting: readonly CheckedService[]): readonly string[] {
  const processes = reportsIn(kvs, []).flatMap(({ names: [environment, service], processes: all }) =>
    all.filter(({ version }) =>
      objecting.some((one) => one.environment === environment && one.service === service && one.version === version),
    ),
  );
  return processes.length === 0 ? [] : [`The schema is that of ${processNames(processes)}`];
}
