import { bytesOfText, sharedBytes, textOf } from './bytes.ts';

/** Bytes of a key that fit into a number. */
const hintBytes = 6;

/** An inner node of a catalog. Each child but the first has a bound: the lowest key that belongs to it. */
export class CatalogBranch<Child> {
  /** The catalog that may change this branch. Others must copy it first. */
  readonly owner: symbol;
  children: Child[] = [];
  /** As text, which takes less memory. The first is ignored. */
  #bounds: string[] = [];
  /** Bytes with which all bounds begin. */
  #prefix: Uint8Array = new Uint8Array(0);
  /** The next bytes of each bound. They decide most steps of a search, which would otherwise each miss the processor's cache. */
  #hints: number[] = [];

  constructor(owner: symbol) {
    this.owner = owner;
  }

  /** Returns this branch, or a copy if another catalog owns it. */
  ownedBy(owner: symbol): CatalogBranch<Child> {
    if (owner === this.owner) return this;
    const copy = new CatalogBranch<Child>(owner);
    copy.children = this.children.slice();
    copy.#bounds = this.#bounds.slice();
    copy.#prefix = this.#prefix;
    copy.#hints = this.#hints.slice();
    return copy;
  }

  /** Returns the position of the child that has the key or would receive it. */
  find(key: Uint8Array): number {
    const prefix = this.#prefix;
    const hints = this.#hints;
    let low = 0;
    let high = hints.length - 1;
    const shared = sharedBytes(key, prefix);
    if (shared < prefix.length) return shared < key.length && key[shared]! > prefix[shared]! ? high : low;
    const hint = hintOf(key, shared);
    let text: string | undefined;
    while (low < high) {
      const middle = (low + high + 1) >> 1;
      const isTie = hints[middle] === hint;
      if (isTie) text ??= textOf(key);
      if (isTie ? this.#bounds[middle]! <= text! : hints[middle]! < hint) low = middle;
      else high = middle - 1;
    }
    return low;
  }

  /** Returns the children that may have keys from `start` to `end`. */
  *between(
    start: Uint8Array,
    end: Uint8Array | undefined,
    reverse: boolean,
  ): Generator<{ child: Child; isFirst: boolean; isLast: boolean }> {
    if (this.children.length === 0) return;
    const first = this.find(start);
    const last = end === undefined ? this.children.length - 1 : this.find(end);
    for (let step = 0; step <= last - first; step++) {
      const at = reverse ? last - step : first + step;
      yield { child: this.children[at]!, isFirst: at === first, isLast: at === last };
    }
  }

  insert(at: number, bound: Uint8Array, child: Child): void {
    this.children.splice(at, 0, child);
    this.#bounds.splice(at, 0, textOf(bound));
    if (this.children.length <= 2 || sharedBytes(bound, this.#prefix) < this.#prefix.length) this.#renewHints();
    else this.#hints.splice(at, 0, hintOf(bound, this.#prefix.length));
  }

  remove(at: number): void {
    this.children.splice(at, 1);
    this.#bounds.splice(at, 1);
    this.#hints.splice(at, 1);
  }

  /** Moves the upper half of the children to a new branch. */
  split(): { readonly bound: Uint8Array; readonly upper: CatalogBranch<Child> } {
    const half = this.children.length >> 1;
    const upper = new CatalogBranch<Child>(this.owner);
    upper.children = this.children.splice(half);
    upper.#bounds = this.#bounds.splice(half);
    this.#renewHints();
    upper.#renewHints();
    return { bound: bytesOfText(upper.#bounds[0]!), upper };
  }

  #renewHints(): void {
    const lowest = bytesOfText(this.#bounds[1] ?? '');
    const shared = sharedBytes(lowest, bytesOfText(this.#bounds.at(-1)!));
    this.#prefix = lowest.slice(0, shared);
    this.#hints = this.#bounds.map((bound) => hintOf(bytesOfText(bound.slice(shared, shared + hintBytes)), 0));
  }
}

function hintOf(key: Uint8Array, start: number): number {
  let hint = 0;
  for (let at = start; at < start + hintBytes; at++) hint = 256 * hint + (at < key.length ? key[at]! : 0);
  return hint;
}
