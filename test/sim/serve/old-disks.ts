import { idOf } from '../../../packages/server/src/serve/local-member.ts';
import { durableIndexOf } from '../../../packages/server/src/storage/backend/buffered-store.ts';
import type { Store } from '../../../packages/server/src/storage/backend/store.ts';
import { StoredLocalMemory } from '../../../packages/server/src/storage/local-memory.ts';
import type { Site } from './site.ts';
import { memberTableOf } from './truth.ts';
import type { Rows, Volume } from './volume.ts';
import type { ServeWorld } from './world.ts';

/** An image of a machine's disk. */
export interface OldDisk {
  readonly volume: Volume;
  /** Index of the last entry in its log. */
  readonly lastIndex: number;
}

/** Returns undefined in the middle of a write of `serve.json`, when the image may have either state. */
export async function imageOf(site: Site): Promise<OldDisk | undefined> {
  if (site.volume.state === undefined || site.volume.isWriting) return undefined;
  const volume = site.volume.copy();
  return { volume, lastIndex: await volume.lastIndex(volume.rows === undefined ? 0 : durableIndexOf(volume.rows)) };
}

/**
 * Returns whether the cluster can tell that an image is old, which excludes the disks that `peer-guard.ts` lists as not detected.
 * Every other member must have stored, durably, a mark beyond the end of the image's log or the removal of its id. An image from a
 * time with one voter is left out too, because it serves without asking any member. A founder that is late counts as a member: it
 * has met nobody, and will vote without a leader's consent.
 */
export function isDetectable({ sites, truth, checks }: ServeWorld, site: Site, { volume, lastIndex }: OldDisk): boolean {
  const id = volume.state?.member?.id ?? truth.idsOf(volume.state!.diskId).find((one) => checks.spoken.has(one));
  if (id === undefined || isAlone(volume)) return false;
  const voters = truth.current?.members.filter(({ isLearner }) => !isLearner).map((seat) => truth.holderOf(seat.id)) ?? [];
  const isMember = (other: Site): boolean => other.member !== undefined || voters.includes(other);
  const others = sites.filter((other) => other !== site && isMember(other)).map((other) => other.volume.rows);
  const recognises = (rows: Rows | undefined): boolean =>
    rows !== undefined &&
    (memberTableOf(rows).isRemoved(idOf(id)) || (new StoredLocalMemory(rows as Store, 0).peer(idOf(id))?.index ?? 0) > lastIndex);
  return others.length > 0 && others.every(recognises);
}

/** Returns whether an image knows of only one voter. */
function isAlone({ rows, state }: Volume): boolean {
  const voters = rows === undefined ? 0 : memberTableOf(rows).confState.voters.length;
  return (voters || Object.keys(state?.member?.founders ?? {}).length) === 1;
}
