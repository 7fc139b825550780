import { expect, test } from 'vitest';
import { heldTimers } from './held-timers.ts';

test('fires long timers only after the release, unless they were cancelled', async () => {
  const runtime = heldTimers(1);
  const fired: string[] = [];
  runtime.timer(1, () => fired.push('short'));
  runtime.timer(2, () => fired.push('long'));
  const cancelled = runtime.timer(2, () => fired.push('cancelled'));
  await new Promise((resolve) => setTimeout(resolve, 20));
  expect(fired).toEqual(['short']);
  cancelled.cancel();
  runtime.release();
  expect(fired).toEqual(['short', 'long']);
});
