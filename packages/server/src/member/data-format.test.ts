import { DowngradeRequest_DowngradeAction as Action, KV, Maintenance } from '@conclave/protocol';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { beginDowngrade } from '../../test/begin-downgrade.ts';
import { changesToFormat1 } from '../../test/format-1.ts';
import { checkIndex, stagesOf } from '../../test/index-check.ts';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import { exitCodeOf } from '../cli/exit-code.ts';
import { hasFormat1, storedWatermark } from '../mvcc/deferred-rows.ts';
import { isPointer } from '../mvcc/head-row.ts';
import { type Changes, tables } from '../storage/backend/backend.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { restorationUnderWay } from '../storage/snapshot/restore.ts';
import type { ServerOptions } from './server-options.ts';

/** A backend with its file FORMAT. Checks after every durable step, and so for a crash at any moment, that FORMAT covers the rows. */
class MarkedBackend extends MemoryBackend {
  mark = 1;
  isMarkWritable = true;
  freeBytes = Number.POSITIVE_INFINITY;
  violations = 0;
  /** While it is set, the commits of a conversion wait for it, as on a full disk. */
  room: Promise<void> | undefined;
  /** Commits that have left a conversion unfinished. */
  conversionSteps = 0;
  /** Makes views show format 1, so that snapshots are those of an older release. */
  sendsFormat1 = false;

  get rowFormat(): number {
    const hasPointer = [...this.scan('head', noBytes, undefined)].some(({ value }) => isPointer(value));
    return hasPointer || storedWatermark(this) !== undefined ? 2 : 1;
  }

  get rows(): Changes['rows'] {
    return tables.flatMap((table) => Array.from(this.scan(table, noBytes, undefined), ({ key, value }) => ({ table, key, value })));
  }

  override async commit({ rows, isReplacement = false }: Changes): Promise<void> {
    const listed = [...rows];
    const step = listed.find(({ table, key }) => table === 'meta' && Buffer.from(key).toString() === 'conversion');
    if (step !== undefined) await this.room;
    await super.commit({ rows: listed, isReplacement });
    if (step?.value !== undefined) this.conversionSteps++;
    this.#check();
  }

  override view(): ReturnType<MemoryBackend['view']> {
    if (!this.sendsFormat1) return super.view();
    const older = new MemoryBackend();
    void older.commit({ rows: this.rows });
    void older.commit(changesToFormat1(older));
    return older.view();
  }

  async returnToFormat1(): Promise<void> {
    await this.commit(changesToFormat1(this));
    this.mark = 1;
  }

  async raiseFormat(): Promise<void> {
    await new Promise<void>((resolve) => world.runtime.timer(20, resolve));
    if (!this.isMarkWritable) throw new Error('the disk fails');
    this.mark = 2;
    this.#check();
  }

  #check(): void {
    if (this.rowFormat > this.mark) this.violations++;
  }
}

const noBytes = new Uint8Array(0);
const names = ['a', 'b', 'c'];
const keys = 40;
const { downgrade, status, hashKv } = Maintenance.methods;

let world: VirtualCluster;
let backends: Record<string, MarkedBackend>;
beforeEach(() => {
  world = new VirtualCluster();
  backends = Object.fromEntries(names.map((name) => [name, new MarkedBackend()]));
});
afterEach(async () => {
  await world.close();
  expect(names.map((name) => backends[name]!.violations)).toEqual([0, 0, 0]);
});

/** The small bounds make a conversion take a commit for every four keys. */
function start(started: readonly string[], entryVersion = 4): Promise<void> {
  return world.start(started, (name): ServerOptions => {
    const { dataDir, storage } = world.onDisk(name);
    const backend = backends[name]!;
    const ports = { backend: () => backend, raiseFormat: () => backend.raiseFormat(), freeBytes: () => backend.freeBytes };
    const bounds = { flushBytes: 1, generationBytesMax: 1, deferredChanges: 512 };
    return { dataDir: dataDir!, entryVersion, snapshotCatchUpEntries: 1, storage: { ...storage, ...ports, bounds } };
  });
}

async function restart(name: string, entryVersion = 4): Promise<void> {
  await world.stop(name);
  await start([name], entryVersion);
}

async function write(): Promise<void> {
  for (let key = 0; key < keys; key++)
    await world.ask(world.leader, KV.methods.put, { key: Uint8Array.of(1, key), value: new Uint8Array(300).fill(key) });
}

/** Returns FORMAT and the format of the rows for each member, once all have come to rest with the same data. */
async function formats(): Promise<string> {
  await world.runtime.advance(7000);
  const hashes = new Set<number>();
  for (const name of names) {
    hashes.add((await world.ask(name, hashKv, {})).hash);
    const { kvs } = await world.ask(name, KV.methods.range, { key: Uint8Array.of(1), rangeEnd: Uint8Array.of(2) });
    expect(kvs.map(({ value }) => value[299])).toEqual([...Array(keys).keys()]);
  }
  expect(hashes.size).toBe(1);
  return names.map((name) => `${backends[name]!.mark}/${backends[name]!.rowFormat}`).join(' ');
}

it('begins in format 2, also in a cluster of an older version', async () => {
  await start(names, 3);
  await write();
  expect(await formats()).toBe('2/2 2/2 2/2');
  expect(names.map((name) => backends[name]!.conversionSteps)).toEqual([0, 0, 0]);
});

describe('a member with data of format 1', () => {
  let backend: MarkedBackend;
  beforeEach(async () => {
    await start(names);
    await write();
    await world.stop('a');
    backend = backends['a']!;
    await backend.returnToFormat1();
  });

  it('converts it before it serves', async () => {
    await start(['a']);
    expect([hasFormat1(backend), stagesOf(backend), backend.conversionSteps]).toEqual([false, [], 9]);
    checkIndex(backend);
    expect(await formats()).toBe('2/2 2/2 2/2');
  });

  it('converts no rows if FORMAT cannot be written', async () => {
    backend.isMarkWritable = false;
    await expect(start(['a'])).rejects.toThrow('the disk fails');
    expect([backend.mark, backend.rowFormat]).toEqual([1, 1]);
  });

  it('refuses to start without room, names the bytes, and changes nothing', async () => {
    backend.freeBytes = 10_000;
    const before = backend.rows;
    const error = await start(['a']).catch((thrown: unknown) => thrown);
    const refusal = String(error);
    expect(exitCodeOf(error)).toBe(5);
    expect(refusal).toMatch(/needs \d+ free bytes, but the disk has 10000/);
    expect([backend.mark, backend.rows]).toEqual([1, before]);
    backend.freeBytes = Number(/needs (\d+)/.exec(refusal)?.[1]);
    await start(['a']);
    expect(await formats()).toBe('2/2 2/2 2/2');
  });

  it('needs no room once it is converted', async () => {
    await start(['a']);
    backend.freeBytes = 0;
    await restart('a');
    expect(await formats()).toBe('2/2 2/2 2/2');
  });
});

describe('a snapshot of format 1', () => {
  let backend: MarkedBackend;
  beforeEach(async () => {
    await start(names);
    await world.stop('a');
    backend = backends['a']!;
    await world.runtime.advance(3000);
    await write();
    for (const name of ['b', 'c']) backends[name]!.sendsFormat1 = true;
    await world.runtime.advance(1000);
  });

  it('is converted before it is served', async () => {
    await start(['a']);
    expect(await formats()).toBe('2/2 2/2 2/2');
    expect(backend.conversionSteps).toBe(9);
    checkIndex(backend);
  });

  it('waits for room on a full disk', async () => {
    const { promise: room, resolve: makeRoom } = Promise.withResolvers<void>();
    backend.room = room;
    void world.runtime.timer(5000, () => {
      expect([restorationUnderWay(backend) !== undefined, backend.conversionSteps]).toEqual([true, 0]);
      makeRoom();
    });
    await start(['a']);
    await world.runtime.run(room);
    expect(await formats()).toBe('2/2 2/2 2/2');
  });
});

it.each(['3.6', '3.7.0-format1', '0.8.0'])('refuses a downgrade to %s, and says how to roll back', async (version) => {
  await start(names);
  for (const action of [Action.VALIDATE, Action.ENABLE])
    expect(await world.call('a', downgrade, { action, version })).toMatch(
      /^invalid downgrade target version; .* roll back to the previous release/,
    );
  expect((await world.ask('a', status, {})).downgradeInfo?.enabled).toBe(false);
});

it.each(['downgrade', 'formatDowngrade'] as const)(
  'ends a %s that 0.8.0 began, because each member publishes its version',
  async (kind) => {
    await start(names);
    await write();
    await beginDowngrade(world, kind);
    expect(await formats()).toBe('2/2 2/2 2/2');
    for (const name of names)
      expect(await world.ask(name, status, {})).toMatchObject({ storageVersion: '3.7.0', downgradeInfo: { enabled: false } });
    await world.ask('a', downgrade, { action: Action.CANCEL });
    await expect(restart('a', 3)).rejects.toThrow('this program knows 3');
  },
);
