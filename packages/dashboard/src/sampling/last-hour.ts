import { hash } from 'node:crypto';
import { type Figures, type Row, sampleMs } from './sources.ts';

/** Points of a chart, oldest first. Null stands for a figure that is not known. */
export interface Series {
  /** Milliseconds since 1970. */
  readonly times: readonly number[];
  readonly lines: Readonly<Record<string, readonly (number | null)[]>>;
}

interface Frame {
  readonly at: number;
  /** Rows of one id and the fields. Ids stand for names, so that the size of a frame does not depend on them. */
  readonly cells: Float64Array;
  /** Set if the frame has all names. A name without a row is then absent from the store, instead of unknown. */
  readonly isComplete: boolean;
}

const keptMs = 3_600_000;
const framesMax = keptMs / sampleMs;
const totalId = -1;

/** Keeps some fields of the figures of one source for an hour. */
export class LastHour {
  readonly #fields: readonly string[];
  readonly #absent: number | null;
  #frames: Frame[] = [];

  /** @param absent - figure of a name that the store does not have */
  constructor(fields: readonly string[], absent: number | null) {
    this.#fields = fields;
    this.#absent = absent;
  }

  /** @param figures - undefined for a gap */
  add(at: number, figures: Figures | undefined): void {
    const cellsOf = (id: number, row: Row): number[] => [id, ...this.#fields.map((field) => row[field] ?? Number.NaN)];
    const { rows = [], total, omitted } = figures ?? {};
    const cells = [...(total ? cellsOf(totalId, total) : []), ...[...rows].flatMap(([label, row]) => cellsOf(idOf(label), row))];
    // Frames lie in the future after the clock was set back.
    this.#frames = this.#frames.filter((frame) => frame.at > at - keptMs && frame.at < at).slice(1 - framesMax);
    this.#frames.push({ at, cells: Float64Array.from(cells), isComplete: total !== undefined && omitted === 0 });
  }

  /** @param label - undefined for the total */
  seriesOf(label: string | undefined): Series {
    const id = label === undefined ? totalId : idOf(label);
    const width = 1 + this.#fields.length;
    const starts = this.#frames.map(({ cells }) => cells.findIndex((cell, at) => cell === id && at % width === 0));
    const lineOf = (column: number): (number | null)[] =>
      this.#frames.map(({ cells, isComplete }, at) => {
        const start = starts[at] as number;
        if (start < 0) return isComplete ? this.#absent : null;
        const value = cells[start + 1 + column] as number;
        return Number.isNaN(value) ? null : Math.round(100 * value) / 100;
      });
    return {
      times: this.#frames.map(({ at }) => Math.round(at)),
      lines: Object.fromEntries(this.#fields.map((field, column) => [field, lineOf(column)])),
    };
  }
}

function idOf(label: string): number {
  return hash('sha256', label, 'buffer').readUIntBE(0, 6);
}
