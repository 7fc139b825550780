import { checkJson } from '@conclave/sdk/internal';
import { invalidArgument } from './errors.ts';

/** Removes a byte order mark. Editors on Windows can add one to files from which values are written. */
export function withoutMark(text: string): string {
  return text.replace(/^\uFEFF/, '');
}

/** Refuses a value of which JSON would lose a part. @throws ConclaveError `invalid-argument` */
export function assertKeptAsJson(value: unknown, subject: string): void {
  try {
    checkJson(value);
  } catch (error) {
    throw invalidArgument(`${subject} cannot be stored: ${(error as Error).message}`);
  }
}

/** Parses a value that may have been written from a file. */
export function parseJson(text: string): unknown {
  return JSON.parse(withoutMark(text));
}

/** Adds a `toJSON` that writes revisions as text, because JSON has no bigint. */
export function withDigits<Given extends object>(given: Given): Given {
  const toJSON = (): object =>
    Object.fromEntries(Object.entries(given).map(([name, value]) => [name, typeof value === 'bigint' ? `${value}` : value]));
  return Object.defineProperty(given, 'toJSON', { value: toJSON });
}

/** Number of levels above which a stored value is refused, because recursion over it could overflow the stack. */
export const depthMax = 200;

/** @param wrapping - levels around the value that do not count */
export function isTooDeep(json: string, wrapping = 0): boolean {
  if (json.length <= depthMax) return false;
  let depth = 0;
  for (const [token] of Buffer.from(json)
    .toString('latin1')
    .matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"?|[[\]{}]/gs)) {
    if (token === '[' || token === '{') depth++;
    else if (token === ']' || token === '}') depth--;
    if (depth > depthMax + wrapping) return true;
  }
  return false;
}

/** Returns whether a value is an object in the sense of JSON: neither null nor a list. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
