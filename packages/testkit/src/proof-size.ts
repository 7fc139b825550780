/** Returns the size of a proof: a sample in CI, and the whole with `npm run ci:proofs -- --whole`. */
export function proofSize(sample: number, whole: number): number {
  return process.env['CONCLAVE_PROOFS'] === 'whole' ? whole : sample;
}

/** Returns the number of repetitions of a test: `few` with `npm test`, and `many` with `npm run ci:proofs` and for mutants. */
export function repetitions(few: number, many: number): number {
  return process.env['CONCLAVE_PROOFS'] === undefined ? few : many;
}

/**
 * Returns `count` evenly spaced cases of a pool. Each sample begins one case later than the one before, so all cases get their turn.
 * `npm run ci:proofs` takes the number of the sample from the commit. Without a number, returns the whole pool.
 */
export function sampleOf<T>(pool: readonly T[], count: number, sample: string | undefined = process.env['CONCLAVE_SAMPLE']): readonly T[] {
  if (sample === undefined || pool.length <= count) return pool;
  return Array.from({ length: count }, (_, at) => pool[(Number(sample) + Math.floor((at * pool.length) / count)) % pool.length] as T);
}
