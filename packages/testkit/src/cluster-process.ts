import type { ChildProcess } from 'node:child_process';
import {
  Cluster,
  etcdApiVersion,
  type Init,
  Maintenance,
  type Member,
  type MethodDescriptor,
  StatusCode,
  type StatusResponse,
} from '@conclave/protocol';
import { systemRuntime, type Transport } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { eventually, within } from './condition.ts';
import { type EtcdLine, etcdBinaryOf, etcdVersion, tlsFlags, untilHealthy } from './etcd-process.ts';
import { freePort } from './free-port.ts';
import { PeerLinks } from './net-links.ts';
import { type Answer, RawClient } from './raw-client.ts';
import { launch, type ProcessExit, type RunningProcess } from './running-process.ts';
import { serverScript, untilAnnounced } from './server-process.ts';

export interface ClusterOptions {
  readonly kind: 'conclave' | 'etcd';
  /** The etcd release line. Default: 3.5. */
  readonly version?: EtcdLine;
  /** Number of members. Default: 3. */
  readonly size?: number;
  /** Default: 100. */
  readonly heartbeatMs?: number;
  /** Default: 1000. */
  readonly electionMs?: number;
  /** Additional flags of all members. */
  readonly flags?: readonly string[];
  /** Enables mutual TLS on all ports. The members and the calls of this class share the one certificate. Default: plain TCP. */
  readonly tls?: { readonly caFile: string; readonly certFile: string; readonly keyFile: string };
  /** Connects the members through {@link ProcessCluster.links}. Default: false. */
  readonly hasLinks?: boolean;
  /** Returns options of a single member. Called once, before its first start. */
  readonly member?: (name: string) => MemberOptions;
}

export interface MemberOptions {
  readonly dataDir?: string;
  /** Additional environment variables. */
  readonly environment?: Readonly<Record<string, string>>;
  /** Node options. Only for conclave-server. */
  readonly nodeFlags?: readonly string[];
  /** Returns the script of conclave-server, at every start. Default: that of this checkout. */
  readonly script?: () => string;
  /** Additional flags, which follow those of all members. */
  readonly flags?: readonly string[];
}

/**
 * Starts a cluster of server processes on this machine, conclave-server or stock etcd. Resolves when every member reports
 * that it is ready.
 *
 * @example
 * await using cluster = await launchCluster({ kind: 'conclave', hasLinks: true });
 * await (await cluster.leader()).kill();
 * await using client = await connect({ endpoints: cluster.endpoints });
 */
export async function launchCluster(options: ClusterOptions): Promise<ProcessCluster> {
  const cluster = new ProcessCluster(options);
  try {
    await cluster.found(options.size ?? 3);
  } catch (error) {
    await cluster[Symbol.asyncDispose]();
    throw error;
  }
  return cluster;
}

/** Name and ports of a member, known before it starts. */
interface MemberAddress {
  readonly name: string;
  readonly clientPort: number;
  readonly peerPort: number;
  /** The advertised peer port: that of the proxy, if there is one. */
  readonly advertisedPort: number;
}

export class ProcessCluster implements AsyncDisposable {
  /** The links between the members, if `hasLinks` is set. */
  readonly links: PeerLinks | undefined;
  readonly kind: 'conclave' | 'etcd';
  readonly #options: ClusterOptions;
  readonly #members: ClusterMember[] = [];
  readonly #removed: ClusterMember[] = [];
  #named = 0;

  constructor(options: ClusterOptions) {
    this.#options = options;
    this.kind = options.kind;
    this.links = options.hasLinks === true ? new PeerLinks() : undefined;
  }

  /** The members that were not removed, in the order of their addition, running or not. */
  get members(): readonly ClusterMember[] {
    return this.#members;
  }

  /** Client addresses of all members, as `host:port`. */
  get endpoints(): readonly string[] {
    return this.#members.map(({ endpoint }) => endpoint);
  }

  get names(): readonly string[] {
    return this.#members.map(({ name }) => name);
  }

  /** Starts the initial members. Called once by {@link launchCluster}. */
  async found(size: number): Promise<void> {
    const addresses = await Promise.all(Array.from({ length: size }, () => this.#newAddress()));
    const initialCluster = addresses.map(({ name, advertisedPort }) => `${name}=${this.#url(advertisedPort)}`).join(',');
    const starts = addresses.map((address) =>
      this.#start(address, ['--initial-cluster', initialCluster, '--initial-cluster-state', 'new']),
    );
    // Waits for all, even if one fails, so that no process is left behind.
    const failed = (await Promise.allSettled(starts)).find((start) => start.status === 'rejected');
    if (failed !== undefined) throw failed.reason;
  }

  /** Waits until a member reports that it leads, and a majority of the members agrees. */
  async leader(timeoutMs = 60_000): Promise<ClusterMember> {
    return eventually('the cluster has a leader', () => this.#leaderNow(), timeoutMs);
  }

  /**
   * Adds a member, waits until the cluster lists it, and starts it with an empty data dir.
   *
   * @throws with the error message of the cluster if it refuses
   */
  async add({ isLearner = false }: { readonly isLearner?: boolean } = {}): Promise<ClusterMember> {
    const address = await this.#newAddress();
    const url = this.#url(address.advertisedPort);
    const members = await this.#change(
      () => this.call(Cluster.methods.memberAdd, { peerUrls: [url], isLearner }),
      (now) => now.some(({ peerUrls }) => peerUrls.includes(url)),
    );
    const initialCluster = members.flatMap(({ name, peerUrls }) => peerUrls.map((each) => `${each === url ? address.name : name}=${each}`));
    return this.#start(address, ['--initial-cluster', initialCluster.join(','), '--initial-cluster-state', 'existing'], isLearner);
  }

  /** Promotes a learner as soon as it has caught up. */
  async promote(member: ClusterMember): Promise<void> {
    const { id } = member;
    await this.#change(
      () => this.call(Cluster.methods.memberPromote, { id }),
      (members) => members.some((other) => other.id === id && !other.isLearner),
    );
  }

  /** Changes the peer address of a member: updates the cluster, and restarts the member with the new address. */
  async move(member: ClusterMember): Promise<void> {
    const { id } = member;
    const url = this.#url(await freePort());
    await this.#change(
      () => this.call(Cluster.methods.memberUpdate, { id, peerUrls: [url] }),
      (members) => members.some((other) => other.id === id && other.peerUrls.includes(url)),
    );
    await member.restart(['--listen-peer-urls', url, '--initial-advertise-peer-urls', url]);
  }

  /** Transfers leadership. Fails if the cluster has another leader by now. */
  async moveLeader(from: ClusterMember, to: ClusterMember): Promise<Answer<unknown>> {
    return from.call(Maintenance.methods.moveLeader, { targetId: to.id }, 10_000);
  }

  /**
   * Removes a member from the cluster. If it is running, waits until it has noticed the removal and exited. Its data is
   * kept until the cluster is disposed of.
   */
  async remove(member: ClusterMember): Promise<void> {
    const { id } = member;
    await this.#change(
      () => this.call(Cluster.methods.memberRemove, { id }),
      (members) => members.every((other) => other.id !== id),
    );
    this.#members.splice(this.#members.indexOf(member), 1);
    this.#removed.push(member);
    if (member.isRunning) await within(`${member.name} ends, as it was removed`, member.exited);
    await this.links?.removeMember(member.name);
  }

  /** Calls the running members in turn until one succeeds. Returns the last response if none does. */
  async call<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>, timeoutMs = 30_000): Promise<Answer<O>> {
    let answer: Answer<O> | undefined;
    for (const member of this.#members) {
      if (!member.isRunning) continue;
      answer = await member.call(method, request, timeoutMs);
      if (answer.code === 0) return answer;
    }
    if (answer === undefined) throw new Error('no member runs');
    return answer;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#members, ...this.#removed].map((member) => member[Symbol.asyncDispose]()));
    await this.links?.[Symbol.asyncDispose]();
  }

  #url(port: number): string {
    return `${this.#options.tls === undefined ? 'http' : 'https'}://127.0.0.1:${port}`;
  }

  async #newAddress(): Promise<MemberAddress> {
    const name = `m${++this.#named}`;
    const clientPort = await freePort();
    const peerPort = await freePort();
    const advertisedPort = this.links === undefined ? peerPort : await freePort();
    return { name, clientPort, peerPort, advertisedPort };
  }

  async #start(address: MemberAddress, clusterFlags: readonly string[], isLearner = false): Promise<ClusterMember> {
    const { heartbeatMs = 100, electionMs = 1000, flags = [], tls, member: optionsOf } = this.#options;
    const options = optionsOf?.(address.name) ?? {};
    const allFlags = [
      ...['--name', address.name, '--initial-cluster-token', 'conclave-test'],
      ...['--listen-peer-urls', this.#url(address.peerPort), '--initial-advertise-peer-urls', this.#url(address.advertisedPort)],
      ...['--heartbeat-interval', String(heartbeatMs), '--election-timeout', String(electionMs)],
      ...tlsFlags(tls && { ...tls, clientCaFile: tls.caFile }),
      ...(tls ? ['--peer-cert-file', tls.certFile, '--peer-key-file', tls.keyFile, '--peer-trusted-ca-file', tls.caFile] : []),
      ...clusterFlags,
      ...flags,
      ...(options.flags ?? []),
    ];
    const member = new ClusterMember(address.name, `127.0.0.1:${address.clientPort}`, this.#recipe(address, options, isLearner));
    this.#members.push(member);
    await this.links?.addMember({
      name: address.name,
      peerPort: address.peerPort,
      proxyPort: address.advertisedPort,
      pid: () => member.pid,
    });
    await member.start(allFlags);
    return member;
  }

  #recipe(address: MemberAddress, options: MemberOptions, isLearner: boolean): MemberRecipe {
    const { kind, version = '3.5', tls } = this.#options;
    const { script = serverScript } = options;
    const program = (): string[] =>
      kind === 'etcd' ? [etcdBinaryOf(version)] : [process.execPath, ...(options.nodeFlags ?? []), script()];
    return {
      name: kind === 'etcd' ? `etcd ${etcdVersion(version)} ${address.name}` : `conclave-server ${address.name}`,
      version: kind === 'etcd' ? etcdVersion(version) : etcdApiVersion,
      transport: grpcTransport({ runtime: systemRuntime(), tls: tls && { ca: tls.caFile, cert: tls.certFile, key: tls.keyFile } }),
      dataDir: options.dataDir,
      environment: options.environment,
      choosePort: () => Promise.resolve(address.clientPort),
      command: (dataDir, port, flags) => [
        ...program(),
        ...['--data-dir', dataDir, '--log-level', kind === 'etcd' ? 'error' : 'info'],
        ...['--listen-client-urls', this.#url(port), '--advertise-client-urls', this.#url(port)],
        ...flags,
      ],
      ready: async (child, port) => {
        if (kind === 'conclave') return untilAnnounced(child);
        if (tls !== undefined) {
          // `fetch` has no certificate. etcd answers calls once it has joined, with a refusal if it requires a login.
          const member = [...this.#members, ...this.#removed].find(({ name }) => name === address.name);
          await eventually('etcd answers', async () => {
            const answer = await member?.call(Maintenance.methods.status, {}, 1000);
            return answer?.code === StatusCode.OK || answer?.code === StatusCode.INVALID_ARGUMENT;
          });
          return;
        }
        // A learner of etcd never reports healthy, because it serves no linearizable reads.
        await untilHealthy(`http://127.0.0.1:${port}/${isLearner ? 'version' : 'health'}`, isLearner ? 'etcdserver' : '"health":"true"');
      },
    };
  }

  async #leaderNow(): Promise<ClusterMember | undefined> {
    const said = await Promise.all(this.#members.map(async (member) => ({ member, status: await member.status() })));
    for (const { member, status } of said) {
      const id = status?.header?.memberId;
      if (id === undefined || status?.leader !== id) continue;
      const voices = said.filter((other) => other.status?.leader === id && other.status.raftTerm === status.raftTerm).length;
      if (voices * 2 > this.#members.length) return member;
    }
    return undefined;
  }

  /**
   * Repeats a membership change until the member list shows it. Changes are refused for a while after an earlier one, and
   * responses may be lost.
   */
  async #change(
    attempt: () => Promise<Answer<{ readonly members: readonly Member[] }>>,
    isDone: (members: readonly Member[]) => boolean,
  ): Promise<readonly Member[]> {
    let refusal = '';
    const change = async (): Promise<readonly Member[] | undefined> => {
      const answer = await attempt();
      if (answer.response !== undefined) return answer.response.members;
      refusal = answer.message;
      const members = (await this.call(Cluster.methods.memberList, { linearizable: true })).response?.members;
      return members !== undefined && isDone(members) ? members : undefined;
    };
    try {
      return await eventually('the membership has changed', change);
    } catch (error) {
      throw new Error(`the membership does not change: ${refusal}`, { cause: error });
    }
  }
}

interface MemberRecipe {
  readonly transport: Transport;
  readonly name: string;
  readonly version: string;
  readonly dataDir: string | undefined;
  readonly environment: Readonly<Record<string, string>> | undefined;
  choosePort(): Promise<number>;
  command(dataDir: string, port: number, flags: readonly string[]): readonly string[];
  ready(child: ChildProcess, port: number): Promise<void>;
}

/** A member of a {@link ProcessCluster}. */
export class ClusterMember implements AsyncDisposable {
  readonly name: string;
  /** Client address as `host:port`. */
  readonly endpoint: string;
  readonly #recipe: MemberRecipe;
  #process: RunningProcess | undefined;
  #flags: readonly string[] = [];
  #spawned: ChildProcess | undefined;
  #id: bigint | undefined;

  constructor(name: string, endpoint: string, recipe: MemberRecipe) {
    this.name = name;
    this.endpoint = endpoint;
    this.#recipe = recipe;
  }

  /** Starts the member for the first time. Called once by the cluster. */
  async start(flags: readonly string[]): Promise<void> {
    const recipe: MemberRecipe = {
      ...this.#recipe,
      ready: (child, port) => {
        this.#spawned = child;
        return this.#recipe.ready(child, port);
      },
    };
    this.#flags = flags;
    this.#process = await launch(recipe, flags);
    this.#id = (await eventually(`${this.name} tells its id`, () => this.status())).header?.memberId;
  }

  get process(): RunningProcess {
    if (this.#process === undefined) throw new Error(`${this.name} was never started`);
    return this.#process;
  }

  /** The member's id in the cluster. */
  get id(): bigint {
    if (this.#id === undefined) throw new Error(`${this.name} has not told its id yet`);
    return this.#id;
  }

  get isRunning(): boolean {
    return this.#spawned !== undefined && this.#spawned.exitCode === null && this.#spawned.signalCode === null;
  }

  /** Process id, or 0 while the member is not running. */
  get pid(): number {
    return this.isRunning ? (this.#spawned?.pid ?? 0) : 0;
  }

  get dataDir(): string {
    return this.process.dataDir;
  }

  /** The last 64 KiB of its output since the first start. */
  get output(): string {
    return this.process.output;
  }

  get exited(): Promise<ProcessExit> {
    return this.process.exited;
  }

  kill(): Promise<ProcessExit> {
    return this.process.kill();
  }

  /** Sends SIGTERM and waits for the process to exit. */
  stop(): Promise<ProcessExit> {
    return this.process.stop();
  }

  pause(): void {
    this.process.signal('SIGSTOP');
  }

  resume(): void {
    this.process.signal('SIGCONT');
  }

  /**
   * Restarts the member. Resolves when it is ready, which requires a majority of running members. `flags` are added to
   * the earlier ones and override them.
   */
  restart(flags: readonly string[] = []): Promise<void> {
    this.#flags = [...this.#flags, ...flags];
    return this.process.restart(this.#flags);
  }

  /** Calls this member over a new connection. */
  async call<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>, timeoutMs = 30_000): Promise<Answer<O>> {
    const connection = this.#recipe.transport(this.endpoint);
    try {
      return await new RawClient(connection).unary(method, request, { timeoutMs });
    } finally {
      connection.close();
    }
  }

  /** Returns the status of the member, or undefined if it does not respond. */
  async status(timeoutMs = 1000): Promise<StatusResponse | undefined> {
    if (!this.isRunning) return undefined;
    return (await this.call(Maintenance.methods.status, {}, timeoutMs)).response;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#process?.[Symbol.asyncDispose]();
  }
}
