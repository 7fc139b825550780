import { isObject } from '../../core/json-text.ts';

/** Field of a flag's metadata that selects the hashing of its `fractional` rules. */
export const hashingField = 'fractionalHashing';
/** `text` hashes the characters of the id. `cbor` hashes its deterministic CBOR (RFC 8949, 4.2.1), as flagd-testbed's v3 does. */
export const hashings: readonly unknown[] = ['cbor', 'text'];

/** Largest sum of weights that evaluators accept. */
const weightsMax = 2 ** 31 - 1;

/**
 * Returns why the buckets of a `fractional` rule cannot be used, or undefined.
 *
 * @param isRule - whether weights may still be rules
 */
export function bucketsFault(buckets: readonly unknown[], isRule: boolean): string | undefined {
  let sum = 0;
  for (const bucket of buckets) {
    if (isRule && isObject(bucket)) continue;
    if (!Array.isArray(bucket) || bucket.length === 0 || bucket.length > 2)
      return 'each share of fractional must be a list such as ["on", 10]';
    const [, weight = 1] = bucket;
    if (isRule && isObject(weight)) continue;
    if (!Number.isInteger(weight))
      return `the weights of fractional must be whole numbers, not ${JSON.stringify(weight)}: for 12.5 %, use 125 and 875`;
    sum += Math.max(0, weight);
  }
  if (isRule && sum === 0 && !buckets.some((bucket) => isObject(bucket) || isObject((bucket as readonly unknown[])[1])))
    return 'fractional needs a weight above 0: to reach nobody, give all the weight to another variant';
  return sum > weightsMax ? `the weights of fractional must not add up to more than ${weightsMax}` : undefined;
}

/** Returns whether the arguments of a `fractional` rule can give different variants to different users. */
export function isSplitting(given: readonly unknown[]): boolean {
  const shares = given.filter((bucket) => Array.isArray(bucket) && !(bucket[1] <= 0)) as readonly (readonly unknown[])[];
  return new Set(shares.map(([variant]) => JSON.stringify(variant))).size > 1;
}
