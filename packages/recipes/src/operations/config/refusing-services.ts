import type { KeyValue } from '@conclave/sdk';
import {
  type FailedStart,
  failedStartsIn,
  type ReportedProcess,
  reportsIn,
  type ServiceReport,
  type SettingIssue,
} from '../../config/reports/report.ts';
import { isNoteKey, locate, pathIn, signedKeyOf } from '../../config/storage/layout.ts';
import { declares } from '../../config/validation/json-schema.ts';
import { areRelated } from '../../config/values/setting.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import type { ListQuery } from '../../core/listings/listing.ts';
import { currentAmong, issuesAgainst } from './progress.ts';
import { directoryQuery } from './target.ts';

/** Change of a stored setting, which may be a deletion. */
interface StoredChange {
  /** Names of its layer. */
  readonly names: readonly string[];
  readonly path: string;
  readonly revision: bigint;
  /** False for a deletion. */
  readonly isSet: boolean;
}

/** Service with processes that refuse the stored settings, or that could not start with them. */
export interface RefusingService {
  readonly environment: string;
  readonly service: string;
  /** Number of its processes that report. */
  readonly total: number;
  readonly processes: readonly ReportedProcess[];
  /** Starts that have failed with the present settings. */
  readonly failedStarts: readonly FailedStart[];
  readonly issues: readonly SettingIssue[];
  /** Changes that a running process does not use, oldest first. */
  readonly waiting: readonly StoredChange[];
  /** Revision of the one waiting change that the issues point to, if its undo is safe. */
  readonly cause: bigint | undefined;
  /** Running processes that accept the settings that the others refuse. */
  readonly accepting: readonly ReportedProcess[];
}

/** Service with the processes that report on its settings. */
export interface SettingsUse {
  readonly environment: string;
  readonly service: string;
  readonly processes: readonly { readonly process: ProcessInfo | null; readonly since: string | null; readonly isRefusing: boolean }[];
}

export interface Refusals {
  /** Number of services that the store knows. */
  readonly services: number;
  /** Number of processes that report. */
  readonly processes: number;
  readonly refusing: readonly RefusingService[];
  /** Has an entry for every service that the store knows. */
  readonly uses: readonly SettingsUse[];
}

export const refusalQuery: ListQuery<Refusals> = {
  ...directoryQuery,
  async build(kvs, problems) {
    const { services } = await directoryQuery.build(kvs, problems);
    const reports = reportsIn(kvs, []);
    const reporting = new Map(reports.map(({ names, processes }) => [JSON.stringify(names), processes]));
    const uses = services.map(({ environment, service }) => ({
      environment,
      service,
      processes: (reporting.get(JSON.stringify([environment, service])) ?? []).map(({ process, since, refusals }) => ({
        process,
        since,
        isRefusing: refusals.length > 0,
      })),
    }));
    const processes = services.reduce((sum, one) => sum + one.processes, 0);
    return { services: services.length, processes, refusing: refusingAmong(kvs, reports), uses };
  },
};

function refusingAmong(kvs: readonly KeyValue[], reports: readonly ServiceReport[]): readonly RefusingService[] {
  const isCurrent = currentAmong(kvs);
  const failures = failedStartsIn(kvs).filter((one) => isCurrent(one, one.names));
  const byService = Map.groupBy(failures, ({ names }) => JSON.stringify(names));
  const byNames = new Map(reports.map((report) => [JSON.stringify(report.names), report]));
  let known: readonly StoredChange[] | undefined;
  return [...new Set([...byNames.keys(), ...byService.keys()])].flatMap((id) => {
    const names = JSON.parse(id) as [string, string];
    const all = byNames.get(id)?.processes ?? [];
    const processes = all.filter(({ refusals }) => refusals.length > 0);
    const failedStarts = byService.get(id) ?? [];
    if (processes.length + failedStarts.length === 0) return [];
    const issues = [...processes.flatMap(({ refusals }) => refusals), ...failedStarts].flatMap((one) => one.issues);
    known ??= changesAmong(kvs);
    const changes = known.filter((change) => areRelated(change.names, names));
    const waiting = changes.filter((change) => processes.some((one) => reads(one, change) && issuesAgainst(one, change.revision)));
    const suspects = processes.length > 0 ? waiting : changes;
    const named = suspects.filter((change) => issues.some(({ path }) => path !== '' && areRelated(pathIn(path), pathIn(change.path))));
    const invalid = named.length > 0 ? named : suspects;
    const [cause, ...further] = new Set(processes.length > 0 ? invalid.map(({ revision }) => revision) : []);
    const accepting = reports.flatMap((report) =>
      report.processes.filter((one) => {
        const schema = report.versions.find(({ version }) => version === one.version)?.schema;
        // Another service also accepts a shared value that it ignores.
        const uses = ({ path }: StoredChange): boolean => report === byNames.get(id) || (!!schema && declares(schema, pathIn(path)));
        const isRead = (change: StoredChange): boolean => areRelated(change.names, report.names) && reads(one, change);
        const isHidden = ({ names: { length }, path }: StoredChange): boolean =>
          known?.some((higher) => higher.isSet && higher.names.length > length && higher.path === path && isRead(higher)) === true;
        const hasIt = (change: StoredChange): boolean => isRead(change) && uses(change) && !isHidden(change);
        return one.refusals.length === 0 && isCurrent(one, report.names) && invalid.some(hasIt);
      }),
    );
    // An undo would also take back a new host, and then release the later change of its password.
    const valid = waiting.filter((change) => !invalid.includes(change));
    const splits = valid.some(({ revision }) => revision === cause) && valid.some(({ revision }) => revision !== cause);
    const found = { processes, failedStarts, issues, waiting, accepting, cause: further.length === 0 && !splits ? cause : undefined };
    return [{ environment: names[0], service: names[1], total: all.length, ...found }];
  });
}

function reads({ instance }: ReportedProcess, { names }: StoredChange): boolean {
  return (names[2] ?? instance) === instance;
}

/** Returns the last change of each setting, oldest first. The author key of a deleted setting has the revision of the deletion. */
function changesAmong(kvs: readonly KeyValue[]): readonly StoredChange[] {
  const changes = new Map<string, StoredChange>();
  for (const kv of kvs.filter(({ key }) => !isNoteKey(key)).sort((one, other) => Number(one.modRevision - other.modRevision))) {
    const key = signedKeyOf(kv.key) ?? kv.key;
    const found = locate(key);
    const isSet = key === kv.key || changes.get(key)?.isSet === true;
    changes.delete(key);
    if (found !== undefined) changes.set(key, { names: found.place.names, path: found.rest, revision: kv.modRevision, isSet });
  }
  return [...changes.values()];
}
