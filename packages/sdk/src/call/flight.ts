import { StatusCode } from '@conclave/protocol';
import type { CallEnd } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import { fromCallEnd } from '../errors/from-call-end.ts';
import type { Token } from '../login/token.ts';
import { Attempt, type AttemptListener } from './attempt.ts';
import type { AwaitedCall } from './hedge-budget.ts';
import type { Outgoing } from './outgoing.ts';
import { mayRepeat } from './retries.ts';
import type { SlowWrite } from './write-hedging.ts';

/** Least wait before a list or an administrative call is overdue. */
const longCallMs = 500;
/** Number of endpoints that have a read at the same time, at most. */
const readAttemptsMax = 3;

/** The call of a flight. One of its methods is called, once, unless the flight is dropped before. */
export interface FlightListener {
  readonly isCancelled: boolean;
  onResponse(bytes: Uint8Array, endpoint: Endpoint): void;
  /** Called with a failure after which the call may be retried. */
  onFailure(end: CallEnd, endpoint: Endpoint, token: Token | undefined): void;
  /** Called with a failure that is final. */
  onRefused(error: ConclaveError): void;
}

/** An attempt and its hedges, which are in flight together. Decides when a hedge is sent, and which end counts. */
export class Flight implements AttemptListener, AwaitedCall, SlowWrite {
  sentAt = 0;
  term = 0;
  readonly #request: Outgoing;
  readonly #token: Token | undefined;
  readonly #listener: FlightListener;
  /** The oldest attempt in flight. It is the only one that is timed. */
  #first: Attempt;
  /** Undefined until the flight is overdue. */
  #hedges: readonly Attempt[] | undefined;

  constructor(request: Outgoing, endpoint: Endpoint, token: Token | undefined, listener: FlightListener) {
    this.#request = request;
    this.#token = token;
    this.#listener = listener;
    this.#first = new Attempt(request, endpoint, this);
  }

  get leastMs(): number {
    if (this.#request.isCopyableWrite) return this.#request.host.writeHedging.overdueMs;
    return this.#request.isBrief ? 0 : longCallMs;
  }

  get endpoint(): Endpoint {
    return (this.#hedges?.at(-1) ?? this.#first).endpoint;
  }

  start(): void {
    this.#first.time();
    if (this.#request.isCopyableWrite) {
      this.#request.host.balancer.route.begin(this, this.#first.endpoint);
      this.#noteSending();
    }
    this.#first.send(this.#token?.call);
    // A middleware may have cancelled the call when it heard of the attempt.
    if (this.#listener.isCancelled) this.cancel();
  }

  cancel(): void {
    this.#first.cancel();
  }

  /** Ends all attempts without a report to the listener. */
  drop(): void {
    this.#first.drop();
    if (this.#hedges === undefined) return;
    this.#request.host.hedgeBudget.forget(this);
    this.#request.host.writeHedging.forget(this);
    for (const hedge of this.#hedges) hedge.drop();
  }

  onOverdue(): void {
    const { host, procedure, isCopyableWrite, isCopied } = this.#request;
    this.#hedges ??= [];
    for (const endpoint of this.#endpoints) endpoint.deprioritise();
    if (!isCopyableWrite) this.onSlow();
    // A hedge from `sendCopy` is a separate call, which requests any further hedge itself.
    else if (!isCopied || procedure.sendCopy === undefined) host.writeHedging.ask(this);
  }

  /** Sends a slow read to another healthy endpoint too, if the budget allows. The first attempt goes on: its response may just be large. */
  onSlow(): void {
    const { host, procedure } = this.#request;
    if (this.#listener.isCancelled || !procedure.isRepeatable || procedure.onSend !== undefined) return;
    const tried = this.#endpoints;
    const endpoint = tried.length < readAttemptsMax ? host.balancer.pickHealthy(tried) : undefined;
    if (endpoint !== undefined && host.hedgeBudget.spend(this)) this.sendCopy(endpoint);
  }

  sendCopy(endpoint: Endpoint): void {
    const { host, procedure, context, options } = this.#request;
    if (this.#listener.isCancelled) return;
    this.#request.isCopied = true;
    this.#noteSending();
    host.balancer.route.end(this, Number.POSITIVE_INFINITY);
    if (procedure.sendCopy !== undefined) {
      procedure.sendCopy(context, endpoint);
      return;
    }
    options?.onCopy?.();
    const hedge = new Attempt(this.#request, endpoint, this);
    this.#hedges = [...(this.#hedges ?? []), hedge];
    hedge.send(this.#token?.call);
  }

  onTimed({ code }: CallEnd, tookMs: number): void {
    const { host, isCopyableWrite, isCopied } = this.#request;
    if (!isCopyableWrite) return;
    host.balancer.route.end(this, code === 0 ? tookMs : Number.POSITIVE_INFINITY);
    host.writeHedging.forget(this);
    if (code === 0 && !isCopied) host.writeHedging.measure(tookMs);
  }

  onEnd(attempt: Attempt, end: CallEnd, response: Uint8Array | undefined): void {
    if (attempt !== this.#first) this.#onHedgeEnd(attempt, end, response);
    else if (end.code !== 0) this.#onFailure(end);
    else {
      this.drop();
      this.#listener.onResponse(response as Uint8Array, attempt.endpoint);
    }
  }

  /** Lets the oldest hedge take the place of a first attempt that could be retried. */
  #onFailure(end: CallEnd): void {
    const request = this.#request;
    request.chain?.fail(end.code, end.message);
    const [oldest, ...others] = this.#hedges ?? [];
    if (oldest === undefined || request.host.isClosed || this.#listener.isCancelled || !mayRepeat(request, end)) {
      this.drop();
      this.#listener.onFailure(end, this.#first.endpoint, this.#token);
      return;
    }
    this.#first = oldest;
    this.#hedges = others;
    oldest.time();
  }

  #onHedgeEnd(hedge: Attempt, end: CallEnd, response: Uint8Array | undefined): void {
    const { host, procedure, isCopyableWrite } = this.#request;
    const outrun = this.#endpoints.slice(0, 1 + (this.#hedges?.indexOf(hedge) ?? 0));
    this.#hedges = this.#hedges?.filter((other) => other !== hedge);
    // After a failed hedge, the first attempt goes on. NOT_FOUND for a lease is final, though: the first attempt may have revoked it.
    if (end.code !== 0 && end.code !== StatusCode.NOT_FOUND) return;
    for (const endpoint of outrun) if (endpoint !== hedge.endpoint) endpoint.deprioritise(true);
    this.drop();
    if (end.code === 0) this.#listener.onResponse(response as Uint8Array, hedge.endpoint);
    else this.#listener.onRefused(fromCallEnd(end, !procedure.isRepeatable));
    if (isCopyableWrite) host.writeHedging.reward();
    else host.hedgeBudget.refund();
  }

  get #endpoints(): Endpoint[] {
    return [this.#first, ...(this.#hedges ?? [])].map(({ endpoint }) => endpoint);
  }

  #noteSending(): void {
    this.sentAt = this.#request.host.runtime.monotonic();
    this.term = this.#request.host.restoreDetector.term;
  }
}
