/** Parsers for the `parse` of arguments and options. */

import { durationMsOf } from '@conclave/wire/internal/text';

const unitsMs: Readonly<Record<string, number>> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Returns the milliseconds of `500ms`, `10s`, `1h30m` or `7d`. */
export function parseDuration(text: string): number {
  const ms = durationMsOf(text, unitsMs);
  if (ms === undefined) throw new Error(`"${text}" is not a duration such as 500ms, 30s, 10m, 2h or 7d`);
  return Math.round(ms);
}

/** Returns a whole number of 1 or more. */
export function parseCount(text: string): number {
  if (!/^0*[1-9]\d{0,14}$/.test(text)) throw new Error(`"${text}" is not a whole number of 1 or more`);
  return Number(text);
}

/** Returns a revision or a fencing token, as the text that the operations take. */
export function parseRevision(text: string): string {
  if (!/^[1-9]\d{0,17}$/.test(text)) throw new Error(`"${text}" is not a whole number of 1 or more`);
  return text;
}

/** Returns a time with its offset, such as `2030-01-31T03:00:00Z`, or the time that lies a duration such as `10m` back. */
export function parseTime(text: string): Date {
  const day = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(?::[\d.]+)?(?:Z|[+-]\d\d:\d\d)$/.exec(text)?.[1];
  // `Date` would turn the 30th of February into a day of March.
  const isTime = day !== undefined && new Date(day).toJSON()?.startsWith(day);
  const time = new Date(isTime ? text : durationMsOf(text, unitsMs) !== undefined ? Date.now() - parseDuration(text) : Number.NaN);
  if (Number.isNaN(time.getTime()))
    throw new Error(`"${text}" is neither a duration such as 10m, nor a time with its offset such as 2030-01-31T03:00:00Z`);
  return time;
}

/** Returns the number of entries of a list, within the bounds of the operations. */
export function parseLimit(text: string): number {
  if (parseCount(text) > 10_000) throw new Error('it can be at most 10000');
  return Number(text);
}

export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`this is not valid JSON: ${(error as Error).message}`);
  }
}
