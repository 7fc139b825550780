import { invalidArgument } from '../core/errors.ts';
import { assertValue, OptionTable, required, rule, wholeNumber } from '../core/options.ts';
import { aTime, epochMsOf, type TimeLike } from '../core/time-like.ts';

/**
 * Times at a fixed distance, in place of a cron pattern. They are the multiples of the interval since 1970-01-01T00:00:00Z, so all
 * processes agree, and a restart does not shift them.
 *
 * @example
 * ```ts
 * const sync = await schedule(client, 'sync', { intervalMs: 90 * 60_000 }, () => console.log('syncing'));
 * console.log(sync.next);
 * ```
 */
export interface ScheduleInterval {
  /** Time from one scheduled time to the next, in whole milliseconds, from a second to 366 days. */
  readonly intervalMs: number;
}

/** Cron pattern, date or interval of a schedule. An interval has its description in `pattern`. */
export interface Pattern {
  readonly pattern: string;
  readonly timezone: string;
  readonly intervalMs?: number;
}

const dayMs = 86_400_000;
const charactersMax = 2_000;
const units = [
  ['day', dayMs],
  ['hour', 3_600_000],
  ['minute', 60_000],
  ['second', 1_000],
] as const;

const aPattern = rule(
  `a cron pattern such as "0 3 * * *", ${aTime.expected}, or an interval such as { intervalMs: 60_000 }`,
  (value) => typeof value === 'string',
);
/** The shortest interval is a second, as for cron patterns. The waits in `JobAffinity` assume that. */
const anInterval = wholeNumber(1_000, 366 * dayMs);
const intervalOptions = new OptionTable<ScheduleInterval>('the interval of a schedule', { intervalMs: required(anInterval) });

/** Checks the argument of `schedule`. The timetable checks the text of a pattern. @throws ConclaveError `invalid-argument` */
export function toPattern(given: string | TimeLike | ScheduleInterval, timezone: string): Pattern {
  if (typeof given === 'object' && given !== null && 'intervalMs' in given) {
    const { intervalMs } = intervalOptions.check(given);
    if (timezone !== 'UTC')
      throw invalidArgument('an interval counts from 1970 in UTC: remove the option "timezone", or use a cron pattern for local times');
    return intervalOf(intervalMs);
  }
  const pattern = new Date(epochMsOf(given)).toJSON() ?? given;
  assertValue('the pattern of a schedule', pattern, aPattern);
  return { pattern, timezone };
}

export function isSamePattern(one: Pattern, other: Pattern): boolean {
  return one.pattern === other.pattern && one.timezone === other.timezone && one.intervalMs === other.intervalMs;
}

/** Parses a stored pattern. Beside `intervalMs`, releases up to 0.8.0 store a date in 1970 as the text. @throws TypeError if it is invalid */
export function readPattern(json: unknown): Pattern {
  const { pattern, timezone, intervalMs } = Object(json) as Record<string, unknown>;
  if (typeof pattern !== 'string' || typeof timezone !== 'string' || pattern.length + timezone.length > charactersMax)
    throw new TypeError(`the definition of a schedule needs a pattern and a timezone, of up to ${charactersMax} characters`);
  if (intervalMs === undefined) return { pattern, timezone };
  if (!anInterval.accepts(intervalMs)) throw new TypeError(`the intervalMs of a schedule must be ${anInterval.expected}`);
  return intervalOf(intervalMs as number);
}

function intervalOf(intervalMs: number): Pattern {
  const [unit, unitMs] = units.find(([, ms]) => intervalMs % ms === 0) ?? ['millisecond', 1];
  const count = intervalMs / unitMs;
  return { pattern: count === 1 ? `every ${unit}` : `every ${count} ${unit}s`, timezone: 'UTC', intervalMs };
}
