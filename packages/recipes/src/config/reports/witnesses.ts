import { isConclaveError, type KeyValue, type Namespace, prefix } from '@conclave/sdk';
import { isInStore, lastRevisionOf, type RefusedChange, refusedChangesIn, withoutRefused } from '../storage/lasting-refusals.ts';
import { isAuthorKey, isSameWrite, Layout, lastWriteOf, locate, pathIn, prefixBelow, type Stored } from '../storage/layout.ts';
import type { OpenRefusal, Witnesses } from '../storage/verdicts.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';
import { areRelated } from '../values/setting.ts';
import { type ReportedProcess, refusalsMax, reportsIn } from './report.ts';

/**
 * Reads how the processes of a service have decided. Resolves with undefined if the store does not answer.
 *
 * @param stored - present content of the layers
 */
export async function readWitnesses(
  client: Namespace,
  names: readonly string[],
  stored: Stored,
  active: ActiveSettings<unknown>,
): Promise<Witnesses | undefined> {
  const read = (kind: string): Promise<readonly KeyValue[] | undefined> =>
    client.list(prefix(prefixBelow(kind, names.slice(0, 2)))).then(
      ({ kvs }) => kvs,
      // Reports are optional, and so is the permission to read them.
      (error: unknown) => (isConclaveError(error, 'permission-denied') || isConclaveError(error, 'compacted') ? [] : undefined),
    );
  const [reports, instances = []] = await Promise.all([read('process'), read('instance')]);
  if (reports === undefined) return undefined;
  const all = reportsIn(reports, [])[0]?.processes ?? [];
  const { prefixes } = new Layout(names);
  const inLayers = refusedChangesIn(reports, names).filter(({ key }) => prefixes.some((start) => key.startsWith(start)));
  const recorded = await withoutAccepted(inLayers, stored, active);
  const lasting = recorded.map(({ revision }) => BigInt(revision));
  return {
    refused: [...lasting, ...all.flatMap((one) => refusedBy(one))],
    lasting,
    used: withoutRefused(stored, recorded),
    open: openRefusals(recorded, stored, all),
    verdictOn({ revision, changes, issues }) {
      // Other schemas may have accepted it. This one does not, and could otherwise not start.
      if (lasting.includes(revision)) return 'refused';
      const isForInstance = [...changes.keys()].some((key) => locate(key)?.place.layer === 'instance');
      const isReplaced = ![...changes].some(([key, one]) => !isAuthorKey(key) && isSameWrite(one, stored.get(key)));
      const processes = all.filter((one) => BigInt(one.revision) >= revision && (!isForInstance || one.instance === names[2]));
      const users = processes.filter(
        (one) =>
          !mayIgnore(one, revision, isReplaced) &&
          !overriddenBy(one, isForInstance ? [] : instances).some((path) => issues.some((issue) => areRelated(issue.path, pathIn(path)))),
      );
      if (users.some((one) => ranAt(one, revision)) || processes.some((one) => one.verdicts.get(revision) === 'accepted'))
        return 'accepted';
      if (processes.some((one) => refusedBy(one).includes(revision))) return 'refused';
      return users.some(({ refusals }) => !refusals.some(({ isOpen }) => isOpen)) ? 'used' : undefined;
    },
  };
}

function openRefusals(recorded: readonly RefusedChange[], stored: Stored, processes: readonly ReportedProcess[]): readonly OpenRefusal[] {
  const lastWrite = lastWriteOf(stored.values());
  const upToDate = processes.filter(({ revision }) => BigInt(revision) >= lastWrite);
  const isIgnoredByAll = (change: RefusedChange): boolean =>
    upToDate.every(({ refusals }) => refusals.some(({ revision, isOpen }) => isOpen && BigInt(revision) === lastRevisionOf(change)));
  const open = recorded.filter((one) => isInStore(one, stored));
  return [...new Set(open.map(({ revision }) => revision))].map((revision) => {
    const own = open.filter((one) => one.revision === revision);
    const changes = new Map(own.map(({ key }) => [key, stored.get(key)]));
    return { revision: BigInt(revision), changes, isConfirmed: upToDate.length > 0 && own.every(isIgnoredByAll) };
  });
}

/** Leaves out the changes that another schema has found valid, unless they cause an issue with this one. */
async function withoutAccepted(
  changes: readonly RefusedChange[],
  stored: Stored,
  active: ActiveSettings<unknown>,
): Promise<readonly RefusedChange[]> {
  const issuesOf = async (content: Stored): Promise<readonly string[]> =>
    ((await active.validate(content)).issues ?? []).map(({ path, reason }) => JSON.stringify([path, reason]));
  const kept = changes.filter(({ validAt }) => validAt === undefined);
  for (const at of new Set(changes.flatMap(({ validAt }) => validAt ?? []))) {
    const group = changes.filter(({ validAt }) => validAt === at);
    const open = group.filter((one) => isInStore(one, stored));
    const before = withoutRefused(stored, group) ?? new Map([...stored].filter(([key]) => !open.some((one) => one.key === key)));
    const remaining = await issuesOf(before);
    if ((await issuesOf(stored)).some((issue) => !remaining.includes(issue))) kept.push(...group);
  }
  // A later refusal of the same key shows that its process has not used the earlier change either.
  const later = kept.filter((one) => isInStore(one, stored));
  const unused = changes.filter(({ key, revision }) =>
    later.some((one) => one.key === key && BigInt(one.usedRevision ?? 0) < BigInt(revision)),
  );
  return changes.filter((one) => kept.includes(one) || unused.some(({ revision }) => revision === one.revision));
}

function ranAt({ firstRevision }: ReportedProcess, revision: bigint): boolean {
  return BigInt(firstRevision) < revision;
}

/** Returns the revisions that a process knows to have been refused when they were written. */
function refusedBy({ verdicts }: ReportedProcess): readonly bigint[] {
  return [...verdicts.keys()].filter((revision) => verdicts.get(revision) === 'refused');
}

/** Returns whether a process lists a transaction as refused, or has no room left to list it. */
function mayIgnore({ verdicts, refusals }: ReportedProcess, revision: bigint, isReplaced: boolean): boolean {
  // A closed refusal of a transaction that is still in the store means that a correction has put the rest into use.
  const since = refusals.filter((one) => BigInt(one.revision) >= revision && (one.isOpen || isReplaced));
  return verdicts.has(revision) || since.length >= refusalsMax || since.some((one) => BigInt(one.revision) === revision);
}

/** Returns the paths at which a process has values of its own, which would hide an invalid one. */
function overriddenBy({ layers, instance }: ReportedProcess, instances: readonly KeyValue[]): readonly string[] {
  const local = layers.filter(({ layer }) => layer === 'env' || layer === 'secret-file').map(({ path }) => path);
  const stored = instances.flatMap(({ key }) => locate(key) ?? []).filter(({ place }) => place.names[2] === instance);
  return [...local, ...stored.map(({ rest }) => rest)];
}
