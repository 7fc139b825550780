import { uptime } from 'node:os';
import { performance } from 'node:perf_hooks';
import { clearTimeout, setImmediate, setTimeout } from 'node:timers';
import { warningLog } from '../messages/warning-log.ts';
import type { Logger, Runtime, Timer, TimerOptions } from './runtime.ts';
import { timerMaxMs } from './waits.ts';

// Captured at load time: tests that install fake timers later mean their own code, not this.
const real = { clearTimeout, setImmediate, setTimeout, now: Date.now, monotonic: performance.now.bind(performance), random: Math.random };

/**
 * The runtime of a real process. The only place in the packages that uses Node's clocks, timers and random numbers.
 *
 * @param log receives the log. Default: {@link warningLog}.
 */
export function systemRuntime(log: Logger = warningLog(real)): Runtime {
  // An older Node would fail much later, in the middle of some call. Bun and Deno report any version, so this asks for a feature.
  if (!('getOrInsert' in Map.prototype)) throw new Error(`Conclave needs Node 26 or newer, but this is Node ${process.versions.node}.`);
  return {
    monotonic: real.monotonic,
    boot,
    wall: real.now,
    timer: systemTimer,
    endOfTurn: (callback) => void real.setImmediate(callback),
    random: real.random,
    log,
  };
}

/** Longest time between two readings of the uptime. */
const rereadMs = 100;
/** Least difference between the wall clock and the monotonic clock that counts as a suspension. */
const jumpMs = 5;

/**
 * Returns a clock that counts suspended time. On Linux, libuv reads CLOCK_BOOTTIME or /proc/uptime. Elsewhere the uptime derives
 * from the wall clock, which is the documented fallback.
 *
 * Reading /proc/uptime takes longer than a call to the store, so the monotonic clock stands in between two readings. A suspension
 * moves the wall clock against the monotonic one, which causes a reading at once.
 */
export function bootClock(
  clocks: Record<'uptime' | 'monotonic' | 'wall', () => number> = { uptime, monotonic: real.monotonic, wall: real.now },
): () => number {
  let readAt = Number.NEGATIVE_INFINITY;
  let bootOffset = Number.NEGATIVE_INFINITY;
  let wallOffset = 0;
  return () => {
    const now = clocks.monotonic();
    const wall = clocks.wall() - now;
    if (now - readAt > rereadMs || Math.abs(wall - wallOffset) > jumpMs) {
      const read = clocks.uptime() * 1000 - clocks.monotonic();
      // The uptime is rounded down, by up to a second. It goes back further only where it derives from the wall clock.
      if (read > bootOffset || read < bootOffset - 1_000) bootOffset = read;
      readAt = now;
      wallOffset = wall;
    }
    return now + bootOffset;
  };
}

/** Shared by all runtimes of the process, so that many clients do not each read the uptime. */
const boot = bootClock();

/** Splits long delays into parts, because Node fires a timer of more than 24.8 days at once. */
function systemTimer(delayMs: number, callback: () => void, options?: TimerOptions): Timer {
  let handle: NodeJS.Timeout;
  const arm = (leftMs: number): void => {
    handle = leftMs > timerMaxMs ? real.setTimeout(() => arm(leftMs - timerMaxMs), timerMaxMs) : real.setTimeout(callback, leftMs);
    if (options?.background) handle.unref();
  };
  arm(delayMs);
  return { cancel: () => real.clearTimeout(handle) };
}
