import { lock } from '@conclave/recipes';
import { type Client, connect, del, isConclaveError, key, list, prefix, put } from '@conclave/sdk';
import { eventually, type FencedWrite, type History, HistoryRecorder, recordingTransport } from '@conclave/testkit';
import { systemRuntime, type Transport } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { LeaseUser, type Login } from './lease-user.ts';
import { WatchedStore } from './watched-store.ts';

export interface WorkloadOptions {
  /** Bytes added to each value. Default 0. */
  readonly padding?: number;
  /** Revisions of history to keep. Older ones are compacted during the run. Default 500. */
  readonly historyKept?: number;
  /** Revision up to which the store may have been compacted before the load. Default 0. */
  readonly compactedBefore?: number;
  /** Maximum pause of a client between two calls, in milliseconds. Default 8. */
  readonly restMs?: number;
  /** Additional pause of the contenders and of the user of leases after each round, in milliseconds. Default 0. */
  readonly roundRestMs?: number;
  /** Default: gRPC without TLS. */
  readonly transport?: Transport;
  /** Default: none. */
  readonly credentials?: Login | undefined;
}

export interface Tally {
  /** Successful calls. */
  readonly ok: number;
  /** Successful calls that wrote. */
  readonly changes: number;
  readonly failed: number;
}

const deadlineMs = 2000;
const keyCount = 10;
const contenders = 3;
const lockName = 'lock/one';
const plainTransport = grpcTransport({ runtime: systemRuntime() });

/**
 * Uses a cluster like services do, through the SDK and its recipes, with keys, transactions, leases, watches and a lock with
 * fencing, and records all requests and responses. Each member has its own client, so that a partitioned member still gets
 * requests.
 */
export class Workload {
  readonly #recorder = new HistoryRecorder();
  readonly #options: Required<WorkloadOptions>;
  readonly #loops: Promise<void>[] = [];
  readonly #pinned = new Map<string, { readonly client: Client; readonly watched: WatchedStore; readonly stop: AbortController }>();
  readonly #stop = new AbortController();
  readonly #closers: (() => Promise<void>)[] = [];
  readonly #changed = new Map<string, number>();
  #endpoints: readonly string[] = [];
  #fencedAt = 0n;
  #clients = 0;
  #written = 0;
  #ok = 0;
  #changes = 0;
  #failed = 0;
  #revision = 0n;

  constructor(options: WorkloadOptions = {}) {
    this.#options = {
      padding: 0,
      historyKept: 500,
      compactedBefore: 0,
      restMs: 8,
      roundRestMs: 0,
      transport: plainTransport,
      credentials: undefined,
      ...options,
    };
  }

  get tally(): Tally {
    return { ok: this.#ok, changes: this.#changes, failed: this.#failed };
  }

  /** The highest revision that a call has returned. */
  get revision(): bigint {
    return this.#revision;
  }

  /** Starts the clients of the lock, the leases and the compaction, which use all members, and one client for each member. */
  async start(endpoints: readonly string[]): Promise<void> {
    this.#endpoints = endpoints;
    for (let at = 0; at < contenders; at++)
      this.#run(this.#contend(new AnyMember(() => this.#connect(this.#endpoints)), `contender ${at}`));
    const { transport, credentials, roundRestMs } = this.#options;
    const recording = recordingTransport(transport, { recorder: this.#recorder, client: ++this.#clients, now });
    this.#run(new LeaseUser(recording, () => this.#endpoints, credentials).run(this.#stop.signal, 20 + roundRestMs));
    this.#run(this.#compact(new AnyMember(() => this.#connect(this.#endpoints))));
    for (const endpoint of endpoints) await this.addMember(endpoint);
  }

  async addMember(endpoint: string): Promise<void> {
    if (!this.#endpoints.includes(endpoint)) this.#endpoints = [...this.#endpoints, endpoint];
    const client = await this.#connect([endpoint]);
    const stop = new AbortController();
    const signal = AbortSignal.any([stop.signal, this.#stop.signal]);
    // The events of all keys show the effects of calls without a response, so the checker need not search for them.
    const watched = new WatchedStore(client, { recorder: this.#recorder, client: this.#clients, now });
    this.#pinned.set(endpoint, { client, watched, stop });
    for (let at = 0; at < 2; at++) this.#run(this.#useKeys(client, endpoint, `${this.#clients}.${at}`, signal));
  }

  /** Returns a further client of all members, whose calls are part of the history. It is closed with the load. */
  client(): Promise<Client> {
    return this.#connect(this.#endpoints);
  }

  removeMember(endpoint: string): void {
    this.#endpoints = this.#endpoints.filter((one) => one !== endpoint);
    const pinned = this.#pinned.get(endpoint);
    this.#pinned.delete(endpoint);
    pinned?.stop.abort();
    pinned?.watched.stop();
  }

  /** Waits for `count` more acknowledged changes. */
  async changes(count: number): Promise<void> {
    const until = this.#changes + count;
    await eventually(`${count} more changes are acknowledged`, () => this.#changes >= until, hangMs);
  }

  /** Waits until each of these members has acknowledged a change that was sent after this call. */
  async changesThrough(endpoints: readonly string[]): Promise<void> {
    const since = now();
    const silent = (): readonly string[] => endpoints.filter((endpoint) => (this.#changed.get(endpoint) ?? 0) < since);
    try {
      await eventually('every member serves', () => silent().length === 0, hangMs);
    } catch (error) {
      throw new Error(`no change was acknowledged through ${silent().join(' and ')} within ${hangMs} ms`, { cause: error });
    }
  }

  /** Returns the time at which the last acknowledged change was sent to this member. */
  lastChangeThrough(endpoint: string): number {
    return this.#changed.get(endpoint) ?? 0;
  }

  /**
   * Ends the load, reads all keys once more through every member, and waits until all watches have caught up.
   *
   * @throws if a member does not respond
   */
  async finish(): Promise<{ readonly history: History; readonly settledRevision: number }> {
    this.#stop.abort();
    await Promise.all(this.#loops);
    let settledRevision = 0n;
    for (const { client } of this.#pinned.values())
      settledRevision = (await persistently(() => client.put('k/last', `${++this.#written}`))).revision;
    for (const { client, watched } of this.#pinned.values()) {
      await persistently(() => client.list(prefix('')));
      await watched.reached(settledRevision);
    }
    for (const { watched } of this.#pinned.values()) watched.stop();
    const history = this.#recorder.finish(now());
    await Promise.all(this.#closers.map((close) => close()));
    return { history, settledRevision: Number(settledRevision) };
  }

  /** Ends the load and discards the history. */
  async abandon(): Promise<void> {
    this.#stop.abort();
    await Promise.all(this.#closers.map((close) => close()));
    await Promise.allSettled(this.#loops);
  }

  #run(loop: Promise<void>): void {
    // The loops are awaited at the end. Until then, their rejections must not count as unhandled.
    loop.catch(() => {});
    this.#loops.push(loop);
  }

  async #connect(endpoints: readonly string[]): Promise<Client> {
    const { transport, credentials } = this.#options;
    const recording = recordingTransport(transport, { recorder: this.#recorder, client: ++this.#clients, now });
    const client = await connect({ endpoints, transport: recording, credentials, deadlineMs, lazy: true });
    this.#closers.push(() => client.close());
    return client;
  }

  async #useKeys(client: Client, endpoint: string, name: string, stop: AbortSignal): Promise<void> {
    while (!stop.aborted) {
      const startedAt = now();
      try {
        const { revision, isChange } = await this.#useKey(client, name);
        this.#ok++;
        if (revision > this.#revision) this.#revision = revision;
        if (isChange) {
          this.#changes++;
          this.#changed.set(endpoint, startedAt);
        }
      } catch (error) {
        if (!isConclaveError(error)) throw error;
        this.#failed++;
        // Waits before the next call, like a service.
        await rest(20);
      }
      await rest(Math.random() * this.#options.restMs);
    }
  }

  async #useKey(client: Client, name: string): Promise<{ readonly revision: bigint; readonly isChange: boolean }> {
    const one = `k/${Math.floor(Math.random() * keyCount)}`;
    const other = `k/${Math.floor(Math.random() * keyCount)}`;
    const value = this.#value(name);
    const dice = Math.random();
    if (dice < 0.3) return changed(await client.put(one, value));
    if (dice < 0.5) return read(await client.list(one));
    if (dice < 0.55) return read(await client.list(one, { serializable: true }));
    if (dice < 0.6) return read(await client.list(prefix('k/')));
    if (dice < 0.68) return changed(await client.delete(one, { prevKv: true }));
    if (dice < 0.78 && one !== other)
      return changed(
        await client
          .txn()
          .then(put(one, value), put(other, value), list(prefix('k/')))
          .commit(),
      );
    if (dice < 0.83 && one !== other) return changed(await client.txn().then(del(one), put(other, value)).commit());
    const before = await client.list(one);
    const condition = key(one).modRevision.equals(before.kvs[0]?.modRevision ?? 0n);
    return changed(await client.txn().if(condition).then(put(one, value)).else(list(one)).commit());
  }

  #value(name: string): string {
    return `${name}-${++this.#written}${'.'.repeat(this.#options.padding)}`;
  }

  async #contend(members: AnyMember, holder: string): Promise<void> {
    while (!this.#stop.signal.aborted) {
      const asked = now();
      try {
        const client = await members.client(this.#endpoints);
        const held = await lock(client, lockName, { ttlSeconds: 3, timeoutMs: 5000, signal: this.#stop.signal });
        const from = now();
        const token = held.token;
        let until: number | undefined;
        held.signal.addEventListener('abort', () => (until ??= now()));
        try {
          for (let work = 0; work < 3 && held.isHeld; work++) {
            this.#writeFenced(token);
            await client
              .txn()
              .if(held.guard)
              .then(put('guarded', this.#value(holder)))
              .commit();
          }
        } finally {
          until ??= now();
          this.#recorder.hold({ name: lockName, holder, token: Number(token), asked, from, until });
          await held.release();
        }
      } catch (error) {
        if (!isConclaveError(error)) throw error;
        await rest(20);
      }
      if (this.#options.roundRestMs > 0) await rest(this.#options.roundRestMs);
    }
  }

  /** Simulates a resource that rejects outdated fencing tokens. */
  #writeFenced(token: bigint): void {
    if (token < this.#fencedAt) return;
    this.#fencedAt = token;
    const write: FencedWrite = { name: lockName, token: Number(token), time: now() };
    this.#recorder.fencedWrite(write);
  }

  async #compact(members: AnyMember): Promise<void> {
    let compacted = BigInt(this.#options.compactedBefore);
    while (!this.#stop.signal.aborted) {
      const revision = this.#revision - BigInt(this.#options.historyKept);
      try {
        if (revision > compacted + BigInt(this.#options.historyKept) / 2n) {
          await (await members.client(this.#endpoints)).compact(revision);
          compacted = revision;
        }
      } catch (error) {
        if (!isConclaveError(error)) throw error;
        // The compaction may have happened, so it is not repeated.
        compacted = revision;
      }
      await rest(100);
    }
  }
}

/** Milliseconds after which a cluster that serves nothing counts as hung. The simulation checks how soon it recovers. */
const hangMs = 120_000;

/** Client of all members. It is replaced when the list of members changes. */
class AnyMember {
  readonly #connect: () => Promise<Client>;
  #client: Client | undefined;
  #endpoints: readonly string[] | undefined;

  constructor(connectNow: () => Promise<Client>) {
    this.#connect = connectNow;
  }

  async client(endpoints: readonly string[]): Promise<Client> {
    if (this.#client === undefined || this.#endpoints !== endpoints) {
      this.#endpoints = endpoints;
      await this.#client?.close();
      this.#client = await this.#connect();
    }
    return this.#client;
  }
}

/** Returns the time for all records of the histories. */
export function now(): number {
  return performance.now();
}

const changed = ({ revision }: { readonly revision: bigint }): { revision: bigint; isChange: boolean } => ({ revision, isChange: true });
const read = ({ revision }: { readonly revision: bigint }): { revision: bigint; isChange: boolean } => ({ revision, isChange: false });

function rest(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Repeats a request until it succeeds, for up to 20 seconds. After the faults have ended, it must succeed. */
function persistently<T>(ask: () => Promise<T>): Promise<T> {
  return eventually('the request succeeds', async () => {
    try {
      return { value: await ask() };
    } catch (error) {
      if (!isConclaveError(error)) throw error;
      return undefined;
    }
  }).then(({ value }) => value);
}
