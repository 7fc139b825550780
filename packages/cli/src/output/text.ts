import type { ProcessInfo } from '@conclave/recipes/operations';
import { processName as nameOf } from '@conclave/wire/internal/text';

export const tones = { good: 32, warn: 33, bad: 31, dim: 2, strong: 1, plain: 0 } as const;

export type Tone = keyof typeof tones;

/** Text with a colour. */
export interface Span {
  readonly text: string;
  readonly tone: Tone;
  /** Stands for a text that changes with time alone, such as an age, so that a piped `--watch` does not print it again. */
  readonly identity?: string;
}

/** Content of a line or a cell. Null means unknown, and shows as a dash. */
export type Text = string | number | bigint | Span | null | readonly Text[];

export function tinted(tone: Tone, text: string): Span {
  return { text, tone };
}

export function spansOf(text: Text): Span[] {
  if (text === null) return [tinted('dim', '-')];
  if (typeof text !== 'object') return [tinted('plain', printable(String(text)))];
  return 'tone' in text ? [{ ...text, text: printable(text.text) }] : text.flatMap(spansOf);
}

/** Characters that act on a terminal, reorder a line or cannot be seen. Joiners stay, because scripts and emoji need them. */
const unsafe = /[\p{Cc}\p{Cs}\p{Bidi_Control}\u2028\u2029\u200b\ufeff]/gu;
const shortEscapes: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' };

/** Replaces each unsafe character with its escape in JSON, so that the result of `JSON.stringify` keeps its meaning. */
export function printable(text: string): string {
  return text.replace(unsafe, (character) => shortEscapes[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** Returns JSON without unsafe characters. 64-bit numbers become text. */
export function jsonText(data: unknown, indent = 0): string {
  const json = JSON.stringify(data, (_, value) => (typeof value === 'bigint' ? String(value) : value), indent) ?? 'null';
  return json.replace(unsafe, (character) => (character === '\n' ? character : printable(character)));
}

/** Cuts a long text for a cell. */
export function brief(text: string, charactersMax = 80): string {
  return text.length <= charactersMax ? text : `${text.slice(0, charactersMax - 1).replace(/[\ud800-\udbff]$/, '')}…`;
}

export { count, shellWord, size } from '@conclave/wire/internal/text';

/** Returns a duration in its two largest units, such as `350ms`, `42s` or `3h5m`. */
export function duration(ms: number): string {
  if (ms < 1_000) return `${Math.round(ms)}ms`;
  const seconds = Math.floor(ms / 1_000);
  const parts = [
    `${Math.floor(seconds / 86_400)}d`,
    `${Math.floor(seconds / 3_600) % 24}h`,
    `${Math.floor(seconds / 60) % 60}m`,
    `${seconds % 60}s`,
  ];
  const first = parts.findIndex((part) => !part.startsWith('0'));
  return parts
    .slice(first, first + 2)
    .filter((part) => !part.startsWith('0'))
    .join('');
}

/** Returns the distance of an ISO time from now, such as `3m ago` or `in 2h`. */
export function age(time: string | null | undefined): Text {
  const ms = Date.now() - Date.parse(time ?? '');
  if (time === null || time === undefined || Number.isNaN(ms)) return null;
  const text = Math.abs(ms) < 1_000 ? 'now' : ms > 0 ? `${duration(ms)} ago` : `in ${duration(-ms)}`;
  return { text, tone: 'plain', identity: time };
}

/** Returns the time until an ISO time as an addition, such as ` (2m5s left)`. Empty without a time. */
export function timeLeft(time: string | null | undefined): Text {
  if (!time) return '';
  const ms = Date.parse(time) - Date.now();
  return { text: ` (${ms < 1_000 ? '0s' : duration(ms)} left)`, tone: 'plain', identity: time };
}

/** Returns an ISO time to the second, with its age. */
export function moment(time: string | null | undefined): Text {
  return time === null || time === undefined ? null : [time.replace(/\.\d+Z$/, 'Z'), ' (', age(time), ')'];
}

/** Returns a process such as `cart on web-3, pid 41`. */
export function processName(process: ProcessInfo | null | undefined): Text {
  return process ? nameOf(process) : tinted('dim', 'unknown');
}
