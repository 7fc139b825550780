import { statfsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Runtime } from '@conclave/wire';
import { CallSlicer } from '../api/call-slicer.ts';
import { storedTerm } from '../apply/apply.ts';
import { confStateFrom, lowestId } from '../membership/member-table.ts';
import { checkIndex } from '../mvcc/check-index.ts';
import { Compaction } from '../mvcc/compaction.ts';
import { convertToFormat2 } from '../mvcc/format-converter.ts';
import { currentRevision } from '../mvcc/mvcc.ts';
import { inSlices } from '../mvcc/slicer.ts';
import type { Backend, Changes } from '../storage/backend/backend.ts';
import { BufferedStore, durableIndexOf, type StoreBounds, withDefaults } from '../storage/backend/buffered-store.ts';
import { Inventory } from '../storage/backend/inventory.ts';
import { loadLmdb } from '../storage/backend/lmdb.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { ShrinkableBackend } from '../storage/backend/shrinkable-backend.ts';
import type { Fatal, LocalMemory, Log, RecoveredLog, Snapshots } from '../storage/contract.ts';
import { openDataDir } from '../storage/data-dir.ts';
import type { Disk } from '../storage/disk.ts';
import { DiskRoom, type ShortageListener } from '../storage/disk-room.ts';
import { countStart, StoredLocalMemory } from '../storage/local-memory.ts';
import { NodeDisk } from '../storage/node-disk.ts';
import { type Restoration, restorationUnderWay, restoreState, type Summarize } from '../storage/snapshot/restore.ts';
import { SnapshotFiles } from '../storage/snapshot/snapshot-files.ts';
import { SnapshotMemory } from '../storage/snapshot/snapshot-memory.ts';
import { StateSnapshots, type StateSnapshotsOptions } from '../storage/snapshot/state-snapshots.ts';
import { SnapshotCorruptionError, StorageError } from '../storage/storage-error.ts';
import { MemoryLog } from '../storage/wal/memory-log.ts';
import { type OpenedWal, openWal, type RecoveredWal } from '../storage/wal/open.ts';
import type { Identity } from '../storage/wal/segment.ts';
import type { SegmentBytes } from '../storage/wal/wal.ts';
import { checkRoomToConvert, convertAtStart } from './conversion.ts';

export interface MemberStorageOptions {
  readonly runtime: Runtime;
  readonly fatal: Fatal;
  /** Undefined: keeps everything in memory. */
  readonly dataDir: string | undefined;
  /** Returns the ids of a member without data. */
  readonly founder: () => Promise<Identity>;
  /**
   * Whether the cluster has other members. Then the disk is flushed on another thread, to keep answering them. Default: false.
   */
  readonly hasPeers?: boolean;
  /** Called with the folder of the applied state before that is opened. Rejects if it is damaged. */
  readonly checkState?: ((path: string) => Promise<void>) | undefined;
  readonly ports: StoragePorts;
}

/** Replacements for parts of the storage, for tests. */
export interface StoragePorts {
  /** Disk of the log. `dataDir` is then a path on this disk, and is not locked. */
  readonly disk?: Disk;
  /** Stands for the file FORMAT on that disk. */
  readonly raiseFormat?: () => Promise<void>;
  /** Stands for the free space of the file system. */
  readonly freeBytes?: () => number;
  /** Returns the backend to use. `usual` creates the default one. */
  readonly backend?: (usual: () => Backend) => Backend;
  /** Limits of the applied data that waits to be written to the backend, in bytes and time. */
  readonly bounds?: Partial<StoreBounds>;
  /** Sizes of the log's files. */
  readonly segmentBytes?: SegmentBytes;
}

/** The opened storage of a member: its log and its applied state. */
export interface MemberStorage {
  readonly identity: Identity;
  readonly log: Log;
  readonly recovered: RecoveredLog;
  readonly store: BufferedStore;
  readonly snapshots: Snapshots;
  readonly memory: LocalMemory;
  readonly room: DiskRoom;
  /** Adapts to a change of the members: see {@link MemberStorageOptions.hasPeers}. */
  setHasPeers(hasPeers: boolean): void;
  /** Stops waiting for space on a full disk. A write that waits for it then fails, which ends the member. */
  giveUpRoom(): void;
  /** Flushes the applied state and closes everything except the log, which the caller must have closed. */
  close(): Promise<void>;
}

export function openMemberStorage(options: MemberStorageOptions): Promise<MemberStorage> {
  return options.dataDir === undefined ? inMemory(options) : onDisk(options, options.dataDir);
}

async function inMemory(options: MemberStorageOptions): Promise<MemberStorage> {
  const { runtime } = options;
  const backend = openBackend(options, () => new MemoryBackend());
  const incarnation = await countStart(backend);
  const store = openStore(options, backend);
  const identity = await options.founder();
  const { clusterId } = identity;
  const storage = new SnapshotMemory(clusterId);
  const snapshots = new StateSnapshots({ runtime, clusterId, store, backend, storage, ...snapshotRules(options) });
  return {
    identity,
    log: new MemoryLog(),
    recovered: { hardState: undefined, entries: [] },
    store,
    snapshots,
    memory: new StoredLocalMemory(store, incarnation),
    room: new DiskRoom(runtime, 'memory'),
    setHasPeers: () => undefined,
    giveUpRoom: () => undefined,
    async close() {
      await snapshots.close();
      await store.close();
    },
  };
}

async function onDisk(options: MemberStorageOptions, path: string): Promise<MemberStorage> {
  const { ports, runtime } = options;
  // A simulation replaces both ports, and its time must not depend on a real import.
  if (ports.disk === undefined || ports.backend === undefined) await loadLmdb();
  const place =
    ports.disk === undefined
      ? await ownedPlace(path, runtime, options.hasPeers ?? false)
      : await portPlace(path, ports.disk, ports.raiseFormat);
  const fatal: Fatal = (cause) => {
    place.poison();
    return options.fatal(cause);
  };
  let opened: { close(): Promise<void> } | undefined;
  const close = async (): Promise<void> => {
    try {
      await opened?.close();
    } finally {
      await place.close();
    }
  };
  try {
    if (options.checkState !== undefined) await options.checkState(place.statePath);
    const room = new DiskRoom(runtime, path);
    const onShortage: ShortageListener = (shortage) => room.report('state', shortage);
    const reading = Inventory.read(join(place.statePath, 'data.mdb'));
    const inventory = ports.disk === undefined ? await withProgress(runtime, 'checking the database', reading) : undefined;
    const backend = openBackend(options, () => new ShrinkableBackend({ path: place.statePath, runtime, onShortage }, inventory));
    opened = backend;
    if (restorationUnderWay(backend) === undefined) checkRoomToConvert(backend, path, ports.freeBytes ?? place.freeBytes);
    // The first commit writes sums, which vouch for the rows from then on.
    if (inventory?.lacksSums && restorationUnderWay(backend) === undefined)
      await withProgress(runtime, 'checking the history of an older release, at this start only', indexCheckOf(backend));
    const member = await openInPlace({ ...options, fatal }, place, backend, room);
    opened = member;
    return { ...member, close };
  } catch (error) {
    await close();
    throw error;
  }
}

/** Spreads steps over turns of the event loop, so that an application that embeds the server keeps running. */
function inTurns<T>(runtime: Runtime, steps: Iterator<unknown, T>): Promise<T> {
  return inSlices(steps, new CallSlicer(runtime, { isCancelled: false }));
}

const progressIntervalMs = 2_000;

/** Like {@link inTurns}, and logs the progress of long work. Each step yields the share that is done. */
function withProgress<T>(runtime: Runtime, work: string, steps: Iterator<number, T>): Promise<T> {
  let loggedAt = runtime.monotonic();
  const next = (): IteratorResult<number, T> => {
    const step = steps.next();
    if (step.done || runtime.monotonic() - loggedAt < progressIntervalMs) return step;
    loggedAt = runtime.monotonic();
    const percent = Math.min(99, Math.floor(100 * step.value));
    runtime.log.info({ percent }, `${work}: ${percent}%`);
    return step;
  };
  return inTurns(runtime, { next });
}

function* indexCheckOf(backend: Backend): Generator<number, void> {
  const total = backend.count('log') + backend.count('head') + backend.count('past') + backend.count('leaseKeys');
  let rows = 0;
  for (const _ of checkIndex(backend, () => rows++)) yield rows / Math.max(1, total);
}

async function openInPlace(options: MemberStorageOptions, place: Place, backend: Backend, room: DiskRoom): Promise<MemberStorage> {
  const { runtime } = options;
  const { disk, walPath, snapshotPath } = place;
  const incarnation = await countStart(backend);
  const restoration = restorationUnderWay(backend);
  const appliedIndex = restoration?.from ?? durableIndexOf(backend);
  const { wal, recovered } = await openLog(options, room, disk, walPath, appliedIndex);
  try {
    const { identity, snapshot } = recovered;
    const { clusterId } = identity;
    const rules = snapshotRules(options);
    const files = await SnapshotFiles.open(disk, snapshotPath, clusterId, appliedIndex, snapshot);
    if (restoration !== undefined) checkRestorable(restoration, snapshot, files);
    // At every start, because a number that was only read may be in the page cache alone.
    await place.raiseFormat();
    if (snapshot !== undefined) {
      runtime.log.warn({ index: snapshot.index }, 'restoring a snapshot that was received before the last shutdown');
      const commit = (changes: Changes): Promise<void> => backend.commit(changes);
      await restoreState({ storage: files, point: snapshot, clusterId, backend, commit, ...rules });
      await files.removeUpTo(snapshot.index);
    }
    await convertAtStart(runtime, backend, convertedRowsOf(options.ports));
    const store = openStore(options, backend);
    backend.waitForRoom?.(true);
    const snapshots = new StateSnapshots({ runtime, clusterId, store, backend, storage: files, ...rules });
    return {
      identity,
      log: wal,
      recovered,
      store,
      snapshots,
      memory: new StoredLocalMemory(store, incarnation),
      room,
      setHasPeers: (hasPeers) => place.setHasPeers(hasPeers),
      giveUpRoom: () => backend.waitForRoom?.(false),
      close: () => snapshots.close().finally(() => store.close()),
    };
  } catch (error) {
    await wal.close();
    throw error;
  }
}

/**
 * Checks that an interrupted restoration can be finished: the log must have the snapshot that was being restored, or a later one.
 */
function checkRestorable({ index, from }: Restoration, snapshot: RecoveredWal['snapshot'], files: SnapshotFiles): void {
  if (snapshot !== undefined && snapshot.index >= index) return;
  const reason = `its restoration was interrupted at applied index ${from}, and the log does not mention it`;
  throw new SnapshotCorruptionError(files.describe({ index, term: 0 }), 0, index, reason);
}

function snapshotRules({
  ports,
  runtime,
}: MemberStorageOptions): Pick<StateSnapshotsOptions, 'summarize' | 'batchBytes' | 'convert' | 'checkRows'> {
  return {
    summarize,
    checkRows: (state) => inTurns(runtime, checkIndex(state)),
    // As many as apply commits at a time.
    batchBytes: withDefaults(ports.bounds).flushBytes,
    convert: (state, commit) => convertToFormat2(state, commit, convertedRowsOf(ports)),
  };
}

/** Returns the number of keys that a conversion commits at a time: 2,048 by default. */
function convertedRowsOf({ bounds }: StoragePorts): number {
  return Math.ceil(withDefaults(bounds).deferredChanges / 128);
}

const summarize: Summarize = (state) => ({
  term: storedTerm(state),
  confState: confStateFrom(state.scan('members', lowestId, undefined)),
  revision: currentRevision(state),
  compactRevision: Compaction.storedRevision(state),
});

/** Disk and paths of the data. */
interface Place {
  readonly disk: Disk;
  readonly walPath: string;
  readonly statePath: string;
  readonly snapshotPath: string;
  setHasPeers(hasPeers: boolean): void;
  readonly raiseFormat: () => Promise<void>;
  readonly freeBytes: () => number;
  poison(): void;
  close(): Promise<void>;
}

async function ownedPlace(path: string, runtime: Runtime, hasPeers: boolean): Promise<Place> {
  const dataDir = await openDataDir(path, runtime.log);
  const disk = new NodeDisk({ runtime, flush: flushMode(hasPeers) });
  return {
    disk,
    walPath: dataDir.walPath,
    statePath: dataDir.statePath,
    snapshotPath: dataDir.snapshotPath,
    setHasPeers: (now) => disk.setFlush(flushMode(now)),
    raiseFormat: () => dataDir.raiseFormat(),
    freeBytes() {
      const { bavail, bsize } = statfsSync(dataDir.statePath);
      return bavail * bsize;
    },
    poison: () => dataDir.poison(),
    async close() {
      await disk.close();
      await dataDir.close();
    },
  };
}

/** Flushes on another thread if there are peers, to keep answering them. A single member saves the two thread switches. */
function flushMode(hasPeers: boolean): 'inline' | 'worker' {
  return hasPeers ? 'worker' : 'inline';
}

/** Opens a directory on the disk of a test. */
async function portPlace(path: string, disk: Disk, raiseFormat = (): Promise<void> => Promise.resolve()): Promise<Place> {
  await disk.makeDir(path);
  // Otherwise a power failure could remove the directory with all its files.
  await disk.syncDir(dirname(path));
  return {
    disk,
    walPath: join(path, 'wal'),
    statePath: join(path, 'state'),
    snapshotPath: join(path, 'snap'),
    setHasPeers: () => undefined,
    raiseFormat,
    freeBytes: () => Number.POSITIVE_INFINITY,
    poison: () => undefined,
    close: () => Promise.resolve(),
  };
}

function openBackend({ ports }: MemberStorageOptions, usual: () => Backend): Backend {
  return ports.backend?.(usual) ?? usual();
}

function openStore({ runtime, fatal, ports }: MemberStorageOptions, backend: Backend): BufferedStore {
  return new BufferedStore({ backend, runtime, fatal, bounds: ports.bounds ?? {} });
}

/** Opens the log, which has the member's ids. Only if there is none are they taken from the configuration. */
async function openLog(
  { runtime, fatal, founder, ports }: MemberStorageOptions,
  room: DiskRoom,
  disk: Disk,
  dir: string,
  appliedIndex: number,
): Promise<OpenedWal> {
  const sizes = ports.segmentBytes === undefined ? {} : { segmentBytes: ports.segmentBytes };
  const open = (identity: Identity | undefined): Promise<OpenedWal> =>
    openWal({ disk, dir, runtime, fatal, room, identity, appliedIndex, ...sizes });
  try {
    return await open(undefined);
  } catch (error) {
    if (!(error instanceof StorageError) || error.code !== 'wal-missing') throw error;
    return await open(await founder());
  }
}
