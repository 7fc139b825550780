import { LeaseCheckpoint } from '@conclave/protocol';
import { crc32c } from '../mvcc/crc32c.ts';
import type { Buckets } from './bolt-format.ts';

/** The buckets of etcd 3.4 to 3.7, in ascending order. */
export const bucketNames = [
  'alarm',
  'auth',
  'authRoles',
  'authUsers',
  'cluster',
  'key',
  'lease',
  'members',
  'members_removed',
  'meta',
] as const;

export type BucketName = (typeof bucketNames)[number];

/** Keys of the rows in `auth` and `meta` that Conclave reads or writes. */
export type RowName = 'authEnabled' | 'authRevision' | 'finishedCompactRev' | 'scheduledCompactRev' | 'storageVersion';

export interface StoredLease {
  readonly id: bigint;
  readonly ttlSeconds: number;
}

/** Encodes a value of the bucket `lease`. Its message is not part of etcd's API, but begins with the fields of a checkpoint. */
export function encodeLease({ id, ttlSeconds }: StoredLease): Uint8Array {
  return LeaseCheckpoint.encode({ id, remainingTtl: ttlSeconds });
}

export function decodeLease(value: Uint8Array): StoredLease {
  const { id, remainingTtl } = LeaseCheckpoint.decode(value);
  return { id, ttlSeconds: remainingTtl };
}

/** Returns the CRC-32C of all names, keys and values, and the number of rows, as `etcdctl snapshot status` does. */
export async function sumBuckets(buckets: Buckets): Promise<{ readonly hash: number; readonly rows: number }> {
  let hash = 0;
  let rows = 0;
  for (const [name, batches] of buckets) {
    hash = crc32c(hash, Buffer.from(name, 'latin1'));
    for await (const batch of batches()) {
      for (const { key, value } of batch) hash = crc32c(crc32c(hash, key), value);
      rows += batch.length;
    }
  }
  return { hash, rows };
}
