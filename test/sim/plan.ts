import { Random } from '@conclave/testing';

/** Kinds of faults that the simulation injects. Each kind strikes independently and repeatedly during the phase with faults. */
export const faultKinds = [
  'crash',
  'crashMany',
  'restart',
  'pause',
  'stall',
  'partition',
  'slowDisk',
  'fullDisk',
  'diskError',
  'clock',
  'replace',
  'transfer',
  'clientCrash',
  'clientPause',
  'clientPartition',
] as const;

export type FaultKind = (typeof faultKinds)[number];

/** Parameters of a run. They follow from its seed. */
export interface Plan {
  readonly seed: number;
  readonly members: number;
  readonly clients: number;
  readonly operationsPerSecond: number;
  /** Deadline of the clients' calls. Undefined: the default. */
  readonly deadlineMs: number | undefined;
  /** Simulated milliseconds with faults. The recovery phase follows. */
  readonly faultyMs: number;
  /** Mean milliseconds between two faults of a kind. Missing kinds do not occur. */
  readonly faults: Readonly<Partial<Record<FaultKind, number>>>;
  /** Share of the clients' transactions that end without an answer, and reach the server late, at once or never. */
  readonly unansweredShare: number;
  /** Crashes members in the middle of a compaction or a conversion, and gives them a small bound for deferred rows. */
  readonly aimsCrashes: boolean;
  /** Recipe of the kit that the clients use. Undefined: locks and elections. */
  readonly recipe: string | undefined;
  readonly network: { readonly loss: number; readonly duplication: number; readonly delayMs: readonly [number, number] };
  /** Maximum slowness of the clocks, as a fraction of true time. */
  readonly clockSkew: number;
  /** Delivers all messages of a millisecond in one turn of the event loop. */
  readonly sharesTurns: boolean;
  readonly disk: { readonly syncMs: readonly [number, number]; readonly commitMs: readonly [number, number] };
  readonly storage: {
    readonly segmentBytes: { readonly first: number; readonly max: number };
    readonly bounds: {
      readonly flushDelayMs: number;
      readonly flushBytes: number;
      readonly generationBytesMax: number;
      readonly deferredChanges?: number;
    };
  };
  readonly settings: {
    readonly heartbeatMs: number;
    readonly electionMs: number;
    readonly snapshotCatchUpEntries: number;
    readonly watchProgressNotifyMs: number;
    readonly autoCompactionMode: 'periodic';
    /**
     * Milliseconds of history that the leader keeps; 0 keeps all. Mode `revision` compacts every five minutes, longer than a run.
     */
    readonly autoCompactionRetention: number;
    readonly corruptCheckMs: number;
  };
  /** Storage quotas of the members in bytes. Empty: no quotas. */
  readonly quotas: readonly number[];
  /** Number of members that run an older release until their first restart by an operator. */
  readonly oldReleases: number;
  readonly workload: {
    readonly keys: number;
    readonly valueBytes: number;
    readonly compactionShare: number;
    readonly leaseTtlSeconds: number;
  };
}

/** Faults that a run can leave out: those that strike, and those that last for the whole phase with faults. */
export const optionalFaults = [...faultKinds, 'network', 'clockSkew', 'unanswered', 'aimedCrash'] as const;

/** Reductions of a plan, for shorter runs, and the choice of a recipe or of `serve`. */
export interface PlanLimits {
  readonly recipe?: string;
  /** Runs `conclave serve` on each machine, with the faults of `serve/plan.ts`. */
  readonly isServe?: boolean;
  readonly without?: readonly string[];
  readonly faultyMs?: number;
  readonly clients?: number;
  readonly members?: number;
}

const faultyMsDefault = 45_000;

/**
 * Draws the plan of a run from its seed. Each kind of fault occurs in about half of the runs, because some faults hide the
 * effects of others (swarm testing). Its frequency varies by an order of magnitude. Limits remove parts of the plan, and leave
 * the rest as it is.
 */
export function drawPlan(seed: number, limits: PlanLimits = {}): Plan {
  const random = randomOf(seed, 'plan');
  const faults: Partial<Record<FaultKind, number>> = {};
  for (const kind of faultKinds) {
    const isOn = random.chance(shares[kind] ?? 0.5);
    const meanMs = Math.round(3_000 * 8 ** random.next());
    if (isOn && limits.without?.includes(kind) !== true) faults[kind] = meanMs;
  }
  const isLossy = random.chance(0.5);
  const loss = random.next() ** 2 * 0.2;
  const isDoubling = random.chance(0.4);
  const duplication = random.next() ** 2 * 0.3;
  const isReordering = random.chance(0.4);
  const mostDelayMs = random.pick([5, 20, 60]);
  const isSkewed = random.chance(0.5);
  const isSlowDisk = random.chance(0.2);
  const members = random.pick([1, 3, 3, 3, 3, 5]);
  const clients = random.pick([2, 3, 4, 5]);
  const hasNoise = limits.without?.includes('network') !== true;
  const isStormy = random.chance(0.4);
  const hasQuota = random.chance(0.15);
  const sharesTurns = random.chance(0.7);
  const isCompacting = random.chance(0.2);
  const segmentFirst = random.pick([16, 32, 64, 256]) * 1024;
  const aimed = randomOf(seed, 'aimed crashes');
  const aimsCrashes = aimed.chance(0.6) && limits.without?.includes('aimedCrash') !== true;
  const plan: Plan = {
    seed,
    deadlineMs: 3_000,
    members: limits.members ?? members,
    clients: Math.min(limits.clients ?? clients, clients),
    // The recipes make most of the calls of their runs.
    operationsPerSecond: limits.recipe === undefined ? 50 : 5,
    faultyMs: limits.faultyMs ?? faultyMsDefault,
    faults,
    unansweredShare: limits.without?.includes('unanswered') === true ? 0 : randomOf(seed, 'unanswered').pick([0, 0, 0.02, 0.15]),
    aimsCrashes,
    recipe: limits.recipe,
    network: {
      loss: isLossy && hasNoise ? loss : 0,
      duplication: isDoubling && hasNoise ? duplication : 0,
      delayMs: isReordering && hasNoise ? [1, mostDelayMs] : [1, 1],
    },
    clockSkew: isSkewed && limits.without?.includes('clockSkew') !== true ? 0.01 : 0,
    sharesTurns,
    disk: { syncMs: isSlowDisk ? [1, 40] : [0, 2], commitMs: isSlowDisk ? [5, 200] : [1, 10] },
    storage: {
      segmentBytes: { first: segmentFirst, max: segmentFirst * random.pick([1, 2, 8]) },
      bounds: {
        flushDelayMs: random.pick([0, 10, 50, 500]),
        flushBytes: random.pick([1, 4 * 1024, 4 * 1024 * 1024]),
        generationBytesMax: random.pick([4 * 1024, 64 * 1024, 16 * 1024 * 1024]),
        // Otherwise it follows from `flushBytes`: 1, 512, or more than a run has changes.
        ...(aimsCrashes && { deferredChanges: aimed.pick([8, 64, 600, 4_000]) }),
      },
    },
    settings: {
      heartbeatMs: 100,
      electionMs: random.pick([500, 1000, 1000]),
      snapshotCatchUpEntries: drawCatchUpEntries(random, isStormy),
      watchProgressNotifyMs: random.pick([200, 1000, 600_000]),
      autoCompactionMode: 'periodic',
      autoCompactionRetention: isCompacting ? random.pick([500, 2_000, 10_000]) : 0,
      corruptCheckMs: random.pick([0, 2_000, 5_000]),
    },
    quotas: hasQuota ? Array.from({ length: 7 }, () => 400_000 + random.below(600_000)) : [],
    oldReleases: random.pick([0, 0, 1, 2, 5]),
    workload: {
      keys: random.pick([4, 10, 30]),
      valueBytes: random.pick([0, 0, 200, 2000]),
      compactionShare: random.pick([0, 0.01, 0.05]),
      leaseTtlSeconds: random.pick([2, 3, 5]),
    },
  };
  // The check of schedules goes on for about 20 s after the faults.
  if (limits.recipe === 'schedule') return { ...plan, operationsPerSecond: 1, faultyMs: limits.faultyMs ?? 25_000 };
  return limits.recipe === 'liveness' ? forLiveness(plan, limits) : plan;
}

/** Returns a plan with three members, default timeouts and no faults. `sick-member.ts` injects them, one at a time. */
function forLiveness(plan: Plan, limits: PlanLimits): Plan {
  return {
    ...plan,
    members: 3,
    clients: Math.min(limits.clients ?? 3, 3),
    operationsPerSecond: 2,
    deadlineMs: undefined,
    faultyMs: limits.faultyMs ?? (plan.seed % 20 === 0 ? 180_000 : 30_000),
    faults: {},
    unansweredShare: 0,
    aimsCrashes: false,
    network: { loss: 0, duplication: 0, delayMs: [1, 1] },
    settings: { ...plan.settings, electionMs: 1_000, watchProgressNotifyMs: 600_000, autoCompactionRetention: 0 },
    quotas: [],
    oldReleases: 0,
    workload: { ...plan.workload, compactionShare: 0 },
  };
}

function drawCatchUpEntries(random: Random, isStormy: boolean): number {
  if (!isStormy) return random.pick([100, 5000]);
  // Unused, but keeps the following draws, and so the runs for which the mutants' seed budgets were measured.
  random.pick([5, 20]);
  return random.pick([0, 5, 20]);
}

/** Probability of each kind of fault to be part of a run. Faults that hide the effects of others are rarer. Default 0.5. */
const shares: Partial<Record<FaultKind, number>> = { crashMany: 0.25, fullDisk: 0.25, diskError: 0.3, replace: 0.3, clientCrash: 0.3 };

/** Returns a random generator for one purpose, independent of the draws for other purposes. */
export function randomOf(seed: number, purpose: string): Random {
  let mixed = Math.imul(seed | 0, 0x9e3779b1);
  for (let at = 0; at < purpose.length; at++) mixed = Math.imul(mixed ^ purpose.charCodeAt(at), 0x85ebca6b) ^ (mixed >>> 13);
  return new Random(mixed);
}

/** Draws from an exponential distribution. Returns whole milliseconds, at least 1. */
export function exponential(random: Random, meanMs: number): number {
  return Math.max(1, Math.round(-Math.log(1 - random.next()) * meanMs));
}

/** Draws a whole number from `least` to `most`, both included. */
export function between(random: Random, [least, most]: readonly [number, number]): number {
  return least + random.below(most - least + 1);
}
