import { StatusCode } from '@conclave/protocol';
import type { CallEnd, Timer } from '@conclave/wire';
import type { Waiter } from '../connection/balancer.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import { ConclaveError, cancelled, type Outcome, withOutcome } from '../errors/conclave-error.ts';
import { outcomeOf } from '../errors/from-call-end.ts';
import { notIdentified, type Token, type TokenWaiter } from '../login/token.ts';
import { onAbort } from '../timing/abort.ts';
import { behindWatch, heldBack, unreachable } from './call-errors.ts';
import { Flight, type FlightListener } from './flight.ts';
import type { Outgoing } from './outgoing.ts';
import type { CallHost } from './procedure.ts';
import { Retries, type Retry } from './retries.ts';

/** A call is `deciding` only within a synchronous step. It is `waiting` for the middleware, a watch, an endpoint, a ping or a token. */
type State =
  | { readonly name: 'deciding' | 'settled' }
  | { readonly name: 'waiting'; readonly timer: Timer | undefined; readonly leave: (() => void) | undefined }
  | { readonly name: 'sending'; readonly flight: Flight }
  | { readonly name: 'pausing'; readonly timer: Timer; readonly avoid: Endpoint | undefined };

const deciding = { name: 'deciding' } as const;
const settled = { name: 'settled' } as const;

/** Takes a unary call from state to state, until it has a result or an error. One that succeeds at once sets no timer. See DESIGN.md. */
export class UnaryCall<Result> implements FlightListener, Waiter, TokenWaiter {
  isCancelled = false;
  readonly #host: CallHost;
  readonly #request: Outgoing<Result>;
  readonly #signal: AbortSignal | undefined;
  readonly #resolve: (result: Result) => void;
  readonly #reject: (error: ConclaveError) => void;
  #state: State = deciding;
  /** Created at the first failure. */
  #retries: Retries | undefined;
  #stopListening: (() => void) | undefined;
  #onSettled: (() => void) | undefined;
  /** Start of the call, for the metrics. Undefined without metrics, and for a call that never started. */
  #startedAt: number | undefined;

  constructor(request: Outgoing<Result>, resolve: (result: Result) => void, reject: (error: ConclaveError) => void) {
    this.#host = request.host;
    this.#request = request;
    this.#signal = request.options?.signal ?? undefined;
    this.#resolve = resolve;
    this.#reject = reject;
  }

  start(): void {
    this.isCancelled = this.#signal?.aborted === true;
    if (this.#failIfEnded('not-applied')) return;
    if (this.#signal !== undefined) this.#stopListening = onAbort(this.#signal, () => this.cancel());
    this.#host.hedgeBudget.earn();
    this.#startedAt = this.#host.meter?.callStarted();
    const { chain } = this.#request;
    // The middleware runs first, because it needs the caller's async context.
    if (chain === undefined) this.#attemptAfterWatches();
    else chain.run({ onPassed: () => this.#attemptAfterWatches(), onRefused: (error) => this.#fail(error) });
    if (this.#state === deciding) this.#wait(heldBack);
  }

  /** Cancels the call. A response that has already arrived still counts. */
  cancel(): void {
    if (this.isCancelled) return;
    this.isCancelled = true;
    if (this.#state.name === 'sending') this.#state.flight.cancel();
    else if (this.#state !== settled) this.#fail(cancelled('the call', this.#signal));
  }

  /** Gives up the attempts in flight, and sends the call to this endpoint. Only for repeatable calls that need no token. */
  moveTo(endpoint: Endpoint): void {
    if (this.#state.name !== 'sending' || this.isCancelled) return;
    this.#state.flight.drop();
    this.#request.chain?.fail(StatusCode.CANCELLED, 'the member did not respond');
    this.#send(endpoint, undefined);
  }

  /** Sets the one listener for the end of the call. It replaces `finally`, whose further promises would slow down each write. */
  whenSettled(listener: () => void): void {
    if (this.#state === settled) listener();
    else this.#onSettled = listener;
  }

  /** Ends the pause before the next attempt. */
  hurry(): void {
    if (this.#state.name === 'pausing') this.#attempt(this.#state.avoid);
  }

  /** Called when the client closes. Calls in flight end with their connections. */
  close(): void {
    if (this.#state.name !== 'sending') this.#fail(this.#host.closedError());
  }

  onReady(): void {
    this.#attempt(undefined);
  }

  onToken(): void {
    this.#attempt(undefined);
  }

  onRefused(error: ConclaveError): void {
    this.#fail(error);
  }

  onResponse(bytes: Uint8Array, endpoint: Endpoint): void {
    const { procedure, context } = this.#request;
    let result: Result;
    try {
      const response = procedure.output.decode(bytes);
      const header = procedure.header?.(response);
      if (header !== undefined && !this.#request.isInOrder(header, endpoint)) {
        this.#request.chain?.fail(0, 'the response was older than what this client has seen');
        this.#retry('not-applied', (retries) => retries.afterOldResponse(endpoint));
        return;
      }
      this.#host.meter?.see(header?.revision ?? 0);
      result = procedure.result(response, context);
    } catch (cause) {
      const outcome = procedure.isRepeatable ? 'not-applied' : 'applied';
      this.#fail(new ConclaveError({ code: 'internal', message: `${procedure.path}: unreadable response`, outcome, cause }));
      return;
    }
    this.#settle(undefined);
    this.#resolve(result);
  }

  onFailure(end: CallEnd, endpoint: Endpoint, token: Token | undefined): void {
    const outcome = this.#request.procedure.isRepeatable ? 'not-applied' : outcomeOf(end);
    this.#retry(outcome, (retries) => retries.afterFailure(end, endpoint, token));
  }

  #attemptAfterWatches(): void {
    const waiting = this.#request.watches?.findLast((watch) => watch.waiting !== undefined)?.waiting;
    if (waiting === undefined) {
      this.#attempt(undefined);
      return;
    }
    // A closing client ends its watches before its calls.
    const goOn = (): void => (this.#host.isClosed ? this.close() : this.#attemptAfterWatches());
    if (this.#wait(this.#late(behindWatch), () => waiting.delete(goOn))) waiting.add(goOn);
  }

  #attempt(avoid: Endpoint | undefined): void {
    if (!this.#enter(deciding)) return;
    const endpoint = this.#request.pick(avoid);
    const { balancer } = this.#host;
    if (endpoint !== undefined) this.#attemptOn(endpoint);
    else if (this.#wait(this.#late(), () => balancer.forget(this))) balancer.wait(this);
  }

  #attemptOn(endpoint: Endpoint): void {
    const { authenticator } = this.#host;
    if (!this.#request.procedure.isRepeatable && endpoint.liveness.isDormant) this.#verify(endpoint);
    else if (authenticator === undefined || this.#request.procedure.isAnonymous === true) this.#send(endpoint, undefined);
    else if (authenticator.token !== undefined) this.#send(endpoint, authenticator.token);
    else if (this.#wait(this.#late(notIdentified), () => authenticator.forget(this))) authenticator.wait(this);
  }

  /** Pings before a write is sent. On a dead connection its outcome would be unknown, and it could not be sent again. */
  #verify(endpoint: Endpoint): void {
    const { connectionNumber } = endpoint;
    this.#wait(this.#late());
    endpoint.verify(() => {
      if (!endpoint.isConnectedAs(connectionNumber)) this.#attempt(endpoint);
      else if (this.#enter(deciding)) this.#attemptOn(endpoint);
    });
  }

  #send(endpoint: Endpoint, token: Token | undefined): void {
    const flight = new Flight(this.#request, endpoint, token, this);
    if (this.#enter({ name: 'sending', flight })) flight.start();
  }

  /** @param outcome - that of the attempt that has just ended */
  #retry(outcome: Outcome, decide: (retries: Retries) => Retry | ConclaveError): void {
    if (this.#failIfEnded(outcome)) return;
    this.#enter(deciding);
    this.#retries ??= new Retries(this.#request);
    const next = decide(this.#retries);
    if (next instanceof ConclaveError) this.#fail(next);
    else if (next.pauseMs === 0) this.#attempt(next.avoid);
    else if (this.#state !== settled) {
      const timer = this.#host.runtime.timer(next.pauseMs, () => this.#attempt(next.avoid));
      this.#enter({ name: 'pausing', timer, avoid: next.avoid });
    }
  }

  /** Waits, and fails with `late` at the deadline. Calls `leave` when the wait ends. Returns false if the call is settled already. */
  #wait(late: () => ConclaveError, leave?: () => void): boolean {
    if (!this.#enter(deciding)) return false;
    const { runtime } = this.#host;
    const leftMs = Math.max(0, this.#request.deadline - runtime.monotonic());
    const timer = Number.isFinite(leftMs) ? runtime.timer(leftMs, () => this.#fail(late())) : undefined;
    return this.#enter({ name: 'waiting', timer, leave });
  }

  /** Returns the error of a wait that needs an endpoint: `unavailable`, or the given one if an endpoint is ready. */
  #late(ifReady?: () => ConclaveError): () => ConclaveError {
    const { balancer } = this.#host;
    return () =>
      ifReady !== undefined && balancer.pick() !== undefined ? ifReady() : unreachable(balancer.status(), this.#request.failure);
  }

  /** Leaves the present state, and releases what it owns. Returns false, and changes nothing, once the call is settled. */
  #enter(next: State): boolean {
    const state = this.#state;
    if (state === settled) return false;
    this.#state = next;
    if (state.name === 'waiting' || state.name === 'pausing') {
      state.timer?.cancel();
      this.#host.parked.delete(this);
    }
    if (next.name === 'waiting' || next.name === 'pausing') this.#host.parked.add(this);
    if (state.name === 'waiting') state.leave?.();
    return true;
  }

  #failIfEnded(outcome: Outcome): boolean {
    if (this.#host.isClosed) this.#fail(this.#host.closedError(outcome));
    else if (this.isCancelled) this.#fail(cancelled('the call', this.#signal, outcome));
    return this.#state === settled;
  }

  #fail(last: ConclaveError): void {
    if (this.#state === settled) return;
    const mayStillApply = this.#request.isCopied && !this.#request.procedure.isRepeatable && last.outcome === 'not-applied';
    const error = mayStillApply ? withOutcome(last, 'unknown') : last;
    this.#settle(error);
    this.#reject(error);
  }

  #settle(error: ConclaveError | undefined): void {
    this.#enter(settled);
    this.#stopListening?.();
    this.#onSettled?.();
    if (this.#startedAt !== undefined) this.#host.meter?.callEnded(this.#request.procedure.path, error?.code ?? 'ok', this.#startedAt);
    this.#request.chain?.end(error);
  }
}
