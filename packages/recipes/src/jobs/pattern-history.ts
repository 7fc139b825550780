import { isSamePattern, type Pattern } from './pattern.ts';
import { lastOf } from './run-record.ts';
import type { FormerPattern, StoredJob } from './stored-job.ts';
import type { Timetable } from './timetable.ts';

interface Period extends Pick<FormerPattern, 'from' | 'to'> {
  /** Undefined for an invalid pattern, which has no times. */
  readonly timetable: Timetable | undefined;
}

export interface MissedTime {
  readonly time: number;
  /** Distance from the next time of its pattern. */
  readonly gapMs: number;
}

/** Limits the size of the definition, if a job that does not run gets another pattern at each start. */
const formerMax = 20;

/** Scheduled times of a job since its last run, each by the pattern that applied then. */
export class PatternHistory {
  readonly #own: Pattern;
  readonly #timetable: Timetable;
  #former: readonly (FormerPattern & Period)[] = [];

  constructor(own: Pattern, timetable: Timetable) {
    this.#own = own;
    this.#timetable = timetable;
  }

  /** Patterns before that of this process, oldest first. */
  get former(): FormerPattern[] {
    return this.#former.map(({ pattern, timezone, intervalMs, from, to }) => ({
      pattern,
      timezone,
      ...(intervalMs && { intervalMs }),
      from,
      to,
    }));
  }

  /**
   * Takes the former patterns from the keys, by the rule in "A change of the pattern" of DESIGN.md.
   *
   * @param hasOlderProcess - whether a process from before the stored definition still runs
   */
  start({ record, definition, former, pause }: StoredJob, startedAt: number, hasOlderProcess: boolean): void {
    // A job with a date runs once. Making up for its old date would run a postponed job early, and twice.
    if (record === undefined || definition === undefined || (isDate(definition) && isDate(this.#own))) return;
    const last = lastOf(record);
    const from = Math.max(last, former.at(-1)?.to ?? last);
    const isWithdrawn = (pause !== undefined || hasOlderProcess) && (this.#timetable.after(last) ?? Number.POSITIVE_INFINITY) > startedAt;
    const isDropped = isSamePattern(definition, this.#own) || this.#displaces(definition, { from, to: startedAt });
    const replaced = isDropped ? [] : [{ ...definition, from: isWithdrawn ? startedAt : from, to: startedAt }];
    // In a pause, a rollback gives a withdrawn pattern its times back, and the next correction withdraws them again.
    const earlier = former.map((one, at) => {
      if (pause === undefined) return one;
      if (isSamePattern(one, this.#own)) return one.from === one.to ? { ...one, from: former[at - 1]?.to ?? last } : one;
      return isWithdrawn && isSamePattern(one, definition) ? { ...one, from: one.to } : one;
    });
    const periods = [...earlier, ...replaced]
      .map((one) => ({ ...one, to: Math.min(one.to, startedAt), timetable: this.#timetable.withPattern(one) }))
      .filter(({ to }) => to > last);
    const awaitsRollback = (one: FormerPattern & Period): boolean =>
      pause !== undefined &&
      one.from === one.to &&
      one === periods.find((other) => isSamePattern(other, one)) &&
      firstIn({ ...one, from: last }, last) !== undefined;
    // The newest period stays even without a missed time, because the own pattern begins at its end.
    const needed = periods.filter((one) => one === periods.at(-1) || firstIn(one, last) !== undefined).slice(-formerMax);
    // Withdrawn patterns have their own limit, so that they displace no missed time. The oldest is the likeliest to return.
    const withdrawn = periods.filter(awaitsRollback).slice(0, formerMax);
    this.#former = periods.filter((one) => needed.includes(one) || withdrawn.includes(one));
  }

  /** Returns the first time after `time`; undefined if there is none. */
  after(time: number): number | undefined {
    for (const period of this.#periods) {
      const first = firstIn(period, time);
      if (first !== undefined) return first;
    }
    return undefined;
  }

  /** Returns the latest time after `from` and up to `to`. */
  latest(from: number, to: number): MissedTime | undefined {
    for (const { timetable, ...period } of this.#periods.reverse()) {
      const time = timetable?.latest(Math.max(from, period.from), Math.min(to, period.to));
      if (time !== undefined) return { time, gapMs: (timetable?.after(time) ?? Number.POSITIVE_INFINITY) - time };
    }
    return undefined;
  }

  /** Returns whether the own pattern counts in place of the stored one, for a period in which the own one has missed a time. */
  #displaces(stored: Pattern, period: Pick<Period, 'from' | 'to'>): boolean {
    const missed = firstIn({ ...period, timetable: this.#timetable }, period.from);
    const other = this.#timetable.withPattern(stored);
    if (missed === undefined || other === undefined) return false;
    return firstIn({ ...period, timetable: other }, period.from) !== undefined && other.isDenserThan(this.#timetable, missed);
  }

  get #periods(): Period[] {
    return [...this.#former, { timetable: this.#timetable, from: this.#former.at(-1)?.to ?? 0, to: Number.POSITIVE_INFINITY }];
  }
}

function isDate({ pattern }: Pattern): boolean {
  return /^\d{4}-\d\d-\d\d/.test(pattern);
}

function firstIn({ timetable, from, to }: Period, after: number): number | undefined {
  const first = after < to ? timetable?.after(Math.max(from, after)) : undefined;
  return first !== undefined && first <= to ? first : undefined;
}
