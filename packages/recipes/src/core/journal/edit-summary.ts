/** Longer values are cut in a summary. */
const valueCharactersMax = 40;
/** Number of equal characters that a summary keeps before the first difference. */
const contextCharacters = 10;
/** Number of differences, and of entries of a list, that a summary names. */
const namedMax = 10;
const depthMax = 20;

/** Describes the change of a value, such as `10 → 20`. Shows only the parts that differ if a value is long. */
export function valueChange(old: string | null, value: string | null): string {
  if (Math.max(old?.length ?? 0, value?.length ?? 0) <= valueCharactersMax) return textChange(old, value);
  const before = objectIn(old);
  const after = objectIn(value);
  return (before && after && firstOf(differences(before, after, []))) || textChange(old, value);
}

function textChange(old: string | null, value: string | null): string {
  let same = 0;
  while (old !== null && same < old.length && old[same] === value?.[same]) same++;
  const isCut = same > 2 * contextCharacters && Math.max(old?.length ?? 0, value?.length ?? 0) > valueCharactersMax;
  const rest = (text: string): string => (isCut ? `…${text.slice(same - contextCharacters).replace(/^[\udc00-\udfff]/, '')}` : text);
  return `${shortened(rest(old ?? '(none)'))} → ${shortened(rest(value ?? '(none)'))}`;
}

function differences(old: unknown, value: unknown, path: readonly string[]): string[] {
  const before = JSON.stringify(old) ?? null;
  const after = JSON.stringify(value) ?? null;
  if (before === after) return [];
  const at = (text: string): string[] => [`${path.map(shortened).join('.')} ${text}`.trimStart()];
  if (!hasParts(old) || !hasParts(value) || Array.isArray(old) !== Array.isArray(value) || path.length === depthMax)
    return at(textChange(before, after));
  if (Array.isArray(old) && Array.isArray(value) && (old.length !== value.length || !old.some(hasParts)))
    return at(listChange(old, value) || textChange(before, after));
  const oldParts = new Map(Object.entries(old));
  const newParts = new Map(Object.entries(value));
  return Object.keys({ ...old, ...value }).flatMap((name) => differences(oldParts.get(name), newParts.get(name), [...path, name]));
}

/** Names the entries that only one of two lists has. */
function listChange(old: readonly unknown[], value: readonly unknown[]): string {
  const only = (verb: string, list: readonly unknown[], other: readonly unknown[]): string[] => {
    const known = new Set(other.map((entry) => JSON.stringify(entry)));
    const texts = list.map((entry) => JSON.stringify(entry)).filter((text) => !known.has(text));
    return texts.length === 0 ? [] : [`${verb} ${firstOf(texts.map(shortened))}`];
  };
  return [...only('adds', value, old), ...only('removes', old, value)].join(' and ');
}

function hasParts(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}

function firstOf(texts: readonly string[]): string {
  return texts.slice(0, namedMax).join(', ') + (texts.length > namedMax ? `, and ${texts.length - namedMax} more` : '');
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
