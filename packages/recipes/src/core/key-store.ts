import {
  ConclaveError,
  del,
  get,
  isRetryable,
  type KeyValue,
  key,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  put,
  type RequestOptions,
  type Target,
  txn,
} from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { wrapWithOutcome } from './errors.ts';

export type StoredKey = Pick<KeyValue, 'key' | 'value' | 'modRevision'>;
export type Targets = readonly Target[];
/** Values to write, by key. Undefined deletes the key. */
export type Writes = ReadonlyMap<string, string | undefined>;

export interface Snapshot {
  readonly revision: bigint;
  readonly keys: ReadonlyMap<string, StoredKey>;
}

interface Guard {
  /** Keys that must not have been written after `since`. */
  readonly targets: Targets;
  readonly since: bigint;
  /** Keys that must be as they were read. A condition on a range does not notice a deletion. */
  readonly existing: readonly StoredKey[];
  /**
   * Written key that no other change writes, such as the entry in the journal. It must be missing, so the write is applied at most once,
   * and is sent again if it seems lost. Default: none.
   */
  readonly receipt?: string | undefined;
  /** Called when a write with a receipt is sent again. The earlier copy may still arrive. */
  onCopy?(): void;
}

/** Keys that a recipe reads and changes: in etcd, or in memory for the option `fixed`. */
export interface KeyStore {
  /** Reads all targets at one revision. @throws ConclaveError `compacted`, `future-revision`, … */
  read(targets: Targets, options?: RequestOptions & { readonly revision?: bigint | undefined }): Promise<Snapshot>;
  /** Writes in one transaction. Resolves with the revision, or with undefined if the guard does not hold. */
  write(writes: Writes, guard: Guard, options?: RequestOptions): Promise<bigint | undefined>;
}

/** Number of operations in a nested transaction. */
const groupSize = 64;
/** Number of times that a write with a receipt is repeated after its response was lost: once for each other member of three. */
const repeatsMax = 2;
/** Length above which a write is not copied while it is under way. A slow upload looks lost, and copies would take its bandwidth. */
const copiedLengthMax = 32 * 1024;

export function etcdStore(client: Namespace): KeyStore {
  return {
    async read(targets, { revision, deadlineMs, signal } = {}) {
      const lists = targets.map((target) => list(target, { revision }));
      const result = await client
        .txn()
        .then(...lists)
        .commit({ deadlineMs, signal });
      const kvs = (result.responses as readonly ListResult[]).flatMap((listed) => listed.kvs);
      return { revision: revision ?? result.revision, keys: new Map(kvs.map((kv) => [kv.key, kv])) };
    },
    async write(writes, { targets, since, existing, receipt, onCopy }, options = {}) {
      const unchanged = [
        ...targets.map((target) => key(target).modRevision.lessThan(since + 1n)),
        ...existing.map((one) => key(one.key).modRevision.equals(one.modRevision)),
      ];
      const change = client
        .txn()
        .if(...unchanged, ...(receipt === undefined ? [] : [key(receipt).missing()]))
        .then(...operationsOf(writes));
      if (receipt === undefined) {
        const { succeeded, revision } = await change.commit(options);
        return succeeded ? revision : undefined;
      }
      const length = [...writes].reduce((sum, [name, value = '']) => sum + name.length + value.length, 0);
      let repeats = 0;
      const send = async (rest: RequestOptions, attempt: number): Promise<bigint | undefined> => {
        repeats = attempt;
        if (attempt > 0) onCopy?.();
        const copyable = { ...rest, onCopy: () => onCopy?.() };
        const result = await change.else(get(receipt)).commit(length > copiedLengthMax ? rest : copyable);
        return result.succeeded ? result.revision : result[0]?.createRevision;
      };
      const isLost = (error: unknown): boolean => isRetryable(error) && error.outcome === 'unknown' && error.code !== 'deadline-exceeded';
      try {
        return await retry(client, options, send, (error) => repeats < repeatsMax && isLost(error));
      } catch (error) {
        throw repeats > 0 ? wrapWithOutcome(error, 'unknown') : error;
      }
    },
  };
}

/** Servers allow 128 operations by default, counted along each path through nested transactions, so more are sent in groups. */
function operationsOf(writes: Writes): readonly Operation[] {
  const operations = [...writes].map(([name, value]) => (value === undefined ? del(name) : put(name, value)));
  if (operations.length <= 2 * groupSize) return operations;
  if (operations.length > groupSize ** 2) {
    const message = `nothing was written: one change can affect at most ${groupSize ** 2 / 2} keys of settings or flags, not ${Math.ceil(operations.length / 2)}`;
    throw new ConclaveError({ code: 'too-many-operations', message, outcome: 'not-applied' });
  }
  const groups = Math.ceil(operations.length / groupSize);
  return Array.from({ length: groups }, (_, at) => txn().then(...operations.slice(at * groupSize, (at + 1) * groupSize)));
}

/** Returns an empty store for one recipe. Every read returns all keys. A write ends when `onWrite` has ended. */
export function memoryStore(onWrite: (now: Snapshot, writes: Writes) => unknown): KeyStore {
  // Revisions start at 1, as in etcd.
  const snapshots: Snapshot[] = [{ revision: 1n, keys: new Map() }];
  return {
    async read(_, { revision = BigInt(snapshots.length) } = {}) {
      const snapshot = snapshots[Number(revision) - 1];
      if (snapshot !== undefined) return snapshot;
      throw new ConclaveError({ code: 'future-revision', message: `revision ${revision} does not exist yet`, outcome: 'not-applied' });
    },
    async write(writes, { since }) {
      if (since !== BigInt(snapshots.length)) return undefined;
      const revision = since + 1n;
      const keys = new Map(snapshots.at(-1)?.keys);
      for (const [name, value] of writes) {
        if (value === undefined) keys.delete(name);
        else keys.set(name, { key: name, value, modRevision: revision });
      }
      snapshots.push({ revision, keys });
      await onWrite({ revision, keys }, writes);
      return revision;
    },
  };
}
