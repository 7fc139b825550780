import type { Logger, Runtime } from '../runtime/runtime.ts';
import { describeError } from './describe-error.ts';

const quietMs = 60_000;
/** Different messages with one code that are emitted within `quietMs`. */
const messagesPerCode = 10;
const causeCharactersMax = 2_000;

/**
 * Returns the default log. A line at level `warn` or `error` with a field `code` that starts with `CONCLAVE_` means that work is
 * not being done, or that a value may be stale. Such a line becomes a process warning, followed by the message of its field `err`.
 * All other lines are dropped.
 *
 * The same code and message is emitted once a minute. So a message names its job, lock or key, and leaves whatever changes from
 * one time to the next to `err`.
 *
 * @example
 * warningLog(runtime).warn({ code: 'CONCLAVE_JOB_FAILED', err }, 'the job "report" failed');
 */
export function warningLog(clock: Pick<Runtime, 'monotonic'>): Logger {
  const emittedAt = new Map<string, Map<string, number>>();
  const emit = ({ code, err }: { readonly code?: unknown; readonly err?: unknown }, message: string): void => {
    if (typeof code !== 'string' || !code.startsWith('CONCLAVE_')) return;
    const now = clock.monotonic();
    const recent = emittedAt.getOrInsert(code, new Map());
    for (const [earlier, at] of recent) if (now - at >= quietMs) recent.delete(earlier);
    if (recent.has(message) || recent.size >= messagesPerCode) return;
    recent.set(message, now);
    const cause = err === undefined ? undefined : describeError(err).slice(0, causeCharactersMax);
    const more = recent.size === messagesPerCode ? ' Further warnings with this code are left out for now; the option log gets all.' : '';
    const text = `${message}${cause === undefined ? '' : ` (${cause})`}.${more}`;
    process.emitWarning(Object.assign(new Error(text, err === undefined ? {} : { cause: err }), { name: 'ConclaveWarning', code }));
  };
  return { debug() {}, info() {}, warn: emit, error: emit };
}
