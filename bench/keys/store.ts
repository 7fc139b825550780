import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, existsSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { freePort } from '@conclave/testkit';
import { anonymousBytesOf, cpuOf } from '../figures.ts';
import { writtenTo } from './device.ts';
import type { Subject } from './subjects.ts';

/** See `order` in load/main.go. */
export interface Order {
  readonly action:
    | 'connect'
    | 'fill'
    | 'fill-objects'
    | 'fill-list'
    | 'list'
    | 'put'
    | 'paced'
    | 'get'
    | 'range'
    | 'lock'
    | 'replace'
    | 'compact'
    | 'defragment'
    | 'status';
  readonly count?: number;
  readonly ms?: number;
  readonly compactEvery?: number;
  readonly list?: List;
}

/** See `list` in load/main.go. */
export interface List {
  readonly prefix: string;
  readonly valueBytes?: number;
  readonly isOrdered?: boolean;
  readonly keysOnly?: boolean;
  readonly pageSize?: number;
  readonly revision?: number;
}

export interface Outcome {
  readonly calls: number;
  readonly seconds: number;
  readonly p99Ms: number;
  readonly fileBytes: number;
  readonly inUseBytes: number;
  readonly revision: number;
}

/** CPU time of all members, and writes to the device. */
export interface Cost {
  readonly cpuUs: number;
  readonly bytes: number;
  readonly requests: number;
}

export interface StoreOptions {
  readonly members: number;
  readonly keys: number;
  /** Path of the load generator. */
  readonly load: string;
  /** Folder for the data dirs. */
  readonly dir: string;
  /** Folder that keeps a copy of the filled data dirs, from which later runs start. */
  readonly keep: string | undefined;
}

const quotaBytes = 8 * 2 ** 30;
const quietMs = 500;
/** A store is quiet below 6% of a core for each member. */
const quietCpuUs = 30_000;
const settleMsMax = 300_000;

/** The members of one subject, filled with keys, and their load generator. */
export class Store implements AsyncDisposable {
  readonly subject: Subject;
  readonly endpoints: readonly string[];
  /** Versions that puts have replaced since the last compaction. */
  replacedVersions = 0;
  /** Latest and highest sum of the members' anonymous memory. */
  memoryBytes = 0;
  peakMemoryBytes = 0;
  readonly #dir: string;
  readonly #clientPorts: readonly number[];
  readonly #load: ChildProcess;
  readonly #outcomes: AsyncIterator<string>;
  readonly #sampler = setInterval(() => this.#sampleMemory(), 100);
  #members: ChildProcess[] = [];
  #lastWriteAt = 0;
  /** Rejects when a member ends by itself. */
  #failure: Promise<never> = new Promise(() => undefined);

  private constructor(subject: Subject, options: StoreOptions, clientPorts: readonly number[]) {
    this.subject = subject;
    this.#dir = mkdtempSync(join(options.dir, 'data-'));
    this.#clientPorts = clientPorts;
    this.endpoints = clientPorts.map((port) => `127.0.0.1:${port}`);
    const load = spawn(options.load, [String(options.keys), ...this.endpoints], { stdio: ['pipe', 'pipe', 'inherit'] });
    this.#load = load;
    this.#outcomes = createInterface({ input: load.stdout })[Symbol.asyncIterator]();
    process.on('exit', this.#remove);
  }

  static async open(subject: Subject, options: StoreOptions): Promise<Store> {
    const { members, keys, keep } = options;
    const ports = (): Promise<number[]> => Promise.all(Array.from({ length: members }, freePort));
    const store = new Store(subject, options, await ports());
    const kept = keep === undefined ? undefined : join(keep, `${subject.name}-${members}-${keys}`);
    if (kept !== undefined && existsSync(kept)) {
      cpSync(kept, store.#dir, { recursive: true });
      await store.start();
    } else {
      // The data names the peers' ports, so they stay with it.
      writeFileSync(join(store.#dir, 'peers.json'), JSON.stringify(await ports()));
      await store.start();
      await store.perform({ action: 'fill' });
      if (kept !== undefined) {
        await store.stop('SIGTERM');
        cpSync(store.#dir, `${kept}.part`, { recursive: true });
        renameSync(`${kept}.part`, kept);
        await store.start();
      }
    }
    await store.settle();
    return store;
  }

  /** Starts the members. Returns the milliseconds until the first answer. */
  async start(): Promise<number> {
    const peers = (JSON.parse(readFileSync(join(this.#dir, 'peers.json'), 'utf8')) as number[]).map(urlOf);
    const [program = '', ...args] = this.subject.command;
    const failures: Promise<never>[] = [];
    const startedAt = performance.now();
    this.#members = this.#clientPorts.map(urlOf).map((url, at) => {
      const flags = Object.entries({
        name: `m${at}`,
        'data-dir': join(this.#dir, `m${at}`),
        'listen-client-urls': url,
        'advertise-client-urls': url,
        'listen-peer-urls': peers[at],
        'initial-advertise-peer-urls': peers[at],
        'initial-cluster': peers.map((peer, number) => `m${number}=${peer}`).join(),
        'quota-backend-bytes': quotaBytes,
        // etcd logs each slow request as a warning, which would slow it down.
        'log-level': 'error',
      }).map(([flag, value]) => `--${flag}=${value}`);
      const member = spawn(program, [...args, ...flags], { stdio: ['ignore', 'pipe', 'pipe'] });
      let log = '';
      for (const pipe of [member.stdout, member.stderr]) pipe.on('data', (chunk) => (log = `${log}${chunk}`.slice(-4_000)));
      failures.push(
        once(member, 'close').then((end) => Promise.reject(new Error(`${this.subject.name} ended (${end.join('')}):\n${log}`))),
      );
      return member;
    });
    this.#failure = Promise.race(failures);
    await this.perform({ action: 'connect' });
    return performance.now() - startedAt;
  }

  async stop(signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    this.#failure = new Promise(() => undefined);
    for (const member of this.#members.splice(0)) if (member.kill(signal)) await once(member, 'exit');
  }

  async perform(order: Order): Promise<Outcome> {
    this.#load.stdin?.write(`${JSON.stringify(order)}\n`);
    const line = await Promise.race([this.#outcomes.next(), this.#failure]);
    const outcome: Outcome & { readonly error?: string } = line.done ? { error: 'the load generator ended' } : JSON.parse(line.value);
    if (outcome.error !== undefined) throw new Error(`${order.action} on ${this.subject.name}: ${outcome.error}`);
    if (!['get', 'range', 'list', 'status'].includes(order.action)) this.#lastWriteAt = performance.now();
    if (order.action === 'put' || order.action === 'paced') this.replacedVersions += outcome.calls;
    if (order.action === 'compact') this.replacedVersions = 0;
    return outcome;
  }

  /** Kills the members while puts are in flight. */
  async crash(): Promise<void> {
    this.#load.stdin?.write(`${JSON.stringify({ action: 'put', ms: 60_000 } satisfies Order)}\n`);
    await sleep(500);
    await this.stop('SIGKILL');
    // The puts end with an error.
    await this.#outcomes.next();
  }

  /** Waits until the members have done their deferred work, so that it cannot count for another subject. */
  async settle(): Promise<void> {
    await sleep(Math.max(0, this.#lastWriteAt + this.subject.idleMs - quietMs - performance.now()));
    for (const endAt = performance.now() + settleMsMax; performance.now() < endAt;) {
      const before = this.#cpuUs();
      await Promise.race([sleep(quietMs), this.#failure]);
      if (this.#cpuUs() - before <= quietCpuUs * this.#members.length) return void writtenTo(this.#dir);
    }
    throw new Error(`${this.subject.name} is still busy ${settleMsMax / 1000} s after its last request`);
  }

  async costOf<T>(work: () => Promise<T>): Promise<readonly [T, Cost]> {
    const before = writtenTo(this.#dir);
    const cpuBefore = this.#cpuUs();
    const result = await work();
    const cpuAfter = this.#cpuUs();
    const after = writtenTo(this.#dir);
    return [result, { cpuUs: cpuAfter - cpuBefore, bytes: after.bytes - before.bytes, requests: after.requests - before.requests }];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // Node writes its profiles only at a clean stop.
    await this.stop('SIGTERM');
    process.off('exit', this.#remove);
    this.#remove();
  }

  readonly #remove = (): void => {
    clearInterval(this.#sampler);
    for (const child of [this.#load, ...this.#members]) child.kill('SIGKILL');
    rmSync(this.#dir, { recursive: true, maxRetries: 5 });
  };

  #cpuUs(): number {
    return this.#members.reduce((sum, { pid = 0 }) => sum + (cpuOf(pid) ?? Number.NaN), 0);
  }

  #sampleMemory(): void {
    const running = this.#members.filter(({ exitCode, signalCode }) => exitCode === null && signalCode === null);
    this.memoryBytes = running.reduce((sum, { pid = 0 }) => sum + anonymousBytesOf(pid), 0);
    this.peakMemoryBytes = Math.max(this.peakMemoryBytes, this.memoryBytes);
  }
}

function urlOf(port: number): string {
  return `http://127.0.0.1:${port}`;
}
