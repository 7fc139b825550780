import type { ProcessInfo } from '../../core/identity.ts';
import { type Area, type Fault, type Finding, findingsOf, type Notice } from '../doctor/finding.ts';
import type { JobInfo } from '../jobs/job-list.ts';
import type { QueueConsumerInfo } from '../queue/consumer-info.ts';
import type { InstanceInfo } from '../services/service-list.ts';
import type { AppAbsence, AppHealth, AppHolding, AppInfo, AppQueue, AppService, AppSettings, AppSummary } from './app.ts';
import { processId } from './names.ts';

interface Seen {
  readonly identity: ProcessInfo;
  version: string | null;
  since: string | null;
}

const lossesMax = 10;
const kinds: readonly AppHolding['kind'][] = ['lock', 'leadership', 'semaphore', 'shards', 'barrier'];

/** Gathers the entries of one application, and turns them into answers. */
export class Application {
  readonly name: string;
  readonly processes: Map<string, Seen> = new Map();
  readonly services: Map<string, AppService & { readonly instances: InstanceInfo[] }> = new Map();
  readonly holdings: AppHolding[] = [];
  readonly jobs: JobInfo[] = [];
  readonly queues: Map<string, AppQueue & { readonly consumers: QueueConsumerInfo[] }> = new Map();
  readonly settings: Map<string, { -readonly [Field in keyof AppSettings]: AppSettings[Field] }> = new Map();
  readonly absent: AppAbsence[] = [];
  readonly losses: Notice[] = [];
  lostInstances = 0;
  /** True if it has a service, a job or a group that was not shut down on purpose. */
  isExpected = false;
  readonly #faults = new Map<Area, Fault[]>();

  constructor(name: string) {
    this.name = name;
  }

  /** Keeps the first version and the earliest time that any record of the process has. */
  addProcess(identity: ProcessInfo, since: string | null, version: string | null): void {
    const id = processId(identity);
    const seen = this.processes.getOrInsert(id, { identity, version, since });
    seen.version ??= version ?? identity.applicationVersion ?? null;
    if (since !== null && since < (seen.since ?? '~')) seen.since = since;
  }

  addFault(area: Area, fault: Fault): void {
    this.#faults.getOrInsert(area, []).push(fault);
  }

  /** @param isExamined - false if a part of the store could not be examined */
  summary(isExamined: boolean): AppSummary {
    const findings = this.#findings();
    const instances = [...this.services.values()].flatMap((service) => service.instances);
    const held = (wanted: AppHolding['kind']): number =>
      new Set(this.holdings.flatMap(({ kind, name, isWaiting }) => (kind === wanted && !isWaiting ? name : []))).size;
    const versions = new Map<string, number>();
    for (const { version } of this.processes.values()) if (version !== null) versions.set(version, (versions.get(version) ?? 0) + 1);
    return {
      name: this.name,
      health: findings[0]?.severity ?? this.#healthWithoutFindings(isExamined),
      trouble: findings[0]?.title ?? null,
      ...(this.losses.length > 0 && { losses: this.losses.toSorted((one, other) => rankOf(one) - rankOf(other)).slice(0, lossesMax) }),
      serviceNames: [...this.services.keys()],
      versions: [...versions]
        .map(([version, processes]) => ({ version, processes }))
        .sort((one, other) => other.processes - one.processes || compare(one.version, other.version)),
      counts: {
        findings: findings.reduce((sum, { count }) => sum + count, 0),
        processes: this.processes.size,
        instances: instances.length,
        available: instances.filter(({ whyNoCalls }) => whyNoCalls === null).length,
        ...(this.lostInstances > 0 && { lostInstances: this.lostInstances }),
        locks: held('lock'),
        leaderships: held('leadership'),
        jobs: this.jobs.length,
        consumers: [...this.queues.values()].reduce((sum, { consumers }) => sum + consumers.length, 0),
      },
    };
  }

  info(isExamined: boolean): AppInfo {
    return {
      ...this.summary(isExamined),
      findings: this.#findings(),
      processes: [...this.processes.values()]
        .map(({ identity: { host, pid }, version, since }) => ({ host, pid, version, since }))
        .sort((one, other) => compare(one.host, other.host) || one.pid - other.pid),
      services: [...this.services.values()],
      holdings: this.holdings.toSorted((one, other) => kinds.indexOf(one.kind) - kinds.indexOf(other.kind)),
      jobs: this.jobs.map((job) => ({ ...job, runs: job.runs.slice(0, 1) })),
      queues: [...this.queues.values()],
      settings: [...this.settings.values()],
      ...(this.absent.length > 0 && { absent: this.absent }),
    };
  }

  #findings(): Finding[] {
    return [...this.#faults].flatMap(([area, faults]) => findingsOf(area, faults)).sort((one, other) => rankOf(one) - rankOf(other));
  }

  #healthWithoutFindings(isExamined: boolean): AppHealth {
    return this.processes.size === 0 && !this.isExpected ? 'stopped' : isExamined ? 'healthy' : 'unknown';
  }
}

/** Within a severity, a fault of its services comes first: it is the likely cause of the others. */
function rankOf({ severity, area }: Notice & Partial<Finding>): number {
  return (severity === 'critical' ? 0 : 2) + (area === 'services' ? 0 : 1);
}

export function compare(one: string, other: string): number {
  return one < other ? -1 : one > other ? 1 : 0;
}
