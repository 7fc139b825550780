import type { Backend, Row, Table } from '../storage/backend/backend.ts';
import { compareBytes, textOf } from '../storage/backend/bytes.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import { Compaction } from './compaction.ts';
import { storedWatermark } from './deferred-rows.ts';
import { type Head, readHead } from './head-row.ts';
import { isTombstone, keyOf, leaseOf } from './key-value.ts';
import {
  isPastOf,
  isPastTombstone,
  keyOfPrefix,
  logKey,
  type Position,
  pastKey,
  pastMainOf,
  pastPrefixOf,
  pastSubOf,
  readLogKey,
} from './row.ts';
import { versionAt } from './versions.ts';

type State = Pick<Backend, 'get' | 'scan'>;

/** Rows, and bytes, that take about a millisecond. */
const stepRows = 128;
const stepBytes = 512 << 10;
const leaseIdBytes = 8;

/**
 * Checks `head`, `past` and `leaseKeys` against `log`, in short steps. No scan is open between two steps. DESIGN.md has the rules.
 *
 * @param state - the stored rows between two entries, without the deferred ones. They must not change until the end.
 * @param onRow - called for each row of the four tables
 * @throws StateCorruptionError
 */
export function* checkIndex(state: State, onRow?: () => void): Generator<void> {
  const check = new IndexCheck(state, onRow);
  yield* check.log();
  yield* check.heads();
  yield* check.pasts();
  yield* check.leaseKeys();
}

class IndexCheck {
  readonly #state: State;
  readonly #onRow: (() => void) | undefined;
  readonly #compacted: number;
  /** Infinite in format 1, which defers nothing. */
  readonly #watermark: number;
  /** Leases of the keys whose stored row of `head` may name another one; 0 for none. */
  readonly #deferredLeases = new Map<string, bigint>();
  /** Rows of `head` whose row of `log` was found. */
  #matchedHeads = 0;
  /** Bytes that this step has read. */
  #bytes = 0;

  constructor(state: State, onRow: (() => void) | undefined) {
    this.#onRow = onRow;
    this.#state = state;
    this.#compacted = Compaction.storedRevision(state);
    this.#watermark = storedWatermark(state) ?? Number.POSITIVE_INFINITY;
  }

  /** Checks that the index knows every change, and that no change is missing where the index cannot tell. */
  *log(): Generator<void> {
    const settled = Math.max(1, this.#compacted, this.#watermark);
    let last: Position = { main: 0, sub: 0 };
    yield* this.#eachRow('log', ({ key, value }) => {
      const position = readLogKey(key);
      const { main, sub } = position;
      const follows = main === last.main ? sub === last.sub + 1 : sub === 0 && main === Math.max(settled, last.main) + 1;
      if (main > settled && !follows) throw contradiction(`table log lacks a change before revision ${main}.${sub}`);
      last = position;
      this.#checkChange(position, value);
    });
    if (Number.isFinite(settled) && settled > Math.max(1, this.#compacted, last.main)) {
      throw contradiction(`table log ends at revision ${last.main}, and the index at ${settled}`);
    }
  }

  *heads(): Generator<void> {
    let rows = 0;
    yield* this.#eachRow('head', () => void rows++);
    if (rows !== this.#matchedHeads) throw contradiction(`table head has ${rows} keys, and table log has ${this.#matchedHeads} of them`);
  }

  /** Checks that each version in `past` is in `log`, and that something has replaced it. The newest version of a key comes first. */
  *pasts(): Generator<void> {
    let prefix: Uint8Array | undefined;
    let newerPast = Number.POSITIVE_INFINITY;
    yield* this.#eachRow('past', ({ key: row, value }) => {
      const main = pastMainOf(row);
      if (prefix === undefined || !isPastOf(row, prefix)) {
        prefix = new Uint8Array(pastPrefixOf(row));
        newerPast = Number.POSITIVE_INFINITY;
      }
      if (prefix.length <= 2) throw contradiction('table past has a row without a key');
      const key = keyOfPrefix(prefix);
      const head = this.#head(key);
      const replacedAt = head !== undefined && head.main >= main ? Math.min(head.main, newerPast) : newerPast;
      newerPast = main;
      const isDeletion = isPastTombstone(value);
      if (!isDeletion && main <= this.#watermark && !Number.isFinite(replacedAt)) {
        throw contradiction(`table head lacks the key of revision ${main}`);
      }
      const kv = this.#get('log', logKey(main, pastSubOf(value)));
      // Compaction removes a replaced version from `log` first.
      if (kv === undefined && main < this.#compacted && replacedAt <= this.#compacted) return;
      if (kv === undefined || isTombstone(kv) !== isDeletion || compareBytes(keyOf(kv), key) !== 0) {
        throw contradiction(`table past names a change at revision ${main} that table log lacks`);
      }
    });
  }

  /** Checks that each attached key is live, and names its lease. The reverse need not hold: a backup of etcd may lack a key's lease. */
  *leaseKeys(): Generator<void> {
    yield* this.#eachRow('leaseKeys', ({ key: row }) => {
      if (row.length <= leaseIdBytes) throw contradiction('table leaseKeys has a row without a key');
      const id = Buffer.from(row.subarray(0, leaseIdBytes));
      const key = row.subarray(leaseIdBytes);
      if (this.#get('leases', id) === undefined) throw contradiction(`table leases lacks lease ${id.toString('hex')}, which has keys`);
      if ((this.#deferredLeases.get(textOf(key)) ?? this.#head(key)?.lease) !== id.readBigInt64BE()) {
        throw contradiction(`table leaseKeys has a key that does not belong to lease ${id.toString('hex')}`);
      }
    });
  }

  #checkChange({ main, sub }: Position, kv: Uint8Array): void {
    const key = keyOf(kv);
    const head = this.#head(key);
    if (main > this.#watermark && main > (head?.main ?? 0)) {
      const lease = leaseOf(kv);
      if (lease === (head?.lease ?? 0n)) this.#deferredLeases.delete(textOf(key));
      else this.#deferredLeases.set(textOf(key), lease);
      return;
    }
    if (head !== undefined && head.main < main) throw contradiction(`table head lacks the change at revision ${main}`);
    const live = head?.main === main ? head : undefined;
    // Of several changes of a key in one revision, the index names the last.
    const lastSub = live !== undefined && live.kv === undefined ? live.sub : this.#pastSub(key, main);
    if (lastSub < sub) {
      // Compaction removes a deletion from `past` before `log`, but after the versions that it hides.
      if (live === undefined && main < this.#compacted && isTombstone(kv) && !this.#isReadableAt(key, main)) return;
      throw contradiction(`tables head and past lack the change at revision ${main}`);
    }
    if (live === undefined || lastSub > sub) return;
    if (!describes(live, kv)) throw contradiction(`tables head and log differ at revision ${main}`);
    this.#matchedHeads++;
  }

  #isReadableAt(key: Uint8Array, revision: number): boolean {
    const version = versionAt(this.#state, key, revision);
    return version !== undefined && this.#get('log', logKey(version.main, version.sub)) !== undefined;
  }

  #head(key: Uint8Array): Head | undefined {
    const row = this.#get('head', key);
    return row && readHead(row);
  }

  /** Returns -1 if `past` has no such row. */
  #pastSub(key: Uint8Array, main: number): number {
    const row = this.#get('past', pastKey(key, main));
    return row === undefined ? -1 : pastSubOf(row);
  }

  #get(table: Table, key: Uint8Array): Uint8Array | undefined {
    const value = this.#state.get(table, key);
    this.#bytes += value?.length ?? 0;
    return value;
  }

  *#eachRow(table: Table, visit: (row: Row) => void): Generator<void> {
    for (let from: Uint8Array | undefined = new Uint8Array(0); from !== undefined; yield) {
      const start: Uint8Array = from;
      let rows = 0;
      this.#bytes = 0;
      from = undefined;
      for (const row of this.#state.scan(table, start, undefined)) {
        if (rows++ >= stepRows || this.#bytes >= stepBytes) {
          from = new Uint8Array(row.key);
          break;
        }
        this.#bytes += row.key.length + row.value.length;
        visit(row);
        this.#onRow?.();
      }
    }
  }
}

function describes(head: Head, kv: Uint8Array): boolean {
  if (head.kv !== undefined) return compareBytes(head.kv, kv) === 0;
  const { createRevision, version, lease } = readHead(kv);
  return head.createRevision === createRevision && head.version === version && head.lease === lease;
}

function contradiction(finding: string): StateCorruptionError {
  return new StateCorruptionError(`the index of keys contradicts their history: ${finding}`);
}
