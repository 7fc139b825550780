import { VirtualRuntime } from '@conclave/testing';
import { Machine } from '@conclave/testing/simulation';
import { expect, test } from 'vitest';
import { Recovery } from './recovery.ts';

/** Returns a recovery whose first renewal was answered after a second, and a function that blocks its event loop for another. */
async function renewed() {
  const time = new VirtualRuntime();
  const machine = new Machine(time, { name: 'app' });
  const recovery = new Recovery(Object.assign(machine.boot(), { random: () => 0.5 }));
  recovery.onOutage();
  recovery.onConnected();
  recovery.onRenewalSent();
  await time.advance(1_000);
  recovery.onRenewed();
  const lag = async (): Promise<void> => {
    machine.pause();
    await time.advance(1_000);
    machine.resume();
    await time.advance(1);
  };
  return { time, recovery, lag };
}

test('a responsive process is never congested, and goes on after the random wait', async () => {
  const { time, recovery } = await renewed();
  await time.advance(1_900);
  expect([recovery.isUnderWay, recovery.isCongested]).toEqual([true, false]);
  await time.advance(200);
  expect(recovery.isUnderWay).toBe(false);
});

test.each([
  [10, true],
  [1_500, false],
])('a first connection that took %i ms decides whether an answer is overdue after 3 s', async (connectMs, isOverdue) => {
  const time = new VirtualRuntime();
  const recovery = new Recovery(Object.assign(new Machine(time, { name: 'app' }).boot(), { random: () => 0.5 }));
  recovery.onOutage();
  recovery.onConnected(connectMs);
  recovery.onRenewalSent();
  await time.advance(3_000);
  expect([recovery.needsAnotherConnection, recovery.needsOneConnection]).toEqual([isOverdue, !isOverdue]);
});

test('the wait stands still while the event loop lags', async () => {
  const { time, recovery, lag } = await renewed();
  for (let turn = 0; turn < 20; turn++) await lag();
  expect(recovery.isCongested).toBe(true);
  await time.advance(2_100);
  expect([recovery.isUnderWay, recovery.isCongested]).toEqual([false, false]);
});

test('the wait also ends in a process that always lags', async () => {
  const { recovery, lag } = await renewed();
  for (let turn = 0; turn < 60; turn++) await lag();
  expect(recovery.isUnderWay).toBe(false);
});

test('a second outage cancels the wait of the first, so that leases are renewed first again', async () => {
  const { time, recovery } = await renewed();
  recovery.onOutage();
  await time.advance(10_000);
  recovery.onConnected();
  expect(recovery.isHoldingBack).toBe(true);
});
