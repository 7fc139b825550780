import { type Init, KV, type RequestOp, type ResponseOp } from '@conclave/protocol';
import { typeOf } from '@conclave/wire';
import { procedure, type RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { settledLater } from '../errors/settled-later.ts';
import { KnownOptions } from '../known-options.ts';
import { noteNamedLease } from '../lease/named-leases.ts';
import type { KeyPrefix, Target } from './key-range.ts';
import type { KeyValue } from './key-value.ts';
import {
  type DeleteOptions,
  type GetOptions,
  type ListOptions,
  type PutOptions,
  toDeleteRequest,
  toGetRequest,
  toListRequest,
  toPutRequest,
  type WriteOptions,
} from './operation.ts';
import {
  type DeleteResult,
  headerOf,
  type ListResult,
  type PutResult,
  toDeleteResult,
  toGetResult,
  toListResult,
  toPutResult,
} from './result.ts';
import { type Integer, isBytes, type Key, toCounter, type Value } from './text.ts';
import { sendOnce, type TxnSource } from './txn.ts';
import { failAsMismatch } from './txn-result.ts';

const compactOptions = new KnownOptions<CompactOptions & RequestOptions>('compact', { deadlineMs: true, signal: true, physical: true });

/** Sends single requests on keys, for one namespace. */
export class KvClient {
  readonly #engine: Engine;
  readonly #prefix: KeyPrefix;
  readonly #source: TxnSource;
  readonly #markerPrefix: KeyPrefix;

  /** @param markerPrefix - namespace for the markers of the option `once` */
  constructor(source: TxnSource, prefix: KeyPrefix, markerPrefix: KeyPrefix) {
    this.#engine = source.engine;
    this.#source = source;
    this.#markerPrefix = markerPrefix;
    this.#prefix = prefix;
  }

  put(key: Key, value: Value, options: (PutOptions & WriteOptions) | undefined): Promise<PutResult> {
    if (hasOnce(options)) return this.#putOnce(key, value, options).finally(this.#source.addWrite('a put', key));
    // This promise is the only one created for a call. An error thrown in the executor rejects it.
    return settledLater((resolve, reject) => {
      noteNamedLease(this.#engine, options);
      const request = toPutRequest(this.#prefix, key, value, options);
      this.#engine.start(putProcedure, request, this.#prefix, options, resolve, reject).whenSettled(this.#source.addWrite('a put', key));
    });
  }

  get(key: Key, options: (GetOptions & RequestOptions) | undefined): Promise<KeyValue | undefined> {
    return settledLater((resolve, reject) => {
      this.#engine.start(getProcedure, toGetRequest(this.#prefix, key, options), this.#prefix, options, resolve, reject);
    });
  }

  list(target: Target, options: (ListOptions & RequestOptions) | undefined): Promise<ListResult> {
    return settledLater((resolve, reject) => {
      this.#engine.start(listProcedure, toListRequest(this.#prefix, target, options), this.#prefix, options, resolve, reject);
    });
  }

  delete(target: Target, options: (DeleteOptions & WriteOptions) | undefined): Promise<DeleteResult> {
    if (hasOnce(options)) return this.#deleteOnce(target, options).finally(this.#source.addWrite('a delete', target));
    return settledLater((resolve, reject) => {
      const request = toDeleteRequest(this.#prefix, target, options);
      this.#engine
        .start(deleteProcedure, request, this.#prefix, options, resolve, reject)
        .whenSettled(this.#source.addWrite('a delete', target));
    });
  }

  compact(revision: Integer, options: (CompactOptions & RequestOptions) | undefined): Promise<void> {
    return settledLater((resolve, reject) => {
      const request = { revision: toCounter(revision, 'revision'), physical: compactOptions.check(options)?.physical };
      this.#engine.start(compactProcedure, request, undefined, options, resolve, reject);
    });
  }

  async #putOnce(key: Key, value: Value, options: PutOptions & WithOnce): Promise<PutResult> {
    noteNamedLease(this.#engine, options);
    const response = await this.#writeOnce({ requestPut: toPutRequest(this.#prefix, key, value, options) }, options);
    return toPutResult(response?.responsePut ?? failAsMismatch(), this.#prefix);
  }

  async #deleteOnce(target: Target, options: DeleteOptions & WithOnce): Promise<DeleteResult> {
    const response = await this.#writeOnce({ requestDeleteRange: toDeleteRequest(this.#prefix, target, options) }, options);
    return toDeleteResult(response?.responseDeleteRange ?? failAsMismatch(), this.#prefix);
  }

  async #writeOnce(operation: Init<RequestOp>, options: WithOnce): Promise<ResponseOp | undefined> {
    const { once } = options;
    if (once !== true && typeof once !== 'string' && !isBytes(once))
      throw invalidArgument(`once must be true, or an id as text or bytes, not ${typeOf(once)}`);
    const { responses } = await sendOnce(this.#source, { prefix: this.#markerPrefix, once, request: { success: [operation] } }, options);
    return responses[0];
  }
}

interface WithOnce extends RequestOptions {
  readonly once: true | Key;
}

function hasOnce(options: WriteOptions | undefined): options is WithOnce {
  return (options?.once ?? false) !== false;
}

export interface CompactOptions {
  /** Waits until the compacted revisions are removed from storage. Default: false. */
  readonly physical?: boolean | undefined;
}

const putProcedure = procedure(KV.methods.put, {
  isRepeatable: false,
  header: headerOf,
  result: toPutResult,
});

const getProcedure = procedure(KV.methods.range, {
  isRepeatable: true,
  header: headerOf,
  result: toGetResult,
});

const listProcedure = procedure(KV.methods.range, {
  isRepeatable: true,
  header: headerOf,
  result: toListResult,
});

const deleteProcedure = procedure(KV.methods.deleteRange, {
  isRepeatable: false,
  header: headerOf,
  result: toDeleteResult,
});

const compactProcedure = procedure(KV.methods.compact, {
  isRepeatable: false,
  result: () => undefined,
});
