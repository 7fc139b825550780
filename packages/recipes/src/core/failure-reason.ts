/** Turns what a function of the user throws or returns into a reason that other processes and people may read. */

import { isNativeError } from 'node:util/types';
import type { Namespace } from '@conclave/sdk';
import { describeError, verdictOf, waitUntil, warnIfStuck } from '@conclave/sdk/internal';
import { later } from './time.ts';

const lineCharactersMax = 200;
/** Time for which a check that ignores its signal can cause warnings. It blocks nothing, so one warning is enough. */
const watchedMs = 45_000;

interface CheckCall {
  /** Names the function in warnings, such as `the health check of cart`. */
  readonly subject: string;
  readonly timeLimitMs: number;
  readonly signal: AbortSignal;
}

/** Shortens a text to one line without control characters. */
export function toLine(text: string): string {
  const line = text.replaceAll(/[\s\p{Cc}\p{Bidi_Control}]+/gu, ' ').trim();
  return line.length <= lineCharactersMax ? line : `${line.slice(0, lineCharactersMax - 1).replace(/\p{Surrogate}$/u, '')}…`;
}

/** Returns the reason of a failure for other processes and people: short, and without the credentials that messages often quote. */
export function reasonOf(thrown: unknown): string {
  const text = describeError(thrown ?? '')
    .slice(0, 20 * lineCharactersMax)
    // Removes more than `withoutLogin`, which must keep addresses whole: anything that may be a login.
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

/**
 * Runs a check. Resolves with the reason of its failure, or with null.
 *
 * @param abandoned - aborted when nothing waits for the check any more
 */
export async function failureOf(check: () => unknown, abandoned: AbortSignal): Promise<string | null> {
  try {
    const result = await verdictOf(await check(), () => [abandoned]);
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
  { subject, timeLimitMs, signal }: CheckCall,
): Promise<string | null> {
  const { runtime } = client;
  let ended: Promise<void> | undefined;
  const running = new AbortController();
  return waitUntil<string | null>(
    client,
    { deadlineMs: timeLimitMs, signal },
    (resolve) => {
      ended = failureOf(() => check(running.signal), running.signal).then(resolve);
      return undefined;
    },
    (aborted) => {
      if (ended !== undefined) {
        const stopWatching = warnIfStuck(runtime, subject, { effect: 'so it may still hold its connections' });
        later(runtime, watchedMs, stopWatching, { background: true });
        void ended.then(stopWatching);
      }
      running.abort(aborted?.reason ?? new DOMException(`the check did not end within ${timeLimitMs} ms`, 'TimeoutError'));
      return aborted === undefined ? `it did not end within ${timeLimitMs / 1_000} s` : null;
    },
  );
}
