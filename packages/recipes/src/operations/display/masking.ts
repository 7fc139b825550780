import { isDeepStrictEqual } from 'node:util';
import { withoutPasswords, withoutTokens } from '@conclave/sdk/internal';
import { contentLooksSecret, looksSecret } from '../../config/storage/secrets.ts';
import { isPlain } from '../../config/values/setting.ts';
import type { ChangeEdit } from '../../core/journal/history.ts';
import { withDeclaredDefaults } from '../../flags/editing/audience.ts';
import { audienceIn, summarizeFlagEdit } from '../../flags/editing/change-summary.ts';
import type { FlagDifference } from '../../flags/editing/flag-editor.ts';
import type { FlagInfo } from '../../flags/editing/flag-info.ts';
import { flagsRoot } from '../../flags/layout.ts';

type Fields = Readonly<Partial<Record<string, unknown>>>;

/** Value before and after a change. */
interface Sides<Value> {
  readonly old: Value;
  readonly value: Value;
}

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
  // The key of an instance ends with its address, whose tokens the operations hide only in its id.
  if (typeof part === 'string' && field === 'key') return withoutTokens(withoutPassword(part));
  if (typeof part === 'string') return nameField.test(field) ? withoutPassword(part) : inText(part);
  if (Array.isArray(part)) return part.map((one) => inResult(one, field, owner));
  if (typeof part !== 'object' || part === null || Object.getPrototypeOf(part) !== Object.prototype) return part;
  const { kind, key, definition, hidden, action, old } = part as Fields;
  if (isFailure(part)) return { ...inFields({ ...part, message: null }, owner), message: inSentence(part.message) };
  if (definition !== undefined && action === undefined) return inFlag(part as FlagInfo);
  if (old === undefined) return inFields(part, owner);
  if (hidden === null && typeof key === 'string') return inEdit(part as ChangeEdit);
  if (kind === 'flag' || kind === 'evaluator') return inFlagDifference(part as FlagDifference);
  return withSides(part, { old: inResult(old, 'old', owner), value: inData(Object(part).value, owner) });
}

function inFields(part: object, owner: readonly string[]): Fields {
  const entries = Object.entries(part).map(([field, one]) => {
    const own = field === 'metadata' || field === 'rules' || field === 'targeting' ? [] : owner;
    return [field, dataFields.has(field) ? inData(one, own) : inResult(one, field, own)];
  });
  return Object.fromEntries(entries);
}

/** Masks the definition of a flag, and words its sentence from what is left. */
function inFlag(flag: FlagInfo): Fields {
  const { name, state, definition, audience, declaredDefaults } = flag;
  const shown = inFields(flag, [`${name}`]);
  if (audience === undefined || isDeepStrictEqual(shown['definition'], definition)) return shown;
  const sentence = audienceIn(shown['definition'], state === 'killed') ?? mask;
  return {
    ...shown,
    audience: state === 'disabled' && declaredDefaults ? withDeclaredDefaults(sentence, declaredDefaults.text) : sentence,
  };
}

/**
 * Returns a change with masked values. If they differ from its own, its summaries are made from them: a summary quotes the beginning of a
 * value, which may be too short to be recognised as a secret.
 */
function withSides<Value>(change: object, sides: Sides<Value>, summarize: (sides: Sides<Value>) => string = () => mask): Fields {
  const { old, value, summary, undoSummary } = change as Fields;
  const isSame = isDeepStrictEqual({ old, value }, sides);
  return {
    ...inFields({ ...change, old: null, value: null }, []),
    ...sides,
    ...(summary !== undefined && { summary: isSame ? summary : summarize(sides) }),
    ...(undoSummary !== undefined && { undoSummary: isSame ? undoSummary : summarize({ old: sides.value, value: sides.old }) }),
  };
}

function inEdit(edit: ChangeEdit): Fields {
  const { name, key, old, value } = edit;
  const isOfFlag = key.startsWith(flagsRoot);
  if ([old, value].some((text) => typeof text === 'string' && contentLooksSecret(key, `${name}`, parsed(text)))) {
    const sides = isOfFlag ? withMaskedVariants(edit) : undefined;
    return sides ? withSides(edit, sides, summarizeFlagEdit) : { ...withSides(edit, { old: null, value: null }), hidden: 'secret' };
  }
  // A flag was judged above. As plain text, a variant named `password` would look like the assignment of one.
  const shown = (text: string | null): unknown => (isOfFlag && typeof parsed(`${text}`) === 'object' ? text : inResult(text, '', []));
  return withSides(edit, { old: shown(old), value: shown(value) });
}

/** Masks only the variants of a flag, if they are its only secret and the edit leaves them as they are. Otherwise returns undefined. */
function withMaskedVariants({ name, old, value }: ChangeEdit): Sides<string> | undefined {
  const before = parsed(`${old}`);
  const after = parsed(`${value}`);
  if (!isPlain(before) || !isPlain(after) || !isDeepStrictEqual(before['variants'], after['variants'])) return undefined;
  if ([before, after].some((flag) => looksSecret([], { ...flag, variants: null }))) return undefined;
  const variants = inData(after['variants'], [`${name}`]);
  return { old: JSON.stringify({ ...before, variants }), value: JSON.stringify({ ...after, variants }) };
}

/** Masks a difference of an import like the edit that it makes. One with a secret loses its sentences. */
function inFlagDifference(difference: FlagDifference): Fields {
  const { kind, name, action, old, value, summary = '' } = difference;
  const textOf = (json: unknown): string | null => (json === null ? null : JSON.stringify(json));
  const edit = inEdit({ name, key: `${flagsRoot}project/${kind}/${name}`, old: textOf(old), value: textOf(value), hidden: null, summary });
  if (edit['hidden'] === null && edit['value'] === textOf(value)) return withSides(difference, { old, value });
  const shown = (side: keyof Sides<unknown>): unknown => (difference[side] === null ? null : parsed((edit[side] as string | null) ?? mask));
  return { kind, name: edit['name'], action, old: shown('old'), value: shown('value'), summary: edit['summary'] };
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
