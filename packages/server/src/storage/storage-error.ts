import { recogniseCopies } from '@conclave/wire';

/**
 * - `data-dir-locked`: another process, or another server of this process, uses the data dir.
 * - `data-dir-unusable`: not a folder, closed to this process after a fatal error, or without room to convert an old format.
 * - `format-newer`: written by a newer version of this software.
 * - `format-unknown`: the folder has a FORMAT file with unknown content, or other files and no FORMAT.
 * - `wal-missing`: there is no log, and none may be created.
 * - `wal-identity-mismatch`: the log belongs to another member or another cluster.
 *
 * Later releases may add codes.
 */
export type StorageErrorCode =
  'data-dir-locked' | 'data-dir-unusable' | 'format-newer' | 'format-unknown' | 'wal-missing' | 'wal-identity-mismatch';

/** Thrown when a member cannot start on its data. Nothing was changed on disk. */
export class StorageError extends Error {
  readonly code: StorageErrorCode;

  constructor(code: StorageErrorCode, message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = 'StorageError';
    this.code = code;
  }
}
recogniseCopies(StorageError, 'storage-error');

/**
 * Thrown when stored data is damaged that was durable before: acknowledged entries or a vote may be lost. The member must not
 * start, because continuing without them would silently lose committed data. Restore it from a backup, or let it join the
 * cluster again with an empty data dir.
 *
 * - `wal-corrupt`: the write-ahead log.
 * - `snapshot-corrupt`: a snapshot from the leader. If it is still being received, it is refused and sent again; if the log
 *   already depends on it, it is lost.
 */
export class CorruptionError extends Error {
  readonly code: 'wal-corrupt' | 'snapshot-corrupt' = 'wal-corrupt';
  readonly file: string;
  readonly offset: number;
  /** The log index that was expected at the damaged place. */
  readonly index: number;

  constructor(file: string, offset: number, index: number, reason: string, what = 'the write-ahead log') {
    super(`${what} is corrupt: ${reason} (file ${file}, offset ${offset}, log index ${index})`);
    this.name = 'CorruptionError';
    this.file = file;
    this.offset = offset;
    this.index = index;
  }
}
recogniseCopies(CorruptionError, 'corruption-error');

export class SnapshotCorruptionError extends CorruptionError {
  override readonly code = 'snapshot-corrupt';

  /** @param index - the last log index that the snapshot covers */
  constructor(file: string, offset: number, index: number, reason: string) {
    super(file, offset, index, reason, 'the snapshot');
  }
}
