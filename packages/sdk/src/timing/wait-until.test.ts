import { waitUntil } from '@conclave/sdk/internal';
import { VirtualRuntime } from '@conclave/testing';
import { expect, test } from 'vitest';

/** Starts a wait, and records how often it was stopped. */
function waiting(start: (resolve: (value: string) => void, reject: (error: unknown) => void) => void, deadlineMs?: number) {
  const runtime = new VirtualRuntime();
  const controller = new AbortController();
  const waited = { stops: 0, runtime, controller, result: Promise.resolve('') };
  waited.result = waitUntil<string>(
    { runtime },
    { deadlineMs, signal: controller.signal },
    (resolve, reject) => {
      start(resolve, reject);
      return () => {
        waited.stops++;
      };
    },
    (aborted) => {
      if (aborted !== undefined) throw aborted.reason;
      return 'late';
    },
  );
  return waited;
}

test('ends with the first callback, and stops listening once', async () => {
  const early = waiting((resolve) => {
    resolve('first');
    resolve('second');
  }, 100);
  expect(await early.result).toBe('first');
  early.controller.abort();
  expect([early.stops, early.runtime.pendingTimers]).toEqual([1, 0]);
  await expect(waiting((_, reject) => reject(new Error('no'))).result).rejects.toThrow('no');
});

test('ends at the deadline and on abort as giveUp decides', async () => {
  const late = waiting(() => {}, 100);
  expect(await late.runtime.run(late.result)).toBe('late');
  expect([late.runtime.monotonic(), late.stops]).toEqual([100, 1]);
  const aborted = waiting(() => {}, 100);
  aborted.controller.abort(new Error('enough'));
  await expect(aborted.result).rejects.toThrow('enough');
  expect([aborted.stops, aborted.runtime.pendingTimers]).toEqual([1, 0]);
});

test('does not start with an aborted signal', async () => {
  const signal = AbortSignal.abort();
  const started = waitUntil<string>(
    { runtime: new VirtualRuntime() },
    { signal },
    () => expect.unreachable('it starts'),
    () => 'aborted',
  );
  expect(await started).toBe('aborted');
});
