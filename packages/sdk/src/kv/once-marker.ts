import { hash } from 'node:crypto';
import {
  Compare_CompareTarget as CompareTarget,
  type Init,
  KeyRange,
  type RequestOp,
  TxnRequest,
  type TxnResponse,
  type KeyValue as WireKeyValue,
} from '@conclave/protocol';
import type { KeyPrefix } from './key-range.ts';
import { concatBytes, noBytes, toBytes, toText } from './text.ts';

/** Record of the first execution: which branches ran, and at which revision. */
export interface FirstRun {
  readonly revision: number;
  /** Identifies the transaction that ran. */
  readonly fingerprint: string;
  /**
   * Whether the branch `then` ran, by path: `txn` is the transaction itself, `txn.t1` is nested in it as the second operation of
   * its branch `then`.
   */
  readonly branches: ReadonlyMap<string, boolean>;
}

/**
 * Transaction that records its execution in markers, and changes nothing if they exist already.
 *
 * Layout: the keys `conclave/once/<path>/<id>` of the namespace, one for the transaction and one for each transaction nested in
 * it. The value is `1` if the branch `then` ran and `0` if `else` did. The first marker also has the fingerprint of the
 * transaction, after a space. Markers are written at the revision of the transaction, as the last operation of their branch.
 */
export class OnceMarker {
  readonly #prefix: KeyPrefix;
  readonly #id: Uint8Array;
  readonly #request: Init<TxnRequest>;
  readonly #paths: readonly string[];
  readonly #fingerprint: string;

  constructor(prefix: KeyPrefix, id: Uint8Array, request: Init<TxnRequest>) {
    this.#prefix = prefix;
    this.#id = id;
    this.#request = request;
    this.#paths = pathsOf(request, rootPath);
    this.#fingerprint = fingerprintOf(request);
  }

  /** Whether the branch `then` deletes a range that contains the marker. */
  get deletesItself(): boolean {
    return branchOf(this.#request, true).some(
      ({ requestDeleteRange: range }) =>
        range && KeyRange.fromWire(range.key ?? noBytes, range.rangeEnd ?? noBytes).contains(this.#key(rootPath)),
    );
  }

  /** Returns the request to send: the transaction with its markers if there are none yet, otherwise a read of the markers. */
  request(lease: bigint): Init<TxnRequest> {
    return {
      compare: [{ key: this.#key(rootPath), target: CompareTarget.CREATE, createRevision: 0 }],
      success: [{ requestTxn: this.marked(lease) }],
      failure: this.#paths.map((path) => ({ requestRange: { key: this.#key(path) } })),
    };
  }

  /** Returns the transaction with its markers. */
  marked(lease: bigint): Init<TxnRequest> {
    return this.#mark(this.#request, rootPath, lease);
  }

  /** Reads the markers from a response. Returns undefined if there are none. */
  firstRun(response: TxnResponse): FirstRun | undefined {
    const kvs = response.responses.map(({ responseRange }): WireKeyValue | undefined => responseRange?.kvs[0]);
    const branches = new Map<string, boolean>();
    for (const [at, path] of this.#paths.entries()) {
      const kv = kvs[at];
      if (kv !== undefined) branches.set(path, toText(kv.value).startsWith(did));
    }
    const [root] = kvs;
    if (root === undefined) return undefined;
    return { revision: root.createRevision, fingerprint: toText(root.value).split(' ')[1] ?? '', branches };
  }

  /** Returns whether this transaction was the one that ran. */
  isOf(firstRun: FirstRun): boolean {
    return firstRun.fingerprint === this.#fingerprint;
  }

  #mark(request: Init<TxnRequest>, path: string, lease: bigint): Init<TxnRequest> {
    const branch = (didSucceed: boolean): Init<RequestOp>[] => {
      const operations = branchOf(request, didSucceed).map((operation, at) =>
        operation.requestTxn === undefined
          ? operation
          : { requestTxn: this.#mark(operation.requestTxn, nestedPath(path, didSucceed, at), lease) },
      );
      const what = didSucceed ? did : didOtherwise;
      const value = toBytes(path === rootPath ? `${what} ${this.#fingerprint}` : what);
      return [...operations, { requestPut: { key: this.#key(path), value, lease } }];
    };
    return { compare: request.compare, success: branch(true), failure: branch(false) };
  }

  #key(path: string): Uint8Array {
    return this.#prefix.key(concatBytes(toBytes(`conclave/once/${path}/`), this.#id));
  }
}

export const rootPath = 'txn';

const did = '1';
const didOtherwise = '0';

export function nestedPath(path: string, didSucceed: boolean, at: number): string {
  return `${path}.${didSucceed ? 't' : 'e'}${at}`;
}

export function branchOf(request: Init<TxnRequest>, didSucceed: boolean): readonly Init<RequestOp>[] {
  return (didSucceed ? request.success : request.failure) ?? [];
}

/**
 * Identifies a transaction across processes: a hash of its request without the leases of its puts, because another process that
 * repeats it has other leases.
 */
function fingerprintOf(request: Init<TxnRequest>): string {
  return hash('sha256', TxnRequest.encode(withoutLeases(request)), 'hex').slice(0, 32);
}

function withoutLeases({ compare, success = [], failure = [] }: Init<TxnRequest>): Init<TxnRequest> {
  const bare = ({ requestPut, requestTxn, ...operation }: Init<RequestOp>): Init<RequestOp> => {
    if (requestPut !== undefined) return { requestPut: { ...requestPut, lease: undefined } };
    return requestTxn === undefined ? operation : { requestTxn: withoutLeases(requestTxn) };
  };
  return { compare, success: success.map(bare), failure: failure.map(bare) };
}

/** Returns the path of the transaction, followed by the paths of the transactions nested in it. */
function pathsOf(request: Init<TxnRequest>, path: string): string[] {
  const nested = [true, false].flatMap((didSucceed) =>
    branchOf(request, didSucceed).flatMap(({ requestTxn }, at) =>
      requestTxn === undefined ? [] : pathsOf(requestTxn, nestedPath(path, didSucceed, at)),
    ),
  );
  return [path, ...nested];
}

/** Removes the results of the markers from a response. */
export function unmarked(response: TxnResponse): TxnResponse {
  const responses = response.responses
    .slice(0, -1)
    .map((one) => (one.responseTxn === undefined ? one : { ...one, responseTxn: unmarked(one.responseTxn) }));
  return { ...response, responses };
}
