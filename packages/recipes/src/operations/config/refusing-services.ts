import type { Namespace } from '@conclave/sdk';
import { reportsIn, type SettingIssue } from '../../config/reports/report.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import type { ListQuery } from '../../core/listings/listing.ts';
import { type StoppingChange, stoppingChanges } from './stopping-changes.ts';
import { directoryQuery } from './target.ts';

/** Service with processes that refuse a setting in the store. */
export interface RefusingService {
  readonly environment: string;
  readonly service: string;
  /** Number of its processes that report. */
  readonly total: number;
  /** Each with the revision of a change that it refuses. */
  readonly processes: readonly {
    readonly process: ProcessInfo | null;
    readonly revision: string;
    readonly issues: readonly SettingIssue[];
  }[];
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
  readonly stopping: readonly StoppingChange[];
  /** Has an entry for every service that the store knows. */
  readonly uses: readonly SettingsUse[];
}

export const refusalQuery = (client: Namespace): ListQuery<Refusals> => ({
  ...directoryQuery,
  async build(kvs, problems) {
    const { services } = await directoryQuery.build(kvs, problems);
    const reports = reportsIn(kvs, []);
    const refusing = reports.flatMap(({ names: [environment, service], processes: all }) => {
      const processes = all.flatMap(({ process, refusals }) => {
        const open = refusals.filter(({ isOpen }) => isOpen);
        return open[0] === undefined ? [] : [{ process, revision: open[0].revision, issues: open.flatMap(({ issues }) => issues) }];
      });
      return processes.length === 0 ? [] : [{ environment, service, total: all.length, processes }];
    });
    const reporting = new Map(reports.map(({ names, processes }) => [JSON.stringify(names), processes]));
    const uses = services.map(({ environment, service }) => ({
      environment,
      service,
      processes: (reporting.get(JSON.stringify([environment, service])) ?? []).map(({ process, since, refusals }) => ({
        process,
        since,
        isRefusing: refusals.some(({ isOpen }) => isOpen),
      })),
    }));
    const stopping = await stoppingChanges(client, kvs, { services, reports });
    return { services: services.length, processes: services.reduce((sum, { processes }) => sum + processes, 0), refusing, stopping, uses };
  },
});
