/** Finds out whether the running processes use the file of an import, for the option `wait`. */
import { ConclaveError, isConclaveError, type KeyValue, type Namespace, type Outcome, type RequestOptions } from '@conclave/sdk';
import { sleep } from '@conclave/sdk/internal';
import { reportsIn, type SettingIssue } from '../../config/reports/report.ts';
import { isAuthorKey, type LayerAddress, pathIn, prefixBelow, type Stored, textOf } from '../../config/storage/layout.ts';
import { areRelated, isPlain } from '../../config/values/setting.ts';
import { recipeError } from '../../core/errors.ts';
import type { Authorship } from '../../core/journal/journal.ts';
import type { Writes } from '../../core/key-store.ts';
import { readListing } from '../../core/listings/listing.ts';
import { writeChecked } from './editing.ts';
import { LayerContent } from './layer-content.ts';
import { type ProcessProgress, progressOf, type SettingsProgress } from './progress.ts';
import type { Leaf } from './spelling.ts';
import { processNames, refusedBy, sentenceOf, whyWaiting } from './waiting-change.ts';

/** Import that has been written. */
interface WrittenImport {
  /** Layer before the import. */
  readonly layer: LayerContent;
  /** Settings of the file. */
  readonly leaves: readonly Leaf[];
  readonly writes: Writes;
  /** 0 if there was nothing to write. */
  readonly revision: bigint;
  /** Resolves once no process lags, or when the time is up. */
  answered(): Promise<unknown>;
}

type VerdictOptions = Authorship & RequestOptions & Readonly<Partial<Record<'allowNew' | 'force', boolean | undefined>>>;

/** Reason why an import has failed. */
interface Objection {
  readonly reason: string;
  /** Set if no process uses the change, and all used the store before it, so that it can be taken back. */
  readonly isUnanimous?: boolean;
}

/** Report that stands for the processes of its kind. */
interface Sample {
  readonly lease: bigint;
  readonly isRefusing: boolean;
}

const pollMs = 500;
/** Longer than the report of a dead process lasts. */
const expiryMs = 15_000;
/** Time that the lease of a report has left until its process renews it. */
const renewedSeconds = 6;

/**
 * Waits until the reports of dead processes cannot decide an import. Among the processes with the same schema and refusals, one must
 * renew its lease, or all reports must expire.
 *
 * @param trust - with `recent`, a process that refuses nothing counts as alive until its renewal is overdue
 */
export async function outlastDeadReports(
  client: Namespace,
  place: LayerAddress,
  { deadlineMs, signal, trust }: RequestOptions & { readonly trust: 'recent' | 'none' },
): Promise<void> {
  const { runtime } = client;
  const request = { deadlineMs, signal };
  const due = runtime.monotonic() + expiryMs;
  const query = { subject: 'the reports', prefixes: [prefixBelow('process', place.names.slice(0, 2))] };
  const alive = new Set<string>();
  const isRenewed = async ({ lease, isRefusing }: Sample): Promise<boolean> => {
    const first = trust === 'recent' && !isRefusing ? renewedSeconds - 1 : Number.POSITIVE_INFINITY;
    for (let last = first; runtime.monotonic() < due; await sleep(runtime, pollMs)) {
      const left = (await client.lease.timeToLive(lease, request))?.ttlSeconds ?? -1;
      if (left < 0 || left > last) return left > last;
      last = left;
    }
    return false;
  };
  while (runtime.monotonic() < due) {
    const { samples } = await readListing(client, { ...query, build: (kvs) => ({ samples: leasesByKind(kvs, place) }) }, request);
    const unproven = [...samples].filter(([kind]) => !alive.has(kind));
    if (unproven.length === 0) return;
    await Promise.all(unproven.map(async ([kind, sample]) => ((await isRenewed(sample)) ? alive.add(kind) : sleep(runtime, pollMs))));
  }
}

/** Returns the lease of the newest process for each service, schema and list of refusals. */
function leasesByKind(kvs: readonly KeyValue[], { names: [, , own] }: LayerAddress): ReadonlyMap<string, Sample> {
  const leases = new Map(kvs.map(({ key, lease }) => [key, lease]));
  const samples = new Map<string, Sample>();
  for (const { names, processes } of reportsIn(kvs, []))
    for (const { id, instance, version, refusals } of processes.toReversed()) {
      const lease = leases.get(prefixBelow('process', names) + id);
      const open = refusals.map(({ revision }) => revision);
      if (lease && (own ?? instance) === instance)
        samples.set(JSON.stringify([names, version, open]), { lease, isRefusing: open.length > 0 });
    }
  return samples;
}

/** @throws ConclaveError `permission-denied` if it would only seem that no process reports */
export function progressIn({ kvs, place, revision, problems }: LayerContent, change?: bigint): SettingsProgress {
  const reports = prefixBelow('process', place.names.slice(0, 2));
  if (problems.some(({ code, key }) => code === 'permission-denied' && key === reports)) {
    const message = `the import cannot wait for the processes: grant the user read permission for ${reports}`;
    throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied' });
  }
  return { ...progressOf(kvs, [], place, change), revision: `${revision}`, isSynced: true, problems };
}

/** Returns the stored settings that every process accepts without using them. Finds unknown names also in lists, and without a JSON Schema. */
export function droppedByAll({ place, processes }: LayerContent, leaves: readonly Leaf[]): readonly SettingIssue[] {
  // A lower layer may have settings for a service that does not run.
  if (place.names.length < 2) return [];
  const [first = [], ...others] = processes.map(({ issues, refusals }) =>
    issues.filter(({ path }) => !refusals.some((one) => one.issues.some((issue) => issue.path === path))),
  );
  const isInFile = (path: readonly string[]): boolean =>
    leaves.some((leaf) => areRelated(leaf.path, path) && (path.length <= leaf.path.length || !isPlain(leaf.value)));
  return first.filter(({ path }) => isInFile(pathIn(path)) && others.every((issues) => issues.some((issue) => issue.path === path)));
}

/** Resolves once all processes use the file. Takes back a change that has made them all refuse the store. @throws ConclaveError `not-accepted`, `cancelled` */
export async function awaitVerdict(client: Namespace, written: WrittenImport, options: VerdictOptions): Promise<SettingsProgress> {
  const { layer, revision } = written;
  const stays = revision === 0n ? 'Nothing was written' : `The import stays in the store, as revision ${revision}`;
  const outcome: Outcome = revision === 0n ? 'not-applied' : 'applied';
  const failure = (message: string, { cause, ...details }: { cause?: unknown; progress?: SettingsProgress; undoRevision?: string }) => {
    const code = isConclaveError(cause, 'cancelled') ? 'cancelled' : 'not-accepted';
    return new ConclaveError({ code, message, outcome, cause, details: { revision: `${revision}`, ...details } });
  };
  let now: LayerContent;
  let progress: SettingsProgress;
  try {
    await written.answered();
    now = await LayerContent.read(client, layer.place, options);
    progress = progressIn(now, revision || undefined);
  } catch (cause) {
    throw failure(`the verdict of the processes is not known: ${(cause as Error).message}. ${stays}`, { cause });
  }
  const objection = objectionTo(written, { now, progress }, options);
  if (objection === undefined) return progress;
  const { reason, isUnanimous = false } = objection;
  if (!isUnanimous || revision === 0n) throw failure(`${reason}. ${stays}`, { progress });
  const undone = await takeBack(client, written, options).catch((cause: ConclaveError) => {
    const result = cause.outcome === 'unknown' ? `Look in the history whether revision ${revision} was taken back` : stays;
    throw failure(`${reason}. ${result}: ${cause.message}`, { cause, progress });
  });
  throw failure(`${reason}. The import was taken back (revision ${undone}): correct the file`, { progress, undoRevision: `${undone}` });
}

function objectionTo(
  written: WrittenImport,
  { now, progress }: { readonly now: LayerContent; readonly progress: SettingsProgress },
  { allowNew, force }: VerdictOptions,
): Objection | undefined {
  const { layer, leaves, writes, revision } = written;
  const { total, accepted, refused, lagging } = progress;
  const having = (state: ProcessProgress['state']) => progress.processes.filter((one) => one.state === state);
  if (total === 0)
    return {
      reason: 'the processes have stopped reporting: find out whether the file has ended them, or repeat the import if they had just ended',
    };
  const reasons: string[] = [];
  const wasValid = revision !== 0n && layer.refusals.length === 0;
  if (refused > 0) reasons.push(wasValid ? `the import was ${refusedBy(having('refused'))}` : whyWaiting(having('refused')));
  if (lagging > 0) reasons.push(`no answer came in time from ${processNames(having('lagging'))}`);
  if (reasons.length > 0 && accepted > 0) reasons.push(`${accepted} of ${total} processes accepted it`);
  if (reasons.length > 0) return { reason: reasons.join('; '), isUnanimous: wasValid && refused === total };

  const start = prefixBelow(now.place.layer, now.place.names);
  const changed = laterChange(written, now.stored, [...writes.keys(), ...leaves.map(({ path }) => start + textOf(path))]);
  if (changed !== undefined) return { reason: changed };
  // A process of 0.9.0 accepts a change beside an earlier one that it refuses.
  const earlier = now.refusals.filter((one) => BigInt(one.revision) < revision);
  if (earlier.length > 0) return { reason: whyWaiting(earlier) };
  const dropped = allowNew === true || force === true ? [] : droppedByAll(now, leaves);
  return dropped.length === 0 ? undefined : { reason: `no process uses ${sentenceOf(dropped)}`, isUnanimous: wasValid };
}

/** Restores the values from before the import. The entry has the action `import`, so that no release takes it for a manual change. */
async function takeBack(client: Namespace, written: WrittenImport, options: VerdictOptions): Promise<bigint> {
  const { layer, writes, revision: undoes } = written;
  const plan = ({ stored }: { readonly stored: Stored }): Writes => {
    const changed = laterChange(written, stored, [...writes.keys()]);
    if (changed !== undefined) throw recipeError('not-accepted', changed);
    return new Map([...writes.keys()].map((key) => [key, layer.stored.get(key)?.value]));
  };
  const change = { action: 'import', undoes, by: options.by, reason: 'the processes have refused it' };
  return (await writeChecked(client, { ...change, place: layer.place, plan, isExact: false, force: true }, options)).revision;
}

/** Describes a change since the import of one of some keys, or of a key above or within them. */
function laterChange({ layer, writes, revision }: WrittenImport, now: Stored, keys: readonly string[]): string | undefined {
  const expected = (key: string): bigint | undefined => {
    if (!writes.has(key)) return layer.stored.get(key)?.revision;
    return writes.get(key) === undefined ? undefined : revision;
  };
  const changed = [...now.keys(), ...layer.stored.keys(), ...writes.keys()]
    .filter((key) => !isAuthorKey(key) && now.get(key)?.revision !== expected(key))
    .find((key) => keys.some((own) => `${own}.`.startsWith(`${key}.`) || key.startsWith(`${own}.`)));
  return changed && `${changed.slice(changed.lastIndexOf('/') + 1)} was changed again meanwhile, so look at the history`;
}
