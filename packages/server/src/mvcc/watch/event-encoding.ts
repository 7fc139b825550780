import { WatchResponse } from '@conclave/protocol';
import type { KvEvent } from '../event.ts';
import { putVarint, varintSize } from '../varint.ts';
import type { WatchSource } from './source.ts';

/**
 * A WatchResponse is assembled from parts that many watchers share. The wire format allows this, because a message is the
 * concatenation of its fields. So a header, a watch id and each event are encoded separately, once, and then only copied.
 */

// Encoded bytes live until they are sent. Allocating them from Buffer's pool costs a third of a separate Uint8Array.

const eventsTag = 0x5a;
const typeTag = 0x08;
const kvTag = 0x12;
const prevKvTag = 0x1a;

/** Events of one revision that are never split: a single one, or several in one piece of memory. */
export interface EventBlock {
  readonly revision: number;
  readonly count: number;
  /** Returns the events as `events` fields of a WatchResponse. */
  field(withPrev: boolean): Uint8Array;
}

/** Joins events of one revision, in one form, into blocks of up to `maxBytes`. A large revision then keeps no object for each event. */
export function packEvents(events: readonly EncodedEvent[], withPrev: boolean, maxBytes: number): EventBlock[] {
  const blocks: EventBlock[] = [];
  for (let at = 0; at < events.length;) {
    const { revision } = events[at]!;
    const fields: Uint8Array[] = [];
    for (let size = 0; at < events.length; at++) {
      const field = events[at]!.field(withPrev);
      size += field.length;
      if (size > maxBytes && fields.length > 0) break;
      fields.push(field);
    }
    blocks.push(blockOf(revision, fields.length, concat(fields)));
  }
  return blocks;
}

function blockOf(revision: number, count: number, bytes: Uint8Array): EventBlock {
  return { revision, count, field: () => bytes };
}

/** An event that is encoded at most twice: with and without its previous KeyValue. */
export class EncodedEvent implements EventBlock {
  readonly revision: number;
  readonly #event: KvEvent;
  readonly #source: WatchSource;
  #plain: Uint8Array | undefined;
  #withPrev: Uint8Array | undefined;

  constructor(event: KvEvent, source: WatchSource) {
    this.revision = event.modRevision;
    this.#event = event;
    this.#source = source;
  }

  get count(): number {
    return 1;
  }

  get type(): number {
    return this.#event.type;
  }

  /**
   * Returns the event as an `events` field of a WatchResponse, in separate memory. The first call must come while
   * the bytes of the KvEvent are valid.
   */
  field(withPrev: boolean): Uint8Array {
    if (withPrev) {
      this.#withPrev ??= this.#encodeWithPrev();
      return this.#withPrev;
    }
    this.#plain ??= encodeEvent(this.#event, undefined);
    return this.#plain;
  }

  #encodeWithPrev(): Uint8Array {
    const { key, isCreate, modRevision, replaced } = this.#event;
    const prev = isCreate ? undefined : this.#source.kvAt(key, modRevision - 1, replaced);
    return prev === undefined ? this.field(false) : encodeEvent(this.#event, prev);
  }
}

function encodeEvent(event: KvEvent, prev: Uint8Array | undefined): Uint8Array {
  const { type, kv } = event;
  const typeSize = type === 0 ? 0 : 2;
  const size = typeSize + fieldSize(kv) + (prev === undefined ? 0 : fieldSize(prev));
  const bytes = Buffer.allocUnsafe(1 + varintSize(size) + size);
  bytes[0] = eventsTag;
  let at = putVarint(bytes, 1, size);
  if (typeSize > 0) {
    bytes[at++] = typeTag;
    bytes[at++] = type;
  }
  at = putField(bytes, at, kvTag, kv);
  if (prev !== undefined) putField(bytes, at, prevKvTag, prev);
  return bytes;
}

/**
 * A WatchResponse without its watch id: the part that watchers of the same events share. `before` and `after` are
 * the fields before and after the id.
 */
export interface ResponseBody {
  readonly before: Uint8Array;
  readonly after: Uint8Array;
  /** The response for watch id 0, which takes no bytes on the wire. Created when it is first needed. */
  whole: Uint8Array | undefined;
}

export function bodySize(body: ResponseBody): number {
  return body.before.length + body.after.length;
}

/** Encodes a watch id as it appears in every response to the watcher. */
export function encodeWatchId(watchId: bigint): Uint8Array {
  return WatchResponse.encode({ watchId });
}

/**
 * The body that was joined last, and its responses by watch id. Streams number their watchers alike, and an
 * event goes to all of them in a row.
 */
let latest: ResponseBody | undefined;
let latestById: (Uint8Array | undefined)[] = [];

/** Returns a complete WatchResponse. Equal responses share their memory, so the result must not be changed. */
export function joinResponse(body: ResponseBody, watchId: Uint8Array): Uint8Array {
  if (watchId.length === 0) {
    body.whole ??= join(body, watchId);
    return body.whole;
  }
  // Ids up to 127 take a tag and one byte.
  if (watchId.length > 2) return join(body, watchId);
  if (body !== latest) {
    latest = body;
    latestById = [];
  }
  const id = watchId[1]!;
  latestById[id] ??= join(body, watchId);
  return latestById[id];
}

function join({ before, after }: ResponseBody, watchId: Uint8Array): Uint8Array {
  const head = before.length + watchId.length;
  const bytes = Buffer.allocUnsafe(head + after.length);
  bytes.set(before, 0);
  bytes.set(watchId, before.length);
  bytes.set(after, head);
  return bytes;
}

const fragmentField: Uint8Array = WatchResponse.encode({ fragment: true });
// A watch id takes at most a tag and ten bytes.
const longestWatchId = 11;

/**
 * Encodes the bodies of one batch. There is one, unless the watcher accepts fragments and the response would reach
 * `fragmentBytes`. Then there are several, and all but the last are marked as fragments. A single event is never split.
 *
 * @param fragmentBytes - undefined if the watcher accepts a response of any size
 */
export function encodeBodies(header: Uint8Array, events: readonly Uint8Array[], fragmentBytes: number | undefined): ResponseBody[] {
  if (fragmentBytes === undefined || events.length === 1) return [body(header, events, false)];
  const overhead = header.length + longestWatchId + fragmentField.length;
  const bodies: ResponseBody[] = [];
  let start = 0;
  let size = overhead;
  for (let at = 0; at < events.length; at++) {
    const length = events[at]!.length;
    if (at > start && size + length >= fragmentBytes) {
      bodies.push(body(header, events.slice(start, at), true));
      start = at;
      size = overhead;
    }
    size += length;
  }
  bodies.push(body(header, start === 0 ? events : events.slice(start), false));
  return bodies;
}

function body(before: Uint8Array, events: readonly Uint8Array[], isFragment: boolean): ResponseBody {
  const after = concat(isFragment ? [fragmentField, ...events] : events);
  return { before, after, whole: undefined };
}

function concat(parts: readonly Uint8Array[]): Uint8Array {
  if (parts.length === 1) return parts[0]!;
  let size = 0;
  for (const part of parts) size += part.length;
  const bytes = Buffer.allocUnsafe(size);
  let at = 0;
  for (const part of parts) {
    bytes.set(part, at);
    at += part.length;
  }
  return bytes;
}

function fieldSize(contents: Uint8Array): number {
  return 1 + varintSize(contents.length) + contents.length;
}

function putField(bytes: Uint8Array, at: number, tag: number, contents: Uint8Array): number {
  bytes[at] = tag;
  const start = putVarint(bytes, at + 1, contents.length);
  bytes.set(contents, start);
  return start + contents.length;
}
