import { basename } from 'node:path/posix';
import type { Backend } from '@conclave/server/internal';
import type { Random } from '@conclave/testing';
import { type DiskOperation, type Machine, SimulatedBackend, SimulatedDisk } from '@conclave/testing/simulation';
import type { ServeState } from '../../../packages/server/src/serve/state/state-file.ts';
import { tables } from '../../../packages/server/src/storage/backend/backend.ts';
import { StateCorruptionError } from '../../../packages/server/src/storage/backend/state-corruption-error.ts';
import { surveyLog } from '../../../packages/server/src/storage/wal/recovery.ts';
import { Replay } from '../../../packages/server/src/storage/wal/replay.ts';

export const dataDir = '/data';
export const stateFilePath = `${dataDir}/serve.json`;

/** The applied state of a member, as far as it is durable. */
export type Rows = SimulatedBackend['committed'];

export interface VolumeOptions {
  readonly machine: Machine;
  readonly random: Random;
  readonly onOperation: (operation: DiskOperation) => void;
  readonly onCommit: (rows: Rows) => void;
}

/** The data dir of one machine: its files, and the applied state in each member's folder. */
export class Volume {
  disk: SimulatedDisk;
  /** The content of the last completed write of `serve.json`. Undefined before the first, and while the file is damaged. */
  state: ServeState | undefined;
  isWriting = false;
  /** Ids of the clusters of which this volume shows that they existed. */
  readonly clusters = new Set<string>();
  /** Bytes that a defragmentation would free. */
  unusedBytes = 0;
  isDefragmenting = false;
  /** Returns the time by which an operation that begins now is delayed. */
  delayMs: () => number = () => 0;
  readonly #options: VolumeOptions;
  readonly #backends = new Map<string, SimulatedBackend>();
  readonly #damaged = new Set<string>();

  constructor(options: VolumeOptions) {
    this.#options = options;
    this.disk = new SimulatedDisk();
    this.#edit((disk) => [disk.makeDir(dataDir), disk.syncDir('/')]);
  }

  /** Folder of the current member. */
  get folder(): string {
    return `${dataDir}/member-${this.state?.generation}`;
  }

  get rows(): Rows | undefined {
    return this.#backends.get(this.folder)?.committed;
  }

  /** Applied states in all folders, also in those that were set aside. */
  get allRows(): readonly Rows[] {
    return [...this.#backends.values()].map(({ committed }) => committed);
  }

  /** True if the folder of the current member has a log. */
  get hasLog(): boolean {
    return this.disk.names(dataDir).includes(basename(this.folder)) && this.disk.names(this.folder).includes('wal');
  }

  /** Returns the applied state in a folder for the current process. */
  mount(folder: string): Backend {
    const backend = this.#backendIn(folder.replaceAll('\\', '/')).mount();
    const { inUse } = backend.size();
    const defragment = async (): Promise<void> => {
      this.isDefragmenting = true;
      await new Promise<void>((resolve) => this.#options.machine.arrive(4_000, resolve));
      this.isDefragmenting = false;
      this.unusedBytes = 0;
    };
    return Object.assign(backend, { size: () => ({ total: inUse + this.unusedBytes, inUse }), defragment });
  }

  crash(kind: 'process' | 'power'): void {
    this.isDefragmenting = false;
    for (const backend of this.#backends.values()) backend.crash();
    if (kind === 'process') this.disk.killProcess();
    else this.disk.cutPower(this.#options.random);
  }

  /** Returns an image of this instant, as a snapshot of a virtual machine does. `copy` is an empty volume of any machine. */
  copy(copy: Volume = new Volume(this.#options)): Volume {
    copy.disk = this.disk;
    copy.#edit(() => []);
    copy.state = this.state;
    for (const id of this.clusters) copy.clusters.add(id);
    for (const folder of this.#damaged) copy.#damaged.add(folder);
    for (const [folder, { committed }] of this.#backends) {
      const rows = tables.flatMap((table) => Array.from(committed.scan(table, Uint8Array.of(), undefined), (row) => ({ table, ...row })));
      // The backend in memory commits before it returns.
      void (copy.#backendIn(folder).committed as Backend).commit({ rows });
    }
    return copy;
  }

  /** Returns the index of the last entry in the log of the current member; 0 if it has no readable log. */
  lastIndex(appliedIndex: number): Promise<number> {
    return surveyLog(this.disk.fork().mount(), `${this.folder}/wal`, new Replay(appliedIndex)).then(
      ({ replay }) => replay.index,
      () => 0,
    );
  }

  /** Lets the next commit of the current member's state meet a bad page. The process may be running. */
  damageState(): void {
    this.#damaged.add(this.folder);
  }

  // ---- faults of a volume whose process has ended ----

  /** Overwrites the heads of all segments. Damage to the last write alone would look like a power cut, and be an old disk. */
  damageLog(): void {
    const wal = `${this.folder}/wal`;
    for (const name of this.disk.names(wal)) {
      if (this.disk.contents(`${wal}/${name}`).length >= 32) this.disk.overwrite(`${wal}/${name}`, 8, this.#options.random.bytes(24));
    }
  }

  damageStateFile(): void {
    this.disk.overwrite(stateFilePath, this.#options.random.below(this.disk.contents(stateFilePath).length - 1), Uint8Array.of(0));
    this.state = undefined;
    if (!this.disk.names(dataDir).some((name) => name.startsWith('member-'))) this.clusters.clear();
  }

  loseState(): void {
    this.#backends.delete(this.folder);
    this.#damaged.delete(this.folder);
  }

  loseFolder(): void {
    this.loseState();
    // The simulated disk cannot delete a folder.
    const lost = `${dataDir}/lost-${this.disk.names(dataDir).length}`;
    this.#edit((disk) => [disk.rename(this.folder, lost), disk.syncDir(dataDir)]);
  }

  /** Changes the files at once: a disk without latency acts before its promises settle. */
  #edit(change: (disk: ReturnType<SimulatedDisk['mount']>) => readonly Promise<void>[]): void {
    const { machine, random, onOperation } = this.#options;
    const edited = this.disk.fork();
    void Promise.all(change(edited.mount()));
    const latencyMs = ({ kind, path }: DiskOperation): number => {
      // Each step of a write of serve.json has its own instant, so that a crash can follow it.
      if (path.startsWith(stateFilePath) || path === dataDir) return 1 + this.delayMs();
      return kind === 'sync' || kind === 'syncDir' ? random.below(3) + this.delayMs() : 0;
    };
    this.disk = edited.fork({ runtime: machine.asRuntime(), latencyMs, onOperation });
  }

  #backendIn(folder: string): SimulatedBackend {
    const { machine, random, onCommit } = this.#options;
    const backend: SimulatedBackend =
      this.#backends.get(folder) ??
      new SimulatedBackend(machine, {
        random,
        commitMs: () => 1 + random.below(5) + this.delayMs(),
        fault: () => (this.#damaged.has(folder) ? new StateCorruptionError(`a page in ${folder} has a wrong checksum`) : undefined),
        onCommit: () => onCommit(backend.committed),
      });
    this.#backends.set(folder, backend);
    return backend;
  }
}
