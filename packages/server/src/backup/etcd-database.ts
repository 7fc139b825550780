import { KeyValue, Role, User } from '@conclave/protocol';
import { isError } from '@conclave/wire';
import { type AuthState, decodeRevision, firstAuthRevision } from '../auth/auth-rows.ts';
import { readEtcdKey } from '../mvcc/etcd-row.ts';
import { neverCompacted } from '../mvcc/revisions.ts';
import type { Position } from '../mvcc/row.ts';
import type { Row } from '../storage/backend/backend.ts';
import { BackupError, damaged } from './backup-error.ts';
import type { Buckets } from './bolt-format.ts';
import { type BucketName, decodeLease, type RowName, type StoredLease, sumBuckets } from './etcd-schema.ts';

/** A put or a deletion. If the key is empty, the row only marks its revision as reached. */
export interface HistoryRow extends Position {
  readonly isDeletion: boolean;
  readonly kv: KeyValue;
}

export interface DatabaseSummary {
  /** CRC-32C of all buckets. */
  readonly hash: number;
  /** Number of rows in all buckets. */
  readonly rows: number;
  /** Revision of the last row of history; 0 without one. It may be below the compact revision. */
  readonly lastRevision: number;
  readonly compactRevision: number;
  readonly auth: AuthState;
}

/** Decodes the buckets of etcd's database. Every read throws BackupError `backup-corrupt` at a row that etcd cannot have written. */
export class EtcdDatabase {
  readonly #path: string;
  readonly #buckets: Buckets;

  /** @throws BackupError `backup-foreign` */
  constructor(path: string, buckets: Buckets) {
    this.#path = path;
    this.#buckets = buckets;
    const missing = ['key', 'lease', 'meta', 'auth', 'authRoles', 'authUsers'].find((name) => !buckets.has(name));
    if (missing !== undefined) {
      throw new BackupError('backup-foreign', `${path} is a bbolt database, but not one of etcd: it has no bucket "${missing}"`);
    }
  }

  /** Reads and checks every row. */
  async check(): Promise<DatabaseSummary> {
    const version = await this.#named('meta', 'storageVersion', (value) => Number.parseInt(Buffer.from(value).toString(), 10));
    if (version !== undefined && version > 3) {
      throw new BackupError('backup-foreign', `${this.#path} has the format of etcd ${version}: use a newer version of Conclave`);
    }
    let lastRevision = 0;
    for await (const rows of this.history()) lastRevision = rows.at(-1)?.main ?? lastRevision;
    for await (const _ of this.leases());
    const compactRevision = Math.max(await this.#revision('finishedCompactRev'), await this.#revision('scheduledCompactRev'));
    return { ...(await sumBuckets(this.#buckets)), lastRevision, compactRevision, auth: await this.#auth() };
  }

  /** Yields the history, oldest row first. */
  history(): AsyncGenerator<HistoryRow[]> {
    return this.#decoded('key', ({ key, value }) => {
      const { main, sub, isDeletion } = positionOf(key);
      const kv = KeyValue.decode(value);
      const isPut = kv.modRevision === main && kv.createRevision > 0 && kv.createRevision <= main && kv.version > 0;
      const isValid = value.length === 0 || (kv.key.length > 0 && (isDeletion || isPut));
      if (!isValid) throw new Error(`the key of revision ${main} contradicts its place in history`);
      return { main, sub, isDeletion, kv };
    });
  }

  leases(): AsyncGenerator<StoredLease[]> {
    return this.#decoded('lease', ({ key, value }) => {
      const lease = decodeLease(value);
      const isValid = key.length === 8 && Buffer.from(key).readBigInt64BE() === lease.id && lease.ttlSeconds >= 0;
      if (!isValid) throw new Error(`lease ${lease.id.toString(16)} has a wrong id or TTL`);
      return lease;
    });
  }

  async #auth(): Promise<AuthState> {
    return {
      isEnabled: (await this.#named('auth', 'authEnabled', (value) => value[0] === 1)) ?? false,
      revision: (await this.#named('auth', 'authRevision', decodeRevision)) ?? firstAuthRevision,
      users: await this.#all('authUsers', ({ value }) => User.decode(value)),
      roles: await this.#all('authRoles', ({ value }) => Role.decode(value)),
    };
  }

  async #revision(name: RowName): Promise<number> {
    return (await this.#named('meta', name, (value) => positionOf(value).main)) ?? neverCompacted;
  }

  async #named<T>(bucket: BucketName, name: RowName, decode: (value: Uint8Array) => T): Promise<T | undefined> {
    const found = await this.#all(bucket, ({ key, value }) => (Buffer.from(name).equals(key) ? decode(value) : undefined));
    return found.find((value) => value !== undefined);
  }

  async #all<T>(bucket: BucketName, decode: (row: Row) => T): Promise<T[]> {
    const batches = await Array.fromAsync(this.#decoded(bucket, decode));
    return batches.flat();
  }

  async *#decoded<T>(bucket: BucketName, decode: (row: Row) => T): AsyncGenerator<T[]> {
    const checked = (row: Row): T => {
      try {
        return decode(row);
      } catch (error) {
        throw damaged(this.#path, `bucket "${bucket}" has an invalid row (${isError(error) ? error.message : String(error)})`);
      }
    };
    for await (const rows of this.#buckets.get(bucket)!()) yield rows.map(checked);
  }
}

function positionOf(bytes: Uint8Array): Omit<HistoryRow, 'kv'> {
  const position = readEtcdKey(bytes);
  if (position === undefined) throw new Error('expected a revision below 2^53');
  return position;
}
