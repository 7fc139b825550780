import { ConclaveError, type ConclaveErrorInit } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { VirtualRuntime } from '@conclave/testing';
import { expect, test, vi } from 'vitest';

const error = (code: string, outcome: ConclaveErrorInit<string>['outcome'] = 'not-applied'): ConclaveError =>
  new ConclaveError({ code, message: code, outcome });

/** Fails with these errors in order, then returns the number of attempts before it. */
function failing(...errors: readonly unknown[]) {
  return async (_: unknown, attempt: number): Promise<number> => {
    if (attempt < errors.length) throw errors[attempt];
    return attempt;
  };
}

test('repeats a call after retryable errors, with growing pauses', async () => {
  const runtime = new VirtualRuntime();
  expect(await runtime.run(retry({ runtime }, {}, failing(error('unavailable'), error('internal', 'unknown'))))).toBe(2);
  expect(runtime.monotonic()).toBeGreaterThanOrEqual(25 + 50);
  expect(runtime.monotonic()).toBeLessThanOrEqual(50 + 100);
});

test('rejects at once with an error that is not retryable, unless the caller accepts it', async () => {
  const runtime = new VirtualRuntime();
  await expect(retry({ runtime }, {}, failing(error('permission-denied')))).rejects.toMatchObject({ code: 'permission-denied' });
  expect(await runtime.run(retry({ runtime }, {}, failing(new Error('other')), () => true))).toBe(1);
});

test('rejects with the last error when the next pause would exceed the deadline, and tells each attempt the time left', async () => {
  const runtime = new VirtualRuntime();
  const left: (number | undefined)[] = [];
  const call = async ({ deadlineMs }: { readonly deadlineMs?: number | undefined }): Promise<never> => {
    left.push(deadlineMs);
    throw error('unavailable');
  };
  await expect(runtime.run(retry({ runtime }, { deadlineMs: 1_000 }, call))).rejects.toMatchObject({ code: 'unavailable' });
  expect(runtime.monotonic()).toBeLessThan(1_000);
  expect(left[0]).toBe(1_000);
  expect(left.at(-1)).toBe(1_000 - runtime.monotonic());
});

test('an abort during a pause ends it with the outcome of the last attempt', async () => {
  const runtime = new VirtualRuntime();
  const controller = new AbortController();
  runtime.timer(10, () => controller.abort('enough'));
  const retried = retry({ runtime }, { signal: controller.signal }, failing(error('unavailable', 'unknown')));
  await expect(runtime.run(retried)).rejects.toMatchObject({ code: 'cancelled', outcome: 'unknown', cause: 'enough' });
  expect(runtime.monotonic()).toBe(10);
});

test.each([
  ['unavailable', 'has a leader'],
  ['not-supported-for-learner', 'all voting members'],
])('the warning about a call that keeps failing with %s names its remedy', async (code, remedy) => {
  const warn = vi.fn();
  const runtime = new VirtualRuntime({ log: { debug: vi.fn(), info: vi.fn(), warn, error: vi.fn() } });
  await expect(runtime.run(retry({ runtime }, { deadlineMs: 60_000 }, () => Promise.reject(error(code))))).rejects.toMatchObject({ code });
  expect(warn.mock.calls).toEqual([[expect.objectContaining({ code: 'CONCLAVE_STORE_UNAVAILABLE' }), expect.stringContaining(remedy)]]);
});
