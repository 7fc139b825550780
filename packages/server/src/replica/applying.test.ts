import type { Entry } from '@conclave/raft';
import { VirtualRuntime } from '@conclave/testing';
import { expect, it } from 'vitest';
import { Applying } from './applying.ts';

const entries = (from: number, to: number): Entry[] =>
  Array.from({ length: to - from + 1 }, (_, at) => ({ term: 1, index: from + at, type: 'normal', data: new Uint8Array(0) }));

it('drops queued entries when a snapshot arrives, and applies the entries after it', async () => {
  const runtime = new VirtualRuntime();
  const applied: number[] = [];
  let resume = (): void => undefined;
  const stateMachine = {
    isFull: false,
    onRoom(listener: () => void): void {
      resume = listener;
    },
    applyEmpty: (index: number) => void applied.push(index),
  };
  const context = { id: 1n, runtime, stateMachine, raft: { step: () => {} }, loop: { run: (work: () => void) => work() } };
  const applying = new Applying(
    context as never,
    { termApplied: () => {} } as never,
    { applied: () => {}, compact: () => {} },
    { onTerm: () => {}, onSelfRemoved: () => {}, onApplied: () => {}, onBacklog: () => {} },
  );
  applying.push(entries(1, 2));
  stateMachine.isFull = true;
  applying.push(entries(3, 5));
  applying.clear();
  stateMachine.isFull = false;
  resume();
  applying.push(entries(21, 22));
  await runtime.advance(0);
  expect(applied).toEqual([1, 2, 21, 22]);
});
