import { isTooDeep, leavesOf } from './setting.ts';

/** Length from which the beginning of a text counts as a quote of it. */
const beginningLength = 12;
/** Length below which a text also occurs within words. */
export const wordLength = 4;

/** Returns the texts and numbers within some values, as text. */
export function textsOf(values: readonly unknown[]): string[] {
  const leaves = values.flatMap((value) => (isTooDeep(value) ? [] : leavesOf(value)));
  return leaves.flatMap((leaf) => ((typeof leaf === 'string' && leaf !== '') || typeof leaf === 'number' ? `${leaf}` : []));
}

/** Replaces the quotes of some texts in a message, also those that were escaped, put on one line or cut short. */
export function withoutQuotes(message: string, texts: readonly string[]): string {
  const forms = texts.flatMap((text) => [text, JSON.stringify(text).slice(1, -1), text.replaceAll(/\s+/g, ' ').trim()]);
  const spans = [...new Set(forms)].filter(Boolean).flatMap((form) => quotesIn(message, form));
  let shown = '';
  let from = 0;
  for (const [start, end] of spans.sort(([one], [other]) => one - other)) {
    if (start >= from) shown += `${message.slice(from, start)}…`;
    from = Math.max(from, end);
  }
  return shown + message.slice(from);
}

function quotesIn(message: string, text: string): (readonly [start: number, end: number])[] {
  const spans: [number, number][] = [];
  for (let start = message.indexOf(text.charAt(0)); start >= 0; ) {
    let length = 1;
    while (length < text.length && message[start + length] === text[length]) length++;
    const end = start + length;
    const isCut = end === message.length - 1 && message[end] === '…';
    const isWhole = length === text.length && (length >= wordLength || !/\w/.test(message.charAt(start - 1) + message.charAt(end)));
    const isQuote = isCut || isWhole || length >= beginningLength;
    if (isQuote) spans.push([start, isCut ? end + 1 : end]);
    start = message.indexOf(text.charAt(0), isQuote ? end : start + 1);
  }
  return spans;
}
