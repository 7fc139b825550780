import { VirtualRuntime } from '@conclave/testing';
import * as fc from 'fast-check';
import { describe, expect, it, vi } from 'vitest';
import type { LeaseListener, LeaseSource } from '../lease/lease-table.ts';
import type { CheckpointLog } from './lease-checkpoints.ts';
import { DeadlineHeap, LeaseKeeper, minLeaseTtlSeconds } from './lease-keeper.ts';

class Table implements LeaseSource {
  readonly leases: Map<bigint, number> = new Map();
  readonly clockMs = 0;
  #listener: LeaseListener | undefined;

  forEach(visit: (id: bigint, ttlSeconds: number, endsAtMs: number) => void): void {
    for (const [id, ttl] of this.leases) visit(id, ttl, 0);
  }
  listen(listener: LeaseListener): void {
    this.#listener = listener;
  }
  grant(id: bigint, ttl: number): void {
    this.leases.set(id, ttl);
    this.#listener?.granted(id, ttl);
  }
  revoke(id: bigint): void {
    if (this.leases.delete(id)) this.#listener?.revoked(id);
  }
}

interface Fixture {
  readonly runtime: VirtualRuntime;
  readonly table: Table;
  readonly keeper: LeaseKeeper;
  /** Revokes that the keeper requested, and when. */
  readonly revokes: { id: bigint; at: number }[];
  /** Term of each revoke. */
  readonly terms: number[];
  /** Completes the pending revokes, or fails them. */
  settle(fail?: 'fail'): Promise<void>;
  /** Duration of a revoke. If undefined, revokes are pending until `settle`. */
  revokeMs: number | undefined;
  /** Whether pending revokes are committed, and only wait to be applied. */
  areCommitted: boolean;
  /** If false, the read barrier that confirms leadership fails. */
  isLeader: boolean;
}

function setUp(checkpoints: CheckpointLog = { isAllowed: () => false, propose: () => Promise.resolve() }): Fixture {
  const runtime = new VirtualRuntime();
  const table = new Table();
  const pending: { id: bigint; resolve: () => void; reject: (error: Error) => void }[] = [];
  const revoke = (id: bigint, term: number): Promise<void> => {
    fixture.revokes.push({ id, at: runtime.monotonic() });
    fixture.terms.push(term);
    return new Promise((resolve, reject) => {
      if (fixture.revokeMs === undefined) pending.push({ id, resolve, reject });
      else
        runtime.timer(fixture.revokeMs, () => {
          table.revoke(id);
          resolve();
        });
    });
  };
  const confirmLeadership = (): Promise<void> => (fixture.isLeader ? Promise.resolve() : Promise.reject(new Error('deposed')));
  const isRevoking = (id: bigint): boolean => fixture.areCommitted && pending.some((one) => one.id === id);
  const fixture: Fixture = {
    runtime,
    table,
    areCommitted: false,
    keeper: new LeaseKeeper({ runtime, table, revoke, isRevoking, checkpoints, confirmLeadership, electionTimeoutMs: 1000 }),
    revokes: [],
    terms: [],
    revokeMs: 0,
    isLeader: true,
    async settle(fail) {
      for (const { id, resolve, reject } of pending.splice(0)) {
        if (fail) {
          reject(new Error('request timed out'));
          continue;
        }
        table.revoke(id);
        resolve();
      }
      await runtime.advance(0);
    },
  };
  return fixture;
}

/** `state` is the result of the promise, its error message, or 'pending'. */
function track(promise: Promise<number>): { state: number | string } {
  const box: { state: number | string } = { state: 'pending' };
  promise.then(
    (value) => {
      box.state = value;
    },
    (error: unknown) => {
      box.state = (error as Error).message;
    },
  );
  return box;
}

describe('minimum lease TTL', () => {
  it.each([
    [1000, 2],
    [500, 1],
    [100, 1],
    [2000, 3],
    [50_000, 75],
  ])('with an election timeout of %d ms is %d s', (electionTimeoutMs, ttl) => {
    expect(minLeaseTtlSeconds(electionTimeoutMs)).toBe(ttl);
  });
});

describe('checkpoints', () => {
  /** Returns a leader whose entries stay under way until the test settles them. */
  function leading(): Fixture & { readonly entries: { endsAtMs: number[]; apply(): void; fail(): void }[] } {
    const entries: ReturnType<typeof leading>['entries'] = [];
    const propose: CheckpointLog['propose'] = ({ leases }) =>
      new Promise<void>((apply, reject) => {
        entries.push({ endsAtMs: leases.map(({ endsAtMs }) => endsAtMs), apply, fail: () => reject(new Error('timed out')) });
      });
    const fixture = setUp({ isAllowed: () => true, propose });
    fixture.keeper.promote(1, 0);
    return { ...fixture, entries };
  }

  it.each(['apply', 'fail'] as const)('that are under way are cleared before any renewal is answered (%s)', async (outcome) => {
    const { runtime, table, keeper, entries } = leading();
    table.grant(1n, 10);
    await runtime.advance(6000);
    const first = track(keeper.renew(1n));
    await runtime.advance(10);
    entries[0]![outcome]();
    await runtime.advance(10);
    const second = track(keeper.renew(1n));
    await runtime.advance(10);
    expect(entries.map(({ endsAtMs }) => endsAtMs)).toEqual([[10_000], [0]]);
    expect([first.state, second.state]).toEqual(['pending', 'pending']);
    entries[1]!.apply();
    await runtime.advance(0);
    expect([first.state, second.state]).toEqual([10, 10]);
  });

  it('fail a renewal if the clearing fails or the term ends', async () => {
    const { runtime, table, keeper, entries } = leading();
    table.grant(1n, 10);
    await runtime.advance(5600);
    entries[0]!.apply();
    const first = track(keeper.renew(1n));
    await runtime.advance(10);
    entries[1]!.fail();
    await runtime.advance(10);
    const second = track(keeper.renew(1n));
    await runtime.advance(10);
    keeper.demote();
    await runtime.advance(0);
    expect([first.state, second.state]).toEqual(['timed out', 'etcdserver: no leader']);
  });

  it('of 100,000 leases take 100 entries', async () => {
    const { runtime, table, entries } = leading();
    for (let id = 1n; id <= 100_000n; id++) table.grant(id, 10);
    await runtime.advance(5500);
    for (const { apply } of entries) {
      apply();
      await runtime.advance(1);
    }
    expect(entries.map(({ endsAtMs }) => endsAtMs.length)).toEqual(Array(100).fill(1000));
  });

  it('of many long leases are decided in several turns, so that the leader keeps answering', async () => {
    let decided = 0;
    const { runtime, table, keeper } = setUp({ isAllowed: () => ++decided < 0, propose: () => Promise.resolve() });
    keeper.promote(1, 0);
    for (let id = 1n; id <= 20_000n; id++) table.grant(id, 3600);
    const afterFirstTurn = new Promise<number>((resolve) => runtime.timer(101_000, () => resolve(decided)));
    await runtime.advance(102_000);
    expect(await afterFirstTurn).toBe(5000);
    expect(decided).toBe(20_000);
  });
});

describe('lease expiry', () => {
  it('revokes a lease once, when its TTL has passed', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    keeper.promote(1, 0);
    table.grant(1n, 10);
    await runtime.advance(9999);
    expect([revokes, keeper.remainingSeconds(1n)]).toEqual([[], 0]);
    await runtime.advance(1);
    expect(revokes).toEqual([{ id: 1n, at: 10_000 }]);
    await runtime.advance(60_000);
    expect([revokes.length, keeper.remainingSeconds(1n)]).toEqual([1, undefined]);
  });

  it('revokes a lease in the term in which the member was promoted', async () => {
    const { runtime, table, keeper, terms } = setUp();
    keeper.promote(3, 0);
    table.grant(7n, 10);
    await runtime.advance(10_000);
    keeper.promote(5, 0);
    table.grant(8n, 10);
    await runtime.advance(10_000);
    expect(terms).toEqual([3, 5]);
  });

  it('revokes no lease on a member that does not lead', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    table.grant(1n, 10);
    await runtime.advance(60_000);
    expect([revokes, keeper.remainingSeconds(1n), runtime.pendingTimers]).toEqual([[], undefined, 0]);
  });

  it('restarts the TTL plus an election timeout when the member becomes leader', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    keeper.promote(1, 0);
    table.grant(1n, 10);
    await runtime.advance(9000);
    keeper.demote();
    await runtime.advance(9000);
    keeper.promote(1, 0);
    expect(keeper.remainingSeconds(1n)).toBe(11);
    await runtime.advance(11_000);
    expect(revokes).toEqual([{ id: 1n, at: 29_000 }]);
  });

  it('spreads the deadlines of thousands of equal leases when the member becomes leader', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    for (let id = 1n; id <= 3000n; id++) table.leases.set(id, id % 3n === 0n ? 7 : 5);
    keeper.promote(1, 60_000);
    await runtime.advance(5999);
    expect(revokes).toEqual([]);
    await runtime.advance(10_000);
    expect(revokes).toHaveLength(3000);
    const inSecond = (second: number): number => revokes.filter(({ at }) => Math.floor(at / 1000) === second).length;
    const most = Math.max(...Array.from({ length: 20 }, (_, second) => inSecond(second)));
    expect(most).toBeGreaterThan(700);
    expect(most).toBeLessThan(800);
    // Leases with the shorter TTL expire first.
    expect(revokes.findIndex(({ id }) => id % 3n === 0n)).toBeGreaterThanOrEqual(2000);
  });

  it('gives thousands of holders three more seconds to return after all members were down', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    for (let id = 1n; id <= 1001n; id++) table.leases.set(id, 10);
    keeper.promote(1, 0);
    await runtime.advance(13_999);
    expect(revokes).toEqual([]);
    await runtime.advance(1500);
    expect(revokes).toHaveLength(1001);
  });

  it('does not spread the deadlines of a hundred equal leases', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    for (let id = 1n; id <= 100n; id++) table.leases.set(id, 5);
    keeper.promote(1, 0);
    await runtime.advance(6200);
    expect(revokes).toHaveLength(100);
  });

  it('forgets a lease that a client revokes, and accepts a new lease with the same id', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    keeper.promote(1, 0);
    table.grant(1n, 10);
    table.revoke(1n);
    await runtime.advance(5000);
    table.grant(1n, 20);
    await runtime.advance(19_000);
    expect([revokes, keeper.remainingSeconds(1n)]).toEqual([[], 1]);
    await runtime.advance(1000);
    expect(revokes).toEqual([{ id: 1n, at: 25_000 }]);
  });

  it('supports a TTL longer than the longest timer', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    keeper.promote(1, 0);
    table.grant(1n, 9_000_000_000);
    await runtime.advance(2 ** 31);
    expect([revokes, keeper.remainingSeconds(1n)]).toEqual([[], 9_000_000_000 - Math.ceil(2 ** 31 / 1000)]);
  });
});

describe('lease renewal', () => {
  it('returns the TTL and restarts it', async () => {
    const { runtime, table, keeper, revokes } = setUp();
    keeper.promote(1, 0);
    table.grant(1n, 10);
    await runtime.advance(6000);
    expect(await runtime.run(keeper.renew(1n))).toBe(10);
    await runtime.advance(9000);
    expect(revokes).toEqual([]);
    await runtime.advance(1000);
    expect(revokes).toEqual([{ id: 1n, at: 16_000 }]);
  });

  it('returns 0 for an unknown lease', async () => {
    const { runtime, keeper } = setUp();
    keeper.promote(1, 0);
    expect(await runtime.run(keeper.renew(1n))).toBe(0);
  });

  it('returns 0 for an expired lease once the lease is revoked', async () => {
    const fixture = setUp();
    fixture.revokeMs = undefined;
    fixture.keeper.promote(1, 0);
    fixture.table.grant(1n, 10);
    await fixture.runtime.advance(10_000);
    const late = track(fixture.keeper.renew(1n));
    await fixture.runtime.advance(500);
    expect(late.state).toBe('pending');
    await fixture.settle();
    expect(late.state).toBe(0);
  });

  it('rejects and does not extend the lease when leadership cannot be confirmed', async () => {
    const fixture = setUp();
    fixture.keeper.promote(1, 0);
    fixture.table.grant(1n, 10);
    await fixture.runtime.advance(6000);
    fixture.isLeader = false;
    const renewal = track(fixture.keeper.renew(1n));
    await fixture.runtime.advance(0);
    expect([renewal.state, fixture.keeper.remainingSeconds(1n)]).toEqual(['deposed', 4]);
  });

  it('rejects on a member that does not lead', async () => {
    const { runtime, keeper } = setUp();
    const renewal = track(keeper.renew(1n));
    await runtime.advance(0);
    expect(renewal.state).toBe('etcdserver: no leader');
  });

  it('rejects while it waits for a revoke when leadership ends, even if the member leads again at once', async () => {
    const fixture = setUp();
    fixture.revokeMs = undefined;
    fixture.keeper.promote(1, 0);
    fixture.table.grant(1n, 10);
    await fixture.runtime.advance(10_000);
    const late = track(fixture.keeper.renew(1n));
    await fixture.runtime.advance(0);
    fixture.keeper.promote(2, 0);
    await fixture.runtime.advance(0);
    expect([late.state, fixture.keeper.remainingSeconds(1n)]).toEqual(['etcdserver: no leader', 11]);
  });
});

it('returns the remaining and the granted time of a lease while the member leads', async () => {
  const { runtime, table, keeper } = setUp();
  keeper.promote(1, 0);
  table.grant(7n, 5);
  await runtime.advance(1500);
  expect(await keeper.remaining(7n)).toEqual({ remainingSeconds: 3, grantedSeconds: 5 });
  expect(await keeper.remaining(8n)).toBeUndefined();
  keeper.demote();
  await expect(keeper.remaining(7n)).rejects.toThrow('no leader');
});

describe('revokes of expired leases', () => {
  it.for([3, 200])('keep a pace of 1000 per second if each takes %i ms', async (revokeMs) => {
    const fixture = setUp();
    fixture.revokeMs = revokeMs;
    fixture.keeper.promote(1, 0);
    for (let id = 1n; id <= 5000n; id++) fixture.table.grant(id, 5);
    await fixture.runtime.advance(12_000);
    expect(fixture.table.leases.size).toBe(0);
    expect(new Set(fixture.revokes.map(({ id }) => id)).size).toBe(5000);
    const inWindow = fixture.revokes.map(({ at }) => fixture.revokes.filter((other) => other.at >= at && other.at < at + 1000).length);
    expect(Math.max(...inWindow)).toBeLessThanOrEqual(1017);
    const atOnce = fixture.revokes.filter(({ at }) => at === fixture.revokes[0]?.at);
    expect(atOnce.length).toBeLessThanOrEqual(17);
    const last = fixture.revokes.at(-1)!;
    expect(last.at).toBeLessThan(10_100);
  });

  it.for([
    { count: 256, what: 'committed', areCommitted: false },
    { count: 16, what: 'applied', areCommitted: true },
  ])('wait while $count are not yet $what', async ({ count, areCommitted }) => {
    const fixture = setUp();
    fixture.revokeMs = undefined;
    fixture.areCommitted = areCommitted;
    fixture.keeper.promote(1, 0);
    for (let id = 1n; id <= 600n; id++) fixture.table.grant(id, 5);
    await fixture.runtime.advance(20_000);
    expect(fixture.revokes).toHaveLength(count);
    await fixture.settle();
    await fixture.runtime.advance(1000);
    // One more may begin before the keeper has learnt of all that were applied.
    expect([2 * count, 2 * count + 1]).toContain(fixture.revokes.length);
  });

  it('are retried after one second when they fail', async () => {
    const fixture = setUp();
    fixture.revokeMs = undefined;
    fixture.keeper.promote(1, 0);
    fixture.table.grant(1n, 5);
    await fixture.runtime.advance(5000);
    await fixture.settle('fail');
    await fixture.runtime.advance(999);
    expect(fixture.revokes).toHaveLength(1);
    await fixture.runtime.advance(1);
    await fixture.settle();
    await fixture.runtime.advance(10_000);
    expect(fixture.revokes.map(({ at }) => at)).toEqual([5000, 6000]);
  });
});

it('frees the memory of leases that are revoked long before they expire', () => {
  const push = vi.spyOn(DeadlineHeap.prototype, 'push');
  const { keeper, table } = setUp();
  keeper.promote(1, 0);
  for (let id = 1n; id <= 20_000n; id++) {
    table.grant(id, 86_400);
    if (id % 20n !== 0n) table.revoke(id);
  }
  const heap = push.mock.contexts[0] as DeadlineHeap<{ dueAt: number }>;
  push.mockRestore();
  expect(heap.size).toBeGreaterThanOrEqual(1000);
  expect(heap.size).toBeLessThan(3000);
});

describe('DeadlineHeap', () => {
  it('returns items in the order of a sorted list, for any sequence of pushes and pops', async () => {
    const commands = fc.array(fc.oneof(fc.nat(50), fc.constant('pop' as const)), { maxLength: 200 });
    await fc.assert(
      fc.property(commands, (list) => {
        const heap = new DeadlineHeap<{ dueAt: number }>();
        const model: number[] = [];
        for (const command of list) {
          if (command === 'pop') expect(heap.pop()?.dueAt).toBe(model.shift());
          else {
            heap.push({ dueAt: command });
            model.push(command);
            model.sort((a, b) => a - b);
          }
          expect(heap.peek()?.dueAt).toBe(model[0]);
        }
      }),
    );
  });

  it('is empty once cleared', () => {
    const heap = new DeadlineHeap();
    heap.push({ dueAt: 1 });
    heap.clear();
    expect(heap.peek()).toBeUndefined();
  });
});
