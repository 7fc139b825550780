import { unescape as decoded } from 'node:querystring';
import { inspect } from 'node:util';
import { passwordsIn } from '@conclave/sdk/internal';
import { isTooDeep, leavesOf } from './setting.ts';

/** Length from which a part of a text counts as a quote of it. */
const partLength = 6;
/** The same for a URL with a password, whose scheme and host are ordinary words. Its password counts as a text of its own. */
const urlPartLength = 16;
/** Length below which a text also occurs within words. */
export const wordLength = 4;

/** Pieces of some texts that count as a quote. */
interface Parts {
  readonly byLength: ReadonlyMap<number, ReadonlySet<string>>;
  /** Shorter beginnings with an ellipsis, as at the end of a message that was cut. */
  readonly beginnings: ReadonlySet<string>;
}

/** Kept, because one validation can have thousands of messages. */
const partsByTexts = new WeakMap<readonly string[], Parts>();

/** Returns the texts and numbers within some values, as text. */
export function textsOf(values: readonly unknown[]): string[] {
  const leaves = values.flatMap((value) => (isTooDeep(value) ? [] : leavesOf(value)));
  return leaves.flatMap((leaf) => ((typeof leaf === 'string' && leaf !== '') || typeof leaf === 'number' ? `${leaf}` : []));
}

/** Replaces the quotes of some texts in a message, also those of a part, in another letter case, or in a common encoding. */
export function withoutQuotes(message: string, texts: readonly string[]): string {
  const parts = partsByTexts.getOrInsertComputed(texts, partsOf);
  const spans = quotesIn(lowerCase(message), parts);
  let shown = '';
  let from = 0;
  for (const [start, end] of spans) {
    if (start > from || shown === '') shown += `${message.slice(from, start)}…`;
    from = Math.max(from, end);
  }
  return shown + message.slice(from);
}

function formsOf(text: string): string[] {
  const bytes = Buffer.from(text);
  const quoted = [JSON.stringify(text), inspect(text, { breakLength: Number.POSITIVE_INFINITY })].map((one) => one.slice(1, -1));
  const escaped = [...quoted, encodeURIComponent(bytes.toString()), text.replaceAll(/\s+/g, ' ').trim()];
  const encoded = text.length < partLength ? [] : (['base64', 'base64url', 'hex'] as const).map((encoding) => bytes.toString(encoding));
  return [...new Set([text, ...escaped, ...encoded].map(lowerCase))].filter(Boolean);
}

/** Keeps the length of the text, so that positions stay valid. */
function lowerCase(text: string): string {
  return text.replaceAll('İ', 'i').toLowerCase();
}

function partsOf(texts: readonly string[]): Parts {
  const parts = { byLength: new Map<number, Set<string>>(), beginnings: new Set<string>() };
  const add = (text: string, lengthMin: number): void => {
    for (const form of formsOf(text)) {
      const length = Math.min(lengthMin, form.length);
      const all = parts.byLength.getOrInsert(length, new Set());
      for (let start = 0; start + length <= form.length; start++) all.add(form.slice(start, start + length));
      for (let end = 1; end < length; end++) parts.beginnings.add(`${form.slice(0, end)}…`);
    }
  };
  for (const text of new Set(texts)) {
    const passwords = passwordsIn(text);
    add(text, passwords.length === 0 ? partLength : urlPartLength);
    for (const form of passwords.flatMap((password) => [password, decoded(password)])) add(form, partLength);
  }
  return parts;
}

/** Returns the spans of the quotes, in the order of their starts. */
function quotesIn(message: string, { byLength, beginnings }: Parts): (readonly [start: number, end: number])[] {
  const spans: [number, number][] = [];
  for (let start = 0; start < message.length; start++) {
    if (message.length - start <= urlPartLength && beginnings.has(message.slice(start))) spans.push([start, message.length]);
    for (const [length, parts] of byLength) {
      const end = start + length;
      if (!parts.has(message.slice(start, end))) continue;
      const isWithinWord = length < wordLength && /\w/.test(message.charAt(start - 1) + message.charAt(end));
      if (!isWithinWord) spans.push([start, message.slice(end) === '…' ? end + 1 : end]);
    }
  }
  return spans;
}
