import { readFile } from 'node:fs/promises';
import type { ConclaveError } from '@conclave/sdk';
import { invalidArgument } from '../errors.ts';

/** Decodes a file in any encoding that editors save, and unifies its line ends. @param path - name of the file for messages */
export function decodeText(bytes: Uint8Array, path: string): string {
  const encoding = encodingOf(bytes);
  const lines = (text: string): string => text.replaceAll(/\r\n?/g, '\n');
  try {
    return lines(new TextDecoder(encoding, { fatal: true }).decode(bytes));
  } catch {
    const before = lines(new TextDecoder(encoding).decode(bytes)).split('\uFFFD')[0] ?? '';
    throw faultAt(path, before, before.length, `the text is not valid ${encoding.toUpperCase()}: save the file as UTF-8`);
  }
}

/** Detects the encoding by the byte-order mark, or by the first character, which is ASCII in all formats. */
function encodingOf([first, second]: Uint8Array): string {
  if ((first === 0xff && second === 0xfe) || (first !== 0 && second === 0)) return 'utf-16le';
  return (first === 0xfe && second === 0xff) || (first === 0 && second !== 0) ? 'utf-16be' : 'utf-8';
}

export function faultAt(path: string, text: string, offset: number, cause: string): ConclaveError {
  return invalidArgument(`${path}, line ${text.slice(0, offset).split('\n').length}: ${cause}`);
}

/** Reads a text file in any encoding that editors save. @param ifMissing - Default: a missing file is an error */
export async function readText(path: string, ifMissing?: string): Promise<string> {
  let bytes: Uint8Array;
  try {
    bytes = await readFile(path);
  } catch (error) {
    if (ifMissing !== undefined && (error as NodeJS.ErrnoException).code === 'ENOENT') return ifMissing;
    throw invalidArgument(`the file ${path} cannot be read: ${(error as Error).message}`);
  }
  return decodeText(bytes, path);
}
