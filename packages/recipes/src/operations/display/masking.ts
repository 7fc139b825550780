import { isDeepStrictEqual } from 'node:util';
import { withoutPasswords } from '@conclave/sdk/internal';
import { contentLooksSecret, looksSecret } from '../../config/storage/secrets.ts';
import { isPlain } from '../../config/values/setting.ts';
import { summarizeFlagEdit } from '../../flags/editing/change-summary.ts';
import { flagsRoot } from '../../flags/layout.ts';

const mask = '(secret)';
/** Fields with data of the application, within which names such as `password` count. */
const dataFields = new Set(['value', 'metadata', 'variants']);
/** Fields that identify something, such as the lock `token:42`. They lose only the password of a URL. */
const nameField = /^(names?|ids?|keys?|subject|path|project|service|command|lock|participant|prefix|blockedBy)$/;

/**
 * Returns a result of the operations for display: each text that the list of keys would hide as a secret is replaced.
 *
 * @example
 * ```ts
 * import { operations, withoutSecrets } from '@conclave/recipes/operations';
 *
 * console.log(withoutSecrets(await operations(client).leaders.list()).elections);
 * ```
 */
export function withoutSecrets<Result>(result: Result): Result {
  return inResult(result, '', []) as Result;
}

/** @param owner - name of the enclosing flag, which counts for its values */
function inResult(part: unknown, field: string, owner: readonly string[]): unknown {
  if (typeof part === 'string') return nameField.test(field) ? withoutPassword(part) : inText(part);
  if (Array.isArray(part)) return part.map((one) => inResult(one, field, owner));
  if (typeof part !== 'object' || part === null || Object.getPrototypeOf(part) !== Object.prototype) return part;
  const { name, key, definition, hidden, action, old, value } = part as Record<string, unknown>;
  if (isFailure(part)) return { ...(inResult({ ...part, message: null }, field, owner) as object), message: inSentence(part.message) };
  const isEdit = hidden === null && typeof key === 'string' && old !== undefined;
  if (isEdit && [old, value].some((text) => typeof text === 'string' && contentLooksSecret(key, `${name}`, parsed(text)))) {
    const rest = inResult({ ...part, old: null, value: null, hidden: 'secret', ...summariesOf(part, true) }, field, owner) as object;
    return { ...rest, ...(key.startsWith(flagsRoot) && ruleEditOf(part)) };
  }
  const own = definition !== undefined && action === undefined ? [`${name}`] : owner;
  const entries = Object.entries(part).map(([inner, one]) => {
    // These were judged above. As plain text, a variant named `password` would look like the assignment of one.
    if (isEdit && key.startsWith(flagsRoot) && (inner === 'old' || inner === 'value') && typeof parsed(`${one}`) === 'object')
      return [inner, one];
    const isData = dataFields.has(inner) && !isEdit;
    return [
      inner,
      isData ? inData(one, inner === 'metadata' ? [] : own) : inResult(one, inner, inner === 'rules' || inner === 'targeting' ? [] : own),
    ];
  });
  const shown = Object.fromEntries(entries);
  // The sentence of a plain flag quotes the beginning of its value.
  if (typeof shown.audience === 'string' && !isDeepStrictEqual(plainValueIn(shown.definition), plainValueIn(definition)))
    shown.audience = `${Object(part).audience}`.replace(
      /^((?:Everyone gets|Off for) .*?; after that, )?.*(?= for everyone\.$)/s,
      `$1"${mask}"`,
    );
  if (old === undefined) return shown;
  return { ...shown, ...summariesOf(part, !isDeepStrictEqual([shown.old, shown.value], [old, value])) };
}

/** Returns the fields of an edit that leaves the secret variants of a flag as they are, with only these masked. Otherwise undefined. */
function ruleEditOf({ name, old, value, summary, undoSummary }: Partial<Record<string, unknown>>): object | undefined {
  const before = parsed(`${old}`);
  const after = parsed(`${value}`);
  if (!isPlain(before) || !isPlain(after) || !isDeepStrictEqual(before['variants'], after['variants'])) return undefined;
  if ([before, after].some((flag) => looksSecret([], { ...flag, variants: null }))) return undefined;
  const variants = inData(after['variants'], [`${name}`]);
  const edit = { old: JSON.stringify({ ...before, variants }), value: JSON.stringify({ ...after, variants }) };
  return {
    ...edit,
    hidden: null,
    ...(summary !== undefined && { summary: summarizeFlagEdit(edit) }),
    ...(undoSummary !== undefined && { undoSummary: summarizeFlagEdit({ old: edit.value, value: edit.old }) }),
  };
}

function plainValueIn(definition: unknown): unknown {
  const { variants } = Object(definition);
  return typeof variants === 'object' ? variants?.fixed : variants;
}

/** Returns the summaries of an edit. They quote the beginning of its values, which may be too short to be recognised as a secret. */
function summariesOf(edit: object, isSecret: boolean): object {
  const summaries = Object.entries(edit).filter(([field]) => /^(summary|undoSummary|audience|oldAudience)$/.test(field));
  return Object.fromEntries(summaries.map(([field, text]) => [field, isSecret ? mask : /udience$/.test(field) ? inText(`${text}`) : text]));
}

function inData(value: unknown, path: readonly string[]): unknown {
  const content = typeof value === 'string' ? parsed(value) : value;
  if (!looksSecret(path, content)) return value;
  if (typeof value === 'string') return content === value && !looksSecret(path, '') ? inText(value) : mask;
  // A value that is too deep to walk counts as secret, and ends here.
  if (typeof value !== 'object' || value === null || Array.isArray(value) || path.length > 8) return mask;
  return Object.fromEntries(Object.entries(value).map(([name, one]) => [name, inData(one, [...path, name])]));
}

function inText(text: string): string {
  if (!looksSecret([], text)) return text;
  // The rest of a URL says where a leader or an instance is.
  const shown = withoutPassword(text);
  return looksSecret([], shown.replaceAll(':***@', '@')) ? mask : shown;
}

/** Returns whether an object is an error or a problem of a listing, whose message is a sentence of ours. */
function isFailure(part: object): part is { readonly message: string } {
  const { code, message, key: _, readable: __, ...rest } = part as Record<string, unknown>;
  return typeof code === 'string' && typeof message === 'string' && Object.keys(rest).length === 0;
}

/** Masks only the values that a sentence quotes, so that it still says what happened. "needs a password: set it" has none. */
function inSentence(text: string): string {
  return withoutPassword(text)
    .replace(/-----BEGIN [A-Z ]{0,32}PRIVATE KEY-----.*/s, mask)
    .replace(/([\w.-]{1,64})(=|\\?": ?(?=\\?"|\d))(\\".*?\\"|"(?:\\.|[^"\\])*"?|'[^']*'|[^\s&;,"]+)/g, (all, name, sign, value) =>
      looksSecret([name], value) ? `${name}${sign}***` : all,
    );
}

function withoutPassword(text: string): string {
  return withoutPasswords(text, { sparesPorts: true });
}

function parsed(text: string): unknown {
  try {
    return /^\s*[[{]/.test(text) ? JSON.parse(text) : text;
  } catch {
    // The value is plain text.
    return text;
  }
}
