import { basename, dirname, join } from 'node:path';
import type { Entry, HardState } from '@conclave/raft';
import type { Runtime } from '@conclave/wire';
import type { Fatal } from '../contract.ts';
import type { Disk, DiskFile } from '../disk.ts';
import { DiskRoom, isFullDisk } from '../disk-room.ts';
import { CorruptionError, StorageError } from '../storage-error.ts';
import { BatchWriter } from './batch-writer.ts';
import { entryRecord, type LogRecord, type SnapshotPoint, snapshotRecord } from './log-record.ts';
import type { NewRecord } from './record.ts';
import { type Survey, surveyLog } from './recovery.ts';
import { Replay } from './replay.ts';
import {
  alignToBlock,
  type Identity,
  isUnfinishedName,
  type SegmentHead,
  segmentHeadRecord,
  segmentPath,
  startOfLog,
  unfinishedPath,
} from './segment.ts';
import { type ActiveSegment, type SegmentBytes, Wal, type WalState } from './wal.ts';

export interface OpenWalOptions {
  readonly disk: Disk;
  /** The folder of the log. It is created if missing; its parent folder must exist. */
  readonly dir: string;
  readonly runtime: Runtime;
  readonly fatal: Fatal;
  /** The expected owner of the log. With undefined, any owner is accepted, but the log must exist. */
  readonly identity: Identity | undefined;
  /**
   * The index up to which the backend durably holds the effects of all entries; 0 for an empty backend. It must be at least as
   * high as any index released before. The backend must never commit an index that is not durable in the log.
   */
  readonly appliedIndex: number;
  /** Receives reports of a full disk. Default: a new one without a listener. */
  readonly room?: DiskRoom;
  /** Default: 1 MiB to 64 MiB. Both sizes must be multiples of 4 KiB. */
  readonly segmentBytes?: SegmentBytes;
}

/** The content of the log when it was opened. */
export interface RecoveredWal {
  readonly identity: Identity;
  /** undefined when none was ever written. */
  readonly hardState: HardState | undefined;
  /** Entries above the applied index. */
  readonly entries: readonly Entry[];
  /** Index of the first of `entries`, or of the next entry when there are none. */
  readonly firstIndex: number;
  /**
   * A snapshot above the applied index that was not fully installed. Its installation must finish before anything else happens.
   */
  readonly snapshot: SnapshotPoint | undefined;
}

export interface OpenedWal {
  readonly wal: Wal;
  readonly recovered: RecoveredWal;
}

const defaultSegmentBytes: SegmentBytes = { first: 1024 * 1024, max: 64 * 1024 * 1024 };

/**
 * Opens the log, or creates it. Everything in `recovered` is durable when this function returns. Data that was merely visible,
 * because a process may have died between its write and its flush, has been written again, to a new segment, and flushed.
 *
 * Opening never changes a file of the log; it only adds one. A crash while opening leaves the log as it was.
 *
 * @throws CorruptionError `wal-corrupt` when something durable was lost: the member must not start.
 * @throws StorageError `wal-missing`, `wal-identity-mismatch`, `format-newer`
 *
 * @example
 * const { wal, recovered } = await openWal({ disk, dir, runtime, fatal, identity, appliedIndex: backend.appliedIndex });
 * wal.append({ entries, hardState }, () => acknowledge());
 */
export async function openWal(options: OpenWalOptions): Promise<OpenedWal> {
  const { disk, dir } = options;
  return (await exists(disk, dir)) ? reopen(options) : create(options);
}

async function create(options: OpenWalOptions): Promise<OpenedWal> {
  const { disk, dir, identity, appliedIndex } = options;
  if (appliedIndex > 0)
    throw new CorruptionError(dir, 0, appliedIndex, `it is missing although the applied state is at index ${appliedIndex}`);
  if (identity === undefined) throw new StorageError('wal-missing', `there is no log in ${dir}`);
  const unfinished = `${dir}.tmp`;
  await disk.makeDir(unfinished);
  await removeAll(disk, unfinished, await disk.list(unfinished));
  const link = { segSeq: 0, offset: 0 };
  const head: SegmentHead = { offset: 0, start: startOfLog, hardState: undefined, identity, salt: newSalt(options.runtime), link };
  const file = await disk.create(segmentPath(unfinished, firstSegSeq));
  const begun = await beginSegment(options, file, firstSegSeq, head, []);
  // Windows refuses to rename a folder while a file in it is open.
  await file.close();
  await disk.syncDir(unfinished);
  await disk.rename(unfinished, dir);
  await disk.syncDir(dirname(dir));
  const active = { ...begun.active, file: await disk.open(segmentPath(dir, firstSegSeq)) };
  const recovered = { identity, hardState: undefined, entries: [], firstIndex: 1, snapshot: undefined };
  return { wal: new Wal({ ...begun, active, hardState: undefined, live: [] }), recovered };
}

async function reopen(options: OpenWalOptions): Promise<OpenedWal> {
  const { disk, dir, appliedIndex } = options;
  const survey = await surveyLog(disk, dir, new Replay(appliedIndex));
  const { identity } = survey.head;
  checkIdentity(dir, identity, options.identity);
  const { hardState, entries, snapshot } = survey.replay;
  if (survey.isTorn) options.runtime.log.warn({ dir, index: survey.replay.index }, 'removed the incomplete last write from the log');
  const active = await continueLog(options, survey);
  await removeVoid(options, survey);
  const firstIndex = entries[0]?.index ?? Math.max(appliedIndex, snapshot?.index ?? 0) + 1;
  return { wal: new Wal({ ...active, hardState, live: survey.live }), recovered: { identity, hardState, entries, firstIndex, snapshot } };
}

function checkIdentity(dir: string, found: Identity, expected: Identity | undefined): void {
  if (expected === undefined) return;
  if (found.clusterId === expected.clusterId && found.memberId === expected.memberId) return;
  const name = ({ clusterId, memberId }: Identity): string => `member ${memberId.toString(16)} of cluster ${clusterId.toString(16)}`;
  throw new StorageError('wal-identity-mismatch', `the log in ${dir} belongs to ${name(found)}, not to ${name(expected)}`);
}

/**
 * Creates a new segment. Its first batch repeats everything that is not proven durable, and its head
 * already holds the newest hard state.
 */
async function continueLog(options: OpenWalOptions, survey: Survey): Promise<Omit<WalState, 'hardState' | 'live'>> {
  const { disk, dir } = options;
  const { link, start, tail, replay } = survey;
  const { identity, salt } = survey.head;
  const segSeq = survey.highestSegSeq + 1;
  const unfinished = unfinishedPath(dir, segSeq);
  await removeAll(disk, dir, (await disk.list(dir)).filter(isUnfinishedName));
  const records = tail.map(recordOf).filter((record) => record !== undefined);
  const file = await disk.create(unfinished);
  const begun = await beginSegment(options, file, segSeq, { offset: 0, identity, salt, link, start, hardState: replay.hardState }, records);
  await disk.rename(unfinished, segmentPath(dir, segSeq));
  await disk.syncDir(dir);
  return { ...begun, position: { ...begun.position, index: replay.index, term: replay.term } };
}

// Returns undefined for hard states, as the head of the new segment holds the newest one.
function recordOf(record: LogRecord): NewRecord | undefined {
  if (record.kind === 'entry') return entryRecord(record.entry);
  return record.kind === 'snapshot' ? snapshotRecord(record.snapshot) : undefined;
}

async function beginSegment(
  options: OpenWalOptions,
  file: DiskFile,
  segSeq: number,
  head: SegmentHead,
  records: readonly NewRecord[],
): Promise<Omit<WalState, 'hardState' | 'live'>> {
  const { disk, dir, runtime, fatal, segmentBytes = defaultSegmentBytes } = options;
  const writer = new BatchWriter(head.salt, head.start);
  writer.begin(segSeq);
  writer.add(segmentHeadRecord(head));
  for (const record of records) writer.add(record);
  const bytes = writer.finish();
  const size = await fill(file, alignToBlock(segmentBytes.first), bytes.length);
  await flush(file, bytes);
  const { batchSeq, recSeq, crc } = writer;
  const { identity, salt, start } = head;
  const active: ActiveSegment = { segSeq, file, size, offset: bytes.length, startIndex: start.index };
  const room = options.room ?? new DiskRoom(runtime, dir);
  return { disk, dir, runtime, fatal, room, identity, salt, segmentBytes, active, position: { ...start, batchSeq, recSeq, crc } };
}

/**
 * Fills the file with zeroes and returns its size. On a full disk the size is only `least`, so that the member
 * can start and report the shortage.
 */
async function fill(file: DiskFile, size: number, least: number): Promise<number> {
  try {
    await file.fillZero(size);
    return size;
  } catch (error) {
    if (!isFullDisk(error)) throw error;
    return least;
  }
}

function flush(file: DiskFile, bytes: Uint8Array): Promise<void> {
  return new Promise((resolve, reject) => {
    file.flush(0, bytes, (error) => (error === undefined ? resolve() : reject(error)));
  });
}

/** Removes void segments. Must run after the new segment is durable: until then, these files may be the log. */
async function removeVoid({ disk, dir }: OpenWalOptions, survey: Survey): Promise<void> {
  await removeAll(
    disk,
    dir,
    survey.voidSegSeqs.map((segSeq) => basename(segmentPath(dir, segSeq))),
  );
}

async function removeAll(disk: Disk, dir: string, names: readonly string[]): Promise<void> {
  for (const name of names) await disk.unlink(join(dir, name));
}

async function exists(disk: Disk, dir: string): Promise<boolean> {
  return (await disk.list(dirname(dir))).includes(basename(dir));
}

const firstSegSeq = 1;

function newSalt(runtime: Runtime): number {
  return Math.floor(runtime.random() * 0x1_0000_0000);
}
