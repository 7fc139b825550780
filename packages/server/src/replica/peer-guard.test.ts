import { VirtualRuntime } from '@conclave/testing';
import { describe, expect, it } from 'vitest';
import type { LocalMemory, PeerMark } from '../storage/contract.ts';
import { PeerGuard } from './peer-guard.ts';

class Memory implements LocalMemory {
  readonly incarnation = 1;
  readonly marks: Map<bigint, PeerMark> = new Map();

  peer(id: bigint): PeerMark | undefined {
    return this.marks.get(id);
  }
  notePeer(id: bigint, mark: PeerMark): void {
    this.marks.set(id, mark);
  }
}

function setUp(memory = new Memory()) {
  const errors: object[] = [];
  const runtime = new VirtualRuntime({ log: { debug() {}, info() {}, warn() {}, error: (fields) => errors.push(fields) } });
  const guard = new PeerGuard({ runtime, memory, electionTicks: 10 });
  const tick = (ticks: number): void => {
    for (let count = 0; count < ticks; count++) guard.tick();
  };
  /** Delivers a packet of member 2. @returns whether the guard admits it */
  const receive = (incarnation: number, durableIndex: number, commitIndex = durableIndex): boolean =>
    guard.admits({ from: 2n, to: 1n, incarnation, durableIndex, commitIndex, frames: [] });
  return { runtime, guard, memory, errors, receive, tick };
}

describe('a member whose disk is intact', () => {
  it('is admitted after it has lost uncommitted entries', () => {
    const { receive, guard, errors } = setUp();
    expect([receive(1, 10), receive(1, 50, 20), receive(2, 20, 0), receive(2, 19, 19)]).toEqual([true, true, true, true]);
    expect([guard.isRefused(2n), errors]).toEqual([false, []]);
  });

  it('is admitted when its packets arrive out of order, but packets sent before its restart are dropped', () => {
    const { receive, guard, tick, errors } = setUp();
    receive(1, 100);
    expect(receive(1, 90)).toBe(true);
    tick(10);
    receive(2, 100);
    expect([receive(1, 100), receive(1, 90), receive(2, 95)]).toEqual([false, false, true]);
    expect([guard.isRefused(2n), errors]).toEqual([false, []]);
  });
});

it('admits outdated packets that arrived while this process was suspended', async () => {
  const { receive, guard, tick, runtime, errors } = setUp();
  receive(1, 100);
  await runtime.advance(60_000);
  tick(1);
  expect([receive(1, 99), receive(1, 101), guard.isRefused(2n), errors]).toEqual([true, true, false, []]);
});

describe('a member whose disk was restored to an earlier state', () => {
  it('is refused at once with a new incarnation', () => {
    const { receive, guard, errors } = setUp();
    receive(3, 100);
    expect([receive(4, 99), guard.isRefused(2n)]).toEqual([false, true]);
    receive(4, 99);
    expect(errors).toEqual([
      { code: 'CONCLAVE_MEMBER_ROLLED_BACK', member: '2', incarnation: 4, durableIndex: 99, seenIncarnation: 3, seenIndex: 100 },
    ]);
  });

  it.each([
    ['the same', 3],
    ['an earlier', 2],
  ])('is refused with %s incarnation once outdated packets no longer count as delayed', (_, incarnation) => {
    const { receive, guard, tick } = setUp();
    receive(3, 100);
    tick(20);
    expect([receive(incarnation, 99), guard.isRefused(2n)]).toEqual([false, true]);
  });

  it('stays refused when packets of earlier incarnations arrive', () => {
    const { receive, guard } = setUp();
    receive(3, 100);
    receive(4, 99);
    expect([receive(3, 100), receive(3, 120), guard.isRefused(2n)]).toEqual([false, false, true]);
  });

  it('is admitted again when its log reaches the mark', () => {
    const { receive, guard } = setUp();
    receive(3, 100);
    receive(4, 99);
    expect([receive(5, 100), guard.isRefused(2n)]).toEqual([true, false]);
  });
});

describe('marks of peers', () => {
  it('are saved at once for a new incarnation, and every ten ticks as the index rises', () => {
    const { receive, guard, memory, tick } = setUp();
    receive(1, 10);
    expect(memory.peer(2n)).toEqual({ incarnation: 1, index: 10 });
    receive(1, 30, 20);
    tick(9);
    expect(memory.peer(2n)).toEqual({ incarnation: 1, index: 10 });
    guard.tick();
    expect(memory.peer(2n)).toEqual({ incarnation: 1, index: 20 });
    receive(2, 30, 0);
    expect(memory.peer(2n)).toEqual({ incarnation: 2, index: 20 });
  });

  it('survive a restart of the member that saved them', () => {
    const { memory, receive } = setUp();
    receive(3, 100);
    const restarted = setUp(memory);
    expect([restarted.receive(4, 99), restarted.guard.isRefused(2n)]).toEqual([false, true]);
  });
});
