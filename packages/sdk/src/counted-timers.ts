import { type Runtime, sharedByCopies } from '@conclave/wire';

const timers = sharedByCopies('timers', { pending: 0 });

/** Returns the number of timers with which the clients of this process keep it alive. */
export function pendingTimers(): number {
  return timers.pending;
}

/** Counts the timers of the system's runtime, so that an adapter can tell them from those of the program. */
export function withCountedTimers(system: Runtime): Runtime {
  const timer: Runtime['timer'] = (delayMs, callback, options) => {
    if (options?.background === true) return system.timer(delayMs, callback, options);
    let isPending = true;
    timers.pending++;
    const cancel = (): void => {
      if (isPending) timers.pending--;
      isPending = false;
      own.cancel();
    };
    const own = system.timer(delayMs, () => {
      cancel();
      callback();
    });
    return { cancel };
  };
  return { ...system, timer };
}
