import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import type { KeyPrefix, Target } from './key-range.ts';
import { KeyValue } from './key-value.ts';
import { RangeReading } from './range-reading.ts';
import { type Integer, toCounter } from './text.ts';

/** `deadlineMs` applies to each page. The scan as a whole has no time limit. */
export interface ScanOptions extends RequestOptions {
  /**
   * Number of keys to request at a time, at least 1. Default: 1000 for the first page, then as many as fit into 1 MiB. A page is
   * held in memory as a whole, and etcd counts all following keys for each page.
   */
  readonly pageSize?: number | undefined;
  /**
   * Revision to read at. Default: that of the first page. Fails with `compacted` or `future-revision` if the revision is not
   * available.
   */
  readonly revision?: Integer | undefined;
  /**
   * Reads from the contacted members alone. The first page may be stale, and the others have the same revision. A member that has
   * not reached that revision catches up first. Default: false.
   */
  readonly serializable?: boolean | undefined;
  /** Omits the values. On Conclave and since etcd 3.7, `lease` is then `0n`, even for a key that has one. Default: false. */
  readonly keysOnly?: boolean | undefined;
  /**
   * Order of the keys. Default: `ascend`. For each descending page, etcd sorts all remaining keys, so prefer `ascend` for long
   * ranges.
   */
  readonly order?: 'ascend' | 'descend' | undefined;
}

/**
 * Range of any size, read key by key at one revision. Iterate it once, with `for await`. Keys are requested only as the loop
 * needs them.
 *
 * @example
 * ```ts
 * const keys: string[] = [];
 * for await (const { key } of client.scan(prefix('config/'), { keysOnly: true, pageSize: 100 })) keys.push(key);
 * ```
 */
export class Scan implements AsyncIterable<KeyValue> {
  readonly #prefix: KeyPrefix;
  readonly #reading: RangeReading;
  #isBegun = false;

  /** @internal */
  constructor(engine: Engine, prefix: KeyPrefix, target: Target, options: ScanOptions = {}) {
    const { pageSize, revision, order } = options;
    this.#prefix = prefix;
    if (pageSize !== undefined && toCounter(pageSize, 'pageSize') === 0) throw invalidArgument('pageSize must be 1 or more');
    if (order !== undefined && order !== 'ascend' && order !== 'descend')
      throw invalidArgument(`order must be ascend or descend, not ${order}`);
    const at = revision === undefined ? undefined : toCounter(revision, 'revision');
    this.#reading = new RangeReading(engine, prefix.range(target), { ...options, revision: at });
  }

  /**
   * Revision of all keys. Known from the first key on, or after a scan without keys has ended. To watch for later changes, start
   * at `revision + 1n`.
   */
  get revision(): bigint | undefined {
    const { revision } = this.#reading;
    return revision === 0 ? undefined : BigInt(revision);
  }

  [Symbol.asyncIterator](): AsyncGenerator<KeyValue, undefined> {
    if (this.#isBegun) throw invalidArgument('a scan can be iterated only once: call client.scan() again');
    this.#isBegun = true;
    return this.#keyValues();
  }

  async *#keyValues(): AsyncGenerator<KeyValue, undefined> {
    for await (const part of this.#reading.parts()) for (const kv of part) yield new KeyValue(kv, this.#prefix);
    return undefined;
  }
}
