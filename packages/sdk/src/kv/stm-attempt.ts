import {
  type Compare,
  Compare_CompareResult as CompareResult,
  Compare_CompareTarget as CompareTarget,
  type Init,
  type RequestOp,
  type TxnRequest,
  type TxnResponse,
  type KeyValue as WireKeyValue,
} from '@conclave/protocol';
import type { TimeLimit } from '../call/time-limit.ts';
import { ConclaveError, invalidArgument, isConclaveError, withOutcome } from '../errors/conclave-error.ts';
import { type Comparison, toCompares } from './comparison.ts';
import type { KeyPrefix } from './key-range.ts';
import { type PutOptions, refuseCallOptions, toPutRequest } from './operation.ts';
import { readRange } from './read-range.ts';
import { sendTxn } from './send-txn.ts';
import type { Isolation, StmTransaction } from './stm-transaction.ts';
import { idOf, type Key, toText, type Value } from './text.ts';
import { sendOnce, type TxnSource } from './txn.ts';

/** Current state of the keys that an attempt had read when it met a conflict, at one revision. */
export interface Found {
  readonly revision: number;
  readonly kvs: ReadonlyMap<string, WireKeyValue | undefined>;
}

/** Requirements that every attempt must meet. */
interface StmRules {
  readonly isolation: Isolation;
  readonly guards: readonly Comparison[];
  readonly once: boolean;
}

interface Read {
  readonly key: Uint8Array;
  readonly kv: WireKeyValue | undefined;
}

interface Write {
  readonly key: Uint8Array;
  /** Undefined for a deletion. */
  readonly value: Uint8Array | undefined;
  readonly operation: Init<RequestOp>;
}

/**
 * Runs the body of a software transaction once. Collects its reads and writes, and commits the writes if nothing it read has
 * changed.
 *
 * Invariant: each key is requested at most once, so reading it again returns the same value. With serializable isolation, all
 * keys are read at the same revision, `#revision`.
 */
export class StmAttempt implements StmTransaction {
  readonly #source: TxnSource;
  readonly #isOnce: boolean;
  readonly #prefix: KeyPrefix;
  readonly #isolation: Isolation;
  readonly #guards: readonly Comparison[];
  readonly #limit: TimeLimit;
  readonly #found: Found | undefined;
  readonly #asked = new Map<string, Promise<Read>>();
  readonly #reads = new Map<string, Read>();
  readonly #writes = new Map<string, Write>();
  /** Revision of all reads; 0: nothing was read yet, or the revisions may differ. */
  #revision: number;
  #firstRead: Promise<unknown> | undefined;
  #isOver = false;
  /** Set when a read failed because the revision of the other reads is compacted. */
  isCompacted = false;

  constructor(source: TxnSource, prefix: KeyPrefix, rules: StmRules, limit: TimeLimit, found: Found | undefined) {
    this.#source = source;
    this.#isOnce = rules.once;
    this.#prefix = prefix;
    this.#isolation = rules.isolation;
    this.#guards = rules.guards;
    this.#limit = limit;
    this.#found = this.#isOneRevision ? found : undefined;
    this.#revision = this.#found?.revision ?? 0;
  }

  async get(key: Key): Promise<string | undefined> {
    const bytes = await this.getBytes(key);
    return bytes === undefined ? undefined : toText(bytes);
  }

  async getBytes(key: Key): Promise<Uint8Array | undefined> {
    const wireKey = this.#key(key);
    const write = this.#writes.get(idOf(wireKey));
    if (write !== undefined) return write.value;
    return (await this.#read(wireKey)).kv?.value;
  }

  async modRevision(key: Key): Promise<bigint> {
    const { kv } = await this.#read(this.#key(key));
    return BigInt(kv?.modRevision ?? 0);
  }

  put(key: Key, value: Value, options?: Pick<PutOptions, 'lease' | 'ignoreLease'>): void {
    const wireKey = this.#key(key);
    refuseCallOptions(options);
    const given = toPutRequest(this.#prefix, key, value, options);
    // Only the last write of a key is sent, so it must carry the lease that an earlier one of this body has chosen.
    const earlier = given.ignoreLease === true ? this.#writes.get(idOf(wireKey))?.operation.requestPut : undefined;
    const requestPut = earlier === undefined ? given : { ...given, lease: earlier.lease, ignoreLease: earlier.ignoreLease };
    this.#writes.set(idOf(wireKey), { key: wireKey, value: requestPut.value, operation: { requestPut } });
  }

  delete(key: Key, options?: object): void {
    const wireKey = this.#key(key);
    refuseCallOptions(options);
    this.#writes.set(idOf(wireKey), { key: wireKey, value: undefined, operation: { requestDeleteRange: { key: wireKey } } });
  }

  /**
   * Commits the writes if nothing that was read has changed. Returns undefined on success, and the current state of the keys
   * after a conflict. Operations that the body starts later are rejected.
   *
   * @throws ConclaveError `guard-failed`
   */
  async commit(): Promise<Found | undefined> {
    this.#isOver = true;
    this.#limit.check();
    const writes = [...this.#writes.values()];
    if (writes.length === 0 && this.#guards.length === 0 && this.#isSettledByReading) return undefined;
    const reads = [...this.#reads.values()];
    const guards = toCompares(this.#prefix, this.#guards);
    const request: Init<TxnRequest> = {
      compare: [...guards, ...this.#conditions(reads, writes)],
      success: writes.map(({ operation }) => operation),
      // Reads the current state, and checks whether the guards were the reason.
      failure: [{ requestTxn: { compare: guards } }, ...rangesOf(reads)],
    };
    if (this.#isOnce && writes.length > 0) return await this.#commitOnce(request, reads);
    return this.#conflictIn(
      await sendTxn(this.#source.engine, request, writes.length === 0 ? 'reads' : 'writes', this.#limit.rest()),
      reads,
    );
  }

  /** Returns whether the body has written the key with this id. The deletion of a key that it has found absent does not count. */
  writes(id: string): boolean {
    const write = this.#writes.get(id);
    const isAbsent = this.#reads.has(id) && this.#reads.get(id)?.kv === undefined;
    return write !== undefined && (write.value !== undefined || !isAbsent);
  }

  /** Returns the id of a key that the body has read and written, and that has changed since. Calls that only read a key do not compete. */
  contestedKey({ kvs }: Found): string | undefined {
    const isChanged = (id: string): boolean => kvs.get(id)?.modRevision !== this.#reads.get(id)?.kv?.modRevision;
    return this.#writes.keys().find((id) => kvs.has(id) && isChanged(id));
  }

  /** Returns the current state of the keys that were read, in one round trip. Undefined if the next attempt would not use it. */
  async readAgain(): Promise<Found | undefined> {
    if (!this.#isOneRevision) return undefined;
    const reads = [...this.#reads.values()];
    return foundIn(reads, await sendTxn(this.#source.engine, { success: rangesOf(reads) }, 'reads', this.#limit.rest()));
  }

  async #commitOnce(request: Init<TxnRequest>, reads: readonly Read[]): Promise<Found | undefined> {
    try {
      return this.#conflictIn(await sendOnce(this.#source, { prefix: this.#prefix, once: true, request }, this.#limit.rest()), reads);
    } catch (error) {
      // Only the branch that ran matters here. After a conflict, the next attempt reads the keys itself.
      if (isConclaveError(error, 'result-unavailable') && error.details !== undefined)
        return error.details.succeeded ? undefined : { revision: 0, kvs: new Map() };
      // The request was executed, but it may have met a conflict.
      throw isConclaveError(error) && error.outcome === 'applied' ? withOutcome(error, 'unknown') : error;
    }
  }

  #conflictIn(response: TxnResponse, reads: readonly Read[]): Found | undefined {
    if (response.succeeded) return undefined;
    const [guarded, ...responses] = response.responses;
    if (guarded?.responseTxn?.succeeded !== true) throw guardFailed();
    return foundIn(reads, { header: response.header, responses });
  }

  get #isOneRevision(): boolean {
    return this.#isolation === 'serializable' || this.#isolation === 'serializableSnapshot';
  }

  /**
   * Whether the reads need no check at commit: they have the same revision, there is at most one, or the isolation does not
   * require it.
   */
  get #isSettledByReading(): boolean {
    return this.#isOneRevision || this.#isolation === 'readCommitted' || this.#reads.size <= 1;
  }

  #conditions(reads: readonly Read[], writes: readonly Write[]): Init<Compare>[] {
    if (this.#isolation === 'readCommitted') return [];
    const target = CompareTarget.MOD;
    const unchanged = reads.map(({ key, kv }) => ({ key, target, result: CompareResult.EQUAL, modRevision: kv?.modRevision ?? 0 }));
    if (this.#isolation !== 'serializableSnapshot' || this.#revision === 0) return unchanged;
    // Other clients must not have written to the keys of the writes either, whether the body read them or not.
    const modRevision = this.#revision + 1;
    return [...unchanged, ...writes.map(({ key }) => ({ key, target, result: CompareResult.LESS, modRevision }))];
  }

  #key(key: Key): Uint8Array {
    if (this.#isOver) throw invalidArgument('the body of the transaction has already returned: await every operation in it');
    return this.#prefix.key(key);
  }

  #read(key: Uint8Array): Promise<Read> {
    const name = idOf(key);
    const asked = this.#asked.get(name);
    if (asked !== undefined) return asked;
    const read = this.#ask(key).then((kv) => {
      const answer = { key, kv };
      if (!this.#isOver) this.#reads.set(name, answer);
      return answer;
    });
    this.#asked.set(name, read);
    return read;
  }

  async #ask(key: Uint8Array): Promise<WireKeyValue | undefined> {
    const name = idOf(key);
    if (this.#found?.kvs.has(name) === true) return this.#found.kvs.get(name);
    if (!this.#isOneRevision || this.#revision !== 0) return await this.#fetch(key);
    if (this.#firstRead !== undefined) {
      // The first read sets the revision of the others.
      await this.#firstRead;
      return await this.#fetch(key);
    }
    const first = this.#fetch(key);
    this.#firstRead = first;
    return await first;
  }

  async #fetch(key: Uint8Array): Promise<WireKeyValue | undefined> {
    try {
      const { kvs, header } = await readRange(this.#source.engine, { key, revision: this.#revision }, this.#limit.rest());
      if (this.#isOneRevision && this.#revision === 0) this.#revision = header?.revision ?? 0;
      return kvs[0];
    } catch (error) {
      this.isCompacted ||= isConclaveError(error, 'compacted');
      throw error;
    }
  }
}

function rangesOf(reads: readonly Read[]): Init<RequestOp>[] {
  return reads.map(({ key }) => ({ requestRange: { key } }));
}

function foundIn(reads: readonly Read[], { header, responses }: Pick<TxnResponse, 'header' | 'responses'>): Found {
  const kvs = new Map(reads.map(({ key }, at) => [idOf(key), responses[at]?.responseRange?.kvs[0]]));
  return { revision: header?.revision ?? 0, kvs };
}

function guardFailed(): ConclaveError<'guard-failed'> {
  return new ConclaveError({ code: 'guard-failed', message: 'a guard of the transaction does not hold', outcome: 'not-applied' });
}
