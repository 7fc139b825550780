import type { StoreBounds } from '@conclave/server/internal';
import type { ClusterMember, ClusterOptions, ProcessCluster } from '@conclave/testkit';
import type { Workload, WorkloadOptions } from './workload.ts';

/** Cluster, load and helpers for a scenario. */
export interface ScenarioContext {
  readonly cluster: ProcessCluster;
  readonly workload: Workload;
  readonly electionMs: number;
  /** Number of repetitions, for scenarios that repeat their faults. */
  readonly rounds: number;
  /** Keeps the fault active for `ms` while the load continues. */
  lasts(ms: number): Promise<void>;
  /** Adds a line to the report. */
  note(text: string): void;
}

export interface Scenario {
  readonly name: string;
  /** Members at the start. */
  readonly size: number;
  /** Reason why etcd cannot run this scenario. Absent if it can. */
  readonly oursOnly?: string;
  /** Default 1. */
  readonly rounds?: number;
  /** Rounds with `--short`. Default 1. */
  readonly roundsInShort?: number;
  /** Allows members to fail by themselves. */
  readonly mayEnd?: boolean;
  readonly workload?: WorkloadOptions;
  /** Bounds of the members' stores, beside the small one for deferred rows. */
  readonly bounds?: Partial<StoreBounds>;
  /** Called before each run. The result is disposed of after the cluster. */
  prepare?(): Prepared;
  /** Called under load. Must end all its faults and restart all members before it returns. */
  run(context: ScenarioContext, prepared: Prepared): Promise<void>;
}

/** Scenario that measures. It starts its own cluster and load, and evaluates the result itself. */
export interface Measurement {
  readonly name: string;
  readonly size: number;
  readonly oursOnly?: string;
  measure(options: { readonly heartbeatMs: number; readonly electionMs: number }): Promise<MeasurementReport>;
}

export interface MeasurementReport {
  readonly problems: readonly string[];
  readonly notes: readonly string[];
}

/** Resources that the cluster needs at its start. */
export interface Prepared extends Partial<Disposable> {
  readonly cluster?: Pick<ClusterOptions, 'flags' | 'hasLinks' | 'member'>;
}

export async function leaderAndRest(
  cluster: ProcessCluster,
): Promise<{ readonly leader: ClusterMember; readonly rest: readonly ClusterMember[] }> {
  const leader = await cluster.leader();
  return { leader, rest: cluster.members.filter((member) => member !== leader) };
}

export function linksOf({ links }: ProcessCluster): NonNullable<ProcessCluster['links']> {
  if (links === undefined) throw new Error('this cluster was started without links');
  return links;
}

/** Returns the leader and its term, to check that a fault caused no election. */
export async function reignOf(cluster: ProcessCluster): Promise<{ readonly name: string; readonly term: number }> {
  const leader = await cluster.leader();
  const status = await leader.status(5000);
  return { name: leader.name, term: status?.raftTerm ?? 0 };
}
