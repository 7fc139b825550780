/** Item of a {@link Wheel}, which sets both fields. */
export interface Spoke {
  magnitude: number;
  index: number;
}

/** Share of its weight with which a new item starts. */
const slowStartMin = 0.1;
/** Limit of weights and of their inverses, so that sums are finite. */
const weightLimit = 1e100;
/** Number of turns that a new wheel skips at most. */
const skipsMax = 64;

/** Items whose weights differ by less than a factor of two. Their numbers lie in arrays, so that a pick touches little memory. */
class Ring<Item extends Spoke> {
  readonly magnitude: number;
  readonly items: Item[] = [];
  readonly weights: number[] = [];
  /** Time at which the slow start of each item began. */
  readonly starts: number[] = [];
  /** Part of a turn that each item has earned, from 0 to 1. */
  readonly credits: number[] = [];
  weightMax = 0;
  /** Number of items at the start that were visited in this round. */
  visited = 0;
  /** Position of the next visit on the wheel's clock. */
  due = 0;
  /** Number of items with the highest weight. */
  #heaviest = 0;

  constructor(magnitude: number) {
    this.magnitude = magnitude;
  }

  /** Visits per unit of the wheel's clock. */
  get rate(): number {
    return this.items.length * this.weightMax;
  }

  /** Inserts at a random place of the round, so that an item that comes and goes gets no more than its share. */
  add(item: Item, random: () => number): void {
    item.magnitude = this.magnitude;
    item.index = this.items.push(item) - 1;
    this.weights.push(0);
    this.starts.push(0);
    this.credits.push(random());
    if (random() * (this.items.length + 1) < this.visited + 1) this.#swap(item.index, this.visited++);
  }

  remove(item: Item): void {
    this.weigh(item, 0);
    if (item.index < this.visited) this.#swap(item.index, --this.visited);
    this.#swap(item.index, this.items.length - 1);
    for (const list of [this.items, this.weights, this.starts, this.credits]) list.pop();
  }

  weigh({ index }: Item, weight: number): void {
    if (this.weights[index] === this.weightMax) this.#heaviest--;
    this.weights[index] = weight;
    if (weight > this.weightMax) [this.weightMax, this.#heaviest] = [weight, 0];
    if (weight === this.weightMax) this.#heaviest++;
    if (this.#heaviest > 0) return;
    this.weightMax = this.weights.reduce((max, one) => Math.max(max, one));
    this.#heaviest = this.weights.filter((one) => one === this.weightMax).length;
  }

  #swap(one: number, other: number): void {
    const { items } = this;
    // Code that wrote both objects and numbers would make V8 box the numbers.
    for (const list of [this.weights, this.starts, this.credits]) [list[one], list[other]] = [list[other] as number, list[one] as number];
    [items[one], items[other]] = [items[other] as Item, items[one] as Item];
    for (const index of [one, other]) (items[index] as Item).index = index;
  }
}

/**
 * Chooses among weighted items, and adds and removes them, in a time that does not depend on their number.
 *
 * Items lie in rings by the magnitude of their weights. A ring is visited as often as if all its items had its highest weight, and
 * a lighter item lets a matching part of its visits pass. That part is below one half, or below 0.95 during a slow start.
 */
export class Wheel<Item extends Spoke> {
  size = 0;
  readonly #random: () => number;
  readonly #slowStartMs: number;
  #rings: readonly Ring<Item>[] = [];
  #clock = 0;
  #hasTurned = false;

  constructor(random: () => number, slowStartMs: number) {
    this.#random = random;
    this.#slowStartMs = slowStartMs;
  }

  items(): Item[] {
    return ([] as Item[]).concat(...this.#rings.map(({ items }) => items));
  }

  /** Adds an item, or changes one. The turns go on where they were, so that frequent changes favour no item. */
  set(item: Item, givenWeight: number, startedAt: number): void {
    const weight = Math.min(Math.max(givenWeight, 1 / weightLimit), weightLimit);
    const magnitude = Math.ceil(Math.log2(weight)) | 0;
    if (item.magnitude !== magnitude) this.delete(item);
    const ring = this.#ringOf(magnitude) ?? new Ring(magnitude);
    this.#change(ring, () => {
      if (ring.items[item.index] !== item) ring.add(item, this.#random);
      ring.weigh(item, weight);
      ring.starts[item.index] = startedAt;
    });
  }

  /** Does nothing for an item that is not in this wheel. */
  delete(item: Item): void {
    const ring = this.#ringOf(item.magnitude);
    if (ring?.items[item.index] === item) this.#change(ring, () => ring.remove(item));
  }

  /** Returns the items in turn, each as often as its weight says, and evenly spaced. */
  next(now: number): Item | undefined {
    if (this.size === 0) return undefined;
    if (!this.#hasTurned) {
      this.#hasTurned = true;
      // The very first turn favours the heaviest ring and its early items, and a wheel may be used only once.
      for (const ring of this.#rings) ring.visited = Math.floor(this.#random() * ring.items.length);
      for (let skips = Math.floor(this.#random() * skipsMax); skips > 0; skips--) this.next(now);
    }
    for (;;) {
      let ring = this.#rings[0] as Ring<Item>;
      for (const other of this.#rings) if (other.due < ring.due) ring = other;
      this.#clock = ring.due;
      ring.due += 1 / ring.rate;
      if (ring.visited === ring.items.length) ring.visited = 0;
      const index = ring.visited++;
      const credit = (ring.credits[index] as number) + this.#weightAt(ring, index, now) / ring.weightMax;
      ring.credits[index] = credit < 1 ? credit : credit - 1;
      if (credit >= 1) return ring.items[index];
    }
  }

  /** Returns an item at random, by weight. @param except - item of this wheel */
  draw(now: number, except?: Item): Item | undefined {
    if (this.size <= (except === undefined ? 0 : 1)) return undefined;
    const [magnitude, skipped] = [except?.magnitude, except?.index];
    let total = 0;
    for (const ring of this.#rings) total += (ring.items.length - (ring.magnitude === magnitude ? 1 : 0)) * ring.weightMax;
    for (;;) {
      let left = this.#random() * total;
      for (const ring of this.#rings) {
        const count = ring.items.length - (ring.magnitude === magnitude ? 1 : 0);
        const place = Math.floor(left / ring.weightMax);
        if (place >= count) {
          left = Math.max(0, left - count * ring.weightMax);
          continue;
        }
        // The last item of the ring is not counted, and stands in for the excepted one.
        const index = ring.magnitude === magnitude && place === skipped ? count : place;
        if (left - place * ring.weightMax < this.#weightAt(ring, index, now)) return ring.items[index];
        break;
      }
    }
  }

  /** Returns the weight that an item of this wheel has reached in its slow start. */
  weightOf({ magnitude, index }: Item, now: number): number {
    return this.#weightAt(this.#ringOf(magnitude) as Ring<Item>, index, now);
  }

  #weightAt({ weights, starts }: Ring<Item>, index: number, now: number): number {
    const weight = weights[index] as number;
    if (this.#slowStartMs === 0) return weight;
    const age = now - (starts[index] as number);
    return age >= this.#slowStartMs ? weight : weight * Math.max(slowStartMin, age / this.#slowStartMs);
  }

  #ringOf(magnitude: number): Ring<Item> | undefined {
    for (const ring of this.#rings) if (ring.magnitude === magnitude) return ring;
    return undefined;
  }

  /** Keeps the part of its interval that the ring has still to wait. Sets the clock back, so that small intervals are not lost. */
  #change(ring: Ring<Item>, change: () => void): void {
    for (const one of this.#rings) one.due -= this.#clock;
    this.#clock = 0;
    const count = ring.items.length;
    const part = count === 0 ? this.#random() : ring.due * ring.rate;
    change();
    ring.due = part / ring.rate;
    this.size += ring.items.length - count;
    if (count === 0) this.#rings = [...this.#rings, ring];
    else if (ring.items.length === 0) this.#rings = this.#rings.filter((one) => one !== ring);
  }
}
