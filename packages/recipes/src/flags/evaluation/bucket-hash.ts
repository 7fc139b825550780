import { isDate } from 'node:util/types';
import { encode } from 'cborg';

/** Longest text, in characters, whose CBOR is written here. The library takes a microsecond for any. */
const textMax = 1_000;
const cbor = Buffer.alloc(3 + 3 * textMax);

/** 32-bit MurmurHash3, which puts an id into a bucket. Its input is added in parts, so that no text has to be joined or copied. */
export class BucketHash {
  #hash = 0;
  /** Input that does not fill a block of four yet. */
  #rest = 0;
  #length = 0;

  /** Returns a hash with the same input so far. */
  copy(): BucketHash {
    const copy = new BucketHash();
    copy.#hash = this.#hash;
    copy.#rest = this.#rest;
    copy.#length = this.#length;
    return copy;
  }

  /** Adds bytes, or each character as a byte. Wider ones spill into their neighbours as in flagd-core, whose buckets users must keep. */
  add(input: string | Uint8Array, from = 0, to: number = input.length): this {
    let hash = this.#hash;
    let rest = this.#rest;
    let shift = 8 * (this.#length & 3);
    for (let at = from; at < to; at++) {
      const byte = typeof input === 'string' ? input.charCodeAt(at) : (input[at] as number);
      rest ^= byte << shift;
      shift = (shift + 8) & 31;
      if (shift !== 0) continue;
      hash ^= scrambled(rest ^ (byte >> 8));
      hash = (Math.imul((hash << 13) | (hash >>> 19), 5) + 0xe6546b64) | 0;
      rest = 0;
    }
    this.#hash = hash;
    this.#rest = rest;
    this.#length += to - from;
    return this;
  }

  /** Adds the deterministic CBOR of a value. */
  addCbor(value: unknown): this {
    return typeof value === 'string' ? this.addCborText('', value) : this.add(encode(withIntegers(value)));
  }

  /** Adds the CBOR of a text that is given in two parts. */
  addCborText(first: string, second: string): this {
    if (first.length + second.length > textMax) return this.add(encode(first + second));
    let end = writeUtf8(first, 3);
    if (end >= 0) end = writeUtf8(second, end);
    if (end < 0) end = 3 + cbor.write(first + second, 3);
    const length = end - 3;
    // The head tells the length in one of three forms, and ends where the text begins.
    cbor[0] = 0x79;
    cbor[1] = length < 256 ? 0x78 : length >> 8;
    cbor[2] = length < 24 ? 0x60 + length : length;
    return this.add(cbor, length < 24 ? 2 : length < 256 ? 1 : 0, end);
  }

  /** Returns a whole number from 0 to 2^32 - 1. */
  result(): number {
    let hash = this.#hash ^ (this.#rest > 0 ? scrambled(this.#rest) : 0) ^ this.#length;
    hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
    hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
    return (hash ^ (hash >>> 16)) >>> 0;
  }
}

/** Returns the position after the text, or -1 if it has a surrogate. For an id, `write` takes as long as the rest of the evaluation. */
function writeUtf8(text: string, start: number): number {
  let end = start;
  for (let at = 0; at < text.length; at++) {
    const code = text.charCodeAt(at);
    if (code < 0x80) {
      cbor[end++] = code;
      continue;
    }
    if (code >= 0xd800 && code < 0xe000) return -1;
    if (code >= 0x800) cbor[end++] = 0xe0 | (code >> 12);
    cbor[end++] = (code < 0x800 ? 0xc0 : 0x80) | ((code >> 6) & 0x3f);
    cbor[end++] = 0x80 | (code & 0x3f);
  }
  return end;
}

function scrambled(block: number): number {
  const product = Math.imul(block, 0xcc9e2d51);
  return Math.imul((product << 15) | (product >>> 17), 0x1b873593);
}

/** Prepares a value for CBOR. Other languages encode each whole number that fits in 64 bits as an integer. */
function withIntegers(value: unknown): unknown {
  if (typeof value === 'number') return Number.isInteger(value) && value >= -(2 ** 63) && value < 2 ** 64 ? BigInt(value) : value;
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map(withIntegers);
  if (isDate(value)) return value.toJSON();
  return new Map(Object.entries(value).flatMap(([name, part]) => (part === undefined ? [] : [[name, withIntegers(part)]])));
}
