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

const reason = 'config reports by default, so each process writes its record once, and renews a lease';

export const exceptions: readonly Exception[] = (['0.7.0', '0.8.0'] as const).flatMap((than) => [
  { than, cells: /staleAfterMs/, bounds: { 'requests a minute at rest': 310 }, reason },
  { than, cells: /./, bounds: { 'requests a minute at rest': 145 }, reason },
]);
