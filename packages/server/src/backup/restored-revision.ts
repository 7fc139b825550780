/** A bump leaves half of all revisions for later writes. */
export const bumpedRevisionMax: number = 2 ** 52;

const bumpMin = 1_000_000_000;
/** The clock counts revisions from this time on, faster than any cluster writes. */
const epochMs = Date.UTC(2020, 0);
const revisionsPerMs = 1_000;
/** Leaves room for further restores after one on a clock that was far ahead. A right clock gets here in 2153. */
const clockRevisionMax = bumpedRevisionMax - 2 ** 48;

/**
 * Returns the revision at which a restore begins by default. See `serve/DESIGN.md` for the reasons.
 *
 * @param highest - the highest revision in the source, the data dir and the backup folder
 */
export function restoredRevisionOf(highest: number, wallMs: number): number {
  const ofClock = revisionOfClock(wallMs);
  // Makes the result grow with the time also for a source that is less than a billion behind the clock.
  const halfway = Math.floor((highest + ofClock) / 2);
  return Math.max(ofClock, halfway + bumpMin, highest + bumpMin);
}

/**
 * Returns the bump that a restored cluster needs to pass a backup which its restore has overlooked; 0 if it needs none. A backup counts
 * only if it was made before the restore, judging by the clock's revision at its time. So the backup of a later test restore is ignored.
 */
export function missingBumpOf(revision: number, backup: { readonly at: number; readonly revision: number }): number {
  const isPassedOver = backup.revision > revision && backup.at > epochMs && revisionOfClock(backup.at) <= revision;
  return isPassedOver ? (Math.ceil((backup.revision - revision) / bumpMin) + 1) * bumpMin : 0;
}

function revisionOfClock(wallMs: number): number {
  return Math.min(Math.floor(wallMs - epochMs) * revisionsPerMs, clockRevisionMax);
}
