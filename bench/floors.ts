// Times and rates depend on the machine, so a benchmark fails only on a count, or on a ratio from the same run. Even a ratio of rates
// to a peer depends on it. So those benchmarks also measure the last release, and fail only if this tree is over a fifth behind it.
import { medianRatio, spread } from './figures.ts';

/** Share of the release's speed that this tree must keep. The medians of two runs of one tree differ by up to a fifth. */
export const keptShare = 0.8;

/**
 * Judges a figure that is below its floor. If this tree keeps {@link keptShare} of the release's speed, the floor is out of this
 * machine's reach, and counts as an aim.
 *
 * @param ofRelease - how many times better this tree is than the release; NaN if that was not measured
 */
export function verdictBelowFloor(ofRelease: number): 'an aim; at most a fifth behind' | 'MISSED' {
  return ofRelease >= keptShare ? 'an aim; at most a fifth behind' : 'MISSED';
}

interface Floor {
  readonly floor: number | undefined;
  /** How many times better this tree is than the release. */
  readonly ofRelease: number;
}

/** Prints the ratio of two subjects, and fails the benchmark if it misses its floor. */
export function judge(title: string, ours: readonly number[], theirs: readonly number[], goal?: Floor): void {
  const line = `  ${title}: ${spread(ours, theirs)}`;
  if (goal?.floor === undefined) console.log(line);
  else if (medianRatio(ours, theirs) >= goal.floor) console.log(`${line}, floor ${goal.floor} met`);
  else {
    const verdict = verdictBelowFloor(goal.ofRelease);
    if (verdict === 'MISSED') process.exitCode = 1;
    console.log(`${line}, below ${goal.floor}: ${verdict} (${goal.ofRelease.toFixed(2)} of the release)`);
  }
}

interface TimeGoal {
  readonly aimMs: number;
  /** Time of the peer, or of a simpler task, in the same run. */
  readonly referenceMs: number;
  readonly ratioMax: number;
}

/**
 * Judges a time, and returns the text to print after it. Above its aim, a time fails the benchmark unless the reference shows that
 * the machine is slow.
 */
export function judgeTime(ms: number, { aimMs, referenceMs, ratioMax }: TimeGoal): string {
  if (ms <= aimMs) return '';
  const ratio = ms / referenceMs;
  const isMet = ratio <= ratioMax;
  if (!isMet) process.exitCode = 1;
  return ` [above the aim of ${aimMs} ms; ratio ${ratio.toFixed(2)}, floor ${ratioMax} ${isMet ? 'met' : 'MISSED'}]`;
}
