import { compareBytes, type KeyRange } from '@conclave/protocol';

type Interval = Pick<KeyRange, 'start' | 'end'>;

/** The keys of several ranges. Ranges that overlap or touch count as one. */
export class RangeUnion {
  /** Ascending, with a gap between any two. */
  readonly #intervals: Interval[] = [];
  /** Interval that was found last. The keys of a txn mostly lie in one. */
  #last: Interval | undefined;

  constructor(ranges: readonly KeyRange[]) {
    const ascending = ranges.filter((range) => !range.isEmpty()).sort((a, b) => compareBytes(a.start, b.start));
    for (const range of ascending) {
      const last = this.#intervals.at(-1);
      if (last === undefined || !reaches(last, range.start)) this.#intervals.push(range);
      else if (!reaches(last, range.end)) this.#intervals[this.#intervals.length - 1] = { start: last.start, end: range.end };
    }
  }

  /** Returns whether all keys of a range are included. For an empty range, its start must be. */
  covers({ start, end }: KeyRange): boolean {
    const interval = this.#around(start);
    return interval !== undefined && reaches(interval, end);
  }

  /**
   * Returns whether all keys of a set are included. Looks at one key for each interval, however large the set is.
   *
   * @param seek - returns the lowest key of the set that is not below `from`
   */
  coversKeys(seek: (from: Uint8Array) => Uint8Array | undefined): boolean {
    for (let key = seek(new Uint8Array(0)); key !== undefined;) {
      const interval = this.#around(key);
      if (interval === undefined) return false;
      key = interval.end && seek(interval.end);
    }
    return true;
  }

  contains(key: Uint8Array): boolean {
    return this.#around(key) !== undefined;
  }

  #around(key: Uint8Array): Interval | undefined {
    const last = this.#last;
    if (last !== undefined && compareBytes(last.start, key) <= 0 && endsAfter(last, key)) return last;
    let low = 0;
    for (let high = this.#intervals.length; low < high;) {
      const middle = (low + high) >>> 1;
      if (compareBytes(this.#intervals[middle]!.start, key) <= 0) low = middle + 1;
      else high = middle;
    }
    const interval = this.#intervals[low - 1];
    this.#last = interval !== undefined && endsAfter(interval, key) ? interval : undefined;
    return this.#last;
  }
}

function endsAfter({ end }: Interval, key: Uint8Array): boolean {
  return end === undefined || compareBytes(key, end) < 0;
}

/** Returns whether an interval ends at `bound` or later. An undefined bound is the end of all keys. */
function reaches({ end }: Interval, bound: Uint8Array | undefined): boolean {
  return end === undefined || (bound !== undefined && compareBytes(bound, end) <= 0);
}
