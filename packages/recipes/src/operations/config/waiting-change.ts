/** Finds out whether a change waits for the correction of another setting, and words the answers of processes. */
import { ConclaveError, type Namespace, type RequestOptions } from '@conclave/sdk';
import type { ReportedProcess, SettingIssue } from '../../config/reports/report.ts';
import type { LayerAddress } from '../../config/storage/layout.ts';
import { describeProcess } from '../../core/identity.ts';
import { awaitAnswers, progressOf, progressPrefixes, type SettingsProgress } from './progress.ts';

/** Number of settings or processes that a message names. */
export const namedMax = 10;
/** Time for which a change waits for the processes by default. */
export const answersMs = 30_000;

export interface WrittenChange {
  readonly place: LayerAddress;
  /** 0 if there was nothing to write. */
  readonly revision: bigint;
  /** Set if a process that reads the layer has reported a refusal before the change. */
  readonly isDuringRefusal: boolean;
}

/**
 * Waits for the processes if one refused the store before a change.
 *
 * @throws ConclaveError `not-accepted` if the change waits too, or if that is not known
 */
export async function assertInUse(client: Namespace, change: WrittenChange, { signal }: RequestOptions): Promise<void> {
  const { place, revision, isDuringRefusal } = change;
  if (!isDuringRefusal) return;
  // A repeated call has nothing to write, but its change may still wait.
  const isWritten = revision !== 0n;
  const failure = (text: string, progress?: SettingsProgress, cause?: unknown): ConclaveError => {
    const message = `the change is ${isWritten ? `stored as revision ${revision}` : 'stored already'}, but ${text}`;
    const outcome = isWritten ? 'applied' : 'not-applied';
    return new ConclaveError({ code: 'not-accepted', message, outcome, cause, details: { revision: `${revision}`, progress } });
  };
  const progress = await awaitAnswers(
    client,
    {
      subject: 'the reports',
      prefixes: progressPrefixes(place),
      build: (kvs, problems) => progressOf(kvs, problems, place, revision || undefined),
    },
    { deadlineMs: answersMs, signal },
  ).catch((cause: Error) => {
    throw failure(`may wait for the correction of another setting: ${cause.message}`, undefined, cause);
  });
  const refusing = progress?.processes.filter(({ state }) => state === 'refused') ?? [];
  if (refusing.length > 0) throw failure(`waits, because ${whyWaiting(refusing)}`, progress);
  if (progress?.lagging !== 0)
    throw failure(
      'not all processes have answered, and one refused the settings before: see whether the doctor still finds that',
      progress,
    );
}

type Refuser = Pick<ReportedProcess, 'id' | 'process' | 'issues'>;

/** Names the settings that hold up all changes, with the cure. */
export function whyWaiting(refusing: readonly Refuser[]): string {
  return `the stored settings are ${refusedBy(refusing)}. Correct or delete the invalid setting, and all changes that wait arrive with it`;
}

export function refusedBy(refusing: readonly Refuser[]): string {
  return `refused by ${processNames(refusing)}: ${sentenceOf(refusing.flatMap(({ issues }) => issues))}`;
}

export function sentenceOf(issues: readonly SettingIssue[]): string {
  return [...new Set(issues.map(({ path, reason }) => `${path || 'all settings'}: ${reason}`))].slice(0, namedMax).join('; ');
}

export function processNames(processes: readonly Pick<ReportedProcess, 'id' | 'process'>[]): string {
  return listed([...new Set(processes.map(({ id, process }) => (process ? describeProcess(process) : `process ${id}`)))]);
}

export function listed(names: readonly string[]): string {
  return names.slice(0, namedMax).join(', ') + (names.length > namedMax ? ` and ${names.length - namedMax} more` : '');
}
