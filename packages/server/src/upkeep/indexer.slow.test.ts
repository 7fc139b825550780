import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { changesToFormat1 } from '../../test/format-1.ts';
import { Crossings, checkIndex, indexStages, stagesOf } from '../../test/index-check.ts';
import { WatchedMember } from '../../test/watched-member.ts';

let member: WatchedMember;
beforeEach(() => {
  member = new WatchedMember();
});
afterEach(async () => {
  await member.world.close();
  checkIndex(member.backend);
});

describe('deferred rows', () => {
  it('wait while writes go on, and are written after five idle seconds', async () => {
    await member.start();
    for (let second = 0; second < 10; second++) {
      await member.put(10, 10 * second);
      await member.advance(1_000);
    }
    await member.advance(3_000);
    expect(member.backend.count('head')).toBe(0);
    await member.advance(4_000);
    expect([member.backend.count('head'), stagesOf(member.backend)]).toEqual([100, []]);
  });

  it('are written at shutdown, so that the next start reads no history', async () => {
    await member.start();
    for (let times = 0; times < 10; times++) await member.put(100, 50 * times);
    await member.world.stop('a');
    expect(stagesOf(member.backend)).toEqual([]);
    member.backend.logRowsRead = 0;
    await member.start();
    expect(member.backend.logRowsRead).toBeLessThan(10);
  });

  it('leave no fast timers once they are written and compacted', async () => {
    await member.start();
    for (let times = 0; times < 3; times++) await member.put(100);
    await member.compact();
    await member.put(100);
    await member.advance(100);
    const timer = vi.spyOn(member.world.runtime, 'timer');
    await member.advance(20_000);
    expect(timer.mock.calls.filter(([delayMs]) => delayMs < 100).length).toBeLessThan(10);
  });
});

describe('background work in small steps', () => {
  const eachStep = { flushBytes: 1, flushDelayMs: 100, deferredChanges: 40 };

  async function churn(round: number): Promise<void> {
    await member.put(5, (round * 7) % 20);
    await member.delete(2, (round * 3) % 20);
    if (round % 4 === 3) await member.compact();
    await member.advance(10);
  }

  it('leaves a right index for a crash after each step of a sweep, a batch and a conversion', async () => {
    await member.start(eachStep);
    const crossings = new Crossings();
    const errors: unknown[] = [];
    member.backend.onCommit = () => {
      for (const stage of stagesOf(member.backend)) crossings.add(stage);
      try {
        checkIndex(member.backend);
      } catch (error) {
        errors.push(error);
      }
    };
    for (let round = 0; round < 8; round++) await churn(round);
    await member.put(20);
    await member.world.stop('a');
    await member.backend.commit(changesToFormat1(member.backend));
    await member.start(eachStep);
    for (let round = 0; round < 24; round++) await churn(round);
    await member.advance(3_000);
    expect(stagesOf(member.backend)).toEqual([]);
    expect(errors.slice(0, 1)).toEqual([]);
    for (const stage of indexStages) expect(crossings.counts[stage], stage).toBeGreaterThan(10);
  });

  it('pauses while the disk is full, and ends when there is room', async () => {
    await member.start({ ...eachStep, generationBytesMax: 1 });
    for (let times = 0; times < 2; times++) await member.put(100);
    await member.compact();
    await member.world.runtime.runUntil(() => stagesOf(member.backend).includes('half a batch'));
    const { promise: room, resolve: makeRoom } = Promise.withResolvers<void>();
    member.backend.room = room;
    await member.advance(100);
    const timer = vi.spyOn(member.world.runtime, 'timer');
    await member.advance(1_000);
    const fastTimers = timer.mock.calls.filter(([delayMs]) => delayMs <= 1).length;
    const stages = stagesOf(member.backend);
    makeRoom();
    expect([fastTimers, stages]).toEqual([0, ['half a batch']]);
    await member.advance(3_000);
    expect(stagesOf(member.backend)).toEqual([]);
  });

  it('does not show in a backup', async () => {
    await member.start({ ...eachStep, deferredChanges: 4_000 });
    for (let round = 0; round < 3; round++) await member.put(100, 20 * round);
    await member.delete(30, 10);
    await member.put(5);
    await member.compact();
    const backups = new Set([await member.backup()]);
    await member.world.runtime.runUntil(() => stagesOf(member.backend).includes('half a batch'));
    backups.add(await member.backup());
    await member.advance(10_000);
    expect(stagesOf(member.backend)).toEqual([]);
    backups.add(await member.backup());
    expect(backups.size).toBe(1);
  });
});
