import { type PlanLimits, randomOf } from '../plan.ts';

/** Kinds of faults that strike independently and repeatedly. */
export const strikeKinds = [
  'crash',
  'restart',
  'absence',
  'pause',
  'partition',
  'wipe',
  'wipeTwo',
  'wipeAll',
  'damage',
  'oldDisk',
  'alarm',
  'twin',
  'removal',
] as const;

export type StrikeKind = (typeof strikeKinds)[number];

/** Faults that a run can leave out: those that strike, those that wait for a step of `serve`, and those that last. */
export const serveFaults = [...strikeKinds, 'aimedCrash', 'aimedWipe', 'growth', 'newSecret', 'network'] as const;

export type ServeFault = (typeof serveFaults)[number];

/** Parameters of a run of `conclave serve`. They follow from its seed. */
export interface ServePlan {
  readonly seed: number;
  /** Lengths of the list of peers, in the order in which the operator sets them. */
  readonly sizes: readonly number[];
  readonly clients: number;
  /** Simulated milliseconds with faults, from the first start on. */
  readonly faultyMs: number;
  /** Mean milliseconds between two faults of a kind. Missing kinds do not occur. */
  readonly strikes: Readonly<Partial<Record<StrikeKind, number>>>;
  /** Probabilities that a step of `serve` is followed by a crash, and by the loss of a disk. */
  readonly aimedCrash: number;
  readonly aimedWipe: number;
  /** Lets faults take the disks of a majority. Otherwise they try to spare one. */
  readonly isRuthless: boolean;
  readonly hasBackups: boolean;
  /** An operator's mistakes take the place of the faults, and the auditor that of the checks, which assume one cluster. */
  readonly hasMistakes?: boolean;
  readonly changesSecret: boolean;
  readonly network: { readonly loss: number; readonly duplication: number; readonly delayMs: readonly [number, number] };
  /** Longest time that a question for a report, or its answer, is under way. */
  readonly reportDelayMs: number;
  readonly snapshotCatchUpEntries: number;
}

/** Draws the plan of a run. As in `drawPlan`, each kind of fault occurs in a part of the runs, and limits change nothing else. */
export function drawServePlan(seed: number, limits: PlanLimits = {}): ServePlan {
  const random = randomOf(seed, 'plan of serve');
  const has = (kind: ServeFault, share: number): boolean => random.chance(share) && limits.without?.includes(kind) !== true;
  const strikes: Partial<Record<StrikeKind, number>> = {};
  for (const kind of strikeKinds) {
    const meanMs = Math.round(5_000 * 6 ** random.next());
    if (has(kind, shares[kind] ?? 0.4)) strikes[kind] = meanMs;
  }
  const size = random.pick([1, 3, 3, 3, 3, 3, 3, 5]);
  const growing = random.pick([
    [1, 3],
    [1, 3],
    [1, 3, 5],
    [3, 5],
  ]);
  const sizes = has('growth', 0.3) ? growing : [size];
  const noise = { loss: random.next() ** 2 * 0.1, duplication: random.next() ** 2 * 0.2, delayMs: [1, random.pick([5, 60])] } as const;
  const reportDelayMs = random.pick([50, 400, 1_200]);
  const isNoisy = has('network', 0.5);
  return {
    seed,
    sizes: limits.members === undefined ? sizes : [limits.members],
    clients: Math.min(limits.clients ?? 2, 2),
    faultyMs: limits.faultyMs ?? 70_000,
    strikes,
    aimedCrash: random.pick([0.03, 0.1, 0.3]) * Number(has('aimedCrash', 0.5)),
    aimedWipe: random.pick([0.03, 0.1]) * Number(has('aimedWipe', 0.35)),
    isRuthless: random.chance(0.15),
    hasBackups: random.chance(0.5),
    changesSecret: has('newSecret', 0.25),
    network: isNoisy ? noise : { loss: 0, duplication: 0, delayMs: [1, 1] },
    reportDelayMs: isNoisy ? reportDelayMs : 3,
    snapshotCatchUpEntries: random.pick([5, 5_000]),
  };
}

/** Probability of each kind of fault to be part of a run. Faults that hide the effects of others are rarer. Default 0.4. */
const shares: Partial<Record<StrikeKind, number>> = { wipeTwo: 0.2, wipeAll: 0.04, twin: 0.2, removal: 0.25, absence: 0.3, alarm: 0.3 };
