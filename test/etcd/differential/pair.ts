import { allKeys, KV, Lease, type LeaseKeepAliveRequest, type LeaseKeepAliveResponse } from '@conclave/protocol';
import { launchEtcd, launchServer, RawClient, type RawStream, type RunningProcess } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { bump, type Call, type Command, call, describeCommand, type Position, streams } from './random-command.ts';
import { shown } from './shown.ts';
import { WatchLog } from './watch-log.ts';

const transport = grpcTransport({ runtime: systemRuntime() });
const lastsMs = 1_200_000;
/** Watcher of all keys that no command cancels, because servers ignore progress requests on streams without watchers. */
const baseWatchId = 1_000n;

/** Either of the two servers, with a single connection for all commands. */
class Side implements AsyncDisposable {
  readonly process: RunningProcess;
  readonly client: RawClient;
  readonly keepAlive: RawStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>;

  constructor(process: RunningProcess) {
    this.process = process;
    this.client = new RawClient(transport(process.address));
    this.keepAlive = this.client.stream(Lease.methods.leaseKeepAlive, { timeoutMs: lastsMs });
  }

  /** Returns the response. If the server has crashed, adds the output of its process. */
  withOutput(answer: string): string {
    return answer.startsWith('14 ') ? `${answer}\n${this.process.output.slice(0, 2_000)}` : answer;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.client.connection.close();
    await this.process[Symbol.asyncDispose]();
  }
}

/** Different responses to the same command. */
export class DifferenceError extends Error {
  constructor(what: string, ours: string, etcds: string) {
    super(`${what}\n  ours: ${ours}\n  etcd: ${etcds}`);
    this.name = 'DifferenceError';
  }
}

/**
 * Sends the same commands in the same order to our server and to etcd. Their revisions stay equal, so both share one position.
 */
export class Pair implements AsyncDisposable {
  #ours: Side;
  readonly #etcd: Side;
  #position: Position = { revision: 1, compacted: 0 };

  private constructor(ours: Side, etcd: Side) {
    this.#ours = ours;
    this.#etcd = etcd;
  }

  static async start(): Promise<Pair> {
    const [ours, etcd] = await Promise.all([launchServer(), launchEtcd({ version: '3.5' })]);
    return new Pair(new Side(ours), new Side(etcd));
  }

  get versions(): string {
    return `${this.#ours.process.name} and ${this.#etcd.process.name}`;
  }

  get position(): Position {
    return this.#position;
  }

  /** Sends a call to both servers, and compares the responses. */
  async send(one: Call): Promise<void> {
    const [ours, etcds] = await this.both((side) => one.send(side.client));
    if (ours.shown !== etcds.shown)
      throw new DifferenceError(one.what, this.#ours.withOutput(ours.shown), this.#etcd.withOutput(etcds.shown));
    const compacted = one.compactsTo !== undefined && etcds.revision > 0 ? one.compactsTo : this.#position.compacted;
    this.#position = { revision: Math.max(this.#position.revision, etcds.revision), compacted };
  }

  /** Renews a lease on the open LeaseKeepAlive streams, and compares the responses. */
  async keepAlive(id: bigint): Promise<void> {
    const [ours, etcds] = await this.both(async ({ keepAlive }) => {
      keepAlive.send({ id });
      return shown(await keepAlive.next());
    });
    if (ours !== etcds) throw new DifferenceError(`keep alive ${id}`, ours, etcds);
  }

  /**
   * Grants a lease that would expire during the sequence, and revokes it at once. Of ids chosen by the servers, compares only the
   * sign.
   */
  async passingLease(id: bigint, ttl: number): Promise<void> {
    const { leaseGrant, leaseRevoke } = Lease.methods;
    const [ours, etcds] = await this.both(async ({ client }) => {
      const granted = await client.unary(leaseGrant, { id, ttl });
      const grantedId = granted.response?.id ?? 0n;
      const end = granted.code === 0 ? await client.unary(leaseRevoke, { id: grantedId }) : granted;
      const chosen = id === 0n && grantedId > 0n ? 'a positive id' : grantedId;
      return shown([granted.code, granted.message, chosen, granted.response?.ttl, end.code, end.message, end.response]);
    });
    if (ours !== etcds) throw new DifferenceError(`a lease of ${ttl} s with id ${id}, granted and revoked`, ours, etcds);
    // The revoke may have deleted keys. This read updates the position with the new revision.
    await this.send(call(KV.methods.range, { key: allKeys().key, countOnly: true }));
  }

  /** Kills our server, and starts it again on its data. */
  async killOurs(): Promise<void> {
    const { process, client } = this.#ours;
    client.connection.close();
    await process.restart();
    this.#ours = new Side(process);
  }

  async both<T>(act: (side: Side) => Promise<T>): Promise<[T, T]> {
    return Promise.all([act(this.#ours), act(this.#etcd)]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#ours[Symbol.asyncDispose](), this.#etcd[Symbol.asyncDispose]()]);
  }
}

/** Watch streams on both servers, with the same watchers. */
class WatchPair implements Disposable {
  readonly #pair: Pair;
  readonly #logs: readonly [WatchLog, WatchLog];
  #furthestStart = 0;
  /** True if a watcher may have been created at the current revision. */
  #isYoung = false;

  private constructor(pair: Pair, logs: readonly [WatchLog, WatchLog]) {
    this.#pair = pair;
    this.#logs = logs;
  }

  static async open(pair: Pair): Promise<WatchPair> {
    const opened = new WatchPair(pair, await pair.both(async ({ process, client }) => new WatchLog(process.name, client)));
    await opened.create({ ...allKeys(), watchId: baseWatchId, prevKv: true });
    return opened;
  }

  async create(request: Parameters<WatchLog['create']>[0]): Promise<void> {
    const [ours, etcds] = await this.#each((log) => log.create(request));
    if (shown(ours) !== shown(etcds)) throw new DifferenceError(`watch ${shown(request)}`, shown(ours), shown(etcds));
    this.#isYoung = true;
    if (etcds === undefined || etcds.canceled) return;
    const start = request.startRevision ?? 0;
    this.#furthestStart = Math.max(this.#furthestStart, start);
    if (start > 0 && start < this.#pair.position.compacted) await this.#endCompacted(etcds.watchId);
  }

  /** Cancels a watcher after all its events have arrived. Otherwise the number of delivered events would be random. */
  async cancel(watchId: bigint): Promise<void> {
    await this.settle();
    await this.#each((log) => log.cancel(watchId));
    this.#compare(`watches after the cancel of ${watchId}`);
  }

  async progress(): Promise<void> {
    await this.#each(async (log) => log.askProgress());
  }

  /**
   * Waits until all events have arrived, and compares them. First increases the revision beyond the creation of new watchers, and
   * to the start revisions of future ones, because progress responses are only meaningful then.
   */
  async settle(): Promise<void> {
    if (this.#isYoung) await this.#pair.send(bump());
    this.#isYoung = false;
    while (this.#pair.position.revision < this.#furthestStart) await this.#pair.send(bump());
    await this.#each((log) => log.settle(this.#pair.position.revision));
    this.#compare('watches');
  }

  [Symbol.dispose](): void {
    for (const log of this.#logs) log[Symbol.dispose]();
  }

  async #each<T>(act: (log: WatchLog) => Promise<T>): Promise<[T, T]> {
    return Promise.all([act(this.#logs[0]), act(this.#logs[1])]);
  }

  /** Cancels a watcher that the server has ended because of a compaction. Until then, etcd sends no progress on the stream. */
  async #endCompacted(watchId: bigint): Promise<void> {
    await this.#each((log) => log.compacted(watchId));
    await this.#each((log) => log.cancel(watchId));
    this.#compare(`watch ${watchId} from before the compacted revision`);
  }

  #compare(what: string): void {
    const ours = this.#logs[0].lines();
    const etcds = this.#logs[1].lines();
    for (let at = 0; at < Math.max(ours.length, etcds.length); at++) {
      if (ours[at] === etcds[at]) continue;
      throw new DifferenceError(`${what}, line ${at} of ${ours.length} and ${etcds.length}`, around(ours, at), around(etcds, at));
    }
  }
}

/** Runs a sequence of commands. Calls `onCommand` with the description of each command before sending it. */
export async function runSequence(
  pair: Pair,
  sequence: readonly ((position: Position) => Command)[],
  onCommand: (description: string) => void,
): Promise<void> {
  const watches: WatchPair[] = [];
  try {
    for (let at = 0; at < streams; at++) watches.push(await WatchPair.open(pair));
    for (const make of sequence) {
      const one = make(pair.position);
      onCommand(describeCommand(one));
      await runCommand(pair, watches, one);
    }
    for (const watch of watches) await watch.settle();
  } finally {
    for (const watch of watches) watch[Symbol.dispose]();
  }
}

async function runCommand(pair: Pair, watches: readonly WatchPair[], one: Command): Promise<void> {
  if (one.kind === 'call') {
    if (one.settlesFirst) for (const watch of watches) await watch.settle();
    return pair.send(one);
  }
  if (one.kind === 'keepAlive') return pair.keepAlive(one.id);
  if (one.kind === 'passingLease') return pair.passingLease(one.id, one.ttl);
  const watch = watches[one.stream];
  if (one.kind === 'watch') return watch?.create(one.request);
  if (one.kind === 'cancel') return watch?.cancel(one.watchId);
  return watch?.progress();
}

function around(lines: readonly string[], at: number): string {
  return lines.slice(at, at + 3).join('\n        ') || 'nothing more';
}
