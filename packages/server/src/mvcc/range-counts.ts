import { type RangeRequest, RangeRequest_SortTarget } from '@conclave/protocol';
import { textOf } from '../storage/backend/bytes.ts';
import { isCutEarly, type RangeRest } from './range-read.ts';

/** Number of pages, of all readers together, from which reading can continue without counting again. */
const countsMax = 256;
const keyBytesMax = 1_024;

/**
 * Remembers how many keys follow the pages that were read last. A client that reads a range page by page, at one revision, asks
 * each time for all remaining keys. Counting them again for each page would take quadratic time.
 *
 * The keys of a range at a given revision never change, so their count stays valid.
 */
export class RangeCounts {
  /** Oldest first. */
  readonly #counts = new Map<string, number>();

  /** Returns the number of keys in the requested range, or undefined if they have to be counted. */
  of(request: RangeRequest, revision: number): number | undefined {
    if (this.#counts.size === 0 || !isPage(request)) return undefined;
    return this.#counts.get(idOf(request.key, request.rangeEnd, revision));
  }

  /** Remembers the number of keys that follow a page. */
  keep({ key, rangeEnd, count }: RangeRest, revision: number): void {
    if (key.length > keyBytesMax || rangeEnd.length > keyBytesMax) return;
    const id = idOf(key, rangeEnd, revision);
    this.#counts.delete(id);
    this.#counts.set(id, count);
    if (this.#counts.size > countsMax) for (const oldest of this.#counts.keys()) return void this.#counts.delete(oldest);
  }

  clear(): void {
    this.#counts.clear();
  }
}

function isPage(request: RangeRequest): boolean {
  return request.limit > 0 && request.rangeEnd.length > 0 && isCutEarly(request) && request.sortTarget === RangeRequest_SortTarget.KEY;
}

function idOf(start: Uint8Array, end: Uint8Array, revision: number): string {
  return `${revision} ${start.length} ${textOf(start)}${textOf(end)}`;
}
