import { median, medianRatio, spread } from '../figures.ts';
import { verdictBelowFloor } from '../floors.ts';

/** Limits for our figure divided by etcd's, or with `isAbsolute` for our figure itself. */
export interface Goal {
  readonly floor?: number;
  readonly aim?: number;
  /** Limit for our figure divided by that of the earlier commit. */
  readonly floorOfBefore?: number;
  readonly isMinimum?: boolean;
  readonly isAbsolute?: boolean;
}

interface Row {
  readonly title: string;
  readonly goal: Goal | undefined;
  /** Figures of the rounds, by subject. */
  readonly rounds: Record<string, number[]>;
}

/** Collects the figures, and judges those of the subject `ours`. */
export class Table {
  readonly rows: Row[] = [];
  readonly #subjects: readonly string[];
  readonly #peer: string | undefined;
  readonly #before: string | undefined;
  readonly #checksBefore: boolean;

  /** @param checksBefore - applies `floorOfBefore`, which needs more rounds than the default to stand out from the noise */
  constructor(subjects: readonly string[], checksBefore = false) {
    this.#checksBefore = checksBefore;
    this.#subjects = subjects;
    this.#peer = subjects.find((name) => name.startsWith('etcd'));
    this.#before = subjects.includes('ours') ? subjects.find((name) => name !== 'ours' && name !== this.#peer) : undefined;
  }

  add(subject: string, title: string, { value, goal }: { readonly value: number; readonly goal: Goal | undefined }): void {
    const row = this.rows.find((known) => known.title === title) ?? { title, goal, rounds: {} };
    if (!this.rows.includes(row)) this.rows.push(row);
    row.rounds[subject] = [...(row.rounds[subject] ?? []), value];
  }

  get hasMissedFloor(): boolean {
    return this.rows.some((row) => ['MISSED', 'NOT MEASURED'].includes(this.#verdict(row)) || this.#besideBefore(row).includes('MISSED'));
  }

  toString(): string {
    const peer = this.#peer;
    const compared = peer === undefined ? [] : this.#subjects.filter((name) => name !== peer);
    const head = ['', ...this.#subjects, ...compared.map((name) => `${name} / etcd`), 'floor', 'aim', 'result'];
    if (this.#before !== undefined) head.push(`ours / ${this.#before}`, 'floor', 'result');
    const body = this.rows.map((row) => {
      const { title, goal, rounds } = row;
      const theirs = rounds[peer ?? ''] ?? [];
      const limit = (value: number | undefined): string =>
        value === undefined ? '' : `${goal?.isMinimum ? '≥' : '≤'} ${value}${goal?.isAbsolute ? '' : 'x'}`;
      const figures = this.#subjects.map((name) => shown(median(rounds[name] ?? [])));
      return [
        title,
        ...figures,
        ...compared.map((name) => shownRatio(rounds[name] ?? [], theirs)),
        limit(goal?.floor),
        limit(goal?.aim),
        this.#verdict(row),
        ...this.#besideBefore(row),
      ];
    });
    const widths = head.map((_, at) => Math.max(3, ...[head, ...body].map((cells) => cells[at]?.length ?? 0)));
    const line = (cells: readonly string[]): string => `| ${cells.map((cell, at) => cell.padEnd(widths[at] ?? 0)).join(' | ')} |`;
    return [head, widths.map((width) => '-'.repeat(width)), ...body].map(line).join('\n');
  }

  /** Returns the cells that compare us with the earlier commit: ratio, floor and result. */
  #besideBefore({ goal, rounds }: Row): readonly string[] {
    if (this.#before === undefined) return [];
    const ours = rounds['ours'] ?? [];
    const before = rounds[this.#before] ?? [];
    if (!this.#checksBefore || goal?.floorOfBefore === undefined) return [shownRatio(ours, before), '', ''];
    const { floorOfBefore, isMinimum } = goal;
    const value = medianRatio(ours, before);
    const isReached = isMinimum ? value >= floorOfBefore : value <= floorOfBefore;
    return [shownRatio(ours, before), `${isMinimum ? '≥' : '≤'} ${floorOfBefore}x`, isReached ? 'floor' : 'MISSED'];
  }

  #verdict({ goal, rounds }: Row): string {
    const ours = rounds['ours'];
    const theirs = rounds[this.#peer ?? ''];
    if (goal === undefined || ours === undefined || (theirs === undefined && !goal.isAbsolute)) return '';
    const value = goal.isAbsolute ? median(ours) : medianRatio(ours, theirs ?? []);
    if (Number.isNaN(value)) return 'NOT MEASURED';
    const reaches = (limit: number | undefined): boolean => limit !== undefined && (goal.isMinimum ? value >= limit : value <= limit);
    if (reaches(goal.aim)) return 'aim';
    if (goal.floor === undefined) return '';
    if (reaches(goal.floor)) return 'floor';
    // A floor of 0 counts losses, which no release excuses.
    if (goal.floor === 0) return 'MISSED';
    const ratio = medianRatio(ours, rounds[this.#before ?? ''] ?? []);
    return verdictBelowFloor(goal.isMinimum ? ratio : 1 / ratio);
  }
}

function shownRatio(own: readonly number[], theirs: readonly number[]): string {
  return (own.length > 1 ? spread(own, theirs) : medianRatio(own, theirs).toFixed(2)).replace(/^NaN.*/, '');
}

function shown(value: number): string {
  if (Number.isNaN(value)) return '';
  return value >= 100 || Number.isInteger(value) ? Math.round(value).toLocaleString('en-US') : value.toPrecision(3);
}
