import { recogniseCopies } from '@conclave/wire';

/**
 * A seeded random number generator (sfc32). The same seed gives the same numbers on every machine, so that a failed
 * simulation can be repeated. Not for secrets.
 *
 * @example
 * ```ts
 * const dice = new Random(42);
 * const face = dice.below(6) + 1; // 1 to 6, the same in every run with seed 42
 * const fault = dice.pick(['crash', 'pause', 'partition']);
 * if (dice.chance(0.1)) console.log(face, fault, dice.next(), dice.bytes(8));
 * ```
 */
export class Random {
  #a: number;
  #b: number;
  #c: number;
  #counter: number;

  /** @param seed is used modulo 2^32. */
  constructor(seed: number) {
    this.#a = 0;
    this.#b = 0;
    this.#c = seed | 0;
    this.#counter = 1;
    // The first numbers of neighbouring seeds are similar. After a dozen rounds they are not.
    for (let round = 0; round < 15; round++) this.#step();
  }

  /** Returns a number in [0, 1), with 32 bits of resolution. */
  next(): number {
    return this.#step() / 0x1_0000_0000;
  }

  /** Returns an integer in [0, bound). */
  below(bound: number): number {
    return Math.floor(this.next() * bound);
  }

  /** Returns true with the given probability, 0 to 1. */
  chance(probability: number): boolean {
    return this.next() < probability;
  }

  /** Returns one of the items. The list must not be empty. */
  pick<T>(items: readonly T[]): T {
    const item = items[this.below(items.length)];
    if (item === undefined) throw new RangeError('pick from an empty list');
    return item;
  }

  bytes(length: number): Uint8Array {
    const out = new Uint8Array(length);
    for (let i = 0; i < length; i++) out[i] = this.#step() & 0xff;
    return out;
  }

  #step(): number {
    const sum = (this.#a + this.#b + this.#counter) | 0;
    this.#counter = (this.#counter + 1) | 0;
    this.#a = this.#b ^ (this.#b >>> 9);
    this.#b = (this.#c + (this.#c << 3)) | 0;
    this.#c = (((this.#c << 21) | (this.#c >>> 11)) + sum) | 0;
    return sum >>> 0;
  }
}
recogniseCopies(Random, 'random');
