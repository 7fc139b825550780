import type { RowCount } from './backend.ts';
import { checksumOf, successor, textOf } from './bytes.ts';
import { type CatalogRow, CatalogRun, type Content } from './catalog-run.ts';

/** Length up to which a value is kept in memory. It covers the rows of `head` and `past`. The stored sums depend on it. */
export const shortValueBytesMax = 24;

export function contentOf(value: Uint8Array): Content {
  return value.length <= shortValueBytesMax ? value : checksumOf(value);
}

/** Children in key order. `bounds` has the lowest key that belongs to each, as text; the first is ignored. */
interface Branch<Child> {
  readonly owner: symbol;
  readonly bounds: string[];
  readonly children: Child[];
}

type Group = Branch<CatalogRun>;

const runRowsMax = 64;
/** Bytes above which a run is split, unless its keys are so long that they gain from sharing a run. */
const runBytesMax = 8192;
const groupRunsMax = 256;
const lowestKey = new Uint8Array(0);

/**
 * Lists the rows of one table in memory, so that nothing is taken from the disk on trust. It is a tree of three levels. A commit
 * changes a {@link fork}, which copies the parts that it touches, so readers keep the rows of their own commit.
 */
export class Catalog {
  size = 0;
  /** Sum of the hashes of all rows, modulo 2^32. It is independent of the order of changes. */
  sum = 0;
  readonly #owner = Symbol();
  /** Invariant: no group and no run is empty. */
  #root: Branch<Group> = { owner: this.#owner, bounds: [], children: [] };

  /** Returns a catalog with the same rows. This one must not change afterwards. */
  fork(): Catalog {
    const fork = new Catalog();
    fork.size = this.size;
    fork.sum = this.sum;
    fork.#root = this.#root;
    return fork;
  }

  get(key: Uint8Array): Content | undefined {
    if (this.size === 0) return undefined;
    const group = this.#root.children[childOf(this.#root, key)]!;
    return group.children[childOf(group, key)]!.get(key);
  }

  /** Returns the rows with `start <= key < end`, some at a time. */
  *scan(start: Uint8Array, end: Uint8Array | undefined, reverse = false): Generator<CatalogRow[], undefined> {
    let isFirst = !reverse;
    for (const { run, from, count } of this.#parts(start, end, reverse)) {
      // Many scans end after a row or two.
      const rows = run.rows(from, isFirst ? Math.min(count, 4) : count);
      isFirst = false;
      yield reverse ? rows.reverse() : rows;
      if (rows.length < count) yield run.rows(successor(rows.at(-1)!.key), count - rows.length);
    }
  }

  /** Counts the rows with `start <= key < end`, up to `limit`. */
  count(start: Uint8Array, end: Uint8Array | undefined, limit: number): RowCount {
    let total = 0;
    for (const { run, from, count } of this.#parts(start, end, false)) {
      if (total + count > limit) return { count: limit, next: run.rows(from, limit - total + 1).at(-1)!.key };
      total += count;
    }
    return { count: total, next: undefined };
  }

  /** Adds a row above `previous`, the highest key so far. It is faster than {@link set}, and only for a catalog that is no fork. */
  append(key: Uint8Array, content: Content, previous: Uint8Array): void {
    const root = this.#root;
    let group = root.children.at(-1);
    let run = group?.children.at(-1);
    if (run === undefined || isFull(run)) {
      const text = textOf(key);
      if (group === undefined || group.children.length >= groupRunsMax) {
        group = { owner: this.#owner, bounds: [], children: [] };
        insertChild(root, root.children.length, text, group);
      }
      run = this.#runLike(run);
      insertChild(group, group.children.length, text, run);
    }
    run.append(key, content, previous);
    this.#tally(key, content, 1);
  }

  /** Adds or replaces a row, or deletes it if there is no content. Copies the bytes. */
  set(key: Uint8Array, content: Content | undefined): void {
    this.#root = this.#owned(this.#root);
    const root = this.#root;
    if (this.size === 0) {
      if (content !== undefined) this.append(key, content, lowestKey);
      return;
    }
    const groupAt = childOf(root, key);
    const group = this.#owned(root.children[groupAt]!);
    root.children[groupAt] = group;
    this.#setIn(group, childOf(group, key), key, content);
    if (group.children.length === 0) removeChild(root, groupAt);
    if (group.children.length <= groupRunsMax) return;
    const upper = { owner: this.#owner, bounds: group.bounds.splice(groupRunsMax / 2), children: group.children.splice(groupRunsMax / 2) };
    insertChild(root, groupAt + 1, upper.bounds[0]!, upper);
  }

  #setIn(group: Group, at: number, key: Uint8Array, content: Content | undefined): void {
    const known = group.children[at]!;
    const run = known.owner === this.#owner ? known : known.copy(this.#owner, 96);
    const wasFull = isFull(run);
    group.children[at] = run;
    const isFound = run.seek(key);
    if (isFound) this.#tally(key, run.found(), -1);
    if (content === undefined) {
      if (isFound) run.remove(key);
      if (run.count === 0) removeChild(group, at);
      else if (!this.#join(group, at - 1)) this.#join(group, at);
      return;
    }
    this.#tally(key, content, 1);
    if (isFound) run.replace(key, content);
    else if (wasFull) this.#split(group, at, { key, content });
    else run.insert(key, content);
  }

  /** Adds a row to a full run. */
  #split(group: Group, at: number, added: CatalogRow): void {
    const run = group.children[at]!;
    const rank = run.rank(added.key);
    // Rows that arrive in ascending order leave full runs behind.
    if (rank === run.count && run === this.#root.children.at(-1)!.children.at(-1)) {
      insertChild(group, at + 1, textOf(added.key), packed([added], this.#runLike(run)));
      return;
    }
    const rows = run.rows(lowestKey, run.count).toSpliced(rank, 0, added);
    const upper = rows.splice(rows.length >> 1);
    const capacity = (3 * run.usedBytes) >> 2;
    group.children[at] = packed(rows, new CatalogRun(this.#owner, capacity));
    insertChild(group, at + 1, textOf(upper[0]!.key), packed(upper, new CatalogRun(this.#owner, capacity)));
  }

  /** Joins a run with the next if both are small, because compaction leaves few rows in each. */
  #join(group: Group, at: number): boolean {
    if (at < 0 || at + 1 >= group.children.length) return false;
    const lower = group.children[at]!;
    const upper = group.children[at + 1]!;
    const bytes = lower.usedBytes + upper.usedBytes;
    if (lower.count + upper.count > runRowsMax / 2 || bytes > runBytesMax) return false;
    const rows = [...lower.rows(lowestKey, lower.count), ...upper.rows(lowestKey, upper.count)];
    group.children[at] = packed(rows, new CatalogRun(this.#owner, bytes));
    removeChild(group, at + 1);
    return true;
  }

  /** Returns the runs that have rows with `start <= key < end`, each with a key to read from and the number of those rows. */
  *#parts(
    start: Uint8Array,
    end: Uint8Array | undefined,
    reverse: boolean,
  ): Generator<{ run: CatalogRun; from: Uint8Array; count: number }> {
    for (const group of childrenBetween(this.#root, start, end, reverse)) {
      for (const { child: run, isFirst, isLast } of childrenBetween(group.child, start, end, reverse)) {
        const from = isFirst ? start : lowestKey;
        const count = (isLast && end !== undefined ? run.rank(end) : run.count) - run.rank(from);
        if (count > 0) yield { run, from, count };
      }
    }
  }

  /** Returns an empty run with room for as much as the one before it holds. */
  #runLike(before: CatalogRun | undefined): CatalogRun {
    return new CatalogRun(this.#owner, Math.min(runBytesMax, before?.usedBytes ?? 0) + 96);
  }

  #owned<Child>(branch: Branch<Child>): Branch<Child> {
    return branch.owner === this.#owner ? branch : { owner: this.#owner, bounds: branch.bounds.slice(), children: branch.children.slice() };
  }

  #tally(key: Uint8Array, content: Content, sign: 1 | -1): void {
    this.size += sign;
    this.sum = (this.sum + Math.imul(sign, hashOf(key, content))) | 0;
  }
}

function isFull(run: CatalogRun): boolean {
  return run.count >= runRowsMax || (run.usedBytes > runBytesMax && run.usedBytes > 4 * run.firstKey.length);
}

function packed(rows: readonly CatalogRow[], run: CatalogRun): CatalogRun {
  let previous: Uint8Array = lowestKey;
  for (const { key, content } of rows) {
    run.append(key, content, previous);
    previous = key;
  }
  return run;
}

/** Returns the position of the child that has the key or would receive it. */
function childOf({ bounds }: Branch<unknown>, key: Uint8Array): number {
  let low = 0;
  let high = bounds.length - 1;
  // All bounds in between begin with the bytes that the key shares with both ends.
  let sharedLow = 0;
  let sharedHigh = 0;
  while (low < high) {
    const middle = (low + high + 1) >> 1;
    const bound = bounds[middle]!;
    const most = Math.min(bound.length, key.length);
    let at = Math.min(sharedLow, sharedHigh);
    while (at < most && bound.charCodeAt(at) === key[at]) at++;
    if (at < most ? bound.charCodeAt(at) < key[at]! : at === bound.length) {
      low = middle;
      sharedLow = at;
    } else {
      high = middle - 1;
      sharedHigh = at;
    }
  }
  return low;
}

function* childrenBetween<Child>(
  branch: Branch<Child>,
  low: Uint8Array,
  high: Uint8Array | undefined,
  reverse: boolean,
): Generator<{ child: Child; isFirst: boolean; isLast: boolean }> {
  if (branch.children.length === 0) return;
  const first = childOf(branch, low);
  const last = high === undefined ? branch.children.length - 1 : childOf(branch, high);
  for (let step = 0; step <= last - first; step++) {
    const at = reverse ? last - step : first + step;
    yield { child: branch.children[at]!, isFirst: at === first, isLast: at === last };
  }
}

function insertChild<Child>(branch: Branch<Child>, at: number, bound: string, child: Child): void {
  branch.bounds.splice(at, 0, bound);
  branch.children.splice(at, 0, child);
}

function removeChild(branch: Branch<unknown>, at: number): void {
  branch.bounds.splice(at, 1);
  branch.children.splice(at, 1);
}

/** Hashes a row. Sums of this hash are stored, so it must never change. */
function hashOf(key: Uint8Array, content: Content): number {
  const ofKey = mixed(checksumOf(key));
  return mixed(typeof content === 'number' ? ofKey ^ content : ~ofKey ^ checksumOf(content));
}

/** Spreads each bit over all others, without mapping two numbers to one. A CRC alone is linear, so changes could cancel in a sum. */
function mixed(value: number): number {
  const once = Math.imul(value ^ (value >>> 16), 0x9e3779b1);
  const twice = Math.imul(once ^ (once >>> 15), 0x9e3779b1);
  return twice ^ (twice >>> 16);
}
