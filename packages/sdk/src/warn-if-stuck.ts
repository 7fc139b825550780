import { Overdue, type Runtime } from '@conclave/wire';
import { onAbort } from './timing/abort.ts';

/**
 * Warns if a user's function outlives its aborted signal by 30 s. Returns a function to call when it has ended.
 *
 * @hidden
 * @param subject - such as `the body of consume`
 * @param options - Without `signal`, the 30 s start now. `effect` continues the message, such as `so no other run can start`, and makes
 * the warning repeat every minute.
 * @example
 * ```ts
 * await client.get('a').finally(warnIfStuck(client.runtime, 'the read', { signal: shutdown.signal }));
 * ```
 */
export function warnIfStuck(runtime: Runtime, subject: string, { signal, effect }: { signal?: AbortSignal; effect?: string }): () => void {
  const stuck = new Overdue(runtime, () => {
    if (effect === undefined) stuck.set(false);
    const message = `${subject} has not ended 30 s after its signal aborted${effect ? `, ${effect}` : ''}: let it obey the signal, or restart the process`;
    runtime.log.warn({ code: 'CONCLAVE_BODY_STUCK' }, message);
  });
  stuck.set(signal === undefined);
  const stopListening = signal && onAbort(signal, () => stuck.set(true));
  return () => {
    stopListening?.();
    stuck.set(false);
  };
}
