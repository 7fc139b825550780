/** Removes a byte order mark. Editors on Windows can add one to files from which values are written. */
export function withoutMark(text: string): string {
  return text.replace(/^\uFEFF/, '');
}

/** Parses a value that may have been written from a file. */
export function parseJson(text: string): unknown {
  return JSON.parse(withoutMark(text));
}
