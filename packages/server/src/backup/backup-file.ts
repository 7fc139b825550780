import { createHash } from 'node:crypto';
import { type FileHandle, open, stat } from 'node:fs/promises';
import { isError } from '@conclave/wire';
import type { Slicer } from '../mvcc/slicer.ts';
import { BackupError, damaged } from './backup-error.ts';
import { BoltReader } from './bolt-reader.ts';
import { EtcdDatabase } from './etcd-database.ts';

const checksumBytes = 32;
/** Bytes of a message of the call Snapshot, as in etcd. */
const blobBytes = 32 * 1024;
/** A database has a multiple of this size, so the size of a file tells whether a checksum follows. */
const sectorBytes = 512;

export interface BackupFile {
  readonly database: EtcdDatabase;
  /** Size of the database, without its checksum. */
  readonly totalBytes: number;
}

/** The path of a backup, or an open file with its plain text. The path then only names it in messages, and the file stays open. */
export type BackupSource = string | { readonly path: string; readonly plain: FileHandle };

/** Yields the bytes of a backup file: the pages of the database in blobs of up to {@link blobBytes}, and then their SHA-256 by itself. */
export async function* backupBlobs(pages: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const checksum = createHash('sha256');
  let rest: Uint8Array = new Uint8Array(0);
  for await (const page of pages) {
    checksum.update(page);
    for (rest = Buffer.concat([rest, page]); rest.length >= blobBytes; rest = rest.subarray(blobBytes)) yield rest.subarray(0, blobBytes);
  }
  if (rest.length > 0) yield rest;
  yield checksum.digest();
}

/**
 * Opens a backup, compares its checksum, and keeps the file open during `use`.
 *
 * @throws BackupError
 */
export async function withBackupFile<T>(
  source: BackupSource,
  { skipHashCheck, slicer }: { readonly skipHashCheck: boolean; readonly slicer: Slicer },
  use: (file: BackupFile) => Promise<T>,
): Promise<T> {
  const { path, plain: handle } = typeof source === 'string' ? { path: source, plain: await openFile(source) } : source;
  try {
    const { size } = await handle.stat();
    const reader = new BoltReader({ path, fd: handle.fd, size }, slicer);
    if (!skipHashCheck) await compareChecksum(path, handle, size);
    return await use({ database: new EtcdDatabase(path, await reader.buckets()), totalBytes: reader.totalBytes });
  } finally {
    if (typeof source === 'string') await handle.close();
  }
}

async function openFile(path: string): Promise<FileHandle> {
  try {
    // Opening a pipe would wait for its writer.
    const found = await stat(path);
    if (found.isDirectory()) throw new Error('it is a folder. For a data dir of etcd, name its member/snap/db, with --skip-hash-check');
    if (!found.isFile()) throw new Error('it is a pipe or a device. Save the backup to a file first');
    return await open(path, 'r');
  } catch (cause) {
    throw new BackupError('backup-unreadable', `cannot read ${path}: ${isError(cause) ? cause.message : String(cause)}`, { cause });
  }
}

async function compareChecksum(path: string, handle: FileHandle, size: number): Promise<void> {
  if (size % sectorBytes === 0) {
    throw new BackupError('backup-unchecked', `${path} has no checksum. If it is a copy of etcd's member/snap/db, add --skip-hash-check`);
  }
  if (size % sectorBytes !== checksumBytes) throw damaged(path, 'bytes are missing or were added');
  const end = size - checksumBytes;
  const hash = createHash('sha256');
  const buffer = Buffer.alloc(1 << 20);
  for (let at = 0; at < end; at += buffer.length) {
    const { bytesRead } = await handle.read(buffer, 0, Math.min(buffer.length, end - at), at);
    hash.update(buffer.subarray(0, bytesRead));
  }
  await handle.read(buffer, 0, checksumBytes, end);
  if (!hash.digest().equals(buffer.subarray(0, checksumBytes))) throw damaged(path, 'its content does not match its SHA-256 checksum');
}
