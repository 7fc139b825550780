import { DowngradeRequest_DowngradeAction as Action, KV, Maintenance } from '@conclave/protocol';
import { captureWarnings } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { beginDowngrade } from '../../test/begin-downgrade.ts';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import { storedFormat } from '../mvcc/format-converter.ts';
import { isPointer } from '../mvcc/head-row.ts';
import type { Changes } from '../storage/backend/backend.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import type { ServerOptions } from './server-options.ts';

/** A backend with its file FORMAT. Checks after every durable step, and so for a crash at any moment, that FORMAT covers the rows. */
class MarkedBackend extends MemoryBackend {
  mark = 1;
  isMarkWritable = true;
  freeBytes = Number.POSITIVE_INFINITY;
  violations = 0;
  /** Formats of the snapshots that were installed. */
  readonly installed: number[] = [];
  #isInstalling = false;

  get rowFormat(): number {
    return [...this.scan('head', new Uint8Array(0), undefined)].some(({ value }) => isPointer(value)) ? 2 : storedFormat(this);
  }

  override async commit(changes: Changes): Promise<void> {
    await super.commit(changes);
    this.#check();
    const isInstalling = this.get('meta', Buffer.from('restoration')) !== undefined;
    if (this.#isInstalling && !isInstalling) this.installed.push(this.rowFormat);
    this.#isInstalling = isInstalling;
  }

  async setFormat(format: number): Promise<void> {
    await new Promise<void>((resolve) => world.runtime.timer(20, resolve));
    if (!this.isMarkWritable) throw new Error('the disk fails');
    this.mark = format;
    this.#check();
  }

  #check(): void {
    if (this.rowFormat > this.mark) this.violations++;
  }
}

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

/** The small bounds make a conversion take a step and a commit for each key. */
function start(started: readonly string[], entryVersion = 4): Promise<void> {
  return world.start(started, (name): ServerOptions => {
    const { dataDir, storage } = world.onDisk(name);
    const backend = backends[name]!;
    const ports = { backend: () => backend, setFormat: (format: number) => backend.setFormat(format), freeBytes: () => backend.freeBytes };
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

describe('an upgrade', () => {
  beforeEach(async () => {
    await start(names, 3);
    await write();
    await restart('a');
    await restart('b');
  });

  it('raises the format only when all members run this release', async () => {
    expect(await formats()).toBe('1/1 1/1 1/1');
    await restart('c');
    expect(await formats()).toBe('2/2 2/2 2/2');
  });

  it('converts no rows while FORMAT cannot be written', async () => {
    backends['a']!.isMarkWritable = false;
    await restart('c');
    expect(await formats()).toBe('1/1 2/2 2/2');
    backends['a']!.isMarkWritable = true;
    expect(await formats()).toBe('2/2 2/2 2/2');
  });

  it('waits for a member without room, which warns once and can return to the older release', async () => {
    using warnings = captureWarnings();
    backends['c']!.freeBytes = 10_000;
    await restart('c');
    await write();
    expect(await formats()).toBe('1/1 1/1 1/1');
    expect(warnings.all).toEqual([
      { code: 'CONCLAVE_UPGRADE_WAITING', message: expect.stringMatching(/needs \d+ free bytes.* has 10000/) },
    ]);
    await restart('c', 3);
    expect(await formats()).toBe('1/1 1/1 1/1');
  });

  it('continues by itself once the member has room', async () => {
    using _warnings = captureWarnings();
    backends['c']!.freeBytes = 10_000;
    await restart('c');
    backends['c']!.freeBytes = 10_000_000;
    expect(await formats()).toBe('2/2 2/2 2/2');
  });

  it('leaves FORMAT and the rows of a member that has lost its room since its start, until it has room again', async () => {
    using warnings = captureWarnings();
    backends['a']!.freeBytes = 10_000;
    await restart('c');
    expect(await formats()).toBe('1/1 2/2 2/2');
    expect(warnings.codes()).toEqual(['CONCLAVE_UPGRADE_WAITING']);
    backends['a']!.freeBytes = 10_000_000;
    expect(await formats()).toBe('2/2 2/2 2/2');
  });

  it('raises FORMAT of a member before it installs a snapshot of format 2', async () => {
    await world.stop('a');
    await restart('c');
    await write();
    await world.runtime.advance(1000);
    await start(['a']);
    expect(backends['a']!.installed).toEqual([2]);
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

describe.each([
  { kind: 'downgrade', targetVersion: '3.6.0' },
  { kind: 'formatDowngrade', targetVersion: '3.7.0-format1' },
] as const)('a downgrade to $targetVersion that 0.8.0 began', ({ kind, targetVersion }) => {
  beforeEach(async () => {
    await start(names);
    await write();
    await world.runtime.advance(7000);
  });

  it('converts nothing, is never reported as reached, and outlasts restarts until it is cancelled', async () => {
    await beginDowngrade(world, kind);
    await restart('a');
    expect(await formats()).toBe('2/2 2/2 2/2');
    for (const name of names)
      expect(await world.ask(name, status, {})).toMatchObject({ storageVersion: '3.7.0', downgradeInfo: { enabled: true, targetVersion } });
    await world.ask('a', downgrade, { action: Action.CANCEL });
    expect((await world.ask('a', status, {})).downgradeInfo?.enabled).toBe(false);
    await world.runtime.advance(7000);
    await expect(restart('a', 3)).rejects.toThrow('this program knows 3');
    await start(['a']);
  });

  it('does not keep a snapshot from a member that is behind', async () => {
    const { follower } = world;
    await world.stop(follower);
    await beginDowngrade(world, kind);
    await write();
    await world.runtime.advance(7000);
    await start([follower]);
    expect(await formats()).toBe('2/2 2/2 2/2');
    expect(backends[follower]!.installed).toEqual([2]);
  });
});
