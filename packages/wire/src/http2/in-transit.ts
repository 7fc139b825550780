import type { Runtime } from '../runtime.ts';

const limitBytesMin = 256 * 1024;
const limitBytesMax = 64 * 1024 * 1024;
/** Time for which data in transit may hold up a later frame, beyond the round trips that keep a link full. */
const delayMs = 400;
/** Largest factor between a measured amount and the limit that follows from it. A link may let a short burst pass at any speed. */
const growthMax = 16;
const marksInLimit = 4;

/** A frame that the peer acknowledges, which shows that all data before it has arrived. */
interface Mark {
  readonly sentAt: number;
  /** Bytes since the mark before, and the instant at which the first of them was sent. */
  readonly bytes: number;
  readonly begunAt: number;
  /** The same for all data that was in transit with the mark. */
  readonly allBytes: number;
  readonly allBegunAt: number;
}

/**
 * Limits the data between a connection and its peer to what the link carries in a short time. Nothing can overtake data in the buffers
 * of kernels and proxies, and the windows of HTTP/2 allow many seconds of it on a slow link.
 */
export class InTransit {
  readonly #runtime: Runtime;
  readonly #marks: Mark[] = [];
  #bytes = 0;
  #limitBytes = limitBytesMin;
  #unmarkedBytes = 0;
  #unmarkedSince = 0;
  /** The shortest time in which a mark was acknowledged. */
  #roundTripMs = Number.POSITIVE_INFINITY;

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** False until the peer has acknowledged a mark. */
  get isFull(): boolean {
    return this.#bytes >= this.#limitBytes && this.#roundTripMs < Number.POSITIVE_INFINITY;
  }

  get needsMark(): boolean {
    return this.#unmarkedBytes >= this.#limitBytes / marksInLimit && this.#roundTripMs < Number.POSITIVE_INFINITY;
  }

  add(bytes: number): void {
    if (this.#unmarkedBytes === 0) this.#unmarkedSince = this.#runtime.monotonic();
    this.#unmarkedBytes += bytes;
    this.#bytes += bytes;
  }

  mark(): void {
    const begunAt = this.#unmarkedSince;
    const allBegunAt = this.#marks[0]?.begunAt ?? begunAt;
    this.#marks.push({ sentAt: this.#runtime.monotonic(), bytes: this.#unmarkedBytes, begunAt, allBytes: this.#bytes, allBegunAt });
    this.#unmarkedBytes = 0;
  }

  /** Called when the peer has acknowledged the oldest mark. Returns false if there is none. */
  acknowledge(): boolean {
    const mark = this.#marks.shift();
    if (mark === undefined) return false;
    const now = this.#runtime.monotonic();
    this.#bytes -= mark.bytes;
    this.#roundTripMs = Math.min(this.#roundTripMs, now - mark.sentAt);
    const targetMs = 2 * this.#roundTripMs + delayMs;
    const carried = mark.allBytes * Math.min(growthMax, targetMs / (now - mark.allBegunAt));
    // Little data in much time may be all that there was to send. Only a late answer shows that the link is the limit.
    const kept = now - mark.sentAt > targetMs ? this.#limitBytes / 2 : this.#limitBytes;
    this.#limitBytes = Math.min(limitBytesMax, Math.max(limitBytesMin, kept, carried));
    return true;
  }
}
