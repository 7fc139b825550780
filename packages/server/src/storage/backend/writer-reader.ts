import type { PackedValues } from './backend.ts';
import type { WriterContext } from './writer-context.ts';

type Read = (table: number, keys: Uint8Array, keyBytes: number) => PackedValues;

/** Looks up values. Leaves out those that are missing, damaged or beyond 512 KiB: the main thread reads them itself. */
export function writerReader({ crc32, format: { checksumBytes }, root, stores }: WriterContext): Read {
  const viewBytesMax = 1_024;
  const views = {
    /** Buffer in which the engine returns values. Every view in `byLength` lies in it. */
    viewed: undefined as Uint8Array | undefined,
    byLength: [] as (Uint8Array | undefined)[],

    /** Returns stored data without its checksum. Repeats `viewOf` of `lmdb-commit.ts`: a new view costs more than a short copy. */
    of(stored: Uint8Array): Uint8Array {
      const length = stored.length - checksumBytes;
      if (length > viewBytesMax) return new Uint8Array(stored.buffer, stored.byteOffset + checksumBytes, length);
      if (stored !== views.viewed) views.byLength = new Array(viewBytesMax + 1);
      views.viewed = stored;
      views.byLength[length] ??= new Uint8Array(stored.buffer, stored.byteOffset + checksumBytes, length);
      return views.byLength[length];
    },
  };

  return (table, keys, keyBytes) => {
    const found = Buffer.allocUnsafeSlow(512 << 10);
    const ends = new Int32Array(keys.length / keyBytes);
    const key = new Uint8Array(keyBytes);
    let used = 0;
    let row = 0;
    try {
      for (; row < ends.length; row++) {
        for (let at = 0; at < keyBytes; at++) key[at] = keys[row * keyBytes + at]!;
        const stored = stores[table]!.getBinaryFast(key);
        if (stored !== undefined && used + stored.length > found.length) break;
        if (stored !== undefined && stored.length > checksumBytes) {
          const value = views.of(stored);
          if ((crc32(value) | 0) === (stored[0]! | (stored[1]! << 8) | (stored[2]! << 16) | (stored[3]! << 24))) {
            found.set(value, used);
            used += value.length;
          }
        }
        ends[row] = used;
      }
    } catch {
      // The main thread meets the same damaged page, and reports it.
    }
    // An open snapshot would pin the pages that later commits free.
    root.resetReadTxn();
    return { bytes: found.buffer, ends: ends.fill(used, row) };
  };
}
