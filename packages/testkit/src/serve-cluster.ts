import { mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Auth, Cluster, etcdApiVersion, type Init, Maintenance, type MethodDescriptor } from '@conclave/protocol';
import { newSecret, Secret } from '@conclave/server/internal/secret';
import type { Activity, Overview } from '@conclave/server/internal/serve';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { eventually } from './condition.ts';
import { freePorts } from './free-port.ts';
import { type Answer, RawClient } from './raw-client.ts';
import { launch, type ProcessExit, type RunningProcess } from './running-process.ts';
import { ScratchDir } from './scratch-dir.ts';

export interface ServeClusterOptions {
  /** Further arguments of all machines, such as `--backup-dir`, or `--` and flags of the member. */
  readonly args?: readonly string[];
  /** Returns additional environment variables of a machine. Called once for each. */
  readonly environment?: (name: string) => Readonly<Record<string, string>>;
}

/** This path works from both `src` and `dist`. The script needs a build. */
const conclaveScript = join(import.meta.dirname, '../../cli/bin/conclave.js');
/** Milliseconds after which a wait counts as hung. */
const hangMs = 300_000;
const pollMs = 200;
const callMs = 20_000;

/**
 * Machines that run the built `conclave serve` on loopback, with one secret and one list of peers.
 *
 * @example
 * await using cluster = new ServeCluster();
 * await cluster.start(3);
 * await (await cluster.leader()).wipe();
 * await using client = await connect({ endpoints: cluster.endpoints, ...cluster.machines[0].root });
 */
export class ServeCluster implements AsyncDisposable {
  /** Text of the first secret. */
  readonly secret: string = newSecret(Date.now());
  readonly #options: ServeClusterOptions;
  readonly #dir = new ScratchDir('serve');
  readonly #machines: ServeMachine[] = [];

  constructor(options: ServeClusterOptions = {}) {
    this.#options = options;
  }

  get machines(): readonly ServeMachine[] {
    return this.#machines;
  }

  get endpoints(): readonly string[] {
    return this.#machines.map(({ address }) => address);
  }

  /** Prepares machines without starting them, and gives all machines the new list. */
  async add(count: number): Promise<readonly ServeMachine[]> {
    const { args = [], environment } = this.#options;
    const before = this.#machines.length;
    for (let at = 1; at <= count; at++) {
      const name = `m${before + at}`;
      const folder = join(this.#dir.path, name);
      const machine = new ServeMachine({ name, folder, port: await freePorts(3), args, environment: environment?.(name) });
      machine.writeSecrets([this.secret]);
      this.#machines.push(machine);
    }
    for (const machine of this.#machines) machine.writePeers(this.endpoints);
    return this.#machines.slice(before);
  }

  /** Adds and starts machines, and waits until all machines serve. */
  async start(count: number): Promise<void> {
    for (const machine of await this.add(count)) await machine.start();
    await this.whole();
  }

  /** Waits until these machines serve, and each of them lists exactly them as the members, all as voters. */
  async whole(machines: readonly ServeMachine[] = this.#machines): Promise<void> {
    const expected = machines.map(({ address }) => address).sort();
    const isWhole = async (): Promise<boolean> => {
      for (const machine of machines) if ((await machine.activity())?.state !== 'serving') return false;
      const ids = await Promise.all(machines.map((machine) => machine.id()));
      for (const machine of machines) {
        const members = (await machine.call(Cluster.methods.memberList, { linearizable: true })).response?.members ?? [];
        const voters = members.filter(({ id, isLearner }) => !isLearner && ids.includes(id)).map(({ name }) => name);
        if (members.length !== voters.length || voters.sort().join() !== expected.join()) return false;
      }
      return true;
    };
    await poll(`${machines.length} voters serve`, machines, isWhole);
  }

  /** Waits until a machine that serves reports that it leads. */
  leader(): Promise<ServeMachine> {
    return poll('the cluster has a leader', [], async () => {
      for (const machine of this.#machines) {
        const { response } = await machine.call(Maintenance.methods.status, {});
        if (response !== undefined && response.leader === response.header?.memberId) return machine;
      }
      return undefined;
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#machines.map((machine) => machine[Symbol.asyncDispose]()));
    this.#dir[Symbol.dispose]();
  }
}

interface MachineOptions {
  readonly name: string;
  readonly folder: string;
  readonly port: number;
  readonly args: readonly string[];
  readonly environment: Readonly<Record<string, string>> | undefined;
}

/** A machine of a {@link ServeCluster}: its files, and the process while it runs. */
export class ServeMachine implements AsyncDisposable {
  readonly name: string;
  /** Entry in the list of peers, which is also the address for clients. */
  readonly address: string;
  /** URL of the third port, for `/readyz`, `/metrics` and `/serve`. */
  readonly statusUrl: string;
  readonly dataDir: string;
  readonly secretFile: string;
  readonly peersFile: string;
  /** Command of another release, for the next start. */
  script: string | undefined;
  /** Program that replaces the running Node, for the next start. */
  node: string | undefined;
  readonly #options: MachineOptions;
  #process: RunningProcess | undefined;
  #isRunning = false;

  constructor(options: MachineOptions) {
    const { name, folder, port } = options;
    this.#options = options;
    this.name = name;
    this.address = `127.0.0.1:${port}`;
    this.statusUrl = `http://127.0.0.1:${port + 2}`;
    this.dataDir = join(folder, 'data');
    this.secretFile = join(folder, 'secret');
    this.peersFile = join(folder, 'peers');
    mkdirSync(folder);
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  get pid(): number {
    return this.#process?.pid ?? 0;
  }

  /** The last 64 KiB of its output since the first start. */
  get output(): string {
    return this.#process?.output ?? '';
  }

  /** Resolves when the current process exits. */
  get exited(): Promise<ProcessExit> {
    return this.#started.exited;
  }

  /** Options of `connect` for the root of the oldest secret in its file. */
  get root(): { readonly tls: { readonly pin: string }; readonly credentials: { readonly username: string; readonly password: string } } {
    const { pin, user, password } = this.#secrets[0]!;
    return { tls: { pin }, credentials: { username: user, password } };
  }

  get #secrets(): readonly Secret[] {
    const lines = readFileSync(this.secretFile, 'utf8').trim().split('\n');
    return lines.map((text) => new Secret(text));
  }

  get #started(): RunningProcess {
    if (this.#process === undefined) throw new Error(`${this.name} was never started`);
    return this.#process;
  }

  writeSecrets(secrets: readonly string[]): void {
    replaceFile(this.secretFile, secrets);
  }

  writePeers(peers: readonly string[]): void {
    replaceFile(this.peersFile, peers);
  }

  /**
   * Starts the process, and kills an earlier one. Does not wait for it.
   *
   * @param args - arguments beside the secret file, the data dir, the address and those of the cluster
   */
  async start(args: readonly string[] = ['--peers-file', this.peersFile]): Promise<void> {
    const own = ['--secret-file', this.secretFile, '--data-dir', this.dataDir, '--advertise', this.address];
    const recipe = {
      name: `serve ${this.name}`,
      version: etcdApiVersion,
      environment: this.#options.environment,
      choosePort: () => Promise.resolve(this.#options.port),
      command: (_dataDir: string, _port: number, flags: readonly string[]) => [
        this.node ?? process.execPath,
        this.script ?? conclaveScript,
        'serve',
        ...own,
        ...flags,
      ],
      ready: () => Promise.resolve(),
    };
    const flags = [...args, ...this.#options.args];
    if (this.#process === undefined) this.#process = await launch(recipe, flags);
    else await this.#process.restart(flags);
    this.#isRunning = true;
    void this.exited.then(() => {
      this.#isRunning = false;
    });
  }

  /** Sends SIGKILL and waits for the process to exit. */
  kill(): Promise<ProcessExit> {
    return this.#started.kill();
  }

  /** Sends SIGTERM and waits for the process to exit. */
  stop(): Promise<ProcessExit> {
    return this.#started.stop();
  }

  /** Kills the process, and deletes the data dir. */
  async wipe(): Promise<void> {
    await this.kill();
    rmSync(this.dataDir, { recursive: true, force: true });
  }

  /** Returns undefined if the process does not answer. */
  async activity(): Promise<Activity | undefined> {
    const overview = await fetch(`${this.statusUrl}/serve`, { signal: AbortSignal.timeout(callMs) })
      .then((response) => response.json() as Promise<Overview>)
      .catch(() => []);
    const own = overview.find(({ address }) => address === this.address);
    return own !== undefined && 'report' in own ? own.report.activity : undefined;
  }

  /** Waits until it is in this state, with a message that matches. Rejects if the process ends. */
  until(state: Activity['state'], message: RegExp = /^/): Promise<Activity> {
    return poll(`${this.name} is ${state}, with ${message}`, [this], async () => {
      const activity = await this.activity();
      return activity?.state === state && message.test(activity.message) && activity;
    });
  }

  /** Returns the id of its member; undefined unless it serves. */
  async id(): Promise<bigint | undefined> {
    return (await this.call(Maintenance.methods.status, {})).response?.header?.memberId;
  }

  /** Calls its member as root, over a new connection. */
  async call<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>, timeoutMs: number = callMs): Promise<Answer<O>> {
    const client = new RawClient(grpcTransport({ runtime: systemRuntime(), tls: this.root.tls })(this.address));
    const logIn = ({ user: name, password }: Secret) => client.unary(Auth.methods.authenticate, { name, password }, { timeoutMs });
    try {
      const [oldest, newer] = this.#secrets;
      let login = await logIn(oldest!);
      // While a secret is replaced, the cluster may have only one of the two users.
      if (login.response === undefined && newer !== undefined) login = await logIn(newer);
      if (login.response === undefined) return { ...login, response: undefined };
      return await client.unary(method, request, { timeoutMs, metadata: { token: login.response.token } });
    } finally {
      client.connection.close();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#process?.[Symbol.asyncDispose]();
  }
}

function replaceFile(path: string, lines: readonly string[]): void {
  writeFileSync(`${path}.new`, `${lines.join('\n')}\n`, { mode: 0o600 });
  renameSync(`${path}.new`, path);
}

/** Waits like `eventually`, with fewer checks. Fails as soon as one of the machines has ended, and shows their last output. */
async function poll<T>(what: string, machines: readonly ServeMachine[], check: () => Promise<T>): Promise<Exclude<T, undefined | false>> {
  const checkAndRest = async (): Promise<T> => {
    const ended = machines.find(({ isRunning }) => !isRunning);
    if (ended !== undefined) throw new Error(`${ended.name} has ended: ${JSON.stringify(await ended.exited)}`);
    const value = await check();
    if (value === undefined || value === false) await new Promise((resolve) => setTimeout(resolve, pollMs));
    return value;
  };
  try {
    return await eventually(what, checkAndRest, hangMs);
  } catch (cause) {
    const outputs = machines.map(({ name, output }) => `${name}:\n${output.slice(-1500)}`);
    throw new Error([`failed to wait until ${what}: ${String(cause)}`, ...outputs].join('\n'), { cause });
  }
}
