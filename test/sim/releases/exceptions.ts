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

export const exceptions: readonly Exception[] = [
  {
    than: '0.4.0',
    cells: /far view/,
    bounds: { 'requests a minute at rest': 270 },
    reason: 'That release confirmed a far view too seldom to keep it synced. 0.3.0 sent as many requests.',
  },
  {
    than: '0.4.0',
    cells: /a follower freezes, light load/,
    bounds: { 'failed calls': 4, 'until all is well, ms': 8_000 },
    reason: 'Locks no longer pass through followers, so a plain write is more often the first call of its client to meet a frozen one.',
  },
];
