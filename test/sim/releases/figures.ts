/** Lists what a run counts. Less is better. A figure is clearly worse than another if it exceeds `factor` times that, plus `margin`. */
const tolerances = {
  'failed calls': { factor: 1.5, margin: 3 },
  /** Locks, leaderships and registrations that ended against the will of their process. */
  'lost leases': { factor: 1.25, margin: 0 },
  'skipped runs': { factor: 1.25, margin: 3 },
  /** Entries beyond those of the puts, the jobs and the setting, for each lock that was asked for. */
  'log entries a lock': { factor: 1.1, margin: 0.2 },
  /** Requests, messages on streams and pings of one process, before the jobs and the load begin. */
  'requests a minute at rest': { factor: 1.1, margin: 3 },
  'longest lock, ms': { factor: 1.5, margin: 1_000 },
  /** Longest time for which a process lacked a change that the store had acknowledged. */
  'age of a setting, ms': { factor: 1.5, margin: 1_000 },
  /** Time before the event for which views said that they were stale, although their keys never change. */
  'stale without cause, ms': { factor: 1.25, margin: 200 },
  /** Time from the start of the event to the last failed call, slow call or old setting. */
  'until all is well, ms': { factor: 1.25, margin: 4_000 },
} as const;

export type Figure = keyof typeof tolerances;
export type Figures = Record<Figure, number>;

export const figureNames = Object.keys(tolerances) as readonly Figure[];

export const noFigures = (): Figures => Object.fromEntries(figureNames.map((name) => [name, 0])) as Figures;

export function medianOf(runs: readonly Figures[], name: Figure): number {
  return runs.map((run) => run[name]).sort((one, other) => one - other)[runs.length >> 1] as number;
}

export function hasWorseMedian(runs: readonly Figures[], others: readonly Figures[], name: Figure): boolean {
  const { factor, margin } = tolerances[name];
  return medianOf(runs, name) > factor * medianOf(others, name) + margin;
}

/** Returns the figures whose median is clearly worse than that of the other runs, and also worse than each of those runs. */
export function worseFigures(runs: readonly Figures[], others: readonly Figures[]): readonly Figure[] {
  return figureNames.filter((name) => hasWorseMedian(runs, others, name) && others.every((other) => medianOf(runs, name) > other[name]));
}
