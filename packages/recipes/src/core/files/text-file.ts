import { readFile } from 'node:fs/promises';
import type { ConclaveError } from '@conclave/sdk';
import { decodeText, textEncodingOf } from '@conclave/sdk/internal';
import { invalidArgument } from '../errors.ts';

/** Decodes a file in any encoding that editors save, and unifies its line ends. @param path - name of the file for messages */
export function textOfFile(bytes: Uint8Array, path: string): string {
  try {
    return decodeText(bytes);
  } catch {
    const encoding = textEncodingOf(bytes);
    const [before = ''] = new TextDecoder(encoding)
      .decode(bytes)
      .replaceAll(/\r\n?/g, '\n')
      .split(/[\0\uFFFD]/);
    throw faultAt(path, before, before.length, `the text is not valid ${encoding.toUpperCase()}: save the file as UTF-8`);
  }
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
  return textOfFile(bytes, path);
}
