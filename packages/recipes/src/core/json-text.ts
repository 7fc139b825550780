/** Removes a byte order mark. Editors on Windows can add one to files from which values are written. */
export function withoutMark(text: string): string {
  return text.replace(/^\uFEFF/, '');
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
