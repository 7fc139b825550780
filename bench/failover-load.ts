// Runs the rounds of one fault on one cluster, in a process of its own, and sends their results to failover.ts.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Flags, flags, lead, lock, register } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix } from '@conclave/sdk';
import {
  type ClusterMember,
  eventually,
  launchCluster,
  type ProcessCluster,
  ProcessFaults,
  ScratchDir,
  TcpProxy,
  writeTlsFiles,
} from '@conclave/testkit';
import type { Fault, Options, Round } from './failover.ts';

const flushMs = { 'disk hangs': 600_000, 'flushes in 1 s': 1_000, 'flushes in 2 s': 2_000 };
const applications = 6;
/** Duration of a fault: longer than the TTL of a lease, and than the floors. */
const faultMs = 14_000;
/** Interval between the starts of two calls of `lock()`. They do not wait for each other. */
const lockEveryMs = 200;
/** Flags that are killed one after the other, from the start of the fault on. */
const switches = ['first', 'second', 'third'];

async function measure(kind: 'conclave' | 'etcd', fault: Fault, { rounds, etcd, heartbeatMs, electionMs }: Options): Promise<Round[]> {
  // The folders are removed when this process exits.
  const files = writeTlsFiles(new ScratchDir('failover').path);
  const disks = new Map<string, ProcessFaults>();
  const member = (name: string): ProcessFaults => disks.set(name, new ProcessFaults()).get(name) as ProcessFaults;
  const hasLinks = fault.kind === 'cut off';
  await using cluster = await launchCluster({ kind, version: etcd, heartbeatMs, electionMs, tls: files, hasLinks, member });
  const proxies = hasLinks ? await Promise.all(cluster.endpoints.map((endpoint) => TcpProxy.to(endpoint))) : [];
  const endpoints = hasLinks ? proxies.map(({ address }) => address) : cluster.endpoints;
  const open = (to: readonly string[]): Promise<Client> =>
    connect({ endpoints: to, tls: { ca: files.caFile, cert: files.certFile, key: files.keyFile }, log: false });
  const results: Round[] = [];
  while (results.length < rounds) {
    for (const endpoint of cluster.endpoints) {
      await using client = await open([endpoint]);
      await eventually('each member serves', () => client.put('ready', '').catch(() => undefined));
    }
    const workload = new Workload(`round-${results.length}`);
    for (let at = 0; at < applications; at++) await workload.add(await open(endpoints));
    await using operator = await open(endpoints);
    await workload.begin(operator);
    // Random, so that faults fall anywhere between two heartbeats, renewals and probes.
    await sleep(1_000 + Math.random() * 3_000);
    const leader = await cluster.leader();
    const victim = fault.who === 'leader' ? leader : (cluster.members.filter((one) => one !== leader)[results.length % 2] as ClusterMember);
    const heal = await strike(fault, { cluster, victim, disk: disks.get(victim.name), proxy: proxies[cluster.members.indexOf(victim)] });
    const killed = workload.killFlags(operator);
    await sleep(faultMs);
    workload.stop();
    await Promise.all([heal(), killed]);
    results.push(await workload.end());
  }
  for (const proxy of proxies) await proxy[Symbol.asyncDispose]();
  return results;
}

interface Target {
  readonly cluster: ProcessCluster;
  readonly victim: ClusterMember;
  readonly disk: ProcessFaults | undefined;
  readonly proxy: TcpProxy | undefined;
}

/** Begins a fault, and returns the function that ends it. */
async function strike({ kind }: Fault, { cluster, victim, disk, proxy }: Target): Promise<() => unknown> {
  if (kind === 'killed') {
    const killed = victim.kill();
    return () => killed.then(() => victim.restart());
  }
  if (kind === 'frozen') {
    victim.pause();
    return () => victim.resume();
  }
  if (kind === 'cut off') {
    const others = cluster.names.filter((name) => name !== victim.name);
    cluster.links?.partition([victim.name], others);
    proxy?.silence();
    return () => {
      cluster.links?.heal();
      proxy?.heal();
    };
  }
  if (cluster.kind === 'conclave') {
    disk?.set([{ on: 'sync', path: '/', ...(kind === 'disk hangs' ? { action: 'hang' } : { action: 'delay', ms: flushMs[kind] }) }]);
    return () => disk?.clear();
  }
  // Go calls the kernel directly, so a preloaded library does not reach it.
  const inject = `inject=fsync,fdatasync:delay_enter=${flushMs[kind]}ms`;
  const strace = spawn('strace', ['-f', '-o', '/dev/null', '-e', 'trace=fsync,fdatasync', '-e', inject, '-p', `${victim.pid}`]);
  const said = String(await once(strace.stderr, 'data'));
  if (!said.includes('attached')) throw new Error(`strace cannot slow the disk of etcd: ${said}`);
  return () => strace.kill('SIGKILL');
}

/** Applications that each hold a lock, lead, are registered and follow flags, while they take free locks and write. */
class Workload {
  readonly #name: string;
  readonly #round: Round = { lockMs: 0, flagMs: 0, failedKills: 0, plainWrites: 0, failedPlainWrites: 0, harm: [] };
  readonly #clients: Client[] = [];
  readonly #flags: Flags[] = [];
  readonly #calls: Promise<unknown>[] = [];
  readonly #plainWrites: Promise<unknown>[] = [];
  #registrations: readonly bigint[] = [];
  #timer: NodeJS.Timeout | undefined;
  #isOver = false;

  constructor(name: string) {
    this.#name = name;
  }

  async add(client: Client): Promise<void> {
    const number = this.#clients.push(client);
    const hold = ({ signal }: { readonly signal: AbortSignal }): Promise<void> =>
      once(signal, 'abort').then(() => this.#fail(signal.reason));
    void hold(await lock(client, `${this.#name}/held-${number}`));
    lead(client, `${this.#name}/leader-${number}`, hold).catch(this.#fail);
    await register(client, this.#name, { address: `127.0.0.1:${number}` });
    this.#flags.push(await flags(client, this.#name));
  }

  async begin(operator: Client): Promise<void> {
    for (const name of switches)
      await operations(operator).flags.set(this.#name, name, {
        state: 'ENABLED',
        variants: { on: true, off: false },
        defaultVariant: 'on',
      });
    await eventually('all have the flags', () => this.#flags.every((one) => switches.every((name) => one.boolean(name, false))));
    this.#registrations = await this.#listRegistrations();
    if (this.#registrations.length !== applications) throw new Error('not all applications are registered');
    this.#timer = setInterval(() => this.#calls.push(this.#call(this.#calls.length)), lockEveryMs);
  }

  /** Called when the fault has begun. */
  async killFlags(operator: Client): Promise<void> {
    this.#round.lockMs = 0;
    // The calls that begin with the fault wait longest.
    for (const _ of this.#clients) this.#calls.push(this.#call(this.#calls.length));
    const kill = async (name: string, at: number): Promise<void> => {
      await sleep(at * 700);
      const startedAt = performance.now();
      await eventually('the flag is killed', () =>
        operations(operator)
          .flags.kill(this.#name, name)
          .catch(() => void this.#round.failedKills++),
      );
      await eventually('all have seen the kill', () => this.#flags.every((one) => !one.boolean(name, false)));
      this.#round.flagMs = Math.max(this.#round.flagMs, performance.now() - startedAt);
    };
    await Promise.all(switches.map(kill));
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  async end(): Promise<Round> {
    await Promise.all([...this.#calls, ...this.#plainWrites]);
    this.#round.plainWrites = this.#plainWrites.length;
    const left = await eventually('the store answers', () => this.#listRegistrations().catch(() => undefined));
    for (const revision of this.#registrations) if (!left.includes(revision)) this.#fail('a registration was lost');
    this.#isOver = true;
    await Promise.all(this.#clients.map((client) => client.close()));
    return this.#round;
  }

  async #call(number: number): Promise<void> {
    const client = this.#clients[number % applications] as Client;
    const written = number % 5 === 0 ? client.put(`${this.#name}/data`, `${number}`, { once: true }).catch(this.#fail) : undefined;
    if (number % 5 === 1)
      this.#plainWrites.push(client.put(`${this.#name}/plain`, `${number}`).catch(() => this.#round.failedPlainWrites++));
    const startedAt = performance.now();
    await lock(client, `${this.#name}/free-${number}`, async () => undefined).catch(this.#fail);
    this.#round.lockMs = Math.max(this.#round.lockMs, performance.now() - startedAt);
    await written;
  }

  async #listRegistrations(): Promise<bigint[]> {
    const { kvs } = await (this.#clients[0] as Client).list(prefix(`conclave/services/1/${this.#name}/instances/`));
    return kvs.map(({ createRevision }) => createRevision);
  }

  readonly #fail = (reason: unknown): void => {
    if (!this.#isOver) this.#round.harm.push(String(reason));
  };
}

const measured = await measure(...(JSON.parse(process.argv[2] ?? '') as Parameters<typeof measure>));
process.send?.(measured, undefined, undefined, () => process.exit());
