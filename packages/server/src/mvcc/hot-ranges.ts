import { bytesOfText, textOf } from '../storage/backend/bytes.ts';
import type { LayerRow } from '../storage/backend/merge-layers.ts';
import { type Head, readHead } from './head-row.ts';

/** Live version of a key. A change replaces the object, so a read can keep it. */
export interface HotKey {
  /** Key as latin1 text, which the engine compares in place. */
  readonly text: string;
  readonly main: number;
  readonly sub: number;
  readonly createRevision: number;
  /** Copy of the KeyValue, if it is at hand. */
  kv: Uint8Array | undefined;
}

/** All live keys with `start <= text < end`, ascending. */
interface Run {
  readonly start: string;
  end: string;
  keys: HotKey[];
  /** Number of the last read that used it. */
  readAt: number;
  /** Changes since that read. */
  changes: number;
}

/** Live keys of a range, in parts that ascend. Valid until the next change. */
export interface HotParts {
  readonly parts: readonly { readonly keys: readonly HotKey[]; readonly from: number; readonly to: number }[];
  readonly count: number;
}

export interface HotRangesInit {
  /** Approximate memory of the keys, and again of their KeyValues. */
  readonly bytesMax: number;
  /** Rows that a step of background work handles. The sizes of runs and loads follow it. */
  readonly stepRows: number;
  /** Returns about the number of keys in the store. */
  keyCount(): number;
  /** Returns the rows of `head` in a range, with deleted ones. */
  heads(start: Uint8Array, end: Uint8Array | undefined): Iterable<LayerRow>;
}

/** Sorts after the text of every key. */
const noEnd = '\u0100';
/** Approximate memory of a key beside its text, with the view of its KeyValue, and of a run. */
const keyBytes = 250;
const runsMax = 4_096;
/** Number of keys that a range may have to be loaded when it is first read. */
const smallKeys = 8;
/** Work of stepping over a deleted key, and of beginning a scan, in keys. */
const deletedWork = 1 / 4;
const scanWork = 1;
/** Number of deleted keys that a load passes beyond its range, to reach the next live key. */
const beyondMax = 32;
const scannedMax = 64;
const textLengthMax = 1_024;
const blockBytes = 32 << 10;
/** Largest KeyValue that is kept after a read, and after a write, which may never be read. */
const readBytesMax = 16 << 10;
const writtenBytesMax = 1_024;

/**
 * Keeps the live keys of ranges that clients read again and again, such as those of locks and queues. Every change is written
 * through, so a read of such a range needs neither the layers of the store nor their deleted keys. No answer depends on what is kept.
 */
export class HotRanges {
  /** Keys that were loaded since the start. */
  loaded = 0;
  readonly #init: HotRangesInit;
  readonly #runKeysMax: number;
  readonly #loadKeysMax: number;
  /** In key order, without overlaps. */
  #runs: Run[] = [];
  #bytes = 0;
  #reads = 0;
  /** Set if all keys of the store would fit, judging by the latest scan. No load can then push out another. */
  #isStoreSmall = false;
  /** Keys at which a read must begin to count as a repetition of one of the latest scans, oldest first. */
  readonly #scanned: { readonly start: string; readonly end: string }[] = [];
  /** KeyValues are copied into blocks. A slab of the write path would stay alive for the sake of one of them. */
  #block = new ArrayBuffer(0);
  #blockUsed = 0;
  #blockBytesTaken = 0;

  constructor(init: HotRangesInit) {
    this.#init = init;
    this.#runKeysMax = Math.max(2, Math.ceil(init.stepRows / 2));
    this.#loadKeysMax = Math.max(smallKeys, 4 * init.stepRows);
  }

  /** Approximate memory of the keys, without their KeyValues. */
  get bytes(): number {
    return this.#bytes;
  }

  clear(): void {
    this.#runs = [];
    this.#bytes = 0;
    this.#scanned.length = 0;
    this.#isStoreSmall = false;
  }

  /** Returns the live version of a key; null if it has none, and undefined if its range is not kept. */
  get(key: Uint8Array): HotKey | null | undefined {
    if (this.#runs.length === 0) return undefined;
    const text = textOf(key);
    const run = this.#runs[this.#firstEndingAfter(text)];
    if (run === undefined || text < run.start) return undefined;
    const found = run.keys[lowerBound(run.keys, text)];
    return found?.text === text ? found : null;
  }

  /**
   * Returns the live keys of a range, after loading what is missing. Returns undefined if the range is not worth that.
   *
   * @param isWhole - true if the read would otherwise look up the value of each key
   */
  read(start: Uint8Array, end: Uint8Array | undefined, isWhole: boolean): HotParts | undefined {
    const from = textOf(start);
    const to = end === undefined ? noEnd : textOf(end);
    const found = this.#partsOf(from, to) ?? (this.#load(from, to, isWhole && this.#isStoreSmall) ? this.#partsOf(from, to) : undefined);
    this.#trim();
    return found;
  }

  /** Notes a range that had to be scanned. @param bytes - size of all its KeyValues; undefined if some were only counted */
  scanned(start: Uint8Array, end: Uint8Array | undefined, count: number, bytes: number | undefined): void {
    const { bytesMax } = this.#init;
    if (bytes !== undefined && count > smallKeys)
      this.#isStoreSmall = this.#init.keyCount() * Math.max(keyBytes + start.length, bytes / count) <= 0.9 * bytesMax;
    const fits = bytes === undefined ? count <= this.#loadKeysMax : Math.max(bytes, count * keyBytes) <= bytesMax / 2;
    if (!fits || Math.max(start.length, end?.length ?? 0) > textLengthMax) return;
    const text = textOf(start);
    // After a complete read, only a read with the same start counts as a repetition. After one that a limit has cut, any read that begins
    // within the range does, because the client may be paging.
    const until = bytes !== undefined ? `${text}\0` : end === undefined ? noEnd : textOf(end);
    if (this.#scanned.push({ start: text, end: until }) > scannedMax) this.#scanned.shift();
  }

  /** Applies a change. @param version - undefined for a deletion */
  changed(key: Uint8Array, version: Pick<Head, 'main' | 'sub' | 'createRevision' | 'kv'> | undefined): void {
    if (this.#runs.length === 0) return;
    const text = textOf(key);
    const at = this.#firstEndingAfter(text);
    const run = this.#runs[at];
    if (run === undefined || text < run.start) return;
    // Nobody reads this range any more.
    if (++run.changes > 2 * this.#runKeysMax) {
      this.#runs.splice(at, 1);
      this.#bytes -= bytesOf(run);
      return;
    }
    const { keys } = run;
    const position = lowerBound(keys, text);
    const exists = keys[position]?.text === text;
    if (version === undefined) {
      if (!exists) return;
      keys.splice(position, 1);
      this.#bytes -= keyBytes + text.length;
      if (keys.length === 0) this.#join(at);
      return;
    }
    const { main, sub, createRevision, kv } = version;
    const copy = kv !== undefined && kv.length <= writtenBytesMax ? this.#copyOf(kv) : undefined;
    const live = { text, main, sub, createRevision, kv: copy };
    if (exists) {
      keys[position] = live;
      return;
    }
    keys.splice(position, 0, live);
    this.#bytes += keyBytes + text.length;
    if (keys.length > this.#runKeysMax) this.#split(at);
    this.#trim();
  }

  /** Keeps a KeyValue that a read has looked up, unless it is large. */
  keep(live: HotKey, kv: Uint8Array): void {
    if (kv.length <= readBytesMax) live.kv = this.#copyOf(kv);
  }

  /** Returns undefined if a part of the range is not kept. */
  #partsOf(start: string, end: string): HotParts | undefined {
    const parts: HotParts['parts'][number][] = [];
    const readAt = ++this.#reads;
    let count = 0;
    for (let at = this.#firstEndingAfter(start), reached = start; reached < end; at++) {
      const run = this.#runs[at];
      if (run === undefined || reached < run.start) return undefined;
      const { keys } = run;
      const from = reached === start ? lowerBound(keys, start) : 0;
      const to = run.end > end ? lowerBound(keys, end) : keys.length;
      if (from < to) parts.push({ keys, from, to });
      count += to - from;
      run.readAt = readAt;
      run.changes = 0;
      reached = run.end;
    }
    return { parts, count };
  }

  /**
   * Loads the missing parts of a range, and returns true if none is left. A range that was just scanned, or has `isWelcome`, may be loaded
   * over several reads. For any other, a load at most doubles the cached part: a sliding window then stays cached, and a single large read
   * costs little extra.
   */
  #load(start: string, end: string, isWelcome: boolean): boolean {
    const known = this.#scanned.findLastIndex((range) => range.start <= start && start < range.end);
    if (known >= 0) this.#scanned.splice(known, 1);
    const isWanted = isWelcome || known >= 0;
    let allowed = isWanted ? this.#loadKeysMax : smallKeys + scanWork;
    let work = 0;
    for (let from = start; from < end;) {
      const at = this.#firstEndingAfter(from);
      const next = this.#runs[at];
      if (next !== undefined && next.start <= from) {
        allowed = Math.min(this.#loadKeysMax, allowed + next.keys.length - lowerBound(next.keys, from));
        from = next.end;
        continue;
      }
      const gap = this.#scanGap(from, { until: next?.start ?? noEnd, end, allowed: allowed - work });
      work += gap.work;
      if (gap.isWhole || isWanted) this.#insert(at, from, gap);
      if (!gap.isWhole) return false;
      from = gap.end;
    }
    return true;
  }

  /** Scans beyond the range up to the next live key, so that the ranges between two keys, such as new locks, need one load in all. */
  #scanGap(start: string, { until, end, allowed }: { readonly until: string; readonly end: string; readonly allowed: number }): Gap {
    const keys: HotKey[] = [];
    let work = scanWork;
    let beyond = 0;
    for (const { key, value } of this.#init.heads(bytesOfText(start), until === noEnd ? undefined : bytesOfText(until))) {
      const text = textOf(key);
      if (text >= end) {
        if (value !== undefined || ++beyond > beyondMax) return { keys, end: text, work, isWhole: true };
        continue;
      }
      if (work >= allowed) return { keys, end: text, work, isWhole: false };
      work += (value === undefined ? deletedWork : 1) + text.length / textLengthMax;
      this.loaded++;
      if (value === undefined) continue;
      const { main, sub, createRevision } = readHead(value);
      keys.push({ text, main, sub, createRevision, kv: undefined });
    }
    return { keys, end: until, work, isWhole: true };
  }

  #insert(at: number, start: string, { keys, end }: Gap): void {
    if (end === start) return;
    const size = Math.ceil(this.#runKeysMax / 2);
    const runs: Run[] = [];
    for (let from = 0; from === 0 || from < keys.length; from += size) {
      runs.push({
        start: from === 0 ? start : keys[from]!.text,
        end: keys[from + size]?.text ?? end,
        keys: keys.slice(from, from + size),
        readAt: this.#reads,
        changes: 0,
      });
    }
    for (const run of runs) this.#bytes += bytesOf(run);
    this.#runs.splice(at, 0, ...runs);
    this.#join(at + runs.length - 1);
  }

  #split(at: number): void {
    const run = this.#runs[at]!;
    this.#bytes -= bytesOf(run);
    const keys = run.keys.splice(run.keys.length >> 1);
    const upper = { start: keys[0]!.text, end: run.end, keys, readAt: run.readAt, changes: run.changes };
    run.end = upper.start;
    this.#bytes += bytesOf(run) + bytesOf(upper);
    this.#runs.splice(at + 1, 0, upper);
  }

  /** Joins a run with its neighbours, if they touch it and are small. */
  #join(at: number): void {
    for (const upperAt of [at + 1, at]) {
      const lower = this.#runs[upperAt - 1];
      const upper = this.#runs[upperAt];
      if (lower === undefined || lower.end !== upper?.start || lower.keys.length + upper.keys.length > this.#runKeysMax / 2) continue;
      this.#bytes -= bytesOf(lower) + bytesOf(upper);
      lower.end = upper.end;
      lower.keys = lower.keys.concat(upper.keys);
      lower.readAt = Math.max(lower.readAt, upper.readAt);
      lower.changes = Math.min(lower.changes, upper.changes);
      this.#bytes += bytesOf(lower);
      this.#runs.splice(upperAt, 1);
    }
  }

  /** Above a bound, drops the runs that were read longest ago, down to three quarters of it. */
  #trim(): void {
    const { bytesMax } = this.#init;
    if (this.#bytes <= bytesMax && this.#runs.length <= runsMax) return;
    const dropped = new Set<Run>();
    for (const run of this.#runs.toSorted((one, other) => one.readAt - other.readAt)) {
      if (this.#bytes <= 0.75 * bytesMax && this.#runs.length - dropped.size <= 0.75 * runsMax) break;
      dropped.add(run);
      this.#bytes -= bytesOf(run);
    }
    this.#runs = this.#runs.filter((run) => !dropped.has(run));
  }

  /** Drops all KeyValues whenever the blocks add up to the bound. Reads bring back those that are still of use. */
  #copyOf(kv: Uint8Array): Uint8Array {
    if (this.#blockUsed + kv.length > this.#block.byteLength) {
      this.#blockBytesTaken += blockBytes;
      if (this.#blockBytesTaken > this.#init.bytesMax) {
        for (const { keys } of this.#runs) for (const live of keys) live.kv = undefined;
        this.#blockBytesTaken = blockBytes;
      }
      this.#block = new ArrayBuffer(blockBytes);
      this.#blockUsed = 0;
    }
    const copy = new Uint8Array(this.#block, this.#blockUsed, kv.length);
    copy.set(kv);
    this.#blockUsed += kv.length;
    return copy;
  }

  /** Returns the position of the run that has a key, or of the first one after it. */
  #firstEndingAfter(text: string): number {
    const runs = this.#runs;
    let low = 0;
    let high = runs.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (runs[middle]!.end <= text) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

/** Result of scanning a gap: all live keys from its start to before `end`. */
interface Gap {
  readonly keys: readonly HotKey[];
  readonly end: string;
  readonly work: number;
  /** False if the scan has used up its work before the end of the range or of the gap. */
  readonly isWhole: boolean;
}

function bytesOf({ start, end, keys }: Run): number {
  return keys.reduce((sum, { text }) => sum + keyBytes + text.length, keyBytes + start.length + end.length);
}

/** Returns the position of the first key that is not below a text. */
function lowerBound(keys: readonly HotKey[], text: string): number {
  let low = 0;
  let high = keys.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (keys[middle]!.text < text) low = middle + 1;
    else high = middle;
  }
  return low;
}
