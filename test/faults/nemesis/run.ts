import { eventually, launchCluster, type ProcessCluster, within } from '@conclave/testkit';
import { checkStoredIndex, smallBounds } from '../crash/stored-index.ts';
import { judge, keepLogs } from './judge.ts';
import type { Measurement, Prepared, Scenario } from './scenario.ts';
import { Workload } from './workload.ts';

export interface RunOptions {
  readonly kind: 'conclave' | 'etcd';
  readonly rounds: number;
  readonly heartbeatMs: number;
  readonly electionMs: number;
}

export interface Report {
  readonly scenario: string;
  readonly seconds: number;
  /** Empty if the scenario passed. */
  readonly problems: readonly string[];
  readonly notes: readonly string[];
  /** Successful calls before the fault. */
  readonly before: number;
  /** Successful calls from the start of the fault to the end. */
  readonly after: number;
  /** Calls that failed or timed out. */
  readonly failed: number;
}

/** Successful calls required before the fault. With fewer, the run proves nothing. */
const callsBeforeMin = 300;
const successBeforeMin = 0.8;
const changesAfter = 150;
const scenarioMsMax = 30 * 60_000;

/** Runs a scenario on a new cluster under load, then checks the recorded history and the members. */
export async function runScenario(scenario: Scenario, options: RunOptions): Promise<Report> {
  const startedAt = performance.now();
  const notes: string[] = [];
  const problems: string[] = [];
  const prepared: Prepared = scenario.prepare?.() ?? {};
  const workload = new Workload(scenario.workload);
  let before = 0;
  try {
    const { kind, heartbeatMs, electionMs } = options;
    const member = (name: string) => {
      const own = prepared.cluster?.member?.(name);
      return { ...own, environment: { ...smallBounds(scenario.bounds), ...own?.environment } };
    };
    await using cluster = await launchCluster({ kind, size: scenario.size, heartbeatMs, electionMs, ...prepared.cluster, member });
    try {
      await workload.start(cluster.endpoints);
      await warmUp(workload);
      before = workload.tally.ok;
      const context = {
        cluster,
        workload,
        electionMs,
        rounds: options.rounds,
        lasts: (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, ms)),
        note: (text: string) => notes.push(text),
      };
      await within(`scenario ${scenario.name}`, scenario.run(context, prepared), scenarioMsMax);
      await recovered(workload, cluster);
      const { history, settledRevision } = await workload.finish();
      problems.push(...(await judge({ name: scenario.name, cluster, history, settledRevision, mayEnd: scenario.mayEnd })));
      if (kind === 'conclave') await checkIndexes(cluster);
    } catch (error) {
      problems.push(shownError(error));
    } finally {
      if (problems.length > 0) problems.push(keepLogs(scenario.name, cluster));
      await workload.abandon();
    }
  } catch (error) {
    problems.push(shownError(error));
  } finally {
    prepared[Symbol.dispose]?.();
  }
  const { ok, failed } = workload.tally;
  return { scenario: scenario.name, seconds: (performance.now() - startedAt) / 1000, problems, notes, before, after: ok - before, failed };
}

/** Kills the members, and checks the index of keys in their files. */
async function checkIndexes({ members }: ProcessCluster): Promise<void> {
  await Promise.all(members.map((member) => member.kill()));
  for (const { dataDir } of members) await checkStoredIndex(dataDir);
}

export async function runMeasurement(measurement: Measurement, options: Omit<RunOptions, 'kind' | 'rounds'>): Promise<Report> {
  const startedAt = performance.now();
  const report = await measurement.measure(options).catch((error: unknown) => ({ problems: [shownError(error)], notes: [] }));
  return { scenario: measurement.name, seconds: (performance.now() - startedAt) / 1000, ...report, before: 0, after: 0, failed: 0 };
}

export async function warmUp(workload: Workload): Promise<void> {
  await eventually(`${callsBeforeMin} successful calls before the fault`, () => workload.tally.ok >= callsBeforeMin);
  const { ok, failed } = workload.tally;
  if (ok / (ok + failed) < successBeforeMin) throw new Error(`invalid: ${failed} of ${ok + failed} calls failed before the fault`);
}

/** Waits until the cluster serves through every member. */
export async function recovered(workload: Workload, cluster: ProcessCluster): Promise<void> {
  await workload.changesThrough(cluster.endpoints);
  await workload.changes(changesAfter);
}

export function shownError(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  const cause = error.cause === undefined ? '' : ` (${shownError(error.cause)})`;
  return `${(error.stack ?? error.message).split('\n').slice(0, 4).join('\n')}${cause}`;
}
