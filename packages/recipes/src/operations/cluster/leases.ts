import { isConclaveError, type KeyRange, type Namespace, type RequestOptions } from '@conclave/sdk';
import { type Listing, type Problem, readableParts } from '../../core/listings/listing.ts';

/** Lease with the keys that end with it. */
export interface LeaseSummary {
  readonly id: string;
  /** Time until it ends, unless it is renewed. */
  readonly ttlSeconds: number;
  readonly grantedTtlSeconds: number;
  /** First 10 keys of the namespace that the user may read, sorted. */
  readonly keys: readonly string[];
  readonly keyCount: number;
}

export interface LeaseList extends Listing {
  /** Number of all leases of the store. */
  readonly count: number;
  /** Sorted by id. */
  readonly leases: readonly LeaseSummary[];
}

const keysMax = 10;
const callsMax = 64;

export async function readLeases(client: Namespace, limit: number, options: RequestOptions): Promise<LeaseList> {
  const [leases, problems]: [LeaseSummary[], Problem[]] = [[], []];
  // This linearizable read makes a lagging member catch up before it lists its leases.
  const { revision } = await client.txn().commit(options);
  let ids: readonly bigint[] = [];
  try {
    // Every key that expires has a lease, and a typed array sorts that many much faster.
    ids = [...BigInt64Array.from(await client.lease.list(options)).sort()];
    // etcd 3.4.23 tells any user the keys of all leases.
    const parts = await readableParts(client, [''], options);
    const visible = (keys: readonly string[]): readonly string[] => {
      const readable = parts.problems.length === 0 ? keys : keys.filter((key) => parts.targets.some((range) => isWithin(key, range)));
      if (readable.length < keys.length && problems.length === 0) problems.push(...parts.problems);
      return readable;
    };
    for (let at = 0; at < Math.min(limit, ids.length); at += callsMax) {
      const batch = ids.slice(at, Math.min(limit, at + callsMax));
      leases.push(...(await Promise.all(batch.map((id) => summaryOf(client, id, { options, visible })))).flat());
    }
  } catch (error) {
    if (!isConclaveError(error, 'permission-denied')) throw error;
    problems.push({ code: 'permission-denied', key: '', message: 'the user may not list the leases: grant read permission for all keys' });
  }
  return { count: ids.length, leases, revision: `${revision}`, isSynced: true, problems };
}

/** Returns nothing for a lease that has ended meanwhile. */
async function summaryOf(
  client: Namespace,
  id: bigint,
  { options, visible }: { readonly options: RequestOptions; visible(keys: readonly string[]): readonly string[] },
): Promise<LeaseSummary[]> {
  const info = await client.lease.timeToLive(id, { ...options, keys: true });
  if (info === undefined) return [];
  const { ttlSeconds, grantedTtlSeconds } = info;
  const keys = visible(info.keys);
  return [{ id: id.toString(16), ttlSeconds, grantedTtlSeconds, keys: keys.toSorted().slice(0, keysMax), keyCount: keys.length }];
}

function isWithin(key: string, { start, end }: KeyRange): boolean {
  const bytes = Buffer.from(key);
  return Buffer.compare(start, bytes) <= 0 && (end === undefined || Buffer.compare(bytes, end) < 0);
}
