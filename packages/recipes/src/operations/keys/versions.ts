import { isConclaveError, type Key, type KeyValue, type Namespace, type RequestOptions } from '@conclave/sdk';
import { replayHistory } from '../../core/journal/replay.ts';
import type { Parts } from '../../core/listings/listing.ts';
import { type Bytes, partsBelow, toBytes } from './tree.ts';

/** Write of a key, or its deletion. */
export interface Version {
  readonly revision: bigint;
  /** Undefined for a deletion. */
  readonly kv: KeyValue | undefined;
}

export interface Versions {
  /** Newest first. */
  readonly versions: readonly Version[];
  readonly revision: bigint;
  readonly hasMore: boolean;
  readonly isCompacted: boolean;
}

interface VersionQuery extends RequestOptions {
  readonly limit: number;
  readonly sinceCreation: boolean;
}

/** Number of the latest revisions in which deleted keys are looked for. */
const deletionWindow = 100_000n;
const spareDeletions = 10_000;

/** Reads the versions of an existing key one by one. Only deletions need a watch, for which the store goes through its whole history. */
export async function readVersions(client: Namespace, key: Key, { limit, sinceCreation, ...options }: VersionQuery): Promise<Versions> {
  const { kvs, revision } = await client.list(key, options);
  const versions: Version[] = [];
  const result = (isCompacted: boolean): Versions => ({
    versions: versions.slice(0, limit),
    revision,
    hasMore: versions.length > limit,
    isCompacted,
  });
  try {
    for (let [kv] = kvs; kv !== undefined;) {
      versions.push({ revision: kv.modRevision, kv });
      if (versions.length > limit || (kv.version === 1n && sinceCreation)) return result(false);
      kv = kv.version === 1n ? undefined : await client.get(key, { ...options, revision: kv.modRevision - 1n });
    }
  } catch (error) {
    if (!isConclaveError(error, 'compacted')) throw error;
    return result(true);
  }
  let earlier: Version[] = [];
  const after = await replayHistory(
    client,
    {
      targets: [key],
      after: 0n,
      upTo: (kvs[0]?.createRevision ?? revision + 1n) - 1n,
      add: ({ type, revision, kv, prevKv }) => {
        // The version that was current at the last compaction has no event.
        if (earlier.length === 0 && prevKv !== undefined) earlier.push({ revision: prevKv.modRevision, kv: prevKv });
        earlier.push({ revision, kv: type === 'put' ? kv : undefined });
        if (earlier.length > limit + 1) earlier.shift();
      },
      restart: () => {
        earlier = [];
      },
    },
    options,
  );
  versions.push(...earlier.reverse());
  return result(after > 0n);
}

/** Returns the keys without a lease that were deleted lately and have not come back, newest first. */
export async function readDeletions(
  client: Namespace,
  root: Bytes,
  { limit, ...options }: RequestOptions & { readonly limit: number },
): Promise<Deletions> {
  const { targets, revision, problems } = await partsBelow(client, root, options);
  const found = new Map<Bytes, Deletion>();
  let hasMore = false;
  const after = await replayHistory(
    client,
    {
      targets,
      after: revision > deletionWindow ? revision - deletionWindow : 0n,
      upTo: revision,
      add: ({ type, revision, kv, prevKv }) => {
        const name = toBytes(kv.keyBytes);
        if (type === 'put') found.delete(name);
        else if (prevKv?.lease === 0n) found.set(name, { name, revision, sizeBytes: prevKv.valueBytes.length });
        // The deletion of a prefix can have millions of keys. Some more than the limit are kept, because keys may come back.
        if (found.size < 2 * (limit + spareDeletions)) return;
        for (const oldest of [...found.keys()].slice(0, limit + spareDeletions)) found.delete(oldest);
        hasMore = true;
      },
      restart: () => found.clear(),
    },
    options,
  );
  const deletions = [...found.values()].sort((one, other) => Number(other.revision - one.revision)).slice(0, limit);
  return { revision, problems, after, deletions, hasMore: hasMore || found.size > limit };
}

interface Deletions extends Omit<Parts, 'targets'> {
  /** Revision after which they were looked for. */
  readonly after: bigint;
  readonly deletions: readonly Deletion[];
  readonly hasMore: boolean;
}

interface Deletion {
  readonly name: Bytes;
  readonly revision: bigint;
  readonly sizeBytes: number;
}
