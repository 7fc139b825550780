import { createHash } from 'node:crypto';
import { KV, Maintenance, SnapshotResponse } from '@conclave/protocol';
import type { ServerOptions } from '../src/member/server-options.ts';
import type { Changes, Row, ScanOptions, Table } from '../src/storage/backend/backend.ts';
import type { StoreBounds } from '../src/storage/backend/buffered-store.ts';
import { MemoryBackend } from '../src/storage/backend/memory.ts';
import { VirtualCluster } from './virtual-cluster.ts';

/** A backend that a test can watch, block like a full disk, and make look larger. */
export class WatchedBackend extends MemoryBackend {
  logRowsRead = 0;
  extraBytes = 0;
  onCommit: (() => void) | undefined;
  /** Commits wait for this. */
  room: Promise<void> | undefined;

  override *scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Generator<Row, undefined> {
    for (const row of super.scan(table, start, end, options)) {
      if (table === 'log') this.logRowsRead++;
      yield row;
    }
  }

  override async commit(changes: Changes): Promise<void> {
    await this.room;
    await super.commit(changes);
    this.onCommit?.();
  }

  override size(): { readonly total: number; readonly inUse: number } {
    const bytes = super.size().inUse + this.extraBytes;
    return { total: bytes, inUse: bytes };
  }
}

/** A lone member in virtual time, with its stored state in view. */
export class WatchedMember {
  readonly world = new VirtualCluster();
  readonly backend = new WatchedBackend();
  revision = 1;

  async start(bounds: Partial<StoreBounds> = {}, options: ServerOptions = {}, settleMs = 1_000): Promise<void> {
    const { dataDir, storage } = this.world.onDisk('a');
    await this.world.start(['a'], () => ({ ...options, dataDir: dataDir!, storage: { ...storage, backend: () => this.backend, bounds } }));
    // The cluster version follows the start.
    await this.advance(settleMs);
  }

  advance(ms: number): Promise<void> {
    return this.world.runtime.advance(ms);
  }

  /** Puts the keys from `first` on in one revision. */
  async put(count: number, first = 0): Promise<void> {
    const success = Array.from({ length: count }, (_, at) => ({ requestPut: { key: keyAt(first + at), value: Uint8Array.of(at) } }));
    this.revision = (await this.world.ask('a', KV.methods.txn, { success })).header!.revision;
  }

  async delete(count: number, first = 0): Promise<void> {
    const range = { key: keyAt(first), rangeEnd: keyAt(first + count) };
    this.revision = (await this.world.ask('a', KV.methods.deleteRange, range)).header!.revision;
  }

  async compact(physical = false): Promise<void> {
    await this.world.ask('a', KV.methods.compact, { revision: this.revision, physical });
  }

  /** Returns the digest of a backup. */
  backup(): Promise<string> {
    const hash = createHash('sha256');
    const digest = new Promise<string>((resolve, reject) => {
      const listener = {
        onMessage: (bytes: Uint8Array) => void hash.update(SnapshotResponse.decode(bytes).blob),
        onEnd: (end: { code: number; message: string }) => (end.code === 0 ? resolve(hash.digest('hex')) : reject(new Error(end.message))),
      };
      const stream = this.world.network.transport('a').stream(Maintenance.methods.snapshot.path, {}, listener);
      stream.write(new Uint8Array(0));
      stream.halfClose();
    });
    return this.world.runtime.run(digest);
  }
}

function keyAt(number: number): Uint8Array {
  return Uint8Array.of(1, number >> 8, number & 0xff);
}
