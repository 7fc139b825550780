import { KV, Lease, type RangeRequest } from '@conclave/protocol';
import type { CallEnd } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Expected, Header, Seen } from '../connection/restore-detector.ts';
import { MiddlewareChain } from './middleware-chain.ts';
import type { CallHost, CopyOptions, Procedure } from './procedure.ts';
import type { StartingWatch } from './starting-watches.ts';

const { put, range, txn, deleteRange } = KV.methods;
const briefPaths = new Set([put, txn, deleteRange, ...Object.values(Lease.methods)].map(({ path }) => path));

/** The request of a unary call, with everything that its attempts share. */
export class Outgoing<Result = unknown, Request = unknown, Response = unknown, Context = unknown> {
  readonly host: CallHost;
  readonly procedure: Procedure<Request, Response, Context, Result>;
  readonly context: Context;
  readonly options: CopyOptions | undefined;
  readonly bytes: Uint8Array;
  /** Instant on `runtime.monotonic()`. */
  readonly deadline: number;
  readonly chain: MiddlewareChain | undefined;
  /** Whether the request is a write that does no harm if it arrives twice. */
  readonly isCopyableWrite: boolean;
  /** False for lists and administrative calls, which may take long even at a healthy member. */
  readonly isBrief: boolean;
  /** Earlier watches that must see this write. */
  readonly watches: StartingWatch[] | undefined;
  /** The highest revision that the client had seen when the call was made. */
  readonly seen: Seen;
  readonly #expected: Expected;

  attempts = 0;
  /** Set once a copy was sent. That copy may be applied at any later time. */
  isCopied = false;
  /** The end of the last attempt that was retried. */
  failure: CallEnd | undefined;

  constructor(
    host: CallHost,
    procedure: Procedure<Request, Response, Context, Result>,
    request: Request,
    context: Context,
    options?: CopyOptions,
  ) {
    const { path, isRepeatable } = procedure;
    this.host = host;
    this.procedure = procedure;
    this.context = context;
    this.options = options;
    this.bytes = procedure.input.encode(request);
    this.deadline = host.deadlineOf(options?.deadlineMs);
    this.isCopyableWrite = options?.onCopy !== undefined || procedure.sendCopy !== undefined || path === Lease.methods.leaseRevoke.path;
    this.isBrief = isBrief(path, request);
    this.watches = host.startingWatches.affectedBy(path, request);
    this.seen = host.restoreDetector.seen;
    this.#expected = expectedOf(procedure, request);
    if (options?.onCopy !== undefined) host.writeHedging.probedKey ??= this.#firstKey();
    if (host.middleware === undefined) return;
    const init = { kind: 'unary', path, isRepeatable, deadline: this.deadline, request } as const;
    this.chain = new MiddlewareChain(host.middleware, host.runtime, init);
  }

  /** Returns the endpoint for the next attempt, other than `avoid` if possible; undefined if none is ready. */
  pick(avoid: Endpoint | undefined): Endpoint | undefined {
    const { balancer } = this.host;
    if (avoid !== undefined) return balancer.pick(avoid);
    if (this.options?.endpoint?.state === 'ready') return this.options.endpoint;
    if (this.isCopyableWrite || this.options?.followsWrites === true) return balancer.pickQuickest(this.isCopyableWrite);
    return this.procedure.isRepeatable ? balancer.pick() : balancer.pickForWrite();
  }

  /** Reports the header of a response to the restore detector. Returns false if an `ordered` client must not use the response. */
  isInOrder(header: Header, endpoint: Endpoint): boolean {
    const { restoreDetector, isOrdered } = this.host;
    restoreDetector.observe(header, endpoint, this.seen, this.#expected);
    if (this.#expected !== 'any' || header.revision >= this.seen.revision || restoreDetector.seen.era !== this.seen.era) return true;
    restoreDetector.checkThrottled(endpoint, () => this.#firstKey());
    return !isOrdered;
  }

  /** Returns a key that the request reads, and that its user may therefore read. */
  #firstKey(): Uint8Array | undefined {
    if (this.procedure.path === range.path) return range.input.decode(this.bytes).key;
    const { compare, success, failure } = txn.input.decode(this.bytes);
    return (compare[0] ?? [...success, ...failure][0]?.requestRange)?.key;
  }
}

function isBrief(path: string, request: unknown): boolean {
  if (path !== range.path) return briefPaths.has(path);
  const { rangeEnd, limit } = request as Partial<RangeRequest>;
  return rangeEnd === undefined || rangeEnd.length === 0 || limit === 1;
}

function expectedOf({ path, isRepeatable }: { readonly path: string; readonly isRepeatable: boolean }, request: unknown): Expected {
  if (path === put.path) return 'next';
  if (path === range.path) return (request as Partial<RangeRequest>).serializable === true ? 'any' : 'same';
  // etcd answers a transaction without writes locally, unless it has a linearizable read.
  return isRepeatable ? 'any' : 'same';
}
