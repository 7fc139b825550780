import type { Runtime, Timer } from '@conclave/wire';
import { toleratedMs } from './call/lasting-failure.ts';
import { onAbort } from './timing/abort.ts';

/**
 * Warns if a user's function outlives its aborted signal by 30 s. Returns a function to call when it has ended.
 *
 * @param subject - such as `the handler of consume`
 */
export function warnIfStuck(runtime: Runtime, signal: AbortSignal, subject: string): () => void {
  let timer: Timer | undefined;
  const stopListening = onAbort(signal, () => {
    const message = `${subject} has not ended 30 s after its signal aborted: let it obey the signal, or restart the process`;
    timer = runtime.timer(toleratedMs, () => runtime.log.warn({ code: 'CONCLAVE_BODY_STUCK' }, message), { background: true });
  });
  return () => {
    stopListening();
    timer?.cancel();
  };
}
