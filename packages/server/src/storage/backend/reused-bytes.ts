/** Arrays that are used again and again, one for each length. Creating an array costs more than all other work for a short row. */
export class ReusedBytes {
  readonly #byLength: (Uint8Array | undefined)[] = [];

  /** Returns the array of a length, with the bytes of its last use. */
  take(length: number): Uint8Array {
    if (length > reusedBytesMax) return new Uint8Array(length);
    this.#byLength[length] ??= new Uint8Array(length);
    return this.#byLength[length];
  }
}

const reusedBytesMax = 512;
