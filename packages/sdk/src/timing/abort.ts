import { invalidArgument } from '../errors/conclave-error.ts';

/** Listeners by signal. Many calls may share one signal, and Node warns of a leak from its eleventh listener on. */
const listenersOf = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Calls back once when the signal is aborted, unless the returned function was called before. The signal must not be aborted
 * yet. All callbacks share one listener of the signal, so that Node does not warn of a leak. For packages built on this client.
 *
 * @hidden
 * @example
 * ```ts
 * const stopListening = onAbort(shutdown.signal, () => console.log('shutting down'));
 * stopListening(); // no longer needed
 * ```
 */
export function onAbort(signal: AbortSignal, listener: () => void): () => void {
  // In options, null counts as left out.
  if (signal === null) return () => {};
  const listeners = listenersOf.get(signal) ?? listen(signal);
  listeners.add(listener);
  return () => {
    listeners.delete(listener);
  };
}

function listen(signal: AbortSignal): Set<() => void> {
  if (typeof signal.addEventListener !== 'function')
    throw invalidArgument('signal must be an AbortSignal, such as the signal of an AbortController');
  const listeners = new Set<() => void>();
  listenersOf.set(signal, listeners);
  const tell = (): void => {
    for (const listener of listeners) listener();
    listeners.clear();
  };
  // Never removed: it lives as long as the signal, and holds only an empty set.
  signal.addEventListener('abort', tell, { once: true });
  return listeners;
}
