import type { SnapshotMeta } from '@conclave/raft';
import type { Runtime } from '@conclave/wire';
import type { Backend, BackendView } from '../backend/backend.ts';
import { type BufferedStore, durableIndexOf } from '../backend/buffered-store.ts';
import type { SnapshotReader, Snapshots, SnapshotWriter } from '../contract.ts';
import { type RestoreOptions, restoreState, type Summarize } from './restore.ts';
import type { SnapshotPoint, SnapshotStorage, StoredSnapshotWriter } from './snapshot-storage.ts';
import { StateReader } from './state-reader.ts';

export interface StateSnapshotsOptions extends Pick<RestoreOptions, 'convert' | 'checkRows'> {
  readonly runtime: Runtime;
  readonly clusterId: bigint;
  readonly store: BufferedStore;
  /** The backend under the store. */
  readonly backend: Backend;
  /** Keeps the received snapshots. */
  readonly storage: SnapshotStorage;
  readonly summarize: Summarize;
  /** Rows of a snapshot are committed whenever this many bytes have accumulated. */
  readonly batchBytes: number;
}

/** Creates snapshots of a member's applied state for other members, and receives and installs theirs. DESIGN.md has the steps. */
export class StateSnapshots implements Snapshots {
  readonly #options: StateSnapshotsOptions;
  #reception: IncomingSnapshot | undefined;
  /**
   * Operations on received snapshots run one after the other: they share a folder, and a new snapshot must
   * not meet the remains of another.
   */
  #last: Promise<unknown> = Promise.resolve();

  constructor(options: StateSnapshotsOptions) {
    this.#options = options;
  }

  /** Makes everything applied so far durable first, so that the snapshot includes it. */
  async open(): Promise<SnapshotReader> {
    const { store, backend, runtime, clusterId } = this.#options;
    await store.flush();
    const view = store.committed();
    try {
      const header = { ...this.#summaryOf(view), clusterId, ...(backend.scrub !== undefined && { isChecked: true as const }) };
      return new StateReader({ view, header, runtime, id: Math.floor(runtime.random() * 2 ** 32) });
    } catch (error) {
      view.close();
      throw error;
    }
  }

  receive(snapshot: SnapshotMeta, id: number): Promise<SnapshotWriter> {
    return this.#inTurn(() => this.#receive(snapshot, id));
  }

  async restore({ index, term }: SnapshotPoint): Promise<void> {
    const { store, storage } = this.#options;
    await store.replace(index, (commit) => restoreState({ ...this.#options, point: { index, term }, commit }));
    await this.#inTurn(() => storage.removeUpTo(index));
  }

  /** Stops receiving. What was received can be continued after the next start. */
  close(): Promise<void> {
    return this.#inTurn(async () => {
      await this.#reception?.writer.close();
      this.#reception = undefined;
    });
  }

  async #receive(snapshot: SnapshotMeta, id: number): Promise<SnapshotWriter> {
    const before = this.#reception;
    if (before?.isOf(snapshot, id)) return before;
    this.#reception = undefined;
    await before?.writer.abandon();
    const { storage, store } = this.#options;
    // Also removes complete snapshots that came too late: they are never restored.
    await storage.removeUpTo(store.durableIndex);
    const writer = await storage.receive(snapshot, id);
    const reception = new IncomingSnapshot(snapshot, id, writer, (work) =>
      this.#inTurn(async () => {
        if (this.#reception === reception) this.#reception = undefined;
        await work();
      }),
    );
    this.#reception = reception;
    return reception;
  }

  #inTurn<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#last.then(work);
    this.#last = done.catch(() => {
      // The caller receives the error.
    });
    return done;
  }

  #summaryOf(view: BackendView): SnapshotMeta & ReturnType<Summarize> {
    const index = durableIndexOf(view);
    if (index === 0) throw new Error('cannot create a snapshot: nothing is applied yet');
    return { index, ...this.#options.summarize(view) };
  }
}

/** A snapshot that is being received. Its end waits for earlier operations. */
class IncomingSnapshot implements SnapshotWriter {
  readonly writer: StoredSnapshotWriter;
  readonly #snapshot: SnapshotMeta;
  readonly #id: number;
  readonly #end: (work: () => Promise<void>) => Promise<void>;

  constructor(snapshot: SnapshotMeta, id: number, writer: StoredSnapshotWriter, end: (work: () => Promise<void>) => Promise<void>) {
    this.writer = writer;
    this.#snapshot = snapshot;
    this.#id = id;
    this.#end = end;
  }

  isOf({ index, term }: SnapshotMeta, id: number): boolean {
    return this.#id === id && this.#snapshot.index === index && this.#snapshot.term === term;
  }

  get next(): number {
    return this.writer.next;
  }

  write(chunk: Uint8Array): Promise<void> {
    return this.writer.write(chunk);
  }

  finish(): Promise<void> {
    return this.#end(() => this.writer.finish());
  }

  abandon(): Promise<void> {
    return this.#end(() => this.writer.abandon());
  }
}
