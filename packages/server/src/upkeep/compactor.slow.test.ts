import { Maintenance, RangeRequest } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { sleep } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { checkIndex, stagesOf } from '../../test/index-check.ts';
import { WatchedMember } from '../../test/watched-member.ts';
import { StoppedMember } from '../member/stopped-member.ts';
import { Compaction } from '../mvcc/compaction.ts';
import { tables } from '../storage/backend/backend.ts';
import { BufferedStore, type StoreBounds } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { Compactor } from './compactor.ts';
import { Indexer } from './indexer.ts';

describe('a member', () => {
  const keys = 60;
  let member: WatchedMember;
  beforeEach(() => {
    member = new WatchedMember();
  });
  afterEach(async () => {
    await member.world.close();
    checkIndex(member.backend);
  });

  /** Applies 1,200 changes a second. */
  async function load(ms: number): Promise<void> {
    for (const end = member.world.runtime.monotonic() + ms; member.world.runtime.monotonic() < end;) {
      await member.put(keys);
      await member.advance(50);
    }
  }

  /** Starts a member that looks large, and leaves it busy with a compaction that it has not begun to remove. */
  async function collect(): Promise<void> {
    member.backend.extraBytes = 100e6;
    await member.start({}, { quotaBackendBytes: 170e6 });
    await load(500);
    await member.compact();
    await load(1_000);
    expect(isRemoved()).toBe(false);
  }

  const isRemoved = (): boolean => Compaction.storedCursor(member.backend) === undefined;

  it('removes compacted rows at once while it has few writes', async () => {
    await member.start();
    for (let times = 0; times < 5; times++) await member.put(keys);
    await member.compact();
    await member.advance(500);
    expect(member.backend.count('log')).toBe(keys);
  });

  it('collects compactions while it is busy, and removes them when the load ends', async () => {
    await collect();
    await member.compact();
    await member.advance(500);
    expect(member.backend.count('log')).toBe(keys);
  });

  it('collects until its database has grown by half', async () => {
    member.backend.extraBytes = 100e6;
    await member.start();
    await load(500);
    await member.compact();
    for (const [bytes, isExpected] of [
      [100e6, false],
      [145e6, false],
      [155e6, true],
    ] as const) {
      member.backend.extraBytes = bytes;
      await load(700);
      expect(isRemoved()).toBe(isExpected);
    }
  });

  it('does not collect near its quota', async () => {
    await collect();
    member.backend.extraBytes = 128e6;
    await load(700);
    expect(isRemoved()).toBe(true);
  });

  it.each([
    ['a physical compaction', () => member.compact(true)],
    ['a defragmentation', () => member.world.ask('a', Maintenance.methods.defragment, {})],
  ])('does not let %s wait for more', async (_, call) => {
    await collect();
    const { runtime } = member.world;
    const startedAt = runtime.monotonic();
    await call();
    expect(isRemoved()).toBe(true);
    // The next check of the load would come later.
    expect(runtime.monotonic() - startedAt).toBeLessThan(45);
  });

  it.each([3, 100])('keeps up with steady load and a compaction every %d ms', async (everyMs) => {
    await member.start({ deferredChanges: 32_000, flushDelayMs: 10 });
    let rowsMax = 0;
    for (let ms = 1; ms <= 1_200; ms++) {
      await member.put(5, (ms * 35) % 200);
      if (ms % everyMs === 0) await member.compact();
      await member.advance(1);
      rowsMax = Math.max(rowsMax, member.backend.count('log'));
    }
    // 6,000 rows were written.
    expect(rowsMax).toBeLessThan(3_000);
  });
});

/** The two jobs on a store, for states that no request can hold a member in. */
class Jobs {
  readonly backend = new MemoryBackend();
  readonly store: BufferedStore;
  readonly state: StoppedMember;
  readonly indexer: Indexer;
  readonly compactor: Compactor;

  constructor(runtime: VirtualRuntime, bounds: Partial<StoreBounds> = { deferredChanges: 500 }) {
    const fatal = (cause: Error): never => {
      failures.push(cause);
      throw cause;
    };
    const store = new BufferedStore({ backend: this.backend, runtime, fatal, bounds });
    this.store = store;
    this.state = new StoppedMember(store);
    const { mvcc, applier } = this.state;
    this.indexer = new Indexer({ runtime, mvcc, applier, store, fatal });
    this.compactor = new Compactor({
      runtime,
      mvcc,
      applier,
      store,
      indexer: this.indexer,
      room: { isShort: false },
      quotaBytes: 0,
      fatal,
    });
    applier.onCompaction(() => this.compactor.wake());
    this.indexer.start();
  }

  /** Writes revisions that each put six keys with this first byte. */
  write(revisions: number, prefix = 1): void {
    const { mvcc, applier } = this.state;
    for (let left = revisions; left > 0; left--) {
      applier.maintain(() => {
        const txn = mvcc.begin();
        for (let at = 0; at < 6; at++) txn.put(Uint8Array.of(prefix, (mvcc.revision % 3) + at), Uint8Array.of(at), 0n);
        txn.end();
      });
    }
  }

  compact(): void {
    const { mvcc, applier } = this.state;
    applier.maintain(() => mvcc.compact(mvcc.revision));
    this.compactor.wake();
  }

  /** Replaces the state by a snapshot of another. */
  async install({ store }: Jobs): Promise<void> {
    const rows = tables.flatMap((table) =>
      Array.from(store.scan(table, new Uint8Array(0), undefined), ({ key, value }) => ({ table, key, value })),
    );
    await this.store.replace(0, (commit) => commit({ rows, isReplacement: true }));
    this.state.applier.reload();
  }
}

const failures: Error[] = [];
afterEach(() => expect(failures.splice(0)).toEqual([]));

describe('a busy member', () => {
  it('collects compactions for a minute at most', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    const { mvcc } = jobs.state;
    vi.spyOn(jobs.backend, 'size').mockReturnValue({ total: 1e6, inUse: 1e6 });
    jobs.write(3);
    jobs.compact();
    while (!mvcc.isCompacted && runtime.monotonic() < 70_000) {
      mvcc.counts.puts += 60;
      await runtime.advance(50);
    }
    expect(Math.floor(runtime.monotonic() / 1_000)).toBe(60);
  });
});

describe('a member whose database commits slowly', () => {
  it('keeps room for writes while it removes many deleted keys', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime, { deferredChanges: 16_000, generationBytesMax: 800_000 });
    const { mvcc, applier } = jobs.state;
    for (let at = 0; at < 20_000; at++) {
      const key = Buffer.from(`locks/${at}`);
      for (const isPut of [true, false]) {
        applier.maintain(() => {
          const txn = mvcc.begin();
          if (isPut) txn.put(key, key, 0n);
          else txn.deleteKey(key);
          txn.end();
        });
      }
      if (at % 500 === 0) await runtime.advance(500);
    }
    await runtime.run(jobs.indexer.drain().then(() => jobs.store.flush()));
    const commit = jobs.backend.commit.bind(jobs.backend);
    vi.spyOn(jobs.backend, 'commit').mockImplementation((changes) => sleep(runtime, 1_000).then(() => commit(changes)));
    jobs.compact();
    let fullMs = 0;
    for (let ms = 0; ms < 300_000 && !mvcc.isCompacted; ms += 10) {
      await runtime.advance(10);
      if (jobs.store.isFull) fullMs += 10;
    }
    expect([mvcc.isCompacted, fullMs]).toEqual([true, 0]);
  });

  it('removes no more in a commit that has to wait for another', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime, { deferredChanges: 5_120 });
    jobs.write(200);
    await runtime.run(jobs.indexer.drain().then(() => jobs.store.flush()));
    const commit = jobs.backend.commit.bind(jobs.backend);
    const removals: number[] = [];
    vi.spyOn(jobs.backend, 'commit').mockImplementation(async (changes) => {
      const rows = [...changes.rows];
      removals.push(rows.filter(({ value }) => value === undefined).length);
      await sleep(runtime, 1_000);
      await commit({ rows });
    });
    jobs.compact();
    await runtime.run(Promise.all([jobs.store.flush(), jobs.compactor.done()]));
    // Twelve steps of ten rows, and a part of another where a table ends.
    expect(Math.max(...removals)).toBeLessThan(130);
  });
});

describe('a long read below the compact revision', () => {
  it('holds the removal up without fast timers or commits', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    jobs.write(3);
    const pin = jobs.state.mvcc.pin(2);
    jobs.compact();
    await runtime.advance(1_000);
    const timer = vi.spyOn(runtime, 'timer');
    const commit = vi.spyOn(jobs.backend, 'commit');
    await runtime.advance(1_000);
    expect(timer.mock.calls.length).toBeLessThan(30);
    expect([commit.mock.calls.length, jobs.state.mvcc.isCompacted]).toEqual([0, false]);
    pin.release();
    await runtime.advance(200);
    expect(jobs.state.mvcc.isCompacted).toBe(true);
  });
});

describe('a snapshot that replaces the state', () => {
  /** Returns a member that is ahead, with deferred rows, and with compacted rows left above the receiver's compact revision. */
  async function sender(): Promise<Jobs> {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    jobs.write(8);
    jobs.compact();
    await runtime.advance(1_000);
    jobs.write(2);
    jobs.compact();
    jobs.write(1);
    return jobs;
  }

  it.each([
    ['a round of compaction', (jobs: Jobs) => jobs.compactor.done()],
    ['a drain', (jobs: Jobs) => jobs.indexer.drain()],
  ])('at any step of %s lets it end, with a right index', async (_, begin) => {
    const ahead = await sender();
    for (let ms = 0, isLate = false; !isLate; ms += 2) {
      const runtime = new VirtualRuntime();
      const jobs = new Jobs(runtime);
      jobs.write(4);
      jobs.compact();
      let isDone = false;
      const work = begin(jobs).then(() => {
        isDone = true;
      });
      await runtime.advance(ms);
      isLate = isDone;
      await runtime.run(jobs.install(ahead));
      await runtime.run(work, { deadlineMs: 1_000 });
      await runtime.advance(8_000);
      expect([stagesOf(jobs.backend), jobs.state.mvcc.isCompacted, jobs.state.mvcc.revision]).toEqual([[], true, 12]);
      checkIndex(jobs.backend);
    }
  });

  it('lets a compaction continue that had filled the dropped generation, also without a further write', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    const ahead = new Jobs(new VirtualRuntime());
    jobs.write(20);
    await runtime.run(jobs.indexer.drain().then(() => jobs.store.flush()));
    ahead.write(30);
    while (ahead.state.mvcc.index.deferredRows > 0) ahead.state.applier.maintain(() => ahead.state.mvcc.index.writeDeferred());
    ahead.compact();
    ahead.state.applier.maintain(() => ahead.state.mvcc.compactStep(1));
    const commit = jobs.backend.commit.bind(jobs.backend);
    vi.spyOn(jobs.backend, 'commit').mockImplementation((changes) => sleep(runtime, 1_000).then(() => commit(changes)));
    jobs.compact();
    await runtime.advance(900);
    await runtime.run(jobs.install(ahead));
    expect(jobs.state.mvcc.isCompacted).toBe(false);
    await runtime.run(jobs.compactor.done(), { deadlineMs: 600_000 });
  });

  it('replaces the ranges that are kept in memory', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    const count = (): number => jobs.state.mvcc.rangeSync(RangeRequest.create({ key: Uint8Array.of(1), rangeEnd: Uint8Array.of(2) })).count;
    expect(count()).toBe(0);
    await runtime.run(jobs.install(await sender()));
    expect(count()).toBe(8);
  });

  it('ends the batch in progress, because its sender may have removed less', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    const behind = new Jobs(new VirtualRuntime());
    for (const one of [behind, jobs]) {
      one.write(3, 2);
      one.write(1);
      one.compact();
      await runtime.advance(1_000);
      one.write(4);
      one.compact();
    }
    const { compactedVersions } = jobs.state.mvcc;
    await runtime.runUntil(() => jobs.state.mvcc.compactedVersions > compactedVersions);
    await runtime.run(jobs.install(behind));
    await runtime.advance(8_000);
    checkIndex(jobs.backend);
  });

  it('ends a physical compaction that it contains, also on a busy member', async () => {
    const ahead = await sender();
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    vi.spyOn(jobs.backend, 'size').mockReturnValue({ total: 1e6, inUse: 1e6 });
    jobs.write(4);
    jobs.compact();
    let isDone = false;
    void jobs.compactor.done().then(() => {
      isDone = true;
    });
    await runtime.run(jobs.install(ahead));
    for (let times = 0; times < 10; times++) {
      jobs.write(10);
      await runtime.advance(50);
    }
    expect(isDone).toBe(true);
  });

  it('drops the rows that were cached', async () => {
    const runtime = new VirtualRuntime();
    const jobs = new Jobs(runtime);
    const ahead = new Jobs(runtime);
    jobs.write(3);
    ahead.write(6);
    await runtime.advance(8_000);
    const read = ({ state }: Jobs): unknown[] => [
      ...state.mvcc.index.heads({ start: Uint8Array.of(1), end: undefined, reverse: false, keysOnly: false }),
    ];
    for (let times = 0; times < 3; times++) read(jobs);
    await runtime.run(jobs.install(ahead));
    expect(read(jobs)).toEqual(read(ahead));
  });
});
