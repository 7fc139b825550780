import { isDate } from 'node:util/types';
import { tagOf } from '@conclave/sdk/internal';
import { type Rule, rule } from './options.ts';

/**
 * Point in time as an argument: a `Date`, a `Temporal.Instant` or a `Temporal.ZonedDateTime`, also of a polyfill. Fractions of a
 * millisecond are dropped. The type does not name `Temporal`, so it needs no entry in TypeScript's `lib`.
 */
export type TimeLike =
  Date | { readonly epochMilliseconds: number; readonly [Symbol.toStringTag]: 'Temporal.Instant' | 'Temporal.ZonedDateTime' };

/** Returns the milliseconds since 1970 of a {@link TimeLike}, and NaN for any other value. */
export function epochMsOf(given: unknown): number {
  if (isDate(given)) return given.getTime();
  return /^Temporal\.(Instant|ZonedDateTime)$/.test(tagOf(given)) ? (given as Exclude<TimeLike, Date>).epochMilliseconds : Number.NaN;
}

export const aTime: Rule = rule('a valid Date, Temporal.Instant or Temporal.ZonedDateTime', (value) => Number.isFinite(epochMsOf(value)));
