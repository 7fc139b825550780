import { RangeRequest, RangeRequest_SortOrder } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import type { MemoryHolder } from '@conclave/wire';
import { beforeEach, expect, test } from 'vitest';
import { MemoryBudget, type Share } from './memory-budget.ts';
import { isSorted } from './within-budget.ts';

const mib = 2 ** 20;
let runtime: VirtualRuntime;
let budget: MemoryBudget;

beforeEach(() => {
  runtime = new VirtualRuntime({ seed: 1 });
  budget = new MemoryBudget(runtime, 100 * mib);
});

class Reader implements MemoryHolder {
  movedBytes = 0;
  isEvicted = false;

  constructor(bytes: number) {
    budget.sending(this, bytes);
  }

  evict(): void {
    this.isEvicted = true;
    budget.sending(this, 0);
    budget.receiving(this, 0);
  }
}

class Waiting {
  isCancelled = false;
  share: Share | undefined;
  error: unknown;

  constructor() {
    budget.wait(this, 0).then(
      (share) => Object.assign(this, { share }),
      (error: unknown) => Object.assign(this, { error }),
    );
  }
}

test('admits one read at a time, in order, lets it exceed the budget, and skips a cancelled one', async () => {
  const [first, second, third] = [new Waiting(), new Waiting(), new Waiting()] as const;
  second.isCancelled = true;
  await runtime.advance(0);
  expect([first.share?.growTo(2_000 * mib), third.share]).toEqual([true, undefined]);
  expect([budget.share().growTo(mib), budget.share().growTo(100_000)]).toEqual([false, true]);
  first.share?.release();
  await runtime.advance(0);
  expect([second.error, third.share?.isAdmitted, budget.usedBytes]).toEqual([expect.objectContaining({ code: 1 }), true, 0]);
});

test('ends the calls of slow clients only while others wait, and keeps those of steady clients', async () => {
  const [stalled, dripping, steady] = [new Reader(10 * mib), new Reader(45 * mib), new Reader(35 * mib)] as const;
  await runtime.advance(600_000);
  expect(budget.counts.evicted).toBe(0);
  const waiting = new Waiting();
  for (let second = 0; second < 8; second++) {
    dripping.movedBytes += 1_000;
    steady.movedBytes += mib;
    await runtime.advance(1_000);
  }
  expect([stalled.isEvicted, dripping.isEvicted, steady.isEvicted, waiting.share?.isAdmitted]).toEqual([true, true, false, true]);
});

test('refuses waiting calls once the queue has stood still for 30 s', async () => {
  const steady = [new Reader(1_000 * mib), new Reader(1_000 * mib)];
  const waiting = new Waiting();
  for (let second = 0; second < 31; second++) {
    expect(waiting.error === undefined).toBe(second < 30);
    for (const reader of steady) reader.movedBytes += mib;
    await runtime.advance(1_000);
  }
  expect(waiting.error).toMatchObject({ code: 14, trailers: { 'conclave-outcome': 'not-applied' } });
  expect([budget.counts.evicted, budget.waitingCalls]).toEqual([0, 0]);
});

test('spares a slow client that holds little, such as that of a backup', async () => {
  const [backup, stalled, steady] = [new Reader(100_000), new Reader(50 * mib), new Reader(40 * mib)] as const;
  new Waiting();
  for (let second = 0; second < 8; second++) {
    steady.movedBytes += mib;
    await runtime.advance(1_000);
  }
  expect([backup.isEvicted, stalled.isEvicted]).toEqual([false, true]);
});

test('one huge response, sent or still being read, stops neither other reads nor the responses of writes', async () => {
  const reader = new Reader(1_000 * mib);
  const waiting = new Waiting();
  await runtime.advance(0);
  reader.evict();
  expect(waiting.share?.growTo(1_000 * mib)).toBe(true);
  expect(budget.shareOfWrite(mib)).toBeDefined();
});

test('counts a range with a revision filter as sorted, and a descending one as not', () => {
  const range = { key: Uint8Array.of(1), rangeEnd: Uint8Array.of(2) };
  const ranges = [{ minModRevision: 1 }, { sortOrder: RangeRequest_SortOrder.DESCEND }];
  expect(ranges.map((init) => isSorted(RangeRequest.create({ ...range, ...init })))).toEqual([true, false]);
});

test('one huge response leaves room for requests and for the responses of writes', () => {
  new Reader(1_000 * mib);
  const taken = Array.from({ length: 30 }, () => budget.receiving(new Reader(0), mib));
  expect(taken.filter(Boolean)).toHaveLength(25);
  expect([budget.shareOfWrite(80 * mib) !== undefined, budget.shareOfWrite(mib)]).toEqual([true, undefined]);
});
