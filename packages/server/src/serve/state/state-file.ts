import { hash } from 'node:crypto';
import { join } from 'node:path';
import { hasCode } from '../../bind.ts';
import type { Disk } from '../../storage/disk.ts';
import { StorageError } from '../../storage/storage-error.ts';

/** The disks that bootstrap a cluster: the random id of each, by the address of its machine. */
export type FoundingRecord = Readonly<Record<string, string>>;

/** The memory of `serve` on one machine. Ids are hexadecimal. */
export interface ServeState {
  /** Number of the folder that has, or will have, the data of the member. */
  readonly generation: number;
  /** Random. The id of a member follows from it, so each generation has a new one. */
  readonly diskId: string;
  /** Token of the bootstrap record that this disk has agreed to last. The disk founds a cluster only with that record. */
  readonly founds?: string;
  /** Missing while the machine is empty. */
  readonly member?: StoredMember;
  /** Cluster in which this machine has had a member, or for which it has left a bootstrap: proof that it existed. Empty if its id was lost. */
  readonly formerCluster?: string;
  /** Clusters that a restore has replaced. Their members stop. */
  readonly predecessors: readonly string[];
  /** Clusters that a reset has given up. They may still run, but no longer keep another from being bootstrapped. */
  readonly abandoned?: readonly string[];
  /** Highest revision at which a restore in this data dir has begun. It outlasts that data. */
  readonly restoredRevision?: number;
  /** Times at which damaged data was set aside, in milliseconds since 1970. */
  readonly damagedAt: readonly number[];
  /** Reason why this machine takes no part until `serve reset`. */
  readonly halt?: 'suspect' | 'superseded';
  /** Cause of `superseded`, unless that is a restore. */
  readonly concession?: Concession;
}

/** The reason why a machine has given way to other data. */
export interface Concession {
  readonly message: string;
  /** The halt ends if this machine leaves the list of peers, or if a reset there gives up `clusterId`. */
  readonly address?: string;
  readonly clusterId?: string;
}

export interface StoredMember {
  readonly clusterId: string;
  readonly id: string;
  /** Set before the member sends its first packet. From then on, its log is never created again. */
  readonly hasLog: boolean;
  /** Set until a member that has joined votes. Its data may be incomplete. */
  readonly isLearner?: boolean;
  /** Missing while the member has been alone, and so may change its address. */
  readonly address?: string;
  /** Missing if the member has joined, or was restored. */
  readonly founders?: FoundingRecord;
  /** Set if the cluster has started behind this backup of its own. Stored, because leases that expire raise the revision. */
  readonly behind?: KnownBackup | undefined;
  /** Time of the restore that has made this member, in milliseconds since 1970. */
  readonly restoredAt?: number;
  readonly history?: History;
}

/** The evidence against old disks and mistaken restores. */
export interface History {
  readonly starts?: readonly Start[];
  /** Marks of the other voters. */
  readonly marks?: readonly Mark[];
  /** Progress that a peer has seen this member make, but that its data lacks: proof that the disk was rolled back. */
  readonly missed?: Mark;
  /** Ids of members with old disks that are a majority. This member does not run, because they could overwrite its data. */
  readonly outvotedBy?: readonly string[];
  /** Time at which it has last been seen to serve in a majority, in milliseconds since 1970. */
  readonly servedAt?: number;
  /** Last known revision, for the message of a machine that does not open its data. */
  readonly revision?: number;
  /** Its latest times out of service. It yields to a restore that was made in one of them. */
  readonly pauses?: readonly Pause[];
}

/** A time out of service, in milliseconds since 1970. */
export interface Pause {
  readonly from: number;
  readonly to: number;
}

/** A start of a member. */
export interface Start {
  readonly processId: string;
  readonly incarnation: number;
  /** End of its log at that time. */
  readonly index: number;
}

/** Proof of how far a member has come: in this start, it had the committed entries up to `index`. */
export interface Mark {
  readonly id: string;
  readonly address: string;
  readonly processId?: string;
  readonly incarnation: number;
  readonly index: number;
}

export interface KnownBackup {
  readonly path: string;
  readonly revision: number;
}

export const stateFileName = 'serve.json';
const format = 1;
const folderPattern = /^member-(\d{1,9})$/;

export function isMemberFolder(name: string): boolean {
  return folderPattern.test(name);
}

/** The file `serve.json` in a data dir, which the caller has locked. */
export class StateFile {
  readonly dataDir: string;
  readonly #disk: Disk;
  readonly #newDiskId: () => string;

  constructor(disk: Disk, dataDir: string, newDiskId: () => string) {
    this.dataDir = dataDir;
    this.#disk = disk;
    this.#newDiskId = newDiskId;
  }

  folderOf({ generation }: Pick<ServeState, 'generation'>): string {
    return join(this.dataDir, `member-${generation}`);
  }

  /**
   * Returns the state; undefined if the file is missing or damaged. Changes nothing.
   *
   * @throws StorageError `format-newer`
   */
  async read(): Promise<ServeState | undefined> {
    const file = await this.#disk.open(this.#path).catch(unlessMissing);
    if (file === undefined) return undefined;
    try {
      return this.#parse(Buffer.from(await file.read(0, await file.size())).toString());
    } finally {
      await file.close();
    }
  }

  /** Returns the state, which is durable. Makes a new one if the file is missing or damaged. */
  async open(): Promise<ServeState> {
    const state = (await this.read()) ?? (await this.#begin());
    // A process may have died before the name of its last file was durable.
    await this.write(state);
    return state;
  }

  /** Returns the state of an empty machine, with a folder that has never been used. Does not write it. */
  async emptied(state: Omit<ServeState, 'diskId'>): Promise<ServeState> {
    const { member, founds: _, ...rest } = state;
    return {
      ...rest,
      ...(member !== undefined && { formerCluster: member.clusterId }),
      generation: Math.max(await this.lastGeneration(), member === undefined ? 0 : state.generation) + 1,
      diskId: this.#newDiskId(),
    };
  }

  /** Returns the highest number of a member's folder; 0 without any. */
  async lastGeneration(): Promise<number> {
    return Math.max(0, ...(await this.#disk.list(this.dataDir)).map((name) => Number(folderPattern.exec(name)?.[1] ?? 0)));
  }

  /** Replaces the file, atomically and durably. */
  async write(state: ServeState): Promise<void> {
    const unfinished = `${this.#path}.tmp`;
    await this.#disk.unlink(unfinished).catch(unlessMissing);
    const file = await this.#disk.create(unfinished);
    try {
      const bytes = Buffer.from(`${JSON.stringify({ format, state, checksum: checksumOf(state) }, undefined, 2)}\n`);
      await new Promise<void>((resolve, reject) => file.flush(0, bytes, (error) => (error === undefined ? resolve() : reject(error))));
    } finally {
      await file.close();
    }
    await this.#disk.rename(unfinished, this.#path);
    await this.#disk.syncDir(this.dataDir);
  }

  get #path(): string {
    return join(this.dataDir, stateFileName);
  }

  async #begin(): Promise<ServeState> {
    const hasData = (await this.lastGeneration()) > 0;
    await this.#disk.rename(this.#path, `${this.#path}.damaged`).catch(unlessMissing);
    return await this.emptied({ generation: 0, predecessors: [], damagedAt: [], ...(hasData && { formerCluster: '' }) });
  }

  #parse(text: string): ServeState | undefined {
    let stored: { readonly format?: unknown; readonly state?: ServeState; readonly checksum?: unknown } | null;
    try {
      stored = JSON.parse(text);
    } catch {
      // The caller treats a damaged file like a missing one.
      return undefined;
    }
    if (stored?.state === undefined || stored.checksum !== checksumOf(stored.state, stored.format)) return undefined;
    if (stored.format === format) return stored.state;
    throw new StorageError('format-newer', `${this.#path} was written by a newer version of Conclave: use that version`);
  }
}

function checksumOf(state: ServeState, version: unknown = format): string {
  return hash('sha256', JSON.stringify([version, state]), 'hex').slice(0, 16);
}

function unlessMissing(error: unknown): undefined {
  if (!hasCode(error, 'ENOENT')) throw error;
  return undefined;
}
