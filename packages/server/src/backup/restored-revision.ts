/** A bump leaves half of all revisions for later writes. */
export const bumpedRevisionMax: number = 2 ** 52;

const bumpMin = 1_000_000_000;
/** The clock counts revisions from this time on, faster than any cluster writes. */
const epochMs = Date.UTC(2020, 0);
const revisionsPerMs = 1_000;
/** Leaves room for further restores after one on a clock that was far ahead. A right clock gets here in 2153. */
const clockRevisionMax = bumpedRevisionMax - 2 ** 48;

/**
 * Returns the revision at which `serve restore` begins by default. See `serve/DESIGN.md` for the reasons.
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
 * Returns the bump that takes a cluster past the backup of an earlier one which its restore has not seen; 0 if it needs none. Only a
 * restore that followed the clock after that backup reaches the clock's revision of its time, so a later drill does not count.
 */
export function missingBumpOf(revision: number, backup: { readonly at: number; readonly revision: number }): number {
  const isPassedOver = backup.revision > revision && backup.at > epochMs && revisionOfClock(backup.at) <= revision;
  return isPassedOver ? (Math.ceil((backup.revision - revision) / bumpMin) + 1) * bumpMin : 0;
}

function revisionOfClock(wallMs: number): number {
  return Math.min(Math.floor(wallMs - epochMs) * revisionsPerMs, clockRevisionMax);
}
