/** Counts durations in buckets, for `/metrics`. Observing a duration allocates nothing. */
export class Histogram {
  /** Upper bounds of the buckets in seconds, inclusive and ascending. */
  readonly bounds: readonly number[];
  /** Observations by bucket, not cumulative. The last bucket holds those above all bounds. */
  readonly counts: Float64Array;
  sumSeconds = 0;

  /** Default: the buckets that etcd has for disks, from 1 ms to 8 s. */
  constructor(bounds: readonly number[] = doubling(0.001, 14)) {
    this.bounds = bounds;
    this.counts = new Float64Array(bounds.length + 1);
  }

  observe(ms: number): void {
    const seconds = ms / 1000;
    let at = 0;
    while (at < this.bounds.length && seconds > this.bounds[at]!) at++;
    this.counts[at]! += 1;
    this.sumSeconds += seconds;
  }
}

/** Returns `count` bounds, each twice the one before. */
export function doubling(firstSeconds: number, count: number): number[] {
  return Array.from({ length: count }, (_, at) => firstSeconds * 2 ** at);
}
