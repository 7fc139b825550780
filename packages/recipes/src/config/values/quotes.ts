import { unescape as decoded } from 'node:querystring';
import { inspect } from 'node:util';
import { isTooDeep, leavesOf } from './setting.ts';

/** Length from which a part of a text counts as a quote of it. */
const partLength = 6;
/** The same for a URL with a password, whose scheme and host are ordinary words. Its password counts as a text of its own. */
const urlPartLength = 16;
/** Length below which a text also occurs within words. */
export const wordLength = 4;

/** Returns the texts and numbers within some values, as text. */
export function textsOf(values: readonly unknown[]): string[] {
  const leaves = values.flatMap((value) => (isTooDeep(value) ? [] : leavesOf(value)));
  return leaves.flatMap((leaf) => ((typeof leaf === 'string' && leaf !== '') || typeof leaf === 'number' ? `${leaf}` : []));
}

/** Replaces the quotes of some texts in a message, also those of a part, in another letter case, or in a common encoding. */
export function withoutQuotes(message: string, texts: readonly string[]): string {
  const lowered = lowerCase(message);
  const spans = [...new Set(texts)].flatMap((text) => {
    const [, login] = /:\/\/[^\s/:]{0,256}:(?!\d{1,5}[/?])(\S{1,1024})@/.exec(text) ?? [];
    const password = login === undefined ? [] : [login, decoded(login)];
    return [
      ...formsOf(text).flatMap((form) => quotesIn(lowered, form, login === undefined ? partLength : urlPartLength)),
      ...password.flatMap(formsOf).flatMap((form) => quotesIn(lowered, form, partLength)),
    ];
  });
  let shown = '';
  let from = 0;
  for (const [start, end] of spans.sort(([one], [other]) => one - other)) {
    if (start >= from) shown += `${message.slice(from, start)}…`;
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

function quotesIn(message: string, text: string, lengthMin: number): (readonly [start: number, end: number])[] {
  const spans: [number, number][] = [];
  const length = Math.min(lengthMin, text.length);
  const parts = new Set<string>();
  for (let start = 0; start + length <= text.length; start++) parts.add(text.slice(start, start + length));
  for (let start = 0; start < message.length; start++) {
    const end = start + length;
    const isCut = end >= message.length && message.endsWith('…') && text.startsWith(message.slice(start, -1));
    const isWithinWord = length < wordLength && /\w/.test(message.charAt(start - 1) + message.charAt(end));
    if (isCut || (parts.has(message.slice(start, end)) && !isWithinWord)) spans.push([start, end]);
  }
  return spans;
}
