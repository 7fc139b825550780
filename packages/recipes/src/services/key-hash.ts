// The results of these functions must never change, because processes of other releases choose instances with them, too.

interface Hashed {
  readonly id: string;
  readonly hash: number;
  readonly weight: number;
}

/**
 * Chooses by key with weighted rendezvous hashing. Every process sends the same key to the same instance, and when an instance
 * comes or goes, only its own keys move.
 */
export function byKey<One extends Hashed>(all: readonly One[], key: string): One | undefined {
  const keyHash = hashOf(key);
  let best: One | undefined;
  let highest = Number.NEGATIVE_INFINITY;
  for (const one of all) {
    const uniform = uniformOf(keyHash, one.hash);
    // A score is at most weight / (1 - uniform), so most instances need no logarithm.
    if (one.weight < highest * (1 - uniform)) continue;
    const score = -one.weight / Math.log(uniform);
    if (score > highest || (score === highest && best !== undefined && one.id < best.id)) {
      highest = score;
      best = one;
    }
  }
  return best;
}

/** Returns a number between 0 and 1, both excluded, that depends on both hashes. */
export function uniformOf(one: number, other: number): number {
  return (mixed(one ^ other) + 0.5) / 2 ** 32;
}

/** FNV-1a over UTF-16. */
export function hashOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return mixed(hash);
}

/** Makes each bit depend on all others, like the final step of MurmurHash3. */
function mixed(hash: number): number {
  let bits = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35);
  return (bits ^ (bits >>> 16)) >>> 0;
}
