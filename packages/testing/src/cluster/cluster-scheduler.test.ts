import { cluster } from '@conclave/testing';
import { concat, debounceTime, delay, interval, map, NEVER, of, scheduled, take, timeout, timer } from 'rxjs';
import { expect, test } from 'vitest';

test('a timer ticks at its virtual times, up to and including the end of advance', async () => {
  await using c = await cluster();
  const start = c.scheduler.now();
  const times: number[] = [];
  const ticking = timer(0, 60_000, c.scheduler).subscribe(() => times.push(c.scheduler.now() - start));
  await c.advance(180_000);
  expect(times).toEqual([0, 60_000, 120_000, 180_000]);
  ticking.unsubscribe();
  await c.advance(180_000);
  expect(times).toHaveLength(4);
});

test('the time of the scheduler is the wall clock, so a timer takes a date', async () => {
  await using c = await cluster();
  const date = new Date(c.runtime.wall() + 5_000);
  const times: number[] = [];
  timer(date, c.scheduler).subscribe(() => times.push(c.runtime.wall()));
  await c.advance(10_000);
  expect(times).toEqual([date.getTime()]);
});

test('operators of time follow the scheduler', async () => {
  await using c = await cluster();
  const { scheduler } = c;
  const letters = interval(20, scheduler).pipe(
    take(3),
    map((at) => 'abc'[at]),
  );
  await c.expectMarbles(letters.pipe(delay(10, scheduler)), '---a-b-(c|)');
  await c.expectMarbles(concat(letters, NEVER).pipe(debounceTime(30, scheduler)), '---------c-');
  await c.expectMarbles(NEVER.pipe(timeout({ first: 50, scheduler, with: () => of('t') })), '-----(t|)');
});

test('work without a delay runs in order, later than the call and at the same time', async () => {
  await using c = await cluster();
  const seen: number[] = [];
  scheduled([1, 2, 3], c.scheduler).subscribe((value) => seen.push(value));
  expect(seen).toEqual([]);
  await c.advance(0);
  expect(seen).toEqual([1, 2, 3]);
});

test('an action gets its state, and scheduling it again replaces its time and state', async () => {
  await using c = await cluster();
  const start = c.scheduler.now();
  const seen: string[] = [];
  c.scheduler.schedule(
    function (state) {
      seen.push(`${state} at ${c.scheduler.now() - start}`);
      if (state !== 'first') return;
      this.schedule('replaced', 10);
      this.schedule('second', 20);
    },
    5,
    'first',
  );
  await c.advance(100);
  expect(seen).toEqual(['first at 5', 'second at 25']);
});

test('an error of scheduled work rejects advance, and ends only that action', async () => {
  await using c = await cluster();
  let ticks = 0;
  interval(10, c.scheduler).subscribe(() => ticks++);
  const failing = c.scheduler.schedule(function () {
    this.schedule(undefined, 10);
    throw new Error('broken');
  }, 15);
  await expect(c.advance(100)).rejects.toThrow('broken');
  expect(failing.closed).toBe(true);
  await c.advance(100);
  expect(ticks).toBe(11);
});

test('an endless loop without a delay is an error instead of a hang', async () => {
  await using c = await cluster();
  interval(0, c.scheduler).subscribe();
  await expect(c.advance(1)).rejects.toThrow('give repeated work a delay');
});

test('a forgotten interval does not tick while the cluster closes, and later work is cancelled', async () => {
  const c = await cluster();
  const client = await c.client();
  await c.run(client.lease.grant({ ttlSeconds: 5 }));
  let ticks = 0;
  interval(0, c.scheduler).subscribe(() => ticks++);
  await c.close();
  expect(ticks).toBe(0);
  expect(c.scheduler.schedule(() => ticks++).closed).toBe(true);
});
