import {
  type Backend,
  type BackendView,
  type Changes,
  MemoryBackend,
  type Row,
  type ScanOptions,
  type Table,
} from '@conclave/server/internal';
import { KnownOptions } from '@conclave/wire';
import type { Machine } from './machine.ts';
import type { Random } from './random.ts';

const knownOptions = new KnownOptions<SimulatedBackendOptions>('SimulatedBackend', {
  commitMs: true,
  fault: true,
  onCommit: true,
  random: true,
});

export interface SimulatedBackendOptions {
  readonly random: Random;
  /** Duration of a commit in milliseconds. */
  readonly commitMs: () => number;
  /** Called when a commit completes. If it returns an error, the commit fails with it. */
  readonly fault?: () => Error | undefined;
  /** Called after each commit, when `committed` shows it. */
  readonly onCommit?: () => void;
}

/**
 * The storage for the applied state on a machine. Committed data survives the machine's processes. A commit that is in
 * progress when its process dies is applied completely or not at all.
 *
 * @example
 * const state = new SimulatedBackend(machine, { random, commitMs: () => 5 });
 * await startServer({ runtime: machine.boot(), dataDir: '/data', storage: { disk: disk.mount(), backend: () => state.mount() } });
 */
export class SimulatedBackend {
  readonly #machine: Machine;
  readonly #options: SimulatedBackendOptions;
  #committed = new MemoryBackend();
  #mount: Mount | undefined;

  constructor(machine: Machine, options: SimulatedBackendOptions) {
    knownOptions.check(options);
    this.#machine = machine;
    this.#options = options;
  }

  /** Returns the storage for the current process. */
  mount(): Backend {
    this.crash();
    this.#mount = new Mount(this.#machine, this.#committed, this.#options);
    return this.#mount;
  }

  /** Called when the process has died. Decides whether its last commit is applied. */
  crash(): void {
    this.#mount?.crash();
    this.#mount = undefined;
  }

  /** Replaces the disk by an empty one. */
  wipe(): void {
    this.crash();
    this.#committed = new MemoryBackend();
  }

  /** Committed data, for assertions. */
  get committed(): Pick<Backend, 'get' | 'scan'> {
    return this.#committed;
  }
}

class Mount implements Backend {
  readonly #machine: Machine;
  readonly #committed: MemoryBackend;
  readonly #options: SimulatedBackendOptions;
  readonly #views = new Set<BackendView>();
  #pending: Changes | undefined;
  #isDead = false;

  constructor(machine: Machine, committed: MemoryBackend, options: SimulatedBackendOptions) {
    this.#machine = machine;
    this.#committed = committed;
    this.#options = options;
  }

  crash(): void {
    if (this.#isDead) return;
    this.#isDead = true;
    for (const view of this.#views) view.close();
    if (this.#pending !== undefined && this.#options.random.chance(0.5)) void this.#committed.commit(this.#pending);
  }

  get(table: Table, key: Uint8Array): Uint8Array | undefined {
    return this.#committed.get(table, key);
  }

  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Iterable<Row> {
    return this.#committed.scan(table, start, end, options);
  }

  count(table: Table): number {
    return this.#committed.count(table);
  }

  commit(changes: Changes): Promise<void> {
    if (this.#pending !== undefined) throw new Error('a commit is already in progress');
    this.#pending = changes;
    return new Promise((resolve, reject) => {
      this.#machine.arrive(this.#options.commitMs(), () => {
        if (this.#isDead) return;
        this.#pending = undefined;
        const failure = this.#options.fault?.();
        if (failure !== undefined) reject(failure);
        else this.#committed.commit(changes).then(resolve, reject);
        if (failure === undefined) this.#options.onCommit?.();
      });
    });
  }

  view(): BackendView {
    const view = this.#committed.view();
    this.#views.add(view);
    return view;
  }

  size(): { readonly total: number; readonly inUse: number } {
    return this.#committed.size();
  }

  close(): Promise<void> {
    return Promise.resolve();
  }
}
