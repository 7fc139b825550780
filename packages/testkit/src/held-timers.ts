import { type Runtime, systemRuntime } from '@conclave/wire';

/**
 * Returns the system's runtime, on which no timer longer than `limitMs` fires before `release` is called. Work that finishes on it
 * has waited for no such timer, however slow the machine is. Work that needs one hangs.
 */
export function heldTimers(limitMs: number): Runtime & { release(): void } {
  const system = systemRuntime();
  const due = new Set<() => void>();
  let isHolding = true;
  return {
    ...system,
    timer(delayMs, callback, options) {
      const fire = (): void => {
        if (isHolding && delayMs > limitMs) due.add(fire);
        else callback();
      };
      const timer = system.timer(delayMs, fire, options);
      return {
        cancel() {
          timer.cancel();
          due.delete(fire);
        },
      };
    },
    release() {
      isHolding = false;
      for (const fire of due) if (due.delete(fire)) fire();
    },
  };
}
