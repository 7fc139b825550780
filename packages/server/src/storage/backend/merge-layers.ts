import type { Row, ScanOptions } from './backend.ts';
import { compareBytes } from './bytes.ts';

/** A row of one layer. With `value` undefined, it hides the row of this key in older layers. */
export interface LayerRow {
  readonly key: Uint8Array;
  readonly value: Uint8Array | undefined;
}

/** Merges layers, given newest first. Reads no more than one row ahead in each, and none before the row of that layer is used. */
export function mergeLayers(layers: readonly Iterator<LayerRow>[], options: ScanOptions): Generator<Row, undefined> {
  return merge(layers, options, false) as Generator<Row, undefined>;
}

/** Like {@link mergeLayers}. With `withDeleted`, deleted rows appear without a value. */
export function* merge(layers: readonly Iterator<LayerRow>[], options: ScanOptions, withDeleted: boolean): Generator<LayerRow, undefined> {
  const direction = options.reverse ? -1 : 1;
  let left = options.limit ?? Number.POSITIVE_INFINITY;
  try {
    const heads = layers.map((layer) => advance(layer));
    while (left > 0) {
      let newest: LayerRow | undefined;
      for (const head of heads) {
        if (head !== undefined && (newest === undefined || compareBytes(head.key, newest.key) * direction < 0)) newest = head;
      }
      if (newest === undefined) return;
      const { key, value } = newest;
      const own = heads.indexOf(newest);
      for (let i = own + 1; i < heads.length; i++) {
        const head = heads[i];
        if (head !== undefined && compareBytes(head.key, key) === 0) heads[i] = advance(layers[i]!);
      }
      if (value !== undefined || withDeleted) {
        yield { key, value };
        if (--left === 0) return;
      }
      heads[own] = advance(layers[own]!);
    }
  } finally {
    // Ends the iterators, because that of the backend holds a read transaction until then.
    for (const layer of layers) layer.return?.();
  }
}

function advance(layer: Iterator<LayerRow>): LayerRow | undefined {
  const next = layer.next();
  return next.done ? undefined : next.value;
}
