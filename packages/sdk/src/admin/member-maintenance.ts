import { Maintenance } from '@conclave/protocol';
import type { MemberInspection } from '@conclave/wire/certificates';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError, cancelled } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import { KnownOptions, requestOptions } from '../known-options.ts';
import { type Integer, toCounter } from '../kv/text.ts';
import { waitUntil } from '../timing/wait-until.ts';
import { change, nothing, read, request } from './call.ts';
import { type SnapshotOptions, snapshotOf } from './snapshot.ts';

const inspectOptions = requestOptions('inspect');
const hashKvOptions = new KnownOptions<HashKvOptions>('hashKv', { deadlineMs: true, signal: true, revision: true });
const snapshotOptions = new KnownOptions<SnapshotOptions>('snapshot', { deadlineMs: true, signal: true, onProgress: true });

/** Status reported by a member. */
export interface MemberStatus {
  readonly clusterId: bigint;
  readonly memberId: bigint;
  /** Latest revision in its store. */
  readonly revision: bigint;
  readonly version: string;
  /** Version of the storage format; undefined before 3.6. */
  readonly storageVersion: string | undefined;
  /** Target of the downgrade in progress; undefined without one, and before 3.6. */
  readonly downgradeVersion?: string | undefined;
  /** Size of the data on disk. */
  readonly dbSizeBytes: number;
  /** Part of that size that is in use. Defragmentation frees the rest. */
  readonly dbSizeInUseBytes: number;
  /** Storage quota; undefined before 3.6. */
  readonly dbSizeQuotaBytes: number | undefined;
  /** Id of the leader that the member knows; undefined if there is none. */
  readonly leader: bigint | undefined;
  readonly isLeader: boolean;
  readonly isLearner: boolean;
  readonly raftTerm: bigint;
  readonly raftIndex: bigint;
  readonly raftAppliedIndex: bigint;
  /** Problems reported by the member, such as alarms or a missing leader. */
  readonly errors: readonly string[];
}

export interface HashKvOptions extends RequestOptions {
  /** Revision up to which the keys are hashed. Default: the latest. */
  readonly revision?: Integer | undefined;
}

export interface KvHash {
  readonly hash: number;
  /**
   * History before this revision is compacted and not part of the hash; -1 if nothing was ever compacted. Hashes are comparable
   * only if this value is the same.
   */
  readonly compactRevision: bigint;
  /** Revision up to which the keys were hashed; undefined before 3.6 if no revision was requested. */
  readonly hashRevision: bigint | undefined;
}

/** Maintains a single member. Created by {@link MaintenanceClient.at}. All calls go to that member. */
export class MemberMaintenance {
  readonly #client: Engine;
  readonly #address: string;

  /** @internal */
  constructor(client: Engine, address: string) {
    this.#client = client;
    this.#address = address;
  }

  /**
   * Returns the status of the member. Also works without a leader, and on learners.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const { isLeader, errors } = await client.maintenance.at('127.0.0.1:2379').status();
   * ```
   */
  status(options?: RequestOptions): Promise<MemberStatus> {
    return request(this.#engine(), statusProcedure, {}, options);
  }

  /**
   * Returns the certificates on which a connection to the member depends, and its metrics. Needs no login and no leader. Opens a
   * connection of its own, which passes no middleware. With a custom transport, it finds nothing.
   *
   * @throws ConclaveError `unavailable`, with `details.isTimedOut` if no answer came in time; `cancelled`, `client-closed`
   * @example
   * ```ts
   * const { certificates, metrics } = await client.maintenance.at('127.0.0.1:2379').inspect();
   * for (const { owner, subject, expiresAt } of certificates) console.log(owner, subject, expiresAt);
   * console.log(metrics?.includes('etcd_server_has_leader 1'));
   * ```
   */
  async inspect(options: RequestOptions = {}): Promise<MemberInspection> {
    inspectOptions.check(options);
    const engine = this.#client;
    const address = this.#address;
    const { runtime, sockets } = engine;
    if (engine.isClosed) throw engine.closedError();
    if (sockets === undefined) return { certificates: [], metrics: undefined };
    const deadline = engine.deadlineOf(options?.deadlineMs);
    const { inspect } = await import('@conclave/wire/certificates');
    const failure = (reason: string, isTimedOut: boolean, cause?: unknown): ConclaveError => {
      const message = `${address} cannot be inspected: ${reason}`;
      return new ConclaveError({ code: 'unavailable', message, outcome: 'not-applied', details: { isTimedOut }, cause });
    };
    return await waitUntil<MemberInspection>(
      engine,
      { deadlineMs: Math.max(0, deadline - runtime.monotonic()), signal: options?.signal },
      (resolve, reject) => {
        const end = new AbortController();
        inspect(address, { runtime, tls: sockets.tls, signal: end.signal }).then(resolve, (error: NodeJS.ErrnoException) =>
          reject(failure(error.message, error.code === 'ETIMEDOUT', error)),
        );
        return () => end.abort();
      },
      (aborted) => {
        throw aborted === undefined ? failure('no answer in time', true) : cancelled('the inspection', aborted);
      },
    );
  }

  /**
   * Returns unused storage of the member to the file system. conclave-server serves requests in the meantime. etcd does not, so
   * defragment one of its members at a time, and the leader last. For large data, set a longer `deadlineMs`. After a timeout, the
   * member continues to defragment.
   *
   * @throws ConclaveError `unimplemented`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * await client.maintenance.at('127.0.0.1:2379').defragment({ deadlineMs: 60_000 });
   * ```
   */
  defragment(options?: RequestOptions): Promise<void> {
    return request(this.#engine(), defragmentProcedure, {}, options);
  }

  /**
   * Returns a hash of all stored data of the member. Meant for tests: it can differ between members with the same keys.
   *
   * @throws ConclaveError `unimplemented`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const hash = await client.maintenance.at('127.0.0.1:2379').hash();
   * ```
   */
  hash(options?: RequestOptions): Promise<number> {
    return request(this.#engine(), hashProcedure, {}, options);
  }

  /**
   * Returns a hash of the keys and their history up to a revision. It is the same on all members that have compacted up to the
   * same revision.
   *
   * @throws ConclaveError `compacted`, `future-revision`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const { revision } = await client.put('config/color', 'red');
   * const { hash } = await client.maintenance.at('127.0.0.1:2379').hashKv({ revision });
   * ```
   */
  async hashKv(options?: HashKvOptions): Promise<KvHash> {
    const { revision: given = 0, deadlineMs, signal } = hashKvOptions.check(options) ?? {};
    const revision = toCounter(given, 'revision');
    const hashed = await request(this.#engine(), hashKvProcedure, { revision }, { deadlineMs, signal });
    return revision > 0 && hashed.hashRevision === undefined ? withJsonForm({ ...hashed, hashRevision: BigInt(revision) }) : hashed;
  }

  /**
   * Streams all data of the member as one file, which `conclave-server restore` and etcd can restore. The
   * checksum at the end of the file is verified before it is returned, so the file is valid if the loop ends without an error.
   *
   * After an error, the file is incomplete. Write it under a temporary name, and rename it when it is complete.
   *
   * @throws ConclaveError `snapshot-corrupt`, `unimplemented`, `unavailable`, `deadline-exceeded`, `cancelled`, … from the loop
   * @example
   * ```ts
   * import { createWriteStream } from 'node:fs';
   * import { rename } from 'node:fs/promises';
   * import { pipeline } from 'node:stream/promises';
   *
   * const onProgress = ({ remainingBytes }: SnapshotProgress) => console.log(`${remainingBytes} to go`);
   * await pipeline(client.maintenance.at('127.0.0.1:2379').snapshot({ onProgress }), createWriteStream('backup.part'));
   * await rename('backup.part', 'backup.db');
   * ```
   */
  snapshot(options: SnapshotOptions = {}): AsyncIterable<Uint8Array> {
    const checked = snapshotOptions.check(options) ?? {};
    return { [Symbol.asyncIterator]: () => snapshotOf(this.#engine(), checked) };
  }

  #engine(): Engine {
    return this.#client.at(this.#address);
  }
}

const { status, defragment, hash, hashKv } = Maintenance.methods;

const statusProcedure = read(status, (response): MemberStatus => {
  const { header, leader, storageVersion, dbSizeQuota } = response;
  const memberId = header?.memberId ?? 0n;
  return withJsonForm({
    clusterId: header?.clusterId ?? 0n,
    memberId,
    revision: BigInt(header?.revision ?? 0),
    version: response.version,
    storageVersion: storageVersion === '' ? undefined : storageVersion,
    downgradeVersion: response.downgradeInfo?.enabled === true ? response.downgradeInfo.targetVersion : undefined,
    dbSizeBytes: response.dbSize,
    dbSizeInUseBytes: response.dbSizeInUse,
    dbSizeQuotaBytes: dbSizeQuota === 0 ? undefined : dbSizeQuota,
    leader: leader === 0n ? undefined : leader,
    isLeader: leader !== 0n && leader === memberId,
    isLearner: response.isLearner,
    raftTerm: BigInt(response.raftTerm),
    raftIndex: BigInt(response.raftIndex),
    raftAppliedIndex: BigInt(response.raftAppliedIndex),
    errors: response.errors,
  });
});

const defragmentProcedure = change(defragment, nothing);

const hashProcedure = read(hash, (response) => response.hash);

const hashKvProcedure = read(
  hashKv,
  (response): KvHash =>
    withJsonForm({
      hash: response.hash,
      compactRevision: BigInt(response.compactRevision),
      hashRevision: response.hashRevision === 0 ? undefined : BigInt(response.hashRevision),
    }),
);
