import type { Figures } from './figures.ts';

/** Figures in which this tree may be worse than the last release. */
export interface Exception {
  /** Matches the names of the cells. */
  readonly cells: RegExp;
  /** Highest median that is excused, for each figure. */
  readonly bounds: Partial<Figures>;
  readonly reason: string;
}

const reason = 'config reports by default, so each process writes its record once, and renews a lease';

export const exceptions: readonly Exception[] = [
  { cells: /staleAfterMs/, bounds: { 'requests a minute at rest': 310 }, reason },
  { cells: /./, bounds: { 'requests a minute at rest': 145 }, reason },
];
