import { isError, type Runtime, type Timer } from '@conclave/wire';
import { RetryLog } from '../../retry-log.ts';
import type { Disk, DiskFile } from '../disk.ts';
import { type DiskRoom, isFullDisk, isShortage, roomRetryMs } from '../disk-room.ts';
import { alignToBlock, segmentPath, unfinishedPath } from './segment.ts';

/**
 * A prepared segment file under its final name. Its bytes were written and flushed before, but
 * hold no record of this segment yet.
 */
export interface BlankSegment {
  readonly segSeq: number;
  readonly file: DiskFile;
  readonly size: number;
}

/** A segment that the log no longer needs. */
export interface UsedSegment {
  readonly segSeq: number;
  readonly size: number;
}

export interface SegmentSupplyOptions {
  readonly disk: Disk;
  readonly dir: string;
  readonly runtime: Runtime;
  readonly room: DiskRoom;
  /** Called when a disk operation fails for any reason but a shortage. */
  readonly failed: (error: Error) => void;
}

/**
 * Prepares the next segment in the background before the log needs it: an old file under a new name, or a new file filled with
 * zeroes. Flushing into either is cheaper than into a growing file, because the file system has nothing to write to its journal.
 *
 * A shortage of disk space or file descriptors is not an error here. Preparing is retried until the shortage ends. Until then the
 * log continues in its current segment, which grows.
 */
export class SegmentSupply {
  readonly #options: SegmentSupplyOptions;
  readonly #used: UsedSegment[] = [];
  readonly #retries: RetryLog;
  #ready: BlankSegment | undefined;
  #preparing: Promise<void> | undefined;
  #removals: Promise<void> = Promise.resolve();
  #retry: Timer | undefined;
  #isClosed = false;

  constructor(options: SegmentSupplyOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'cannot prepare the next log segment; trying again. Raise the limit of open files');
  }

  /** Returns the prepared segment, if it is ready. The caller owns it from then on. */
  take(): BlankSegment | undefined {
    const ready = this.#ready;
    this.#ready = undefined;
    return ready;
  }

  get isReady(): boolean {
    return this.#ready !== undefined;
  }

  /** Starts preparing segment `segSeq` with `size` bytes, unless a segment is ready or in preparation. */
  prepare(segSeq: number, size: number): void {
    if (this.#isClosed || this.#ready !== undefined || this.#preparing !== undefined || this.#retry !== undefined) return;
    this.#preparing = this.#make(segSeq, size)
      .then(
        () => {
          this.#retries.reset();
          this.#options.room.report('segment', undefined);
        },
        (error: unknown) => this.#refused(error, () => this.prepare(segSeq, size)),
      )
      .finally(() => {
        this.#preparing = undefined;
      });
  }

  /**
   * Takes over the file of a segment that is no longer needed, to reuse or remove it. `size` is the
   * size that a new segment would have.
   */
  recycle(segment: UsedSegment, size: number): void {
    if (segment.size >= size && this.#used.length < maxUsed) this.#used.push(segment);
    else this.#remove(segment.segSeq);
  }

  /** Waits for work in progress. A prepared segment stays on disk; the next open removes it. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#retry?.cancel();
    await this.#preparing;
    await this.#removals;
    await this.#ready?.file.close();
    this.#ready = undefined;
  }

  async #make(segSeq: number, size: number): Promise<void> {
    const { disk, dir } = this.#options;
    const used = this.#used.shift();
    const { file, length } = used === undefined ? await this.#fillWhatFits(segSeq, size) : await this.#rename(used, segSeq);
    try {
      // Before the first use: a power cut that loses the name of a file loses its records as well.
      await disk.syncDir(dir);
    } catch (error) {
      await file.close();
      throw error;
    }
    this.#ready = { segSeq, file, size: length };
  }

  /**
   * Halves the size until the file fits on the disk. A small segment is better than none, but one below
   * `leastBytes` has no reserve for a full disk.
   */
  async #fillWhatFits(segSeq: number, size: number): Promise<{ file: DiskFile; length: number }> {
    try {
      return await this.#fill(segSeq, size);
    } catch (error) {
      if (!isFullDisk(error) || size / 2 < leastBytes) throw error;
      return await this.#fillWhatFits(segSeq, alignToBlock(size / 2));
    }
  }

  async #fill(segSeq: number, size: number): Promise<{ file: DiskFile; length: number }> {
    const { disk, dir } = this.#options;
    const unfinished = unfinishedPath(dir, segSeq);
    const file = await disk.create(unfinished);
    try {
      await file.fillZero(size);
      await disk.rename(unfinished, segmentPath(dir, segSeq));
    } catch (error) {
      await file.close();
      await disk.unlink(unfinished);
      throw error;
    }
    return { file, length: size };
  }

  async #rename(used: UsedSegment, segSeq: number): Promise<{ file: DiskFile; length: number }> {
    const { disk, dir } = this.#options;
    const path = segmentPath(dir, segSeq);
    await disk.rename(segmentPath(dir, used.segSeq), path);
    return { file: await disk.open(path), length: used.size };
  }

  #remove(segSeq: number): void {
    const { disk, dir } = this.#options;
    const path = segmentPath(dir, segSeq);
    this.#removals = this.#removals
      .then(() => disk.unlink(path))
      .catch((error: unknown) => this.#refused(error, () => this.#remove(segSeq)));
  }

  #refused(error: unknown, again: () => void): void {
    const { runtime, room, failed } = this.#options;
    const cause = isError(error) ? error : new Error(String(error));
    if (!isShortage(cause)) {
      failed(cause);
      return;
    }
    if (isFullDisk(cause)) room.report('segment', cause);
    else this.#retries.failed(cause);
    if (this.#isClosed) return;
    this.#retry = runtime.timer(
      roomRetryMs,
      () => {
        this.#retry = undefined;
        again();
      },
      { background: true },
    );
  }
}

const leastBytes = 8 * 1024 * 1024;

/** Number of old segments kept for reuse. More than the log fills while one is prepared would only occupy disk space. */
const maxUsed = 2;
