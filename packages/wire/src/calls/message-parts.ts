import { isBytes } from '../runtime/realms.ts';

/** Size from which on a part is sent from its own buffer. Smaller ones cost less to copy than to keep apart. */
const largeBytesMin = 16 * 1024;

/**
 * A response in parts, which HTTP/2 sends without a copy of the whole. It can be used once: each part that {@link isLarge} must
 * have a buffer of its own, which is freed when it has been copied. Left to the garbage collector, they would cause full collections.
 */
export class MessageParts {
  readonly length: number;
  readonly #parts: readonly Uint8Array[];

  constructor(parts: readonly Uint8Array[]) {
    this.#parts = parts;
    this.length = lengthOf(parts);
  }

  /** @throws Error if a part is freed, because it would read as empty */
  get parts(): readonly Uint8Array[] {
    if (lengthOf(this.#parts) !== this.length) throw new Error('a response was read after its parts were freed');
    return this.#parts;
  }

  /** Bytes in small parts, which every transport copies at once. */
  get smallBytes(): number {
    return this.parts.reduce((sum, part) => (isLarge(part) ? sum : sum + part.length), 0);
  }
}

function lengthOf(parts: readonly Uint8Array[]): number {
  return parts.reduce((sum, part) => sum + part.length, 0);
}

export type Encoded = Uint8Array | MessageParts;

export function isEncoded(message: unknown): message is Encoded {
  return isBytes(message) || message instanceof MessageParts;
}

export function isLarge(part: Uint8Array): boolean {
  return part.length >= largeBytesMin;
}

export function freePart(part: Uint8Array): void {
  (part.buffer as ArrayBuffer).transfer(0);
}

/** Returns a response in one piece. */
export function joined(message: Encoded): Uint8Array {
  if (!('parts' in message)) return message;
  const steps = joining(message);
  for (let step = steps.next(); ; step = steps.next()) if (step.done) return step.value;
}

/** Like {@link joined}, with a step for each part. */
export function* joining({ parts, length }: MessageParts): Generator<undefined, Uint8Array, undefined> {
  const bytes = Buffer.allocUnsafe(length);
  let at = 0;
  for (const part of parts) {
    bytes.set(part, at);
    at += part.length;
    if (isLarge(part)) freePart(part);
    yield;
  }
  return bytes;
}
