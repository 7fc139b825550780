import {
  conclaveVersion,
  type HttpRequest,
  type Loopback,
  loopback,
  type Runtime,
  recogniseCopies,
  sleep,
  type Transport,
} from '@conclave/wire';
import { parseListenUrl, withBoundPort } from '../api/listener-url.ts';
import { entryVersion as currentEntryVersion } from '../apply/entry.ts';
import { recoverOrFound } from '../apply/founding.ts';
import { hasCode } from '../bind.ts';
import type { Answer } from '../http/answer.ts';
import type { ServePages } from '../http/http-server.ts';
import type { TokenKeys } from '../login/tokens.ts';
import { firstIdentity } from '../membership/first-identity.ts';
import type { MemberIdentity } from '../membership/founders.ts';
import { checkUrl } from '../membership/member-url.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { refusal } from '../refusal.ts';
import { addressSettings, drainMs, type MemberSettings } from '../settings.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { Fatal } from '../storage/contract.ts';
import { type IssuedTls, MemberTls } from '../tls/member-tls.ts';
import { tcpPeerNetwork } from '../transport/tcp.ts';
import { Listeners } from './listeners.ts';
import { type MemberStorage, type MemberStorageOptions, openMemberStorage } from './member-storage.ts';
import { publishAttributes, retryMs } from './publish-attributes.ts';
import { checkRetentionUnit } from './retention.ts';
import { type RunningMember, runMember } from './running-member.ts';
import { salvageCure } from './salvage-report.ts';
import { checkedSettings, firstStartOf, runtimeOf, type ServerOptions, trimsHistory, urlsOf } from './server-options.ts';

/** Advice for the failures that a restart does not end, by their code. */
const cures = {
  'log-too-short': 'Its disk has gone back in time: remove the member, and add it again with an empty data dir',
  'log-diverged':
    'Disks have gone back in time, and this one has writes that the others lack. Replacing this member loses those, and restoring ' +
    'the cluster from its data dir loses the later writes of the others',
};

/** A running member. */
export interface ConclaveServer extends AsyncDisposable {
  readonly name: string;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  /** Whether this member leads the cluster, as far as it knows. */
  readonly isLeader: boolean;
  /** Addresses at which it serves clients, with the ports in use. Empty without the option `listen`. */
  readonly endpoints: readonly string[];
  /** Client URLs in the member list. */
  readonly clientUrls: readonly string[];
  /** Connects clients in this process to the server, without sockets and whatever the endpoint. */
  readonly transport: Transport;
  /**
   * Rejects when the server fails: a disk write failed, or stored data is damaged. It has then stopped serving and acknowledges
   * nothing more, and this process cannot open the data directory again. Rejects with {@link MemberRemovedError} when the cluster
   * removes this member. Otherwise stays pending, also after `close`.
   */
  readonly failed: Promise<never>;
  /**
   * Shuts down: refuses new requests, waits up to 5 s for pending ones, makes all data durable and releases the data directory.
   * Repeated calls return the same promise.
   */
  close(): Promise<void>;
}

/**
 * Starts a member in this process. Resolves once it serves clients.
 *
 * @throws StorageError `data-dir-locked`, `data-dir-unusable`, `format-newer`; CorruptionError `wal-corrupt`; the system's error
 * when an address cannot be bound; TypeError for an invalid option
 *
 * @example
 * await using server = await startServer({ dataDir: '../data', listen: '127.0.0.1:2379' });
 * // or, in a test, in memory and without a socket:
 * await using server = await startServer();
 * await using client = await connect({ endpoints: server.name, transport: server.transport });
 */
export async function startServer(options: ServerOptions = {}): Promise<ConclaveServer> {
  checkRetentionUnit(options.autoCompactionMode, options.autoCompactionRetention);
  const server = new EmbeddedServer(options);
  try {
    await server.open();
    await server.serve();
    return server;
  } catch (error) {
    await server.abandon();
    if (hasCode(error, 'wal-corrupt')) (error as Error).message += `. ${damageCure(options)}`;
    throw error instanceof StateCorruptionError ? new StateCorruptionError(`${error.message}. ${damageCure(options)}`) : error;
  }
}

function damageCure({ dataDir }: ServerOptions): string {
  const cure = 'Check the disk, and replace the member. If it is the only one, restore a backup';
  return dataDir === undefined ? cure : `${cure}. ${salvageCure(dataDir)}`;
}

/** Thrown when the cluster has removed this member. Its data directory is useless from then on. */
export class MemberRemovedError extends Error {
  readonly code = 'member-removed';

  constructor(memberId: bigint) {
    super(`member ${memberId.toString(16)} has been permanently removed from the cluster`);
    this.name = 'MemberRemovedError';
  }
}
recogniseCopies(MemberRemovedError, 'member-removed-error');

/** Milliseconds that a removed member goes on, to answer the caller that removed it. As in etcd. */
const removedGraceMs = 1_000;

/** The parts of a member that `conclave serve` provides. */
export interface Supervision {
  /** Returns the ids of a member that has no log. */
  firstIdentity(): Promise<MemberIdentity>;
  /** Called when the log is durable. The member sends nothing until this resolves. */
  onLogOpened(identity: MemberIdentity, lastIndex: number, storage: Pick<MemberStorage, 'memory' | 'store'>): Promise<void>;
  readonly checkState?: MemberStorageOptions['checkState'];
  readonly certificates?: IssuedTls;
  readonly tokenKeys?: (clusterId: bigint) => TokenKeys;
  readonly pages?: ServePages;
}

/** A member in this process. Call `open` and then `serve`, and `abandon` if either rejects. */
export class EmbeddedServer implements ConclaveServer {
  readonly name: string;
  readonly #failure = Promise.withResolvers<never>();
  readonly failed: Promise<never> = this.#failure.promise;
  readonly transport: Transport;
  readonly #options: ServerOptions;
  readonly #supervision: Supervision | undefined;
  readonly #settings: MemberSettings;
  readonly #runtime: Runtime;
  readonly #network: Loopback;
  readonly #fatal: Fatal;
  /** Rejects when the member fails or is closed, which ends a start that waits for the others. */
  readonly #ended = Promise.withResolvers<never>();
  #tls: MemberTls | undefined;
  #hasStarted = false;
  #hasFailed = false;
  #storage: MemberStorage | undefined;
  #member: RunningMember | undefined;
  #listeners: Listeners | undefined;
  #portClosings = 0;
  #clientUrls: readonly string[] = [];
  #closed: Promise<void> | undefined;

  constructor(options: ServerOptions, supervision?: Supervision) {
    this.#options = options;
    this.#supervision = supervision;
    this.#runtime = runtimeOf(options);
    this.#settings = checkedSettings(options, this.#runtime.log);
    this.#network = options.network ?? loopback({ runtime: this.#runtime });
    this.name = firstStartOf(options).name;
    this.transport = () => this.#network.transport(this.name);
    // Callers need not handle `failed`: without a handler, its rejection would end the process.
    this.failed.catch(() => undefined);
    this.#ended.promise.catch(() => undefined);
    this.#fatal = (cause) => {
      this.#fail(cause);
      throw cause;
    };
  }

  get memberId(): bigint {
    return this.#identity.memberId;
  }

  get clusterId(): bigint {
    return this.#identity.clusterId;
  }

  get endpoints(): readonly string[] {
    return this.#listeners?.addresses.map(({ address }) => address) ?? [];
  }

  get clientUrls(): readonly string[] {
    return this.#clientUrls;
  }

  get isLeader(): boolean {
    return this.#member?.replica.isLeader ?? false;
  }

  get #identity(): MemberStorage['identity'] {
    if (this.#storage === undefined) throw new Error('the server has not started');
    return this.#storage.identity;
  }

  /** Opens the data, and lets the member take part in the cluster. */
  async open(): Promise<RunningMember> {
    const { listen, listenHttp, listenMetrics, listenPeers, advertise = [] } = this.#options;
    const urls = { client: [...urlsOf(listen), ...urlsOf(listenHttp)], metrics: urlsOf(listenMetrics), peer: urlsOf(listenPeers) };
    for (const url of [...urls.client, ...urls.metrics]) parseListenUrl(url);
    for (const url of advertise) checkUrl(url);
    // For a flag that is not given, the command passes the very list of the defaults.
    const given = {
      client: listen === addressSettings.listen.default ? urlsOf(listenHttp) : urls.client,
      peer: listenPeers === addressSettings.listenPeers.default ? [] : urls.peer,
    };
    this.#tls = new MemberTls(this.#runtime, this.#settings, { ...urls, given }, this.#supervision?.certificates);
    // After a disk failure, the work may never settle.
    return await Promise.race([this.#ended.promise, this.#startMember(this.#tls)]);
  }

  /** Resolves once a supervised member has reached a quorum and has published itself. Call it before `serve`. */
  async prepare(): Promise<void> {
    // Authentication needs the cluster version, which needs the publications of all members.
    this.#clientUrls = this.#options.advertise ?? [];
    await this.#readable(this.#member!);
    await this.#publish(this.#member!);
  }

  /** Stops serving clients at once, until the next `serve`. The member stays part of the cluster. */
  closePort(): void {
    this.#portClosings += 1;
    for (const end of this.#member?.waitingCalls ?? []) end(refusal('server-stopped'));
    this.#listeners?.destroy();
    this.#listeners = undefined;
  }

  /** Resolves once the member serves clients, or `closePort` has prevented that. */
  serve(): Promise<void> {
    return Promise.race([this.#ended.promise, this.#serve(this.#member!)]);
  }

  /** Answers a request for health checks or metrics. Returns undefined until the member listens. */
  page(request: HttpRequest): Promise<Answer> | undefined {
    return this.#listeners?.page(request);
  }

  async #serve(member: RunningMember): Promise<void> {
    const closings = this.#portClosings;
    const listeners = await Listeners.open({
      member,
      settings: this.#settings,
      credentials: this.#tls?.client,
      urls: urlsOf(this.#options.listen).map(parseListenUrl),
      httpUrls: urlsOf(this.#options.listenHttp).map(parseListenUrl),
      metricsUrls: urlsOf(this.#options.listenMetrics).map(parseListenUrl),
      servePages: this.#supervision?.pages,
    });
    if (closings !== this.#portClosings) return listeners.destroy();
    this.#listeners = listeners;
    // The member may have failed, or have been removed or closed, while they opened.
    if (this.#hasFailed || this.#closed !== undefined) listeners.destroy();
    await this.#readable(member);
    if (this.#settings.initialCorruptCheck) await member.checkBeforeServing();
    if (closings !== this.#portClosings) return;
    listeners.serve(this.#network, this.name);
    this.#clientUrls = this.#advertised(listeners);
    if (this.#supervision === undefined) await this.#publish(member);
    this.#hasStarted = true;
    for (const address of this.endpoints) {
      this.#runtime.log.info({ address, 'advertise-client-urls': this.#clientUrls }, 'ready to serve client requests');
    }
  }

  async #startMember(tls: MemberTls): Promise<RunningMember> {
    const { dataDir, storage: ports = {}, listenPeers, entryVersion = currentEntryVersion } = this.#options;
    const runtime = this.#runtime;
    const fatal = this.#fatal;
    const peerNetwork =
      this.#options.peerNetwork ??
      (listenPeers === undefined
        ? undefined
        : tcpPeerNetwork({ runtime, listen: urlsOf(listenPeers), credentials: tls.peer, electionMs: this.#settings.electionMs }));
    const firstStart = firstStartOf(this.#options);
    const founder = (): Promise<MemberStorage['identity']> =>
      this.#supervision?.firstIdentity() ?? firstIdentity(firstStart, peerNetwork && ((peerUrls) => peerNetwork.describeCluster(peerUrls)));
    const hasPeers = firstStart.initialClusterState === 'existing' || Object.keys(firstStart.initialCluster).length > 1;
    const checkState = this.#supervision?.checkState;
    const storage = await openMemberStorage({ runtime, fatal, dataDir, founder, hasPeers, checkState, ports });
    this.#storage = storage;
    await tls.selfSign(ports.disk === undefined ? dataDir : undefined);
    const recovered = await recoverOrFound(storage, firstStart);
    const lastIndex = Math.max(recovered.entries.at(-1)?.index ?? 0, storage.store.durableIndex);
    await this.#supervision?.onLogOpened(storage.identity, lastIndex, storage);
    const removed = new MemberRemovedError(storage.identity.memberId);
    const onRemoved = (): void => void runtime.timer(removedGraceMs, () => this.#fail(removed), { background: true });
    const { name, peerUrls } = firstStart;
    const options = { runtime, settings: this.#settings, fatal, name, peerUrls, peerNetwork, onRemoved, entryVersion };
    const tokenKeys = this.#supervision?.tokenKeys;
    const member = await runMember(
      { ...storage, recovered },
      {
        ...options,
        // An hour of history may be more than the quota.
        trimsHistory: trimsHistory(this.#options) || this.#supervision !== undefined,
        isInMemory: dataDir === undefined,
        requiresAuth: this.#supervision !== undefined,
        tokenKeys: tokenKeys && (() => tokenKeys(storage.identity.clusterId)),
      },
    );
    this.#member = member;
    member.replica.start();
    return member;
  }

  /** Resolves once a linearizable read succeeds. Until the cluster has a quorum, this member could only serve stale data. */
  async #readable({ replica }: RunningMember): Promise<void> {
    for (;;) {
      const error = await Promise.race([this.#ended.promise, new Promise<Error | undefined>((resolve) => replica.readBarrier(resolve))]);
      // A member that stands aside fails this read, and must be able to say why.
      if (error === undefined || replica.standsAside) return;
      if (this.#supervision === undefined) this.#runtime.log.warn({ error: error.message }, 'waiting for a leader');
      await sleep(this.#runtime, retryMs);
    }
  }

  #publish(member: RunningMember): Promise<void> {
    const { entryVersion = currentEntryVersion } = this.#options;
    const attributes = { name: this.name, clientUrls: [...this.#clientUrls], entryVersion, serverVersion: conclaveVersion };
    return publishAttributes(member, { id: member.memberId, ...attributes }, this.#ended.promise);
  }

  close(): Promise<void> {
    this.#closed ??= this.#close();
    return this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Closes after a failed start. Only logs an error of its own, so that the caller gets the reason for the failed start. */
  async abandon(): Promise<void> {
    await this.close().catch((error: unknown) => {
      this.#runtime.log.warn({ error: String(error) }, 'closing after a failed start');
    });
  }

  async #close(): Promise<void> {
    this.#ended.reject(refusal('server-stopped'));
    for (const end of this.#member?.waitingCalls ?? []) end(refusal('server-stopped'));
    await this.#listeners?.close(drainMs);
    this.#stopJobs();
    await this.#member?.replica.stop(drainMs);
    this.#member?.watches.close();
    this.#member?.leaderGuard.stop();
    await this.#member?.closePeers();
    try {
      if (!this.#hasFailed) await this.#member?.indexer.close();
      if (this.#member === undefined) await this.#storage?.log.close();
    } finally {
      await this.#storage?.close();
    }
  }

  /** Stops serving at once, without answering pending requests, and rejects `failed`. */
  #fail(cause: Error): void {
    if (this.#hasFailed) return;
    this.#hasFailed = true;
    this.#logFailure(cause);
    this.#member?.replica.halt();
    this.#stopJobs();
    this.#member?.closePeers().catch(() => undefined);
    this.#listeners?.destroy();
    this.#failure.reject(cause);
    this.#ended.reject(cause);
  }

  #logFailure(err: Error): void {
    // Serve reports the failure, and often heals it.
    if (this.#supervision !== undefined) return;
    const { log } = this.#runtime;
    const fields = { err: messageWithCauses(err), member: this.name, reason: 'code' in err ? err.code : undefined };
    // During the start, the caller gets the error and needs no warning.
    const coded = (code: string): object => (this.#hasStarted ? { ...fields, code } : fields);
    if (err instanceof MemberRemovedError) {
      log.warn(coded('CONCLAVE_MEMBER_REMOVED'), 'the member was removed and stops. To add it again, give it an empty data dir');
    } else if ([err, err.cause].some((error) => hasCode(error, 'state-corrupt', 'snapshot-corrupt'))) {
      log.error(
        coded('CONCLAVE_MEMBER_FAILED'),
        `the member has failed and stops, because its data is damaged. ${damageCure(this.#options)}`,
      );
    } else {
      const [, cure = 'Remove the cause, and restart the process'] =
        Object.entries(cures).find(([code]) => hasCode(err, code) || hasCode(err.cause, code)) ?? [];
      log.error(coded('CONCLAVE_MEMBER_FAILED'), `the member has failed and stops. ${cure}`);
    }
  }

  #stopJobs(): void {
    for (const job of this.#member?.jobs ?? []) job.stop();
  }

  #advertised({ addresses }: Listeners): readonly string[] {
    const port = addresses.find((address) => address.port !== undefined)?.port;
    const urls = this.#options.advertise ?? urlsOf(this.#options.listen);
    return urls.map((url) => withBoundPort(url, port));
  }
}
