import type { Row } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';

/** Called during apply for each lease that is granted or revoked. Must not write. */
export interface LeaseListener {
  granted(id: bigint, ttlSeconds: number): void;
  revoked(id: bigint): void;
}

/** The part of the table that the countdown of leases reads. */
export type LeaseSource = Pick<LeaseTable, 'forEach' | 'listen'>;

/**
 * The granted leases and their attached keys: a replicated table, the same on every member. Has the TTLs of leases, but not their
 * deadlines, which only the leader tracks.
 *
 * Tables: `leases` (id → granted TTL) and `leaseKeys` (id and key → empty). A key is attached to at most one lease. Its KeyValue
 * has the id as well; `apply` keeps both consistent.
 */
export class LeaseTable {
  /** Counts for `/metrics`. */
  readonly counts = { granted: 0, revoked: 0 };
  readonly #store: Store;
  #listener: LeaseListener | undefined;
  /** Numbers of attached keys, for the leases that were granted or counted since the table was opened. */
  readonly #keyCounts = new Map<bigint, number>();

  /** Opens the table of a store, without reading it. */
  constructor(store: Store) {
    this.#store = store;
  }

  /** At most one listener. */
  listen(listener: LeaseListener): void {
    if (this.#listener !== undefined) throw new Error('the lease table has a listener already');
    this.#listener = listener;
  }

  has(id: bigint): boolean {
    return this.#store.get('leases', idBytes(id)) !== undefined;
  }

  /** Returns the granted TTL in seconds; undefined for an unknown lease. */
  ttlSeconds(id: bigint): number | undefined {
    const row = this.#store.get('leases', idBytes(id));
    return row === undefined ? undefined : Number(view(row).getBigUint64(0));
  }

  /** Calls `visit` for each lease, by ascending id as an unsigned number. `visit` must not write. */
  forEach(visit: (id: bigint, ttlSeconds: number) => void): void {
    for (const row of this.#store.scan('leases', lowest, undefined)) {
      const { id, ttlSeconds } = leaseOfRow(row);
      visit(id, ttlSeconds);
    }
  }

  ids(): bigint[] {
    return Array.from(this.#store.scan('leases', lowest, undefined), (row) => view(row.key).getBigInt64(0));
  }

  /** Returns copies of the keys attached to a lease, in bytewise order. */
  keysOf(id: bigint): Uint8Array[] {
    const start = idBytes(id);
    return Array.from(this.#store.scan('leaseKeys', start, after(start)), (row) => new Uint8Array(row.key.subarray(idSize)));
  }

  /** Returns the lowest key attached to a lease that is not below `from`. Its bytes are valid during this turn. */
  firstKey(id: bigint, from: Uint8Array): Uint8Array | undefined {
    const [row] = this.#store.scan('leaseKeys', rowKey(id, from), after(idBytes(id)), { limit: 1 });
    return row?.key.subarray(idSize);
  }

  /** Returns the number of keys attached to an existing lease. */
  keyCount(id: bigint): number {
    let count = this.#keyCounts.get(id);
    if (count !== undefined) return count;
    count = 0;
    const start = idBytes(id);
    for (const _ of this.#store.scan('leaseKeys', start, after(start), { keysOnly: true })) count++;
    this.#keyCounts.set(id, count);
    return count;
  }

  /** Forgets the numbers of keys after a snapshot replaced the store. */
  reload(): void {
    this.#keyCounts.clear();
  }

  // ---- writes: apply only -----------------------------------------------------------------------------------------------------

  /** Adds a lease, which must not exist. */
  grant(id: bigint, ttlSeconds: number): void {
    if (this.has(id)) throw new Error(`lease ${id} exists`);
    const ttl = new Uint8Array(8);
    view(ttl).setBigUint64(0, BigInt(ttlSeconds));
    this.#store.put('leases', idBytes(id), ttl);
    this.counts.granted++;
    this.#keyCounts.set(id, 0);
    this.#listener?.granted(id, ttlSeconds);
  }

  /** Removes a lease and its list of attached keys. `deleteKey` is called for each of them, in bytewise order. */
  revoke(id: bigint, deleteKey: (key: Uint8Array) => void): void {
    const end = after(idBytes(id));
    for (let from: Uint8Array | undefined = idBytes(id); from !== undefined; ) {
      const rows: Row[] = [...this.#store.scan('leaseKeys', from, end, { limit: revokeBatchKeys })];
      for (const { key } of rows) {
        deleteKey(key.subarray(idSize));
        this.#store.delete('leaseKeys', key);
      }
      from = rows[revokeBatchKeys - 1]?.key;
    }
    this.#store.delete('leases', idBytes(id));
    this.counts.revoked++;
    this.#keyCounts.delete(id);
    this.#listener?.revoked(id);
  }

  /** Attaches a key, which must not be attached to another lease. Copies it. */
  attach(id: bigint, key: Uint8Array): void {
    this.#store.put('leaseKeys', rowKey(id, key), nothing);
    this.#count(id, 1);
  }

  detach(id: bigint, key: Uint8Array): void {
    this.#store.delete('leaseKeys', rowKey(id, key));
    this.#count(id, -1);
  }

  #count(id: bigint, change: number): void {
    const count = this.#keyCounts.get(id);
    if (count !== undefined) this.#keyCounts.set(id, count + change);
  }
}

/** Decodes a row of the table `leases`. */
export function leaseOfRow({ key, value }: Row): { readonly id: bigint; readonly ttlSeconds: number } {
  return { id: view(key).getBigInt64(0), ttlSeconds: Number(view(value).getBigUint64(0)) };
}

const revokeBatchKeys = 1000;
const idSize = 8;
const lowest = new Uint8Array(idSize);
const nothing = new Uint8Array(0);

function idBytes(id: bigint): Uint8Array {
  const bytes = new Uint8Array(idSize);
  view(bytes).setBigInt64(0, id);
  return bytes;
}

function rowKey(id: bigint, key: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(idSize + key.length);
  view(bytes).setBigInt64(0, id);
  bytes.set(key, idSize);
  return bytes;
}

/** Returns the end of a lease's rows: the lowest key above them, or undefined for the highest id. */
function after(start: Uint8Array): Uint8Array | undefined {
  const id = view(start).getBigUint64(0);
  if (id === 0xffffffffffffffffn) return undefined;
  const bytes = new Uint8Array(idSize);
  view(bytes).setBigUint64(0, id + 1n);
  return bytes;
}

function view(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
