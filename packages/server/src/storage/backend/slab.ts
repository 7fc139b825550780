// A separate buffer for a small row costs more than its bytes, both when it is created and at every garbage
// collection. So small rows share slabs. A slab lives as long as any row in it; its small size bounds the memory
// that one long-lived row can keep alive.
const slabBytes = 8192;
const sharedBytesMax = 1024;

let slab = new ArrayBuffer(slabBytes);
let used = 0;

/** Largest array that V8 keeps in its heap, where it costs less than a part of a slab. */
const heapBytesMax = 64;

/** Like {@link allocate}, for a key that is soon dropped. */
export function allocateKey(size: number): Uint8Array {
  return size <= heapBytesMax ? new Uint8Array(size) : allocate(size);
}

/** Returns new bytes, all zero. */
export function allocate(size: number): Uint8Array {
  if (size > sharedBytesMax) return new Uint8Array(size);
  if (used + size > slabBytes) {
    slab = new ArrayBuffer(slabBytes);
    used = 0;
  }
  const bytes = new Uint8Array(slab, used, size);
  used += size;
  return bytes;
}

/**
 * Like {@link allocate}, but the bytes may hold old data, so the caller must write all of them. jemalloc clears a large block by
 * returning its pages to the kernel, and the page faults that follow cost a large range read a quarter of its speed.
 */
export function allocateUnsafe(size: number): Uint8Array {
  if (size <= slabBytes) return allocate(size);
  const { buffer, byteOffset } = Buffer.allocUnsafeSlow(size);
  return new Uint8Array(buffer, byteOffset, size);
}
