import { recogniseCopies } from '@conclave/wire';

/**
 * - `backup-unreadable`: the file is missing, or cannot be opened.
 * - `backup-foreign`: the file is not a database of etcd.
 * - `backup-corrupt`: the file is damaged or incomplete.
 * - `backup-unchecked`: the file has no checksum, and `skipHashCheck` is not set.
 * - `data-dir-not-empty`: the folder to restore into has files.
 *
 * Later releases may add codes.
 */
export type BackupErrorCode = 'backup-unreadable' | 'backup-foreign' | 'backup-corrupt' | 'backup-unchecked' | 'data-dir-not-empty';

/** Thrown when a backup cannot be read or restored. No existing data was changed. */
export class BackupError extends Error {
  readonly code: BackupErrorCode;

  constructor(code: BackupErrorCode, message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = 'BackupError';
    this.code = code;
  }
}
recogniseCopies(BackupError, 'backup-error');

export function damaged(path: string, reason: string): BackupError {
  return new BackupError('backup-corrupt', `${path} is damaged: ${reason}. Copy it again, or use another backup`);
}
