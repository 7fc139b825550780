/** Longer values are cut in a summary. */
const valueCharactersMax = 40;

/** Describes the change of a value, such as `10 → 20`. */
export function valueChange(old: string | null, value: string | null): string {
  return `${shortened(old ?? '(none)')} → ${shortened(value ?? '(none)')}`;
}

/** Describes the fields in which two records differ, such as `weight 1 → 5`. @param special - words for some fields, by their name */
export function fieldChanges(
  before: object | undefined,
  after: object | undefined,
  special: ReadonlyMap<string, string> = new Map(),
): string {
  const textOf = (record: object | undefined, name: string): string | null =>
    record !== undefined && Object.hasOwn(record, name) ? JSON.stringify(Reflect.get(record, name)) : null;
  // The field `notes` holds the author and the time, which the change itself shows.
  const changed = Object.keys({ ...before, ...after }).filter((name) => name !== 'notes' && textOf(before, name) !== textOf(after, name));
  const describe = (name: string): string => special.get(name) ?? `${name} ${valueChange(textOf(before, name), textOf(after, name))}`;
  return changed.map(describe).join(', ') || 'same values';
}

/** Parses a stored record. Returns undefined unless the text is a JSON object. */
export function objectIn(text: string | null): object | undefined {
  try {
    const value: unknown = JSON.parse(text ?? '');
    // Throws for nesting that is too deep to walk.
    JSON.stringify(value);
    return typeof value === 'object' && value !== null ? value : undefined;
  } catch {
    // Other clients may write any text.
    return undefined;
  }
}

export function shortened(text: string): string {
  return text.length <= valueCharactersMax ? text : `${text.slice(0, valueCharactersMax - 1).replace(/[\ud800-\udbff]$/, '')}…`;
}
