/** Turns what a function of the user throws or returns into a reason that other processes and people may read. */

import { isNativeError } from 'node:util/types';
import { describeError, type Namespace, waitUntil } from '@conclave/sdk';

const lineCharactersMax = 200;

/** Shortens a text to one line without control characters. */
export function toLine(text: string): string {
  const line = text.replaceAll(/[\s\p{Cc}\p{Bidi_Control}]+/gu, ' ').trim();
  return line.length <= lineCharactersMax ? line : `${line.slice(0, lineCharactersMax - 1).replace(/\p{Surrogate}$/u, '')}…`;
}

/** Returns the reason of a failure for other processes and people: short, and without the credentials that messages often quote. */
export function reasonOf(thrown: unknown): string {
  const text = describeError(thrown ?? '')
    .slice(0, 20 * lineCharactersMax)
    .replaceAll(/(?<=:\/\/)\S*@|(?<!\S)[^\s:]+:(?!\/\/)\S+@/g, '')
    .replaceAll(/(:\/\/[^\s?]*)\?\S*/g, '$1')
    .replaceAll(/(authorization *[=:] *)\w+ +[^\s,;&]+/gi, '$1***')
    .replaceAll(/\b(Bearer|Basic) +\S{8,}/gi, '$1 ***')
    .replaceAll(
      /((?:pass(?:word|wd|phrase)?|pwd|secret|token|key|credentials?|authorization)["']? *[=:] *)(?:"[^"]*"|'[^']*'|[^\s,;&]+)/gi,
      '$1***',
    );
  return toLine(text) || 'it failed without a message';
}

/** Runs a check. Resolves with the reason of its failure, or with null. */
export async function failureOf(check: () => unknown): Promise<string | null> {
  try {
    const result = await check();
    if (result === false) return 'it returned false';
    if (isNativeError(result)) return reasonOf(result);
    const { ok, status, statusCode } = Object(result) as Partial<Response> & { readonly statusCode?: unknown };
    if (typeof statusCode === 'number' && (statusCode < 200 || statusCode > 299)) return `it got the status ${statusCode}`;
    if (ok !== false) return null;
    return typeof status === 'number' ? `it got the status ${status}` : 'it returned ok: false';
  } catch (error) {
    return reasonOf(error);
  }
}

/** Same as {@link failureOf}, with a time limit. Resolves with null once the signal is aborted. Both also abort the check. */
export function failureWithin(
  client: Namespace,
  check: (signal: AbortSignal) => unknown,
  { timeLimitMs, signal }: { readonly timeLimitMs: number; readonly signal: AbortSignal },
): Promise<string | null> {
  const running = new AbortController();
  return waitUntil<string | null>(
    client,
    { deadlineMs: timeLimitMs, signal },
    (resolve) => void failureOf(() => check(running.signal)).then(resolve),
    (aborted) => {
      running.abort(aborted?.reason ?? new DOMException(`the check did not end within ${timeLimitMs} ms`, 'TimeoutError'));
      return aborted === undefined ? `it did not end within ${timeLimitMs / 1_000} s` : null;
    },
  );
}
