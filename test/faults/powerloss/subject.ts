import { existsSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { Maintenance } from '@conclave/protocol';
import { eventually, launchCluster, launchServer, type ProcessCluster, RawClient, type RunningProcess } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { returnToFormat1 } from '../crash/format-1.ts';

const transport = grpcTransport({ runtime: systemRuntime() });

export interface SubjectOptions {
  /** Folder for all data. */
  readonly dir: string;
  readonly environment: Readonly<Record<string, string>>;
}

/** Server or cluster under test. All its data is on one disk. */
export interface Subject extends AsyncDisposable {
  /** Starts on the current data. Resolves when all members serve. */
  start(): Promise<void>;
  kill(): Promise<void>;
  /** Kills the server, and returns its data to format 1, so that the next start converts it. Only a single server can. */
  returnToFormat1?(): Promise<void>;
  /** Starts a disturbance that leads to snapshot transfers under load. Returns before it ends. */
  disturb(): void;
  /** True if a member has received a snapshot. */
  readonly hasInstalled: boolean;
  /** Connects one client to each member. The caller closes them. */
  clients(): readonly RawClient[];
  /** Waits until all members hold the same data. @throws after a timeout */
  checkMembersAgree(): Promise<void>;
  readonly dataDirs: readonly string[];
  /** Output of all members, across their restarts. */
  readonly output: string;
  /** Last output of each member. */
  readonly lastOutput: string;
}

export class LoneServer implements Subject {
  readonly dataDirs: readonly string[];
  readonly #options: SubjectOptions;
  #server: RunningProcess | undefined;

  constructor(options: SubjectOptions) {
    this.#options = options;
    this.dataDirs = [join(options.dir, 'data')];
  }

  async start(): Promise<void> {
    const { dir, environment } = this.#options;
    if (this.#server === undefined) this.#server = await launchServer({ dataDir: join(dir, 'data'), environment });
    else await this.#server.restart();
  }

  async kill(): Promise<void> {
    await this.#server?.kill();
  }

  async returnToFormat1(): Promise<void> {
    await this.kill();
    await returnToFormat1(this.dataDirs[0]!, 'powerloss');
  }

  readonly hasInstalled = false;

  get output(): string {
    return this.#server?.output ?? '';
  }

  get lastOutput(): string {
    return lastOf(this.#server?.output);
  }

  disturb(): void {
    // A single member transfers no snapshots.
  }

  clients(): readonly RawClient[] {
    return [new RawClient(transport(this.#server?.address ?? ''))];
  }

  checkMembersAgree(): Promise<void> {
    return Promise.resolve();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server?.[Symbol.asyncDispose]();
  }
}

/** Short timeouts, so that a restarted cluster elects a leader soon. */
const times = { heartbeatMs: 50, electionMs: 500 };
/** Keeps few log entries, so that a member that missed more of them needs a snapshot. */
const shortLog = ['--snapshot-count', '20', '--snapshot-catchup-entries', '5'];

export class Cluster implements Subject {
  readonly dataDirs: readonly string[];
  readonly #options: SubjectOptions;
  readonly #size: number;
  #cluster: ProcessCluster | undefined;
  hasInstalled = false;

  constructor(size: number, options: SubjectOptions) {
    this.#options = options;
    this.#size = size;
    this.dataDirs = Array.from({ length: size }, (_, at) => join(options.dir, `m${at + 1}`));
  }

  async start(): Promise<void> {
    if (this.#cluster !== undefined) {
      await Promise.all(this.#cluster.members.map((member) => member.restart()));
      return;
    }
    const { dir, environment } = this.#options;
    const member = (name: string): { dataDir: string; environment: Readonly<Record<string, string>> } => ({
      dataDir: join(dir, name),
      environment,
    });
    this.#cluster = await launchCluster({
      kind: 'conclave',
      size: this.#size,
      ...times,
      flags: [...shortLog, '--corrupt-check-time=500ms'],
      member,
    });
  }

  get output(): string {
    return (this.#cluster?.members ?? []).map(({ output }) => output).join('\n');
  }

  get lastOutput(): string {
    return (this.#cluster?.members ?? []).map(({ name, output }) => `${name}:\n${lastOf(output)}`).join('\n');
  }

  async kill(): Promise<void> {
    await Promise.all(this.#cluster?.members.map((member) => member.kill()) ?? []);
    this.#look();
  }

  /** Kills a member, or restarts the killed one. By then it has missed so many entries that it needs a snapshot. */
  disturb(): void {
    this.#look();
    const members = this.#cluster?.members ?? [];
    const ended = members.find((member) => !member.isRunning);
    // The restart may fail, because all members are killed at the end of the load.
    if (ended !== undefined) ended.restart().catch(() => {});
    else void members[Math.floor(Math.random() * members.length)]?.kill();
  }

  clients(): readonly RawClient[] {
    return (this.#cluster?.endpoints ?? []).map((endpoint) => new RawClient(transport(endpoint)));
  }

  async checkMembersAgree(): Promise<void> {
    const clients = this.clients();
    try {
      await eventually('all members hold the same data', async () => {
        const hashes = await Promise.all(clients.map((client) => client.unary(Maintenance.methods.hashKv, {})));
        const states = hashes.map(({ response }) => `${response?.hash} ${response?.header?.revision} ${response?.compactRevision}`);
        return states.every((state) => state === states[0]);
      });
    } finally {
      for (const { connection } of clients) connection.close();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#cluster?.[Symbol.asyncDispose]();
  }

  #look(): void {
    this.hasInstalled ||= this.#cluster?.members.some(({ output }) => output.includes('snapshot transferred')) ?? false;
  }
}

function lastOf(output: string | undefined): string {
  return (output ?? '').split('\n').slice(-20).join('\n');
}

/** Counts reused log segments. Their files keep the inode and get a new name. */
export class RecycledSegments {
  readonly #names = new Map<string, string>();
  count = 0;

  look(dataDirs: readonly string[]): void {
    for (const dir of dataDirs.map((dataDir) => join(dataDir, 'member/wal'))) {
      if (!existsSync(dir)) continue;
      for (const name of readdirSync(dir)) {
        const inode = `${dir}/${statSync(join(dir, name), { throwIfNoEntry: false })?.ino}`;
        const before = this.#names.get(inode);
        if (before !== undefined && before !== name && !before.endsWith('.tmp')) this.count++;
        this.#names.set(inode, name);
      }
    }
  }

  /** Forgets all inodes, because another disk was mounted. */
  forget(): void {
    this.#names.clear();
  }
}
