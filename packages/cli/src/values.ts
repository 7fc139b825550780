/** Parsers for the `parse` of arguments and options. */

const unitsMs: Readonly<Record<string, number>> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Returns the milliseconds of `500ms`, `10s`, `1h30m` or `7d`. */
export function parseDuration(text: string): number {
  if (!/^(\d+(\.\d+)?(ms|[smhd]))+$/.test(text)) throw new Error(`"${text}" is not a duration such as 500ms, 30s, 10m, 2h or 7d`);
  return Math.round(
    [...text.matchAll(/([\d.]+)([a-z]+)/g)].reduce((sum, [, count, unit = '']) => sum + Number(count) * (unitsMs[unit] ?? 0), 0),
  );
}

/** Returns a whole number of 1 or more. */
export function parseCount(text: string): number {
  if (!/^0*[1-9]\d{0,14}$/.test(text)) throw new Error(`"${text}" is not a whole number of 1 or more`);
  return Number(text);
}

/** Returns a revision or a fencing token, as the text that the operations take. */
export function parseRevision(text: string): string {
  if (!/^[1-9]\d{0,17}$/.test(text)) throw new Error(`"${text}" is not a whole number of 1 or more`);
  return text;
}
