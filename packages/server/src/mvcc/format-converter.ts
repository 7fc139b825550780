import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { Store } from '../storage/backend/store.ts';
import { type DeferredRows, storedWatermark, type Tables } from './deferred-rows.ts';
import { encodePointer, type Head, isPointer, readHead } from './head-row.ts';
import { pastKey, pastSubOf, pastValue } from './row.ts';
import { kvOf } from './versions.ts';

/** Layout of the tables `head` and `past`. DESIGN.md describes both. */
export type DataFormat = 1 | 2;

/** Returns the format of a state. It is 2 from the first row of that format until the last one is converted back. */
export function storedFormat(state: Pick<Tables, 'get'>): DataFormat {
  return storedWatermark(state) === undefined ? 1 : 2;
}

/** A conversion of the stored rows of `head` to a format. `from` is the next key; undefined when all are converted. */
interface Conversion {
  readonly format: DataFormat;
  readonly from: Uint8Array | undefined;
}

const conversionRow = new TextEncoder().encode('conversion');
/** Bytes of KeyValues after which a step of a conversion ends. */
const stepBytes = 1 << 20;

/** Stores or deletes a row of `head`, and returns its bytes. */
type StoreHead = (key: Uint8Array, row: Uint8Array | undefined) => number;

/** Converts the stored rows of the key index between the formats in steps, and stores how far it has come. */
export class FormatConverter {
  readonly #store: Store;
  readonly #stepRows: number;
  readonly #storeHead: StoreHead;
  #conversion: Conversion | undefined;

  constructor(store: Store, stepRows: number, storeHead: StoreHead) {
    this.#store = store;
    this.#stepRows = stepRows;
    this.#storeHead = storeHead;
  }

  /** Undefined if all rows have one format. */
  get conversion(): Conversion | undefined {
    return this.#conversion;
  }

  /** Continues the conversion that the store has recorded, if any. */
  reload(): void {
    const row = this.#store.get('meta', conversionRow);
    this.#conversion = row && { format: row[0] as DataFormat, from: row.length > 1 ? new Uint8Array(row.subarray(2)) : undefined };
  }

  /** Converts the stored rows of `head` from a key on, and returns their number and the key at which to continue. */
  convertFrom(from: Uint8Array, format: DataFormat, deferred: DeferredRows): { rows: number; next: Uint8Array | undefined } {
    const store = this.#store;
    const rows: { key: Uint8Array; head: Head }[] = [];
    let next: Uint8Array | undefined;
    let passed = 0;
    let bytes = 0;
    for (const { key, value } of store.scan('head', from, undefined)) {
      if (passed++ >= this.#stepRows / 4 || bytes >= stepBytes) {
        next = new Uint8Array(key);
        break;
      }
      // A deferred change replaces the row anyway, and counts on the row of `past` that the stored version has.
      if (isPointer(value) === (format === 2) || deferred.heads.get(key) !== undefined) continue;
      const head = readHead(value);
      const kv = kvOf(store, head);
      bytes += kv.length;
      rows.push({ key: new Uint8Array(key), head: format === 2 ? head : { ...head, kv } });
    }
    for (const { key, head } of rows) {
      if (format === 1) this.storeWhole(key, head);
      else this.#storePointer(key, head);
    }
    return { rows: rows.length, next };
  }

  /** Stores the live version of a key in format 1, and returns its bytes. */
  storeWhole(key: Uint8Array, head: Head): number {
    this.#store.put('past', pastKey(key, head.main), pastValue(head.sub, false));
    return this.#storeHead(key, new Uint8Array(kvOf(this.#store, head)));
  }

  /** Replaces the rows that the live version of a key has in format 1. */
  #storePointer(key: Uint8Array, head: Head): void {
    const row = pastKey(key, head.main);
    const past = this.#store.get('past', row);
    if (past === undefined) throw new StateCorruptionError(`table past has no row for revision ${head.main} of table head`);
    this.#storeHead(key, encodePointer({ ...head, sub: pastSubOf(past) }));
    this.#store.delete('past', row);
  }

  setConversion(conversion: Conversion | undefined): void {
    this.#conversion = conversion;
    if (conversion === undefined) this.#store.delete('meta', conversionRow);
    else if (conversion.from === undefined) this.#store.put('meta', conversionRow, Uint8Array.of(conversion.format));
    else this.#store.put('meta', conversionRow, Buffer.concat([Uint8Array.of(conversion.format, 0), conversion.from]));
  }
}
