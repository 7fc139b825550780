// Tests of how consumers keep healthy items from becoming dead letters, in virtual time.
import { type QueueConsumeOptions, queue } from '@conclave/recipes/kit';
import type { Client } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const sleep = ({ runtime }: Client, delayMs: number) => new Promise<void>((resolve) => runtime.timer(delayMs, resolve));
const hang = () => new Promise(() => undefined);
const fail = () => Promise.reject(new Error('no database'));

async function filled(count: number) {
  const scene = await notedCluster();
  const own = await queue(scene.client, 'videos');
  await scene.store.run(Promise.all(Array.from({ length: count }, (_, at) => own.add(at))));
  return { ...scene, own, others: await queue(scene.other, 'videos') };
}

test.for<{ items: number; options: QueueConsumeOptions; running: number; warned: number }>([
  { items: 5, options: {}, running: 1, warned: 1 },
  { items: 5, options: { isolateAfterCrash: false }, running: 5, warned: 0 },
  { items: 5, options: { concurrency: 1 }, running: 1, warned: 0 },
  { items: 1, options: {}, running: 1, warned: 0 },
])('after a crash with $items items, $options runs $running with $warned warnings', async ({ items, options, running, warned }) => {
  await using s = await filled(items);
  const usual = { concurrency: 5, maxAttempts: 2 };
  await s.store.run(s.others.consume(usual, hang));
  await s.store.advance(1_000);
  s.store.crash(s.other);
  const consumer = await s.store.run(s.own.consume({ ...usual, ...options }, () => sleep(s.client, 60_000)));
  await s.store.advance(50_000);
  expect(consumer.state.running).toBe(running);
  expect(s.warnings).toEqual(Array(warned).fill(expect.stringContaining('isolateAfterCrash')));
});

test('a consumer that fails every item leaves the last attempts to a slower, healthy one', async () => {
  await using s = await filled(20);
  await s.store.run(s.others.consume(() => sleep(s.other, 5_000)));
  await s.store.run(s.own.consume(fail));
  await s.store.advance(110_000);
  expect(await s.store.run(s.own.counts())).toEqual({ waiting: 0, delayed: 0, running: 0, dead: 0 });
});

test.for([
  { other: 'is missing', body: undefined, afterMs: 20_000, dead: 10 },
  { other: 'fails too', body: fail, afterMs: 20_000, dead: 10 },
  { other: 'hangs', body: hang, afterMs: 80_000, dead: 9 },
])('failing items become dead letters if the other consumer $other', async ({ body, afterMs, dead }) => {
  await using s = await filled(10);
  if (body !== undefined) await s.store.run(s.others.consume(body));
  await s.store.run(s.own.consume(fail));
  await s.store.advance(afterMs);
  expect(await s.store.run(s.own.counts())).toMatchObject({ dead });
});
