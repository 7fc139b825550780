/** Encrypts and decrypts backups with age. The library is loaded on first use. No message quotes a key, which may be private. */
import { randomUUID } from 'node:crypto';
import { createReadStream } from 'node:fs';
import { type FileHandle, open, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { decodeText } from '@conclave/wire/internal/text';
import type { Decrypter, Encrypter } from 'age-encryption';
import { BackupError, damaged } from '../../backup/backup-error.ts';
import { ageSignature } from '../../backup/bolt-reader.ts';
import type { BackupState, Report, Warning } from '../status/report.ts';

/** First line of a file from `age --armor`, as `printableIn` returns it. */
const armorHeader = '-----BEGINAGEENCRYPTEDFILE-----';

/**
 * Returns the public keys in the values of `--backup-recipient`.
 *
 * @throws TypeError
 */
export async function parseRecipients(values: readonly string[]): Promise<readonly string[]> {
  const keys = values.flatMap((value) => value.toLowerCase().match(/[^\s,]+/g) ?? ['']);
  for (const [at, key] of keys.entries()) {
    try {
      // Some invalid keys fail only in use.
      await (await encrypterFor([key])).encrypt('');
    } catch {
      const subject = keys.length === 1 ? '--backup-recipient' : `key ${at + 1} of --backup-recipient`;
      throw new TypeError(`${subject} ${mistakeIn(key)}. Pass the public key age1… that "age-keygen -y IDENTITY_FILE" prints`);
    }
  }
  if (new Set(keys.map((key) => /^age1(tag)?pq1/.test(key))).size > 1)
    throw new TypeError('--backup-recipient mixes post-quantum and classic keys, which age refuses. Pass keys of one kind');
  return [...new Set(keys)];
}

function mistakeIn(key: string): string {
  if (key === '') return 'is empty';
  if (key.startsWith('age-secret-key-')) return 'is a private key, which members must not have';
  if (key.startsWith('ssh-')) return 'is an SSH key, which is not supported';
  return key.startsWith('age1') ? 'is mistyped or incomplete, or needs a plugin of age' : 'is not a key of age';
}

async function encrypterFor(recipients: readonly string[]): Promise<Encrypter> {
  const encrypter = new (await import('age-encryption')).Encrypter();
  for (const recipient of recipients) encrypter.addRecipient(recipient);
  return encrypter;
}

/** Warns if this machine encrypts its backups, and another one uses other keys or none. */
export function recipientWarnings(own: BackupState | undefined, others: readonly Report[]): readonly Warning[] {
  if (own?.recipients === undefined) return [];
  return others.flatMap(({ address, backup }) => {
    if (backup === undefined || backup.recipients === own.recipients) return [];
    const cause =
      backup.recipients === undefined ? `${address} writes its backups in plain text` : 'the machines encrypt to different keys';
    return [{ code: 'backup-recipients-differ', message: `${cause}. Start all machines with the same --backup-recipient` }];
  });
}

/** Opens a file without a name on the disk of a folder, so that not even a crash leaves plain text behind. */
export async function openUnnamedFile(folder: string): Promise<FileHandle> {
  const path = join(folder, `.conclave-${randomUUID()}`);
  const file = await open(path, 'wx+', 0o600);
  await rm(path).catch(async (error: unknown) => {
    await file.close();
    throw error;
  });
  return file;
}

/** Yields the encrypted content of a file. */
export async function* encrypted(file: FileHandle, recipients: readonly string[]): AsyncGenerator<Uint8Array> {
  yield* await (await encrypterFor(recipients)).encrypt(streamOf(file));
}

/** Returns true if a path names a file of age, whatever its extension is. */
export async function isEncryptedFile(path: string): Promise<boolean> {
  return (await stat(path)).isFile() && (await formatOf(path)) !== undefined;
}

async function formatOf(path: string): Promise<'binary' | 'armor' | undefined> {
  const start = Buffer.concat(await createReadStream(path, { end: 1_023 }).toArray());
  if (start.indexOf(ageSignature) === 0) return 'binary';
  return printableIn(start).startsWith(armorHeader) ? 'armor' : undefined;
}

/** Drops white space, and also the byte order mark and the zeros of UTF-16, which PowerShell writes. */
function printableIn(bytes: Uint8Array): string {
  return Buffer.from(bytes)
    .toString('latin1')
    .replace(/[^!-~]+/g, '');
}

/** Decodes armor as a stream, because the library needs the whole file in one string. It checks nothing: age authenticates the result. */
function armorDecoder(): TransformStream<Uint8Array, Uint8Array> {
  let rest = '';
  return new TransformStream({
    transform(chunk, controller) {
      const text = (rest + printableIn(chunk)).replace(armorHeader, '');
      const footerAt = text.indexOf('-');
      const end = footerAt < 0 ? text.length - (text.length % 4) : footerAt;
      rest = text.slice(end);
      if (end > 0) controller.enqueue(Buffer.from(text.slice(0, end), 'base64'));
    },
  });
}

/**
 * Yields the decrypted content of a file. It is known to be complete only at the end.
 *
 * @param identities - contents of identity files
 * @throws TypeError for invalid identities; BackupError
 */
export async function* decrypted(path: string, identities: readonly Buffer[]): AsyncGenerator<Uint8Array> {
  const decrypter = new (await import('age-encryption')).Decrypter();
  const hasPlugin = identities.map((content) => addIdentities(decrypter, content)).some(({ isPluginSkipped }) => isPluginSkipped);
  const cure = 'Pass the identity of a --backup-recipient from the time of the backup. If you did, the file is damaged';
  const noMatch = hasPlugin
    ? new TypeError(`a key in --identity-file needs a plugin, and no other opens ${path}. Decrypt the backup with "age --decrypt" first`)
    : new BackupError('backup-unreadable', `no key in --identity-file opens ${path}. ${cure}`);
  // The library asks this identity last, so only if no other has matched.
  decrypter.addIdentity({
    unwrapFileKey() {
      throw noMatch;
    },
  });
  const file = await open(path);
  try {
    const isArmored = (await formatOf(path)) === 'armor';
    yield* await decrypter.decrypt(isArmored ? streamOf(file).pipeThrough(armorDecoder()) : streamOf(file));
  } catch (cause) {
    if (cause === noMatch) throw cause;
    const { syscall, message } = cause as NodeJS.ErrnoException;
    if (syscall !== undefined) throw new BackupError('backup-unreadable', `cannot read ${path}: ${message}`, { cause });
    throw damaged(path, 'it was cut short or changed after it was encrypted');
  } finally {
    await file.close();
  }
}

function addIdentities(decrypter: Decrypter, identities: Buffer): { readonly isPluginSkipped: boolean } {
  const cure = 'Name the file that age-keygen wrote, with a line AGE-SECRET-KEY-…';
  if (identities.indexOf(ageSignature) === 0 || identities.includes('-----BEGIN AGE'))
    throw new TypeError('--identity-file is itself encrypted. Unlock it with "age --decrypt" first');
  let text: string;
  try {
    text = decodeText(identities);
  } catch {
    throw new TypeError(`--identity-file is not text in UTF-8 or UTF-16. ${cure}`);
  }
  const lines = text.split('\n').map((line) => line.replace(/#.*/, '').trim().toUpperCase());
  if (lines.every((line) => line === '')) throw new TypeError(`--identity-file has no key. ${cure}`);
  const isOfPlugin = (line: string): boolean => line.startsWith('AGE-PLUGIN-');
  for (const [at, line] of lines.entries()) {
    try {
      if (line !== '' && !isOfPlugin(line)) decrypter.addIdentity(line);
    } catch {
      const subject = `line ${at + 1} of --identity-file`;
      throw new TypeError(`${subject} is ${line.startsWith('AGE1') ? 'a public key' : 'not a valid private key of age'}. ${cure}`);
    }
  }
  return { isPluginSkipped: lines.some(isOfPlugin) };
}

/** Reads a file from its start, on demand. `Readable.toWeb` would read far ahead, because it counts chunks as bytes. */
function streamOf(file: FileHandle): ReadableStream<Uint8Array> {
  let position = 0;
  return new ReadableStream({
    async pull(controller) {
      const { buffer, bytesRead } = await file.read({ buffer: Buffer.allocUnsafe(256 * 1024), position });
      position += bytesRead;
      if (bytesRead === 0) controller.close();
      else controller.enqueue(buffer.subarray(0, bytesRead));
    },
  });
}
