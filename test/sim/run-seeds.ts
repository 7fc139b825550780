import { drawPlan, optionalFaults, type PlanLimits } from './plan.ts';
import { mistakeKinds, simulateMistakes } from './serve/mistakes.ts';
import { drawServePlan, serveFaults } from './serve/plan.ts';
import { simulateServe } from './serve/simulation.ts';
import { type RunOptions, type RunResult, simulate } from './simulation.ts';

export interface SeedsOptions extends PlanLimits {
  readonly from: number;
  readonly count: number;
  /** Every nth seed runs twice, and must leave the same trace. Default 100. */
  readonly repeatEvery?: number;
  /** Continues after a failed seed. Default false. */
  readonly keepGoing?: boolean;
  readonly onSeed?: (outcome: SeedOutcome) => void;
}

export interface SeedOutcome {
  readonly seed: number;
  readonly result: RunResult;
  readonly cpuMs: number;
}

export interface SeedsResult {
  readonly seeds: number;
  readonly failed: readonly SeedOutcome[];
  readonly simulatedMs: number;
  /** CPU time of the simulations in this process. */
  readonly cpuMs: number;
}

/** Runs seeds in this process, one after the other. */
export async function runSeeds(options: SeedsOptions): Promise<SeedsResult> {
  const { from, count, repeatEvery = 100, keepGoing = false, onSeed } = options;
  // Simulations create many errors, and their stacks are expensive. A single seed, run with --seed, has full stacks.
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = 0;
  const failed: SeedOutcome[] = [];
  let seeds = 0;
  let simulatedMs = 0;
  let cpuMs = 0;
  for (let seed = from; seed < from + count; seed++) {
    const nameSeed = (): void => void process.stderr.write(`Error: seed ${seed} threw an uncaught error. Repeat it with --seed ${seed}.\n`);
    process.on('uncaughtExceptionMonitor', nameSeed);
    const outcome = await runSeed(seed, options, seed % repeatEvery === 0);
    process.off('uncaughtExceptionMonitor', nameSeed);
    seeds += 1;
    simulatedMs += outcome.result.simulatedMs;
    cpuMs += outcome.cpuMs;
    onSeed?.(outcome);
    if (outcome.result.findings.length === 0) continue;
    failed.push(outcome);
    if (!keepGoing) break;
  }
  Error.stackTraceLimit = stackTraceLimit;
  return { seeds, failed, simulatedMs, cpuMs };
}

/** Returns the kinds of faults that a run can leave out. */
export function faultsOf({ isServe, recipe }: PlanLimits): readonly string[] {
  if (recipe === 'mistakes') return mistakeKinds;
  return isServe === true ? serveFaults : optionalFaults;
}

export function simulateSeed(seed: number, limits: PlanLimits, options: RunOptions = {}): Promise<RunResult> {
  if (limits.recipe === 'mistakes') return simulateMistakes(seed, limits, options);
  return limits.isServe === true ? simulateServe(drawServePlan(seed, limits), options) : simulate(drawPlan(seed, limits), options);
}

/** Runs one seed. With `isRepeated` it runs twice, to check that the run is deterministic. */
export async function runSeed(seed: number, limits: PlanLimits, isRepeated: boolean): Promise<SeedOutcome> {
  const before = process.cpuUsage();
  const result = await simulateSeed(seed, limits);
  const { user, system } = process.cpuUsage(before);
  const outcome = { seed, result, cpuMs: (user + system) / 1000 };
  if (!isRepeated) return outcome;
  const again = await simulateSeed(seed, limits);
  if (again.traceHash === result.traceHash) return outcome;
  const finding = {
    rule: 'deterministic',
    what: `the second run of seed ${seed} left trace ${again.traceHash}, the first ${result.traceHash}`,
    context: [],
  };
  return { ...outcome, result: { ...result, findings: [...result.findings, finding] } };
}
