import { median, spread } from '../figures.ts';

/** Limits for our figure divided by etcd's, or with `isAbsolute` for our figure itself. */
export interface Goal {
  readonly floor?: number;
  readonly aim?: number;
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

  constructor(subjects: readonly string[]) {
    this.#subjects = subjects;
    this.#peer = subjects.find((name) => name.startsWith('etcd'));
  }

  add(subject: string, title: string, { value, goal }: { readonly value: number; readonly goal: Goal | undefined }): void {
    const row = this.rows.find((known) => known.title === title) ?? { title, goal, rounds: {} };
    if (!this.rows.includes(row)) this.rows.push(row);
    row.rounds[subject] = [...(row.rounds[subject] ?? []), value];
  }

  get hasMissedFloor(): boolean {
    return this.rows.some((row) => ['MISSED', 'NOT MEASURED'].includes(this.#verdict(row)));
  }

  toString(): string {
    const peer = this.#peer;
    const compared = peer === undefined ? [] : this.#subjects.filter((name) => name !== peer);
    const head = ['', ...this.#subjects, ...compared.map((name) => `${name} / etcd`), 'floor', 'aim', 'result'];
    const body = this.rows.map((row) => {
      const { title, goal, rounds } = row;
      const theirs = rounds[peer ?? ''] ?? [];
      const ratio = (own: readonly number[]): string => (own.length > 1 ? spread(own, theirs) : (median(own) / median(theirs)).toFixed(2));
      const limit = (value: number | undefined): string =>
        value === undefined ? '' : `${goal?.isMinimum ? '≥' : '≤'} ${value}${goal?.isAbsolute ? '' : 'x'}`;
      const figures = this.#subjects.map((name) => shown(median(rounds[name] ?? [])));
      return [
        title,
        ...figures,
        ...compared.map((name) => ratio(rounds[name] ?? []).replace(/^NaN.*/, '')),
        limit(goal?.floor),
        limit(goal?.aim),
        this.#verdict(row),
      ];
    });
    const widths = head.map((_, at) => Math.max(3, ...[head, ...body].map((cells) => cells[at]?.length ?? 0)));
    const line = (cells: readonly string[]): string => `| ${cells.map((cell, at) => cell.padEnd(widths[at] ?? 0)).join(' | ')} |`;
    return [head, widths.map((width) => '-'.repeat(width)), ...body].map(line).join('\n');
  }

  #verdict({ goal, rounds }: Row): string {
    const ours = rounds['ours'];
    const theirs = rounds[this.#peer ?? ''];
    if (goal === undefined || ours === undefined || (theirs === undefined && !goal.isAbsolute)) return '';
    const value = median(goal.isAbsolute ? ours : ours.map((one, at) => one / (theirs?.[at] ?? Number.NaN)));
    if (Number.isNaN(value)) return 'NOT MEASURED';
    const reaches = (limit: number | undefined): boolean => limit !== undefined && (goal.isMinimum ? value >= limit : value <= limit);
    return reaches(goal.aim) ? 'aim' : goal.floor === undefined ? '' : reaches(goal.floor) ? 'floor' : 'MISSED';
  }
}

function shown(value: number): string {
  if (Number.isNaN(value)) return '';
  return value >= 100 || Number.isInteger(value) ? Math.round(value).toLocaleString('en-US') : value.toPrecision(3);
}
