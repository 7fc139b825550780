import type { ScheduleInterval } from '@conclave/recipes';
import type { Random } from '@conclave/testing';

/** Options of a schedule, with every default that the checker needs. */
interface JobOptions {
  readonly missed: 'skip' | 'last' | 'all';
  readonly overlap: 'wait' | 'skip';
  readonly retries: number;
  readonly retryDelayMs: number;
  readonly maxRetryDelayMs: number;
  readonly maxAttempts: number;
  readonly timeLimitMs: number | undefined;
  readonly ttlSeconds: number;
  readonly lazy: boolean;
}

/** Times of a pattern, in a form that does not depend on the code under test. */
interface Times {
  readonly pattern: string | Date | ScheduleInterval;
  /** Returns whether the pattern has a time, in milliseconds since 1970. All times are whole seconds. */
  has(time: number): boolean;
}

/** Pattern and options with which a deploy starts a job. */
export interface JobVersion {
  readonly times: Times;
  readonly options: JobOptions;
}

export interface JobSpec {
  readonly name: string;
  readonly versions: readonly JobVersion[];
  /** Mean time for which a process keeps the schedule open, in milliseconds. */
  readonly deployMs: number;
  /** Mean time between two pauses, and between two manual runs, in milliseconds. */
  readonly controlMs: number;
  readonly failingShare: number;
  /** Share of the attempts that outlast the gap to the next time. */
  readonly longShare: number;
  /** Set if the pattern has a last time. After it, the processes no longer follow the job, and so take no requests. */
  readonly isFinite: boolean;
  /** Milliseconds from the start of the run to a time that no other follows soon. */
  readonly soleTimeMs?: number;
}

/** Draws the jobs of a run: a frequent one, one with long gaps, and one whose last time passes. */
export function drawJobs(random: Random, startedAt: number): JobSpec[] {
  const every = (seconds: number): Times => ({
    pattern: 60 % seconds === 0 && random.chance(0.5) ? `*/${seconds} * * * * *` : { intervalMs: seconds * 1_000 },
    has: (time) => time % (seconds * 1_000) === 0,
  });
  const job = (name: string, times: Times, other: Times): JobSpec => {
    const first = { times, options: drawOptions(random) };
    const changes = [[], [], [{ ...first, times: other }], [{ times, options: drawOptions(random) }]];
    return {
      name,
      versions: [first, ...random.pick(changes)],
      deployMs: random.pick([5_000, 15_000, 60_000]),
      controlMs: random.pick([6_000, 15_000, 100_000]),
      failingShare: random.pick([0, 0.1, 0.4]),
      longShare: random.pick([0, 0.05, 0.15]),
      isFinite: false,
    };
  };
  const seconds = random.pick([1, 2, 2, 3]);
  const often = job('often', every(seconds), every(random.pick([2 * seconds, seconds + 1, 3 * seconds])));
  const second = 5 + random.below(40);
  const rareTimes = (minutes: number): Times => ({
    pattern: `${second} */${minutes} * * * *`,
    has: (time) => time % (minutes * 60_000) === second * 1_000,
  });
  const rare = { ...job('rare', rareTimes(2), rareTimes(3)), deployMs: 30_000, controlMs: 25_000, soleTimeMs: second * 1_000 };
  const last = 9 + random.below(30);
  const lastTimes = drawLastTimes(random, startedAt, last);
  return [often, rare, { ...job('finite', lastTimes, lastTimes), controlMs: 30_000, isFinite: true, soleTimeMs: last * 1_000 }];
}

/** Draws a date, or a pattern with three times, that ends after `last` seconds. The run must start at the beginning of a year. */
function drawLastTimes(random: Random, startedAt: number, last: number): Times {
  const seconds = random.chance(0.5) ? [last] : [last - 6, last - 3, last];
  const year = new Date(startedAt).getUTCFullYear();
  return {
    pattern: seconds.length === 1 ? new Date(startedAt + last * 1_000) : `${seconds} 0 0 1 1 * ${year}`,
    has: (time) => seconds.includes((time - startedAt) / 1_000),
  };
}

function drawOptions(random: Random): JobOptions {
  const missed = random.pick(['skip', 'last', 'all'] as const);
  const retries = random.pick([0, 0, 1, 2]);
  return {
    missed,
    overlap: missed !== 'all' && random.chance(0.35) ? 'skip' : 'wait',
    retries,
    retryDelayMs: random.pick([100, 400]),
    maxRetryDelayMs: 600,
    maxAttempts: retries + random.pick([1, 3, 3]),
    timeLimitMs: random.chance(0.3) ? 1_000 : undefined,
    ttlSeconds: random.pick([2, 3, 5]),
    lazy: random.chance(0.3),
  };
}
