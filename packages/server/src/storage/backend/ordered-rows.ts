import { bytesOfText, textOf } from './bytes.ts';
import type { LayerRow } from './merge-layers.ts';

/** Adjacent rows. A deleted row has the value undefined. */
interface Chunk {
  readonly texts: string[];
  readonly values: (Uint8Array | undefined)[];
}

/**
 * Rows in memory, in sorted chunks. Holds one table of the in-memory backend.
 *
 * Keys are stored as latin1 strings, with one code unit per byte. The JavaScript engine compares strings in place; comparing
 * byte arrays costs two more memory accesses each time. A byte array for each row would also be most of the work of garbage collection.
 */
export class OrderedRows {
  /** Invariants: no chunk is empty; chunks and the texts in them ascend; `#firsts[i]` is the first text of `#chunks[i]`. */
  readonly #chunks: Chunk[] = [];
  readonly #firsts: string[] = [];
  #size = 0;
  /** Changes when rows are added or removed. A scan that continued after that would skip or repeat rows, so it throws instead. */
  #shape = 0;

  get size(): number {
    return this.#size;
  }

  /** Returns undefined when there is neither a row nor a mark that it was deleted. */
  get(key: Uint8Array): Pick<LayerRow, 'value'> | undefined {
    if (this.#size === 0) return undefined;
    const text = textOf(key);
    const { texts, values } = this.#chunks[this.#chunkOf(text)]!;
    const position = lowerBound(texts, text);
    return texts[position] === text ? { value: values[position] } : undefined;
  }

  /**
   * Stores a row and returns the growth in bytes: the size difference of the values, or the whole row if it is new. The value is
   * kept, not copied, so it must not change afterwards.
   */
  set(key: Uint8Array, value: Uint8Array | undefined): number {
    const text = textOf(key);
    const size = value === undefined ? 0 : value.length;
    if (this.#size === 0) this.#chunks.push({ texts: [], values: [] });
    const at = this.#chunkOf(text);
    const { texts, values } = this.#chunks[at]!;
    const position = lowerBound(texts, text);
    if (position === texts.length) {
      texts.push(text);
      values.push(value);
    } else if (texts[position] === text) {
      const before = values[position];
      values[position] = value;
      return size - (before?.length ?? 0);
    } else {
      texts.splice(position, 0, text);
      values.splice(position, 0, value);
    }
    this.#size++;
    this.#shape++;
    if (position === 0) this.#firsts[at] = text;
    if (texts.length > chunkRowsMax) this.#split(at, position);
    return rowOverheadBytes + 2 * key.length + size;
  }

  /** Removes the row and returns the number of bytes that this frees. */
  delete(key: Uint8Array): number {
    if (this.#size === 0) return 0;
    const text = textOf(key);
    const at = this.#chunkOf(text);
    const { texts, values } = this.#chunks[at]!;
    const position = lowerBound(texts, text);
    if (texts[position] !== text) return 0;
    this.#size--;
    this.#shape++;
    texts.splice(position, 1);
    const [value] = values.splice(position, 1);
    if (texts.length === 0) {
      this.#chunks.splice(at, 1);
      this.#firsts.splice(at, 1);
    } else if (position === 0) this.#firsts[at] = texts[0]!;
    return rowOverheadBytes + 2 * key.length + (value?.length ?? 0);
  }

  /** Returns rows with `start <= key < end`, ascending. Must not be continued after a change. */
  *ascending(start: Uint8Array, end: Uint8Array | undefined): Generator<LayerRow, undefined> {
    if (this.#size === 0) return;
    const shape = this.#shape;
    const from = textOf(start);
    const to = end && textOf(end);
    let at = this.#chunkOf(from);
    let position = lowerBound(this.#chunks[at]!.texts, from);
    for (; at < this.#chunks.length; at++, position = 0) {
      const { texts, values } = this.#chunks[at]!;
      for (; position < texts.length; position++) {
        if (to !== undefined && texts[position]! >= to) return;
        yield { key: bytesOfText(texts[position]!), value: values[position] };
        if (this.#shape !== shape) throw new Error('a scan was continued after a write to its table');
      }
    }
  }

  /** Returns the same rows as {@link ascending}, descending. */
  *descending(start: Uint8Array, end: Uint8Array | undefined): Generator<LayerRow, undefined> {
    if (this.#size === 0) return;
    const shape = this.#shape;
    const from = textOf(start);
    const to = end && textOf(end);
    for (let at = to === undefined ? this.#chunks.length - 1 : this.#chunkOf(to); at >= 0; at--) {
      const { texts, values } = this.#chunks[at]!;
      for (let position = (to === undefined ? texts.length : lowerBound(texts, to)) - 1; position >= 0; position--) {
        if (texts[position]! < from) return;
        yield { key: bytesOfText(texts[position]!), value: values[position] };
        if (this.#shape !== shape) throw new Error('a scan was continued after a write to its table');
      }
    }
  }

  #split(at: number, position: number): void {
    const { texts, values } = this.#chunks[at]!;
    // Rows that arrive in ascending order, as in the table `log`, leave full chunks behind instead of half empty ones.
    const isAppend = at === this.#chunks.length - 1 && position === texts.length - 1;
    const cut = isAppend ? position : texts.length >> 1;
    this.#firsts.splice(at + 1, 0, texts[cut]!);
    this.#chunks.splice(at + 1, 0, { texts: texts.splice(cut), values: values.splice(cut) });
  }

  /** Returns the position of the chunk that holds `text` or would receive it. */
  #chunkOf(text: string): number {
    const last = this.#firsts.length - 1;
    if (last >= 0 && this.#firsts[last]! <= text) return last;
    let low = 0;
    let high = this.#firsts.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#firsts[middle]! <= text) low = middle + 1;
      else high = middle;
    }
    return Math.max(0, low - 1);
  }
}

const chunkRowsMax = 64;

/**
 * Approximate memory of a row besides its bytes: slots, string header, array header. Keeps a bound
 * in bytes realistic for tiny rows.
 */
const rowOverheadBytes = 200;

/** Returns the position of the first text that is not below `text`. */
function lowerBound(texts: readonly string[], text: string): number {
  let low = 0;
  let high = texts.length;
  if (high === 0 || texts[high - 1]! < text) return high;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (texts[middle]! < text) low = middle + 1;
    else high = middle;
  }
  return low;
}
