import { type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import type { HotKey, HotParts } from './hot-ranges.ts';

/** Keys of a response, in its order. */
export interface HotSelection {
  readonly keys: readonly HotKey[];
  /** Number of keys that pass the filters. */
  readonly matched: number;
}

/** Number of keys up to which a sort needs no pause. */
const sortedMax = 4_096;

/** Returns whether the order of a request follows from the keys and their revisions. */
export function canSelect({ countOnly, sortTarget, sortOrder }: RangeRequest): boolean {
  if (countOnly || sortTarget === RangeRequest_SortTarget.KEY) return true;
  const isByRevision = sortTarget === RangeRequest_SortTarget.CREATE || sortTarget === RangeRequest_SortTarget.MOD;
  return isByRevision && sortOrder !== RangeRequest_SortOrder.NONE;
}

/** Filters, sorts and cuts the keys of a range as a request asks. Returns undefined if there are too many to sort at once. */
export function select(range: HotParts, request: RangeRequest): HotSelection | undefined {
  if (request.countOnly) return { keys: [], matched: range.count };
  const limit = request.limit > 0 ? request.limit : Number.POSITIVE_INFINITY;
  if (request.sortTarget === RangeRequest_SortTarget.KEY) return byKey(range, request, limit);
  return Math.min(2 * limit, range.count) > sortedMax ? undefined : byRevision(range, request, limit);
}

export function hasFilter(request: RangeRequest): boolean {
  return request.minModRevision !== 0 || request.maxModRevision !== 0 || request.minCreateRevision !== 0 || request.maxCreateRevision !== 0;
}

export function passesFilter(request: RangeRequest, modRevision: number, createRevision: number): boolean {
  return (
    (request.minModRevision === 0 || modRevision >= request.minModRevision) &&
    (request.maxModRevision === 0 || modRevision <= request.maxModRevision) &&
    (request.minCreateRevision === 0 || createRevision >= request.minCreateRevision) &&
    (request.maxCreateRevision === 0 || createRevision <= request.maxCreateRevision)
  );
}

function byKey({ parts, count }: HotParts, request: RangeRequest, limit: number): HotSelection {
  const isReversed = request.sortOrder === RangeRequest_SortOrder.DESCEND;
  const isFiltered = hasFilter(request);
  const selected: HotKey[] = [];
  let matched = 0;
  for (const { keys, from, to } of isReversed ? parts.toReversed() : parts) {
    for (let at = from; at < to; at++) {
      const live = keys[isReversed ? to - 1 - (at - from) : at]!;
      if (isFiltered && !passesFilter(request, live.main, live.createRevision)) continue;
      if (++matched <= limit) selected.push(live);
      else if (!isFiltered) return { keys: selected, matched: count };
    }
  }
  return { keys: selected, matched };
}

/** Passes each key once, and sorts only those that can still be within the limit. Equal revisions stay in the order of their keys. */
function byRevision({ parts }: HotParts, request: RangeRequest, limit: number): HotSelection {
  const sign = request.sortOrder === RangeRequest_SortOrder.DESCEND ? -1 : 1;
  const isByCreation = request.sortTarget === RangeRequest_SortTarget.CREATE;
  const isFiltered = hasFilter(request);
  const rankOf = (live: HotKey): number => sign * (isByCreation ? live.createRevision : live.main);
  const best: HotKey[] = [];
  const cut = (): void => {
    if (best.length > 1) best.sort((one, other) => rankOf(one) - rankOf(other));
    if (best.length > limit) best.length = limit;
  };
  let worst = Number.POSITIVE_INFINITY;
  let matched = 0;
  for (const { keys, from, to } of parts) {
    for (let at = from; at < to; at++) {
      const live = keys[at]!;
      if (isFiltered && !passesFilter(request, live.main, live.createRevision)) continue;
      matched++;
      if (sign * (isByCreation ? live.createRevision : live.main) >= worst || best.push(live) < 2 * limit + 16) continue;
      cut();
      worst = rankOf(best[limit - 1]!);
    }
  }
  cut();
  return { keys: best, matched };
}
