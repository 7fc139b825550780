import type { Figures } from './figures.ts';

/** Figures in which this tree may be worse than the last release. */
export interface Exception {
  /** Matches the names of the cells. */
  readonly cells: RegExp;
  /** Highest median that is excused, for each figure. */
  readonly bounds: Partial<Figures>;
  readonly reason: string;
}

export const exceptions: readonly Exception[] = [];
