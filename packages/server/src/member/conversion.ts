import type { Runtime } from '@conclave/wire';
import { hasFormat1 } from '../mvcc/deferred-rows.ts';
import { convertToFormat2 } from '../mvcc/format-converter.ts';
import type { Backend } from '../storage/backend/backend.ts';
import { StorageError } from '../storage/storage-error.ts';

/**
 * Space that a conversion needs besides a copy of the database: as a multiple of the database, and at most. The backend reserves
 * several times the pages that a commit changes.
 */
const reserveFactor = 4;
const reserveBytesMax = 128 * 2 ** 20;
/** Converted keys from which the file is defragmented. Pointers leave the pages of `head` almost empty. */
const defragmentedKeysMin = 10_000;

/** @throws StorageError `data-dir-unusable` if the state has format 1, and converting it could fill the disk */
export function checkRoomToConvert(backend: Backend, path: string, freeBytes: () => number): void {
  if (!hasFormat1(backend)) return;
  const used = backend.size().inUse;
  const needed = used + Math.min(reserveFactor * used, reserveBytesMax);
  const free = freeBytes();
  if (free >= needed) return;
  throw new StorageError(
    'data-dir-unusable',
    `data dir ${path} has format 1, and its conversion needs ${needed} free bytes, but the disk has ${free}. ` +
      'Nothing was changed: free that space, and try again',
    { cause: Object.assign(new Error('too little space on the disk'), { code: 'ENOSPC' }) },
  );
}

/** Converts the state of a starting member to format 2, if it has older rows, and shrinks its file. */
export async function convertAtStart({ log }: Runtime, backend: Backend, stepRows: number): Promise<void> {
  if (hasFormat1(backend)) log.info({ keys: backend.count('head') }, 'converting the index of keys, at this start only');
  const keys = await convertToFormat2(backend, (changes) => backend.commit(changes), stepRows);
  if (keys > 0) log.info({ keys }, 'converted the index of keys');
  if (keys < defragmentedKeysMin || backend.canDefragment === false) return;
  await backend.defragment?.().catch((err: unknown) => {
    const message = 'could not shrink the database after converting it; it works, but run "conclave defrag" when there is room';
    log.warn({ code: 'CONCLAVE_UPKEEP_FAILING', err }, message);
  });
}
