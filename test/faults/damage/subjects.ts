import { type ChildProcess, spawn } from 'node:child_process';
import { EventEmitter, once } from 'node:events';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import type { ServerOptions } from '@conclave/server';
import { boltPages, lmdbPages, type Page } from './pages.ts';
import type { Finding } from './verdict.ts';

export interface Address {
  readonly name: string;
  readonly clientUrl: string;
  readonly peerUrl: string;
}

interface MemberOptions extends Address {
  readonly dataDir: string;
  /** Member whose cluster this one joins. */
  readonly joins?: Address;
  /** Commits only when it must, so that every run gets the same pages. Default: at once, so that reads soon go to the disk. */
  readonly commitsLate?: boolean;
}

/** A server program. */
export interface Subject {
  /** Path of the database within a data dir. */
  readonly database: string;
  pagesOf(file: Buffer): readonly Page[];
  start(options: MemberOptions): Member;
  /** Ends all its processes. */
  kill(): Promise<void>;
}

/** Follows a member by the events `ready`, `snapshot`, `failed` and `stopped`, and emits `stop`. */
export class Member extends EventEmitter {
  readonly ready: Promise<unknown> = once(this, 'ready');
  readonly failed: Promise<unknown> = once(this, 'failed');
  readonly failures: Finding[] = [];
  isStarting = true;
  hasReceivedSnapshot = false;
  readonly #stopped = once(this, 'stopped');

  constructor() {
    super();
    this.on('ready', () => (this.isStarting = false));
    this.on('snapshot', () => (this.hasReceivedSnapshot = true));
    this.on('failed', (finding: Finding) => {
      this.isStarting = false;
      // The stop of a failed member may fail too.
      if (this.failures.length === 0 || finding.verdict === 'crashed') this.failures.push(finding);
    });
  }

  async stop(): Promise<void> {
    this.emit('stop');
    await this.#stopped;
  }
}

/** A failed member may leave files open and memory in use. */
const startsPerHost = 100;

export class Conclave implements Subject {
  readonly database = 'member/state/data.mdb';
  readonly pagesOf: Subject['pagesOf'] = lmdbPages;
  readonly #library: string;
  readonly #members = new Map<number, Member>();
  #host: Child | undefined;
  #starts = 0;

  constructor(library: string) {
    this.#library = library;
  }

  start({ name, clientUrl, peerUrl, dataDir, joins, commitsLate }: MemberOptions): Member {
    if (this.#starts >= startsPerHost && this.#members.size === 0) void this.kill();
    this.#host ??= this.#startHost();
    const host = this.#host.process;
    const id = this.#starts++;
    const options: ServerOptions = {
      name,
      listen: clientUrl,
      listenPeers: peerUrl,
      peerUrls: [peerUrl],
      heartbeatMs: 20,
      // A single member leads at once, and a slow machine must not depose it.
      electionMs: 50_000,
      bcryptCost: 4,
      snapshotCatchUpEntries: 1,
      strictReconfigCheck: false,
      storage: { bounds: { flushDelayMs: commitsLate ? 60_000 : 1 } },
      // A member in memory starts no threads.
      ...(joins ? { initialClusterState: 'existing', initialCluster: { [name]: [peerUrl], [joins.name]: [joins.peerUrl] } } : { dataDir }),
    };
    // A message fails only if the host has ended, which is reported by itself.
    const send = (message: object): boolean => host.send(message, () => undefined);
    const member = new Member().on('stop', () => send({ id })).on('stopped', () => this.#members.delete(id));
    this.#members.set(id, member);
    send({ id, options });
    return member;
  }

  async kill(): Promise<void> {
    const host = this.#host;
    this.#host = undefined;
    for (const member of this.#members.values()) member.emit('stopped');
    await host?.kill();
  }

  #startHost(): Child {
    const host = new Child([process.execPath, join(import.meta.dirname, 'host.mjs'), pathToFileURL(this.#library).href]);
    this.#starts = 0;
    host.process.on('message', ({ id, event, finding }: { id: number; event: string; finding?: Finding }) => {
      if (this.#host === host) this.#members.get(id)?.emit(event, finding);
      if (event === 'stopped') host.output = '';
    });
    void host.ended.then((detail) => {
      if (this.#host !== host) return;
      for (const member of this.#members.values()) member.emit('failed', { verdict: 'crashed', detail } satisfies Finding);
      return this.kill();
    });
    return host;
  }
}

export class Etcd implements Subject {
  readonly database = 'member/snap/db';
  readonly pagesOf: Subject['pagesOf'] = boltPages;
  readonly #binary: string;
  readonly #children = new Set<Child>();

  constructor(binary: string) {
    this.#binary = binary;
  }

  start(options: MemberOptions): Member {
    const { name, clientUrl, peerUrl, dataDir, joins, commitsLate } = options;
    const flags = Object.entries({
      name,
      'data-dir': dataDir,
      'listen-client-urls': clientUrl,
      'advertise-client-urls': clientUrl,
      'listen-peer-urls': peerUrl,
      'initial-advertise-peer-urls': peerUrl,
      'initial-cluster': [options, ...(joins ? [joins] : [])].map((one) => `${one.name}=${one.peerUrl}`).join(),
      'initial-cluster-state': joins ? 'existing' : 'new',
      'heartbeat-interval': 20,
      'election-timeout': 300,
      'bcrypt-cost': 4,
      'snapshot-count': 50,
      'strict-reconfig-check': false,
      'backend-batch-interval': commitsLate ? '60s' : '5ms',
    });
    const child = new Child([this.#binary, ...flags.map(([flag, value]) => `--${flag}=${value}`)]);
    this.#children.add(child);
    // Nothing follows a snapshot, and an orderly stop of two members takes seconds.
    const member = new Member().on('stop', () => void (this.#children.size > 1 ? this.kill() : child.process.kill()));
    child.process.stderr?.on('data', () => {
      if (child.output.includes('ready to serve client requests')) member.emit('ready');
      if (child.output.includes('receiving database snapshot')) member.emit('snapshot');
    });
    void child.ended.then((detail) => {
      this.#children.delete(child);
      // etcd ends with such a line if one of its own checks fails.
      const verdict = /"level":"(fatal|panic)"/.test(child.output) ? 'refused as damage' : 'crashed';
      const { exitCode, killed } = child.process;
      if (exitCode === null ? !killed : exitCode !== 0) member.emit('failed', { verdict, detail } satisfies Finding);
      member.emit('stopped');
    });
    return member;
  }

  async kill(): Promise<void> {
    await Promise.all([...this.#children].map((child) => child.kill()));
  }
}

/** Shortens the start of threads. */
const compileCache = join(import.meta.dirname, '../../../.cache/damage');
const live = new Set<ChildProcess>();

process.on('exit', () => {
  for (const child of live) child.kill('SIGKILL');
});

/** A process without core dumps, whose files end at 256 MiB: a damaged size must not fill the disk. */
class Child {
  readonly process: ChildProcess;
  /** Resolves with a description of the end. */
  readonly ended: Promise<string>;
  output = '';

  constructor(command: readonly string[]) {
    const limited = 'ulimit -c 0 && ulimit -f 524288 && exec "$@"';
    this.process = spawn('/bin/sh', ['-c', limited, 'sh', ...command], {
      env: { NODE_COMPILE_CACHE: compileCache },
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
    });
    live.add(this.process);
    this.process.stderr?.on('data', (chunk) => (this.output = `${this.output}${chunk}`.slice(-100_000)));
    this.ended = once(this.process, 'close').then(([code, signal]) => {
      live.delete(this.process);
      const reason = /^(\w*Error|panic|fatal error|.*Assertion).*/m.exec(this.output)?.[0] ?? this.output.slice(-200);
      const callers = this.output.match(/(?<=^ {4}at )\S+(?= \()/gm) ?? [];
      return `${signal ?? `exit code ${code}`} ${[reason, ...callers].join(' < ')}`.trim();
    });
  }

  async kill(): Promise<void> {
    this.process.kill('SIGKILL');
    await this.ended;
  }
}
