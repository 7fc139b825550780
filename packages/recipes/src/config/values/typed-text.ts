import { invalidArgument } from '../../core/errors.ts';
import { withoutMark } from '../../core/json-text.ts';
import { isPlain, type Setting } from './setting.ts';

/** Text that a person has typed. It can have several readings: `1` may be a number, a text or true. The schema decides which. */
export class TypedText {
  readonly text: string;
  /** Possible values, in the order in which they are tried. Objects and lists can contain further instances of this class. */
  readonly readings: readonly unknown[];
  /** Set if the text is a number that a `number` would round, or starts like JSON and is not. */
  readonly doubt: 'rounded' | 'not-json' | undefined;

  constructor(text: string, readings: readonly unknown[], doubt?: TypedText['doubt']) {
    this.text = text;
    this.readings = [...new Set(readings)];
    this.doubt = doubt;
  }
}

/** Chooses the reading of the typed value at a path. */
export type Choose = (typed: TypedText, path: readonly string[]) => unknown;

/** Replaces all typed values within a value by their readings. */
export function readAs(value: unknown, choose: Choose, path: readonly string[]): unknown {
  if (value instanceof TypedText) return readAs(choose(value, path), choose, path);
  if (Array.isArray(value)) return value.map((item, at) => readAs(item, choose, [...path, `${at}`]));
  if (!isPlain(value)) return value;
  return Object.fromEntries(Object.entries(value).map(([name, part]) => [name, readAs(part, choose, [...path, name])]));
}

/** Returns the fields of a setting for a value that may contain typed values. */
export function valueFields(typed: unknown): Pick<Setting, 'value' | 'typed'> {
  return { typed, value: readAs(typed, ({ readings }) => readings[0], []) };
}

/** Returns the boolean that a text stands for, or undefined. */
export function spelledBoolean(text: string): boolean | undefined {
  if (/^\s*(?:true|t|yes|y|on|1)\s*$/i.test(text)) return true;
  return /^\s*(?:false|f|no|n|off|0)\s*$/i.test(text) ? false : undefined;
}

/** Adds the other readings to a value that a parser has read from a text without quotes. */
export function typedScalar(text: string, parsed: unknown): TypedText {
  const spelled = spelledBoolean(text);
  const boolean = spelled === undefined ? [] : [spelled];
  if (typeof parsed !== 'number') return new TypedText(text, [parsed, text, ...boolean]);
  const whole = /^(?:[+-]?\d+|0x[\da-f]+|0o[0-7]+)$/i.test(text.trim()) ? [BigInt(text)] : [];
  if (isRounded(text, parsed, whole[0])) return new TypedText(text, [text, ...whole], 'rounded');
  return new TypedText(text, [parsed, text, ...boolean, ...whole]);
}

/** Returns whether a number has lost digits before its point, or all of them. A fraction becomes the nearest number, as in code. */
function isRounded(text: string, parsed: number, whole: bigint | undefined): boolean {
  const digitsOf = (number: string): string => number.replace(/e.*|\D/gis, '').replace(/^0+|0+$/g, '');
  if (parsed !== 0 && Math.abs(parsed) <= Number.MAX_SAFE_INTEGER) return false;
  if (Number.isFinite(parsed) && BigInt(parsed) === whole) return false;
  return digitsOf(text) !== digitsOf(String(parsed));
}

/**
 * Parses JSON. Numbers and booleans keep the text that they were written with.
 *
 * @throws SyntaxError
 */
export function typedJson(json: string): unknown {
  return JSON.parse(json, (_, value: unknown, context?: { source?: string }) =>
    typeof value === 'number' || typeof value === 'boolean' ? typedScalar(context?.source ?? String(value), value) : value,
  );
}

/**
 * Reads the value of a key: as JSON, or as text, which is easier to type in a shell.
 *
 * @throws ConclaveError for an empty value, which usually comes from a shell variable that is not set
 */
export function fromStored(given: string): unknown {
  const text = withoutLineEnd(withoutMark(given));
  if (text.trim() === '') throw invalidArgument('the value is empty, which is not valid JSON: write "" for an empty text');
  const json = jsonIn(text);
  if (json === undefined) return /^\s*["[{]/.test(text) ? new TypedText(text, [text], 'not-json') : typedScalar(text, text);
  if (typeof json === 'string') return json;
  return json instanceof TypedText ? json : new TypedText(text, [json, text]);
}

/** Reads an environment variable: as text, as JSON, as a boolean, or as not set if it is empty. */
export function fromVariable(given: string): TypedText {
  const text = withoutLineEnd(given);
  if (text.trim() === '') return new TypedText(text, [text, undefined]);
  const json = jsonIn(text);
  if (json === undefined) return typedScalar(text, text);
  return json instanceof TypedText ? new TypedText(text, [text, ...json.readings], json.doubt) : new TypedText(text, [text, json]);
}

/** Returns undefined if the text is not JSON. */
function jsonIn(text: string): unknown {
  try {
    return typedJson(text);
  } catch {
    // The text has other readings.
    return undefined;
  }
}

/** Removes the line end that `echo` and editors add to a single line. */
function withoutLineEnd(text: string): string {
  return /^([^\r\n]*)(?:\r\n|\n|\r)$/.exec(text)?.[1] ?? text;
}
