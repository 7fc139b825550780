import { invalidArgument } from './errors.ts';

/** Refuses an argument that is not a whole number from `min` to `max`. */
export function assertWhole(given: unknown, name: string, [min, max]: readonly [min: number, max: number]): asserts given is number {
  if (Number.isSafeInteger(given) && (given as number) >= min && (given as number) <= max) return;
  const shown = typeof given === 'number' || given === undefined || given === null ? String(given) : `a value of type ${typeof given}`;
  throw invalidArgument(`${name} must be a whole number from ${min} to ${max}, not ${shown}`);
}
