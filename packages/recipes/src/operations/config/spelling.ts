/** Serialises settings for a key or a file. Where possible, an ambiguous value such as `1.10` stays readable as each of its types. */

import { isPlain } from '../../config/values/setting.ts';
import { type Choose, spelledBoolean, TypedText } from '../../config/values/typed-text.ts';

type Path = readonly string[];

/** Value that is neither a list nor an object. */
export class Scalar {
  /** Numbers keep their digits, such as `1.10`. Undefined if JSON cannot hold the value. */
  readonly json: string | undefined;
  /** Word such as `no`, which a key and a YAML file both offer as a text and as a boolean. */
  readonly word: string | undefined;
  /** Set if `json` has only one of several readings. */
  readonly isNarrowed: boolean;

  constructor(json: string | undefined, word?: string, isNarrowed = false) {
    this.json = json;
    this.word = word;
    this.isNarrowed = isNarrowed;
  }
}

/** Part of the settings that gets a key of its own. */
export interface Leaf {
  readonly path: Path;
  /** Scalar, or a list or an object of scalars. */
  readonly value: unknown;
}

const jsonScalar = /^(?:-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false)$/;

/** Replaces all values within a typed value by instances of `Scalar`. @param choose - decides where JSON cannot keep all readings */
export function spelled(typed: unknown, choose: Choose, path: Path): unknown {
  if (Array.isArray(typed)) return typed.map((item, at) => spelled(item, choose, [...path, `${at}`]));
  if (isPlain(typed))
    return Object.fromEntries(Object.entries(typed).map(([name, part]) => [name, spelled(part, choose, [...path, name])]));
  if (!(typed instanceof TypedText)) return new Scalar(jsonIn(typed));
  const { text, readings } = typed;
  if (jsonScalar.test(text)) return new Scalar(text);
  const chosen = choose(typed, path);
  if (typeof readings[0] === 'object') return spelled(typeof chosen === 'string' ? chosen : readings[0], choose, path);
  const isWord = readings[0] === text && /^(?:[tfyn]|yes|no|on|off)$/i.test(text);
  return new Scalar(jsonIn(chosen), isWord ? text : undefined, readings.length > 1);
}

function jsonIn(value: unknown): string | undefined {
  const isJson = value === null || typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value);
  return isJson ? JSON.stringify(value) : undefined;
}

/** Returns whether a name can be a part of a path. */
export function isPathName(name: string): boolean {
  return name !== '' && name.isWellFormed();
}

/** Splits settings into their leaves, sorted by name. An object stays whole if it is empty, or has a name that no path can have. */
export function leavesIn(value: unknown, path: Path = []): readonly Leaf[] {
  if (!isPlain(value)) return [{ path, value }];
  const names = Object.keys(value).sort();
  if (path.length > 0 && (names.length === 0 || !names.every(isPathName))) return [{ path, value }];
  return names.flatMap((name) => leavesIn(value[name], [...path, name]));
}

export function scalarsIn(value: unknown): readonly Scalar[] {
  return value instanceof Scalar ? [value] : Object.values(value as object).flatMap(scalarsIn);
}

/** Returns the text for the key of a leaf. */
export function storedText(value: unknown): string {
  return (value instanceof Scalar && value.word) || jsonText(value);
}

/** Returns JSON with sorted names. @param indent - that of the first line. Default: everything is on one line */
export function jsonText(value: unknown, indent?: string): string {
  if (value instanceof Scalar) return `${value.json}`;
  const inner = indent === undefined ? undefined : `${indent}  `;
  const colon = indent === undefined ? ':' : ': ';
  const parts = Array.isArray(value)
    ? value.map((item) => jsonText(item, inner))
    : entriesOf(value).map(([name, part]) => JSON.stringify(name) + colon + jsonText(part, inner));
  const content = inner === undefined || parts.length === 0 ? parts.join() : `\n${inner}${parts.join(`,\n${inner}`)}\n${indent}`;
  return Array.isArray(value) ? `[${content}]` : `{${content}}`;
}

/** Returns the lines of YAML, with sorted names and one value on each line. */
export function yamlLines(value: unknown): readonly string[] {
  if (value instanceof Scalar) return [value.word ?? (value.json?.startsWith('"') ? yamlText(JSON.parse(value.json)) : `${value.json}`)];
  if (!isBlock(value)) return [jsonText(value)];
  if (Array.isArray(value)) return value.flatMap((item) => yamlLines(item).map((text, at) => (at === 0 ? '- ' : '  ') + text));
  return entriesOf(value).flatMap(([name, part]) => {
    const quoted = yamlText(name);
    // YAML needs a question mark before a name of more than 1,024 characters.
    const before = quoted.length > 1_000 ? [`? ${quoted}`] : [];
    const start = before.length > 0 ? ':' : `${quoted}:`;
    const lines = yamlLines(part);
    return isBlock(part) ? [...before, start, ...lines.map((text) => `  ${text}`)] : [...before, `${start} ${lines[0]}`];
  });
}

function isBlock(value: unknown): boolean {
  return !(value instanceof Scalar) && Object.keys(value as object).length > 0;
}

function entriesOf(value: unknown): readonly (readonly [string, unknown])[] {
  return Object.entries(value as object).sort(([one], [other]) => (one < other ? -1 : 1));
}

/** Leaves out the quotes only if the text has no other reading. Escapes the characters that YAML or a terminal would act on. */
function yamlText(text: string): string {
  if (/^[a-z_][\w./-]*$/i.test(text) && spelledBoolean(text) === undefined && text.toLowerCase() !== 'null') return text;
  return JSON.stringify(text).replaceAll(
    /[\u007f-\u00a0\u2028-\u202e\u2066-\u2069\ufeff\ufffe\uffff]/g,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}
