import type { Namespace } from '@conclave/sdk';
import { describeError } from '@conclave/sdk/internal';
import type { Cron } from 'croner';
import { invalidArgument } from '../core/errors.ts';
import { holdingTime } from '../core/time.ts';
import type { Pattern } from './pattern.ts';

const answersMax = 16;
/** Matches an interval as other schedulers take it, such as `5 minutes`, `every hour`, `@every 1h30m` or `60000`. */
const durationText = /^\s*(?:@?every\b|[\d.]+\s*(?:[a-z][a-z\d ]*)?$)/i;

/** Times of a cron pattern, a date or an interval, in milliseconds since 1970. */
export class Timetable {
  readonly #library: typeof Cron;
  readonly #next: (time: number) => number | undefined;
  /** Latest answers of `after`, each valid from `from` until `next`. The library is slow because of the time zone. */
  #answers: readonly { readonly from: number; readonly next: number | undefined }[] = [];

  private constructor(library: typeof Cron, { pattern, timezone, intervalMs }: Pattern) {
    this.#library = library;
    if (intervalMs !== undefined) {
      this.#next = (time) => (Math.floor(time / intervalMs) + 1) * intervalMs;
      return;
    }
    // `sloppyRanges` allows `0/5`, as most cron implementations do.
    const cron = new library(pattern, { timezone, paused: true, sloppyRanges: true });
    this.#next = (time) => cron.nextRun(new Date(time))?.getTime();
  }

  /** @throws ConclaveError `invalid-argument` for an invalid pattern or time zone, and for a pattern without any time */
  static async load(given: Pattern, runtime: Namespace['runtime']): Promise<Timetable> {
    const { pattern, timezone } = given;
    // An interval needs the library too, for the patterns that the job had before.
    const { Cron: library } = await holdingTime(runtime, import('croner'));
    // The library's error for a date such as the 30th of February does not name the cause.
    const day = /^\d{4}-\d\d-\d\d/.exec(pattern)?.[0];
    if (day !== undefined && new Date(day).toJSON()?.startsWith(day) !== true) throw invalidArgument(`the day ${day} does not exist`);
    let timetable: Timetable;
    let first: number | undefined;
    try {
      timetable = new Timetable(library, given);
      first = timetable.after(0);
    } catch (cause) {
      if (durationText.test(pattern))
        throw invalidArgument(
          `"${pattern}" is not a cron pattern: for an interval, pass milliseconds in its place, such as { intervalMs: 5 * 60_000 }`,
        );
      throw invalidArgument(`"${pattern}" is not a valid schedule in the time zone ${timezone}: ${describeError(cause)}`);
    }
    if (first === undefined) throw invalidArgument(`the schedule "${pattern}" never runs`);
    return timetable;
  }

  /** Returns the timetable of a stored pattern; undefined if the pattern or the time zone is invalid. */
  withPattern(pattern: Pattern): Timetable | undefined {
    try {
      const timetable = new Timetable(this.#library, pattern);
      return timetable.after(0) === undefined ? undefined : timetable;
    } catch {
      // A damaged definition must not keep the process that replaces it from starting.
      return undefined;
    }
  }

  /** Returns the first time after `time`; undefined if there is none. */
  after(time: number): number | undefined {
    const known = this.#answers.find(({ from, next }) => from <= time && time < (next ?? Number.POSITIVE_INFINITY));
    const answer = known ?? { from: time, next: this.#next(time) };
    this.#answers = [answer, ...this.#answers.filter((other) => other !== answer)].slice(0, answersMax);
    return answer.next;
  }

  /** Returns whether it has three times after `time`, up to the next time of the other timetable. */
  isDenserThan(other: Timetable, time: number): boolean {
    let third: number | undefined = time;
    for (let count = 0; count < 3 && third !== undefined; count++) third = this.after(third);
    return third !== undefined && third <= (other.after(time) ?? time);
  }

  /** Returns the latest time after `from` and up to `to`; undefined if there is none. */
  latest(from: number, to: number): number | undefined {
    let found = this.after(from);
    if (found === undefined || found > to) return undefined;
    // A binary search, because the times in between may be millions. No time lies after `limit` and up to `to`.
    for (let limit = to, probe = found; found < limit; probe = Math.floor((found + limit) / 2)) {
      const next = this.after(probe);
      if (next !== undefined && next > found && next <= to) found = next;
      else limit = probe;
    }
    return found;
  }
}

/**
 * Returns the objection to a pattern that a crontab runs on other days. If one field of days begins with a star, cron needs both
 * fields to match. Here, that holds only for a star alone.
 */
export function differenceFromCron(pattern: string): string | undefined {
  const fields = pattern.trim().split(/\s+/);
  const dayAt = fields.length === 5 ? 2 : 3;
  const day = fields[dayAt];
  const weekday = fields[dayAt + 2];
  if (day === undefined || weekday === undefined || weekday.startsWith('+')) return undefined;
  if ([day, weekday].some((field) => field === '*' || field === '?') || ![day, weekday].some((field) => field.startsWith('*')))
    return undefined;
  // If both fields match every day, both readings agree.
  if (['*/1', '1-31'].includes(day) && ['*/1', '0-6', '0-7', '1-7'].includes(weekday)) return undefined;
  const written = (days: string, weekdays: string): string =>
    [...fields.slice(0, dayAt), days, fields[dayAt + 1], weekdays, ...fields.slice(dayAt + 3)].join(' ');
  const both = written(day, `+${weekday}`);
  const either = written(day.replace(/^\*/, '1-31'), weekday.replace(/^\*/, '0-6'));
  return `"${pattern}" restricts both fields of days: write "${both}" to run it when both match, as a crontab does, or "${either}" to run it when either does`;
}
