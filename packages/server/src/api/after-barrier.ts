import type { ServedMember } from './member.ts';

/**
 * Makes a read linearizable: runs it once everything that was acknowledged before this call is applied here. Returns the result
 * at once if this member already knows that (it leads alone), because a promise would cost more than the read.
 */
export function afterBarrier<T>(member: ServedMember, read: () => T | Promise<T>): T | Promise<T> {
  let result: T | Promise<T> | undefined;
  let settle: ((barrier: Promise<T> | T) => void) | undefined;
  let isDone = false;
  member.replica.readBarrier((error) => {
    isDone = true;
    result = error === undefined ? attempt(read) : Promise.reject(error);
    settle?.(result);
  }, 'wait');
  if (isDone) return result as T | Promise<T>;
  return new Promise<T>((resolve) => {
    settle = resolve;
  });
}

function attempt<T>(read: () => T | Promise<T>): T | Promise<T> {
  try {
    return read();
  } catch (error) {
    return Promise.reject(error);
  }
}
