import { size as sizeWithSpace } from '../../wire/src/wording.ts';

export { count, processName, shellWord } from '../../wire/src/wording.ts';

const numbers = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });
const times = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'long' });
const clockTimes = new Intl.DateTimeFormat(undefined, { timeStyle: 'medium', hourCycle: 'h23' });
const dayAndTime = { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', hourCycle: 'h23' } as const;
const dayTimes = new Intl.DateTimeFormat(undefined, dayAndTime);
const zonedTimes = new Intl.DateTimeFormat(undefined, { ...dayAndTime, second: '2-digit', timeZoneName: 'short' });

export function number(value: number): string {
  return numbers.format(value);
}

export function size(bytes: number): string {
  return sizeWithSpace(bytes).replace(' ', '\u00a0');
}

/** Returns the two largest units of a duration. */
export function duration(ms: number): string {
  const seconds = Math.floor(Math.max(0, ms) / 1_000);
  const both = (large: number, unit: string, small: number, smallUnit: string): string =>
    `${large}\u00a0${unit}${small > 0 && large < 10 ? `\u00a0${small}\u00a0${smallUnit}` : ''}`;
  if (seconds < 60) return `${seconds}\u00a0s`;
  if (seconds < 3_600) return both(Math.floor(seconds / 60), 'min', seconds % 60, 's');
  if (seconds < 86_400) return both(Math.floor(seconds / 3_600), 'h', Math.floor(seconds / 60) % 60, 'min');
  return both(Math.floor(seconds / 86_400), 'd', Math.floor(seconds / 3_600) % 24, 'h');
}

/** Like {@link duration}, with milliseconds for short ones. */
export function elapsed(ms: number): string {
  return ms < 1_000 ? `${number(Math.max(0, ms))}\u00a0ms` : ms < 10_000 ? `${number(ms / 1_000)}\u00a0s` : duration(ms);
}

export function fullTime(at: number): string {
  return times.format(at);
}

/** Returns the day, the time and the browser's time zone, without the year. */
export function zonedTime(at: number): string {
  return zonedTimes.format(at);
}

export function clockTime(at: number, hasDay = false): string {
  return (hasDay ? dayTimes : clockTimes).format(at);
}

/** Replaces the times in a message, which are in UTC, with those of the browser. */
export function withLocalTimes(text: string): string {
  return text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (iso) => {
    const at = Date.parse(iso);
    return Number.isNaN(at) ? iso : Math.abs(Date.now() - at) < 43_200_000 ? clockTime(at) : fullTime(at);
  });
}

/** First words of the messages of the operations and the page. Any other word may be a name, whose letter case matters. */
const openers =
  /^(the|an?|no|none|nothing|nobody|neither|this|these|they|there|you|its?|another|all|each|every|some|only|paused|reading|cannot|without) /;

/** Turns a message into a sentence. */
export function sentence(text: string): string {
  const start = openers.test(text) ? text[0]?.toUpperCase() + text.slice(1) : text;
  return /[.!?]$/.test(start) ? start : `${start}.`;
}

export function cut(text: string, charactersMax: number): string {
  return text.length > charactersMax ? `${text.slice(0, charactersMax - 1).replace(/[\ud800-\udbff]$/, '')}…` : text;
}

/** Indents a text that is JSON. Works on its tokens, because parsing would round large numbers and drop repeated names. */
export function indented(text: string): string {
  try {
    if (!/^\s*[[{]/.test(text) || text.length > 200_000) return text;
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const line = (change: number): string => {
    depth += change;
    return `\n${'  '.repeat(Math.min(depth, 20))}`;
  };
  return text.replace(/"(?:[^"\\]|\\.)*"|\[\s*\]|\{\s*\}|[[\]{},:]|\s+/g, (token) => {
    if (token === '{' || token === '[') return token + line(1);
    if (token === '}' || token === ']') return line(-1) + token;
    return token === ',' ? token + line(0) : token === ':' ? ': ' : token.trim();
  });
}

/** Spells out the characters that would hide or reorder the text around them. */
export function visible(text: string): string {
  return text.replace(/[^\P{Cc}\n\t]|[\u202a-\u202e\u2066-\u2069]/gu, (one) =>
    one === '\r' ? '␍' : `\\u${one.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}
