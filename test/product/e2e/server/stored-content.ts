import { hash } from 'node:crypto';
import { allKeys, type Client, type KeyValue } from '@conclave/sdk';

/** Content of a store as clients see it, as text that can be compared and saved. */
export interface StoredContent {
  readonly revision: string;
  /** Oldest revision that is not compacted. */
  readonly oldest: string;
  readonly members: readonly string[];
  readonly alarms: readonly string[];
  readonly leases: readonly string[];
  /** All keys at the oldest revision. */
  readonly before: readonly string[];
  /** All keys at the latest revision. */
  readonly now: readonly string[];
  /** All events since the oldest revision. */
  readonly events: readonly string[];
}

/** @param oldest - oldest revision that can be read */
export async function storedContent(client: Client, oldest: bigint): Promise<StoredContent> {
  const { kvs, revision } = await client.list(allKeys());
  const before = await client.list(allKeys(), { revision: oldest });
  const members = await client.cluster.members();
  const alarms = await client.maintenance.alarms();
  const leases: string[] = [];
  for (const id of await client.lease.list()) {
    const lease = await client.lease.timeToLive(id, { keys: true });
    leases.push(`${id} of ${lease?.grantedTtlSeconds} s with ${lease?.keys.toSorted().join(' ')}`);
  }
  const events: string[] = [];
  // The values before the oldest revision are gone, so its changes are read without them.
  for await (const { type, kv } of client.watch(allKeys(), { startRevision: oldest })) {
    if (kv.modRevision === oldest) events.push(`${type} ${rowOf(kv)}`);
    if (kv.modRevision > oldest || oldest === revision) break;
  }
  const later = oldest < revision ? client.watch(allKeys(), { startRevision: oldest + 1n, prevKv: true }) : [];
  for await (const { type, kv, prevKv } of later) {
    events.push(`${type} ${rowOf(kv)}${prevKv === undefined ? '' : `, was ${rowOf(prevKv)}`}`);
    if (kv.modRevision >= revision) break;
  }
  return {
    revision: `${revision}`,
    oldest: `${oldest}`,
    members: members.map(({ id, name, peerUrls }) => `${id} ${name} ${peerUrls.join(' ')}`),
    alarms: alarms.map(({ memberId, type }) => `${memberId} ${type}`),
    leases: leases.toSorted(),
    before: before.kvs.map(rowOf),
    now: kvs.map(rowOf),
    events,
  };
}

export function rowOf({ keyBytes, valueBytes, createRevision, modRevision, version, lease }: KeyValue): string {
  return `${textOf(keyBytes)} = ${textOf(valueBytes)} (created ${createRevision}, written ${modRevision}, version ${version}, lease ${lease})`;
}

/** Returns one character for each byte, or the length and a checksum for long values. */
function textOf(bytes: Uint8Array): string {
  if (bytes.length <= 64) return Buffer.from(bytes).toString('latin1');
  return `${bytes.length} bytes ${hash('sha256', bytes, 'hex').slice(0, 16)}`;
}
