import { expect, test } from 'vitest';
import { onAbort } from './abort.ts';

test('calls each listener once, except removed ones', () => {
  const controller = new AbortController();
  const called: string[] = [];
  onAbort(controller.signal, () => called.push('a'));
  const stop = onAbort(controller.signal, () => called.push('b'));
  onAbort(controller.signal, () => called.push('c'));
  stop();
  controller.abort();
  controller.abort();
  expect(called).toEqual(['a', 'c']);
});

test('a listener can remove another during the abort', () => {
  const controller = new AbortController();
  const called: string[] = [];
  onAbort(controller.signal, () => {
    called.push('a');
    stop();
  });
  const stop = onAbort(controller.signal, () => called.push('b'));
  controller.abort();
  expect(called).toEqual(['a']);
});

test('keeps the listeners of different signals apart', () => {
  const one = new AbortController();
  const other = new AbortController();
  let isTold = false;
  onAbort(other.signal, () => {
    isTold = true;
  });
  one.abort();
  expect(isTold).toBe(false);
});
