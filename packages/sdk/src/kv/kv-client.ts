import { KV } from '@conclave/protocol';
import { procedure, type RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { settledLater } from '../errors/settled-later.ts';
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
import { type Integer, type Key, toCounter, type Value } from './text.ts';

/** Sends single requests on keys, for one namespace. */
export class KvClient {
  readonly #engine: Engine;
  readonly #prefix: KeyPrefix;

  constructor(engine: Engine, prefix: KeyPrefix) {
    this.#engine = engine;
    this.#prefix = prefix;
  }

  put(key: Key, value: Value, options: (PutOptions & RequestOptions) | undefined): Promise<PutResult> {
    // This promise is the only one created for a call. An error thrown in the executor rejects it.
    return settledLater((resolve, reject) => {
      noteNamedLease(this.#engine, options);
      this.#engine.start(putProcedure, toPutRequest(this.#prefix, key, value, options), this.#prefix, options, resolve, reject);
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

  delete(target: Target, options: (DeleteOptions & RequestOptions) | undefined): Promise<DeleteResult> {
    return settledLater((resolve, reject) => {
      this.#engine.start(deleteProcedure, toDeleteRequest(this.#prefix, target, options), this.#prefix, options, resolve, reject);
    });
  }

  compact(revision: Integer, options: (CompactOptions & RequestOptions) | undefined): Promise<void> {
    return settledLater((resolve, reject) => {
      const request = { revision: toCounter(revision, 'revision'), physical: options?.physical };
      this.#engine.start(compactProcedure, request, undefined, options, resolve, reject);
    });
  }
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
