import { hash } from 'node:crypto';

/**
 * Ids of members and clusters, computed as in etcd. They are computed once, when a member is created, and then stored: changed
 * flags do not change them.
 */

/**
 * Returns the id of a founder: the first 8 bytes, big endian, of SHA-1 over the sorted and joined peer URLs and the cluster
 * token.
 */
export function memberIdOf(peerUrls: readonly string[], clusterToken: string): bigint {
  return firstBytes([...peerUrls].sort().join('') + clusterToken);
}

/**
 * Returns the id of a member that is added to a running cluster. Instead of the token, etcd hashes the time in whole seconds
 * since 1970, so a member that is removed and added again gets a new id.
 */
export function addedMemberIdOf(peerUrls: readonly string[], unixSeconds: number): bigint {
  return memberIdOf(peerUrls, unixSeconds.toString());
}

/**
 * Returns the id of a cluster: the first 8 bytes, big endian, of SHA-1 over its founders' ids in ascending order, 8 bytes big
 * endian each.
 */
export function clusterIdOf(memberIds: readonly bigint[]): bigint {
  const bytes = Buffer.alloc(8 * memberIds.length);
  const ascending = [...memberIds].sort((a, b) => (a < b ? -1 : 1));
  for (const [at, id] of ascending.entries()) bytes.writeBigUInt64BE(id, 8 * at);
  return firstBytes(bytes);
}

/**
 * Returns the id of a cluster that begins with a backup. Unlike in etcd it also depends on the data, so members of the old
 * cluster, and members restored from another backup, are refused even if they have the same URLs and token.
 */
export function restoredClusterIdOf(foundersClusterId: bigint, backupHash: number, revision: number): bigint {
  return firstBytes(`${foundersClusterId} ${backupHash} ${revision}`);
}

function firstBytes(data: string | Uint8Array): bigint {
  return hash('sha1', data, 'buffer').readBigUInt64BE(0);
}
