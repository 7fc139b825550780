import type { Version } from '../../release/versions.ts';
import type { Figures } from './figures.ts';

/** Figures in which this tree may be worse than a release. */
export interface Exception {
  readonly than: Version;
  /** Matches the names of the cells. */
  readonly cells: RegExp;
  /** Highest median that is excused, for each figure. */
  readonly bounds: Partial<Figures>;
  readonly reason: string;
  /** Set for a fault that is yet to be fixed. */
  readonly isOpen?: true;
}

export const exceptions: readonly Exception[] = [];
