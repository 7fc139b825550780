import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { type ConclaveServer, type ServerOptions, startServer } from '@conclave/server';
import { inProcessPeers } from '@conclave/server/internal';
import { type Logger, systemRuntime, warningLog } from '@conclave/wire';
import { Failure, fileProblemOf } from '../failure.ts';
import { count } from '../output/text.ts';
import { listenAt } from './ports.ts';

export const defaultPort = 2379;

export interface StoreOptions {
  readonly members?: number | undefined;
  readonly dataDir?: string | undefined;
  readonly storePort?: number | undefined;
}

/** Members of a store in this process. The first has the default port, so that programs and commands need no address. */
export class LocalStore {
  readonly members: ConclaveServer[] = [];
  readonly #options: StoreOptions;

  constructor(options: StoreOptions) {
    this.#options = options;
  }

  /** @param onProgress - called now and then while a large database is checked */
  async start(onProgress?: (message: string) => void): Promise<void> {
    const log: Logger = { ...warningLog(systemRuntime()), info: (fields, message) => void ('percent' in fields && onProgress?.(message)) };
    const { storePort, dataDir } = this.#options;
    const names = Array.from({ length: this.#size() }, (_, at) => `m${at + 1}`);
    // Nothing listens at these URLs, from which the ids of the members are derived. They are those of `startCluster`.
    const initialCluster = Object.fromEntries(names.map((name) => [name, [`http://${name}:2380`]]));
    const peerNetwork = inProcessPeers();
    const startMember = async (name: string, at: number): Promise<void> => {
      // A single member has the folder to itself, so that `conclave-server` can take it over.
      const own: ServerOptions =
        names.length === 1 ? { name } : { name, peerUrls: initialCluster[name] ?? [], initialCluster, peerNetwork };
      const storage = dataDir === undefined ? {} : { dataDir: names.length === 1 ? dataDir : join(dataDir, name) };
      const choice = { option: '--store-port', given: at === 0 ? storePort : 0, defaultPort, host: '127.0.0.1' };
      this.members[at] = await listenAt(choice, (port) => startServer({ ...own, ...storage, log, listen: `127.0.0.1:${port}` }));
    };
    await Promise.all(names.map(startMember)).catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'data-dir-locked') throw error;
      throw new Failure('conflict', `another store uses the folder ${dataDir}: stop it, or choose another --data-dir`);
    });
  }

  async close(): Promise<void> {
    await Promise.allSettled(this.members.map((member) => member.close()));
  }

  /** Returns the number of members, which the data of an earlier start decides. */
  #size(): number {
    const { dataDir, members } = this.#options;
    if (dataDir === undefined) return members ?? 1;
    try {
      mkdirSync(dataDir, { recursive: true, mode: 0o700 });
    } catch (error) {
      const problem = (error as NodeJS.ErrnoException).code === 'EEXIST' ? 'it is a file' : fileProblemOf(error);
      throw new Failure('usage', `cannot keep the data in "${dataDir}": ${problem}`);
    }
    let stored = 0;
    while (existsSync(join(dataDir, `m${stored + 1}`, 'FORMAT'))) stored++;
    if (existsSync(join(dataDir, 'FORMAT'))) stored = 1;
    if (stored === 0 || members === undefined || members === stored) return stored || (members ?? 1);
    throw new Failure('usage', `${dataDir} has the data of ${count(stored, 'member')}: leave out --members, or choose another --data-dir`);
  }
}
