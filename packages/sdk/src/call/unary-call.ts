import { KV, Lease, type RangeRequest, StatusCode } from '@conclave/protocol';
import type { Call, CallEnd, CallOptions } from '@conclave/wire';
import type { Awaited, Wait } from '../connection/adaptive-timeout.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Expected, Header, Seen } from '../connection/restore-detector.ts';
import { ConclaveError, cancelled } from '../errors/conclave-error.ts';
import { fromCallEnd, isAnswer, isTransient, outcomeOf, refusesToken } from '../errors/from-call-end.ts';
import { withPermissionsOfCall } from '../errors/with-permissions.ts';
import { notIdentified, refusalsMax, type Token } from '../login/token.ts';
import { onAbort } from '../timing/abort.ts';
import { behindWatch, heldBack, stale, unreachable, withUnknownOutcome } from './call-errors.ts';
import { CallWait } from './call-wait.ts';
import type { AwaitedCall } from './hedge-budget.ts';
import { type Attempt, Hedges } from './hedges.ts';
import { LastingFailure } from './lasting-failure.ts';
import { MiddlewareChain } from './middleware-chain.ts';
import type { CallHost, CopyOptions, Procedure } from './procedure.ts';
import type { StartingWatch } from './starting-watches.ts';
import type { SlowWrite } from './write-hedging.ts';

/** Least wait before a list or an administrative call is overdue. */
const longCallMs = 500;
/** Shortest deadline whose expiry counts as a failure of the member. Healthy members may miss shorter ones. */
const fairDeadlineMs = 500;

/**
 * A unary call with its retries. A call that succeeds at once is kept cheap: no timer, no controller, one closure. Objects for
 * retries are created at the first retry.
 *
 * A mutation is sent again only if the first attempt certainly had no effect: no server received it, or the server says so. Other
 * failures are reported to the caller, with the outcome as far as it is known. `WriteHedging` decides on the writes that may be copied.
 */
export class UnaryCall<Request, Response, Context, Result> implements Awaited, AwaitedCall, SlowWrite {
  sentAt = 0;
  term = 0;
  readonly #host: CallHost;
  readonly #procedure: Procedure<Request, Response, Context, Result>;
  readonly #request: Uint8Array;
  readonly #context: Context;
  readonly #deadline: number;
  readonly #signal: AbortSignal | undefined;
  readonly #onCopy: (() => void) | undefined;
  readonly #isCopyableWrite: boolean;
  readonly #isBrief: boolean;
  readonly #followsWrites: boolean;
  readonly #firstEndpoint: Endpoint | undefined;
  readonly #resolve: (result: Result) => void;
  readonly #reject: (error: ConclaveError) => void;

  /** The highest revision the client had seen when the call was made. */
  readonly #seen: Seen;
  readonly #expected: Expected;
  /** Earlier watches that must see this write. */
  readonly #watches: StartingWatch[] | undefined;

  #isSettled = false;
  #isCancelled = false;
  /** Set from the start of an attempt until the decision to retry. Callbacks of the user run meanwhile, and may cancel the call. */
  #isSending = false;
  #endpoint: Endpoint | undefined;
  #token: Token | undefined;
  /** Number of rejected tokens. */
  #refusals = 0;
  #call: Call | undefined;
  /** Created when the call is slow. */
  #hedges: Hedges | undefined;
  /** Times the attempt in flight. */
  #timing: Wait | undefined;
  /** Set once a hedge was sent. */
  #isCopied = false;
  /** The end of the last failed attempt. */
  #failure: CallEnd | undefined;
  /** Created for the first wait. */
  #lazyWait: CallWait | undefined;
  /** Created for the first retry. */
  #lasting: LastingFailure | undefined;
  #stopListening: (() => void) | undefined;
  readonly #chain: MiddlewareChain | undefined;
  /** Start of the call, for the metrics; NaN without metrics, and before the start. */
  #startedAt = Number.NaN;

  constructor(
    host: CallHost,
    procedure: Procedure<Request, Response, Context, Result>,
    request: Request,
    context: Context,
    options: CopyOptions | undefined,
    resolve: (result: Result) => void,
    reject: (error: ConclaveError) => void,
  ) {
    this.#host = host;
    this.#procedure = procedure;
    this.#request = procedure.input.encode(request);
    this.#context = context;
    this.#deadline = host.deadlineOf(options?.deadlineMs);
    this.#signal = options?.signal ?? undefined;
    this.#onCopy = options?.onCopy;
    this.#isCopyableWrite = this.#onCopy !== undefined || procedure.sendCopy !== undefined || procedure.path === leaseRevoke.path;
    this.#isBrief = isBrief(procedure.path, request);
    this.#followsWrites = options?.followsWrites === true;
    this.#firstEndpoint = options?.endpoint;
    if (this.#onCopy !== undefined) host.writeHedging.probedKey ??= firstKeyOf(procedure.path, this.#request);
    this.#seen = host.restoreDetector.seen;
    this.#expected = expectedOf(procedure, request);
    this.#watches = host.startingWatches.affectedBy(procedure.path, request);
    this.#resolve = resolve;
    this.#reject = reject;
    if (host.middleware === undefined) return;
    const { path, isRepeatable } = procedure;
    this.#chain = new MiddlewareChain(host.middleware, host.runtime, {
      kind: 'unary',
      path,
      isRepeatable,
      deadline: this.#deadline,
      request,
    });
  }

  get leastMs(): number {
    if (this.#isCopyableWrite) return this.#host.writeHedging.overdueMs;
    return this.#isBrief ? 0 : longCallMs;
  }

  get endpoint(): Endpoint {
    return this.#hedges?.latest?.endpoint ?? (this.#endpoint as Endpoint);
  }

  start(): void {
    if (this.#host.isClosed) {
      this.#fail(this.#host.closedError());
      return;
    }
    if (this.#signal !== undefined) {
      if (this.#signal.aborted) {
        this.#fail(cancelled('the call', this.#signal));
        return;
      }
      this.#stopListening = onAbort(this.#signal, () => this.cancel());
    }
    this.#host.hedgeBudget.earn();
    if (this.#host.meter !== undefined) this.#startedAt = this.#host.meter.callStarted();
    if (this.#chain === undefined) this.#attemptAfterWatches();
    else this.#pass(this.#chain);
  }

  /** Sends the call once the middleware lets it pass, or fails at the deadline. */
  #pass(chain: MiddlewareChain): void {
    let hasPassed = false;
    chain.run({
      onPassed: () => {
        hasPassed = true;
        this.#attemptAfterWatches();
      },
      onRefused: (error) => this.#fail(error),
    });
    if (!hasPassed && !this.#isSettled) this.#wait.park(() => this.#fail(heldBack()));
  }

  /** Sends the call once earlier watches of its keys have started. Runs after the middleware, which needs the caller's async context. */
  #attemptAfterWatches(): void {
    if (this.#isSettled) return;
    const waiting = this.#watches?.findLast((watch) => watch.waiting !== undefined)?.waiting;
    if (waiting === undefined) this.#attempt(undefined);
    else this.#waitForWatch(waiting);
  }

  #waitForWatch(waiting: Set<() => void>): void {
    const { balancer } = this.#host;
    // A closing client ends its watches before its calls.
    const goOn = (): void => (this.#host.isClosed ? this.close() : this.#attemptAfterWatches());
    waiting.add(goOn);
    this.#wait.end();
    this.#wait.park(() => {
      waiting.delete(goOn);
      this.#fail(balancer.pick() === undefined ? unreachable(balancer.status(), undefined) : behindWatch());
    });
  }

  /** Cancels the call. A response that has already arrived still counts. */
  cancel(): void {
    if (this.#isSettled || this.#isCancelled) return;
    this.#isCancelled = true;
    if (this.#isSending) this.#call?.cancel();
    else this.#fail(cancelled('the call', this.#signal));
  }

  get isCancelled(): boolean {
    return this.#isCancelled;
  }

  /** Gives up the attempt in flight, and sends the call to this endpoint. Only for repeatable calls without hedges. */
  moveTo(endpoint: Endpoint): void {
    const call = this.#call;
    if (call === undefined || this.#isCancelled) return;
    this.#call = undefined;
    this.#drop({ endpoint: this.#endpoint as Endpoint, call });
    this.#chain?.fail(StatusCode.CANCELLED, 'the member did not respond');
    this.#send(endpoint);
  }

  /** Ends the pause before the next attempt. */
  hurry(): void {
    if (this.#call === undefined) this.#attempt(this.#endpoint);
  }

  /** Called when the client closes, for calls that wait. Calls in flight end with their connections. */
  close(): void {
    if (this.#call === undefined) this.#fail(this.#host.closedError());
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

  #attempt(avoid: Endpoint | undefined): void {
    if (this.#isSettled) return;
    this.#lazyWait?.end();
    const endpoint = avoid === undefined ? this.#pick() : this.#host.balancer.pick(avoid);
    if (endpoint === undefined) this.#waitForEndpoint();
    else this.#attemptOn(endpoint);
  }

  #pick(): Endpoint | undefined {
    const { balancer } = this.#host;
    if (this.#firstEndpoint?.state === 'ready') return this.#firstEndpoint;
    if (this.#isCopyableWrite) return balancer.pickQuickest(true);
    if (this.#followsWrites) return balancer.pickQuickest(false);
    return this.#procedure.isRepeatable ? balancer.pick() : balancer.pickForWrite();
  }

  #attemptOn(endpoint: Endpoint): void {
    if (!this.#procedure.isRepeatable && endpoint.isDormant) this.#verify(endpoint);
    else if (this.#authenticate()) this.#send(endpoint);
  }

  /** Pings before a write is sent. On a dead connection its outcome would be unknown, and it could not be sent again. */
  #verify(endpoint: Endpoint): void {
    const { connectionNumber } = endpoint;
    this.#wait.park(() => this.#fail(unreachable(this.#host.balancer.status(), this.#failure)));
    endpoint.verify(() => {
      if (this.#isSettled) return;
      this.#wait.end();
      if (endpoint.isConnectedAs(connectionNumber)) this.#attemptOn(endpoint);
      else this.#attempt(endpoint);
    });
  }

  #waitForEndpoint(): void {
    this.#wait.park(() => this.#fail(unreachable(this.#host.balancer.status(), this.#failure)));
    this.#host.balancer.wait(this);
  }

  /** Takes the token for the call. False if there is none yet: the call is sent again when there is. */
  #authenticate(): boolean {
    const { authenticator } = this.#host;
    if (authenticator === undefined || this.#procedure.isAnonymous === true) return true;
    this.#token = authenticator.token;
    if (this.#token !== undefined) return true;
    this.#wait.park(() =>
      this.#fail(this.#host.balancer.pick() === undefined ? unreachable(this.#host.balancer.status(), this.#failure) : notIdentified()),
    );
    authenticator.wait(this);
    return false;
  }

  #send(endpoint: Endpoint): void {
    this.#isSending = true;
    if (this.#endpoint !== undefined) this.#reportRetry(endpoint);
    this.#endpoint = endpoint;
    const { adaptiveTimeout, route } = this.#host.balancer;
    // An expensive call is slow even at a healthy member, so it is not timed.
    if (this.#procedure.isCostly !== true) this.#timing = adaptiveTimeout.begin(this);
    if (this.#isCopyableWrite) {
      route.begin(this, endpoint);
      this.sentAt = this.#host.runtime.monotonic();
      this.term = this.#host.restoreDetector.term;
    }
    endpoint.begin(true, this.#procedure.isCostly);
    this.#chain?.attempt(endpoint.address);
    this.#procedure.onSend?.(this.#context, endpoint);
    const call = endpoint.connection.unary(this.#procedure.path, this.#request, this.#callOptions(), (end, response) => {
      if (this.#call === call) this.#onDone(endpoint, end, response);
    });
    this.#call = call;
    if (this.#isCancelled) call.cancel();
  }

  onOverdue(): void {
    this.#endpoint?.deprioritise();
    this.#hedges?.deprioritise();
    if (!this.#isCopyableWrite) this.onSlow();
    // A hedge from `sendCopy` is a separate call, which requests any further hedge itself.
    else if (!this.#isCopied || this.#procedure.sendCopy === undefined) this.#host.writeHedging.ask(this);
  }

  /**
   * Sends a slow read to a second healthy endpoint too, and later to a third, if the budget allows. The first response counts.
   * The first attempt goes on, as its response may just be large.
   */
  onSlow(): void {
    const { isRepeatable, onSend } = this.#procedure;
    if (this.#call === undefined || this.#isCancelled || !isRepeatable || onSend !== undefined) return;
    this.#hedges ??= new Hedges();
    const endpoint = this.#hedges.next(this.#host, this, this.#endpoint as Endpoint);
    if (endpoint !== undefined) this.sendCopy(endpoint);
  }

  sendCopy(endpoint: Endpoint): void {
    const { path, sendCopy } = this.#procedure;
    const { balancer, runtime, restoreDetector } = this.#host;
    if (this.#call === undefined || this.#isCancelled) return;
    this.#isCopied = true;
    this.sentAt = runtime.monotonic();
    this.term = restoreDetector.term;
    balancer.route.end(this, Number.POSITIVE_INFINITY);
    if (sendCopy !== undefined) {
      sendCopy(this.#context, endpoint);
      return;
    }
    this.#hedges ??= new Hedges();
    this.#onCopy?.();
    this.#reportRetry(endpoint);
    endpoint.begin(true, this.#procedure.isCostly);
    this.#chain?.attempt(endpoint.address);
    const call = endpoint.connection.unary(path, this.#request, this.#callOptions(), (end, response) => {
      if (this.#call === call) this.#onDone(endpoint, end, response);
      else this.#onHedgeDone({ endpoint, call }, end, response);
    });
    this.#hedges.add({ endpoint, call });
  }

  #reportRetry(endpoint: Endpoint): void {
    const { path } = this.#procedure;
    const { code: grpcCode, message: reason } = this.#failure ?? {};
    this.#host.meter?.callRepeated(path);
    this.#host.runtime.log.debug({ path, endpoint: endpoint.address, grpcCode, reason }, 'a call is retried');
  }

  #callOptions(): CallOptions {
    const isTimed = this.#deadline !== Number.POSITIVE_INFINITY;
    const own = this.#token?.call;
    const metadata = this.#chain === undefined ? own : this.#chain.metadata(own);
    if (metadata === undefined) return isTimed ? { deadline: this.#deadline } : noOptions;
    return isTimed ? { deadline: this.#deadline, metadata } : { metadata };
  }

  #onDone(endpoint: Endpoint, end: CallEnd, response: Uint8Array | undefined): void {
    this.#call = undefined;
    const { adaptiveTimeout } = this.#host.balancer;
    const tookMs = end.code === 0 ? adaptiveTimeout.measure(this.#timing) : adaptiveTimeout.end(this.#timing);
    if (this.#isCopyableWrite) this.#measureWrite(end, tookMs);
    const isSlow = this.#timing?.overdueAt !== undefined && tookMs >= (end.code === 0 ? adaptiveTimeout.timeoutMs : fairDeadlineMs);
    this.#judge(endpoint, end, isSlow);
    if (end.code === 0) {
      this.#dropHedges();
      this.#succeed(response as Uint8Array, endpoint);
      return;
    }
    this.#chain?.fail(end.code, end.message);
    const next = this.#host.isClosed || this.#isCancelled || !this.#mayRepeat(end) ? undefined : this.#hedges?.shift();
    if (next !== undefined) {
      this.#endpoint = next.endpoint;
      this.#call = next.call;
      this.#timing = adaptiveTimeout.begin(this);
      return;
    }
    this.#dropHedges();
    if (this.#host.isClosed) this.#fail(this.#host.closedError(this.#outcomeOf(end)));
    else if (this.#isCancelled) this.#fail(cancelled('the call', this.#signal, this.#outcomeOf(end)));
    else if (this.#mayRenew(end)) this.#renew(end, endpoint);
    else if (this.#mayRepeat(end)) this.#retry(end, endpoint);
    else {
      const call = { path: this.#procedure.path, request: this.#request, caller: this.#host.caller };
      this.#fail(withPermissionsOfCall(fromCallEnd(end, !this.#procedure.isRepeatable), call));
    }
  }

  #measureWrite({ code }: CallEnd, tookMs: number): void {
    const { balancer, writeHedging } = this.#host;
    balancer.route.end(this, code === 0 ? tookMs : Number.POSITIVE_INFINITY);
    writeHedging.forget(this);
    if (code === 0 && !this.#isCopied) writeHedging.measure(tookMs);
  }

  #onHedgeDone({ endpoint, call }: Attempt, end: CallEnd, response: Uint8Array | undefined): void {
    const others = this.#hedges?.remove(call);
    if (others === undefined) return;
    this.#judge(endpoint, end, false);
    // After a failed hedge, the first attempt goes on. NOT_FOUND for a lease is final, though: the first attempt may have revoked it.
    if (end.code !== 0 && end.code !== StatusCode.NOT_FOUND) return;
    this.#host.balancer.adaptiveTimeout.end(this.#timing);
    const first = { endpoint: this.#endpoint as Endpoint, call: this.#call as Call };
    this.#call = undefined;
    for (const older of [first, ...others]) if (older.endpoint !== endpoint) older.endpoint.deprioritise(true);
    this.#drop(first);
    this.#dropHedges();
    if (end.code === 0) this.#succeed(response as Uint8Array, endpoint);
    else this.#fail(fromCallEnd(end, !this.#procedure.isRepeatable));
    if (this.#isCopyableWrite) this.#host.writeHedging.reward();
    else this.#host.hedgeBudget.refund();
  }

  #dropHedges(): void {
    if (this.#hedges === undefined) return;
    this.#host.hedgeBudget.forget(this);
    this.#host.writeHedging.forget(this);
    for (const hedge of this.#hedges.clear()) this.#drop(hedge);
  }

  #drop({ endpoint, call }: Attempt): void {
    endpoint.end(true, false, this.#procedure.isCostly);
    call.cancel();
  }

  #judge(endpoint: Endpoint, end: CallEnd, isSlow: boolean): void {
    endpoint.end(true, isAnswer(end), this.#procedure.isCostly);
    endpoint.judge(end, isSlow);
  }

  #mayRepeat(end: CallEnd): boolean {
    if (end.code === StatusCode.DEADLINE_EXCEEDED && this.#host.runtime.monotonic() >= this.#deadline) return false;
    // A Conclave server reports `not-applied` for a request that was lost with its leader: it may be sent again.
    return end.notProcessed || ((this.#procedure.isRepeatable || this.#isCopied || outcomeOf(end) === 'not-applied') && isTransient(end));
  }

  #mayRenew(end: CallEnd): boolean {
    if (this.#token === undefined || !refusesToken(end.code, end.message)) return false;
    // `user-empty` means a missing token only if the call had none. Otherwise it is the response itself, as to `users.add('')`.
    const isAnswer = fromCallEnd(end, false).code === 'user-empty' && (this.#token.call['token'] !== undefined || this.#refusals > 0);
    return !isAnswer && this.#refusals < refusalsMax;
  }

  /** Retries with another token. The first time without a pause, as the token has usually just expired. */
  #renew(end: CallEnd, endpoint: Endpoint): void {
    this.#isSending = false;
    this.#host.authenticator?.refuse(this.#token as Token);
    if (this.#refusals++ === 0) this.#attempt(undefined);
    else this.#retry(end, endpoint);
  }

  #retry(end: CallEnd, endpoint: Endpoint): void {
    this.#isSending = false;
    this.#failure = end;
    this.#lasting ??= new LastingFailure(this.#host.runtime, 'a call keeps failing');
    this.#lasting.fail(end.message);
    // No pause before the first retry if the connection was dead and another endpoint is ready.
    const backoffMs = this.#wait.nextPauseMs(end.notProcessed && this.#host.balancer.hasOther(endpoint));
    const pauseMs = Math.max(backoffMs, this.#procedure.onRetry?.(this.#context, end) ?? 0);
    if (pauseMs === 0) this.#attempt(endpoint);
    else if (this.#wait.allows(pauseMs)) this.#wait.pause(pauseMs, () => this.#attempt(endpoint));
    else this.#fail(fromCallEnd(end, !this.#procedure.isRepeatable));
  }

  /** Reports the header to the restore detector. Returns false if an `ordered` client must not use the response. */
  #isInOrder(header: Header, endpoint: Endpoint): boolean {
    const { restoreDetector, isOrdered } = this.#host;
    restoreDetector.observe(header, endpoint, this.#seen, this.#expected);
    if (this.#expected !== 'any' || header.revision >= this.#seen.revision || restoreDetector.seen.era !== this.#seen.era) return true;
    restoreDetector.checkThrottled(endpoint, () => firstKeyOf(this.#procedure.path, this.#request));
    return !isOrdered;
  }

  /** Retries on another member, as this one lags behind. */
  #retryElsewhere(endpoint: Endpoint): void {
    this.#isSending = false;
    this.#chain?.fail(0, 'the response was older than what this client has seen');
    if (this.#host.isClosed) {
      this.#fail(this.#host.closedError());
      return;
    }
    if (this.#isCancelled) {
      this.#fail(cancelled('the call', this.#signal));
      return;
    }
    const pauseMs = this.#wait.nextPauseMs(this.#host.balancer.hasOther(endpoint));
    if (!this.#wait.allows(pauseMs)) this.#fail(stale(this.#seen.revision));
    else if (pauseMs === 0) this.#attempt(endpoint);
    else this.#wait.pause(pauseMs, () => this.#attempt(endpoint));
  }

  get #wait(): CallWait {
    this.#lazyWait ??= new CallWait(this.#host, this, this.#deadline);
    return this.#lazyWait;
  }

  #succeed(bytes: Uint8Array, endpoint: Endpoint): void {
    let result: Result;
    try {
      const response = this.#procedure.output.decode(bytes);
      const header = this.#procedure.header?.(response);
      if (header !== undefined && !this.#isInOrder(header, endpoint)) {
        this.#retryElsewhere(endpoint);
        return;
      }
      this.#host.meter?.see(header?.revision ?? 0);
      result = this.#procedure.result(response, this.#context);
    } catch (cause) {
      const outcome = this.#procedure.isRepeatable ? 'not-applied' : 'applied';
      this.#fail(new ConclaveError({ code: 'internal', message: `${this.#procedure.path}: unreadable response`, outcome, cause }));
      return;
    }
    this.#settle(undefined);
    this.#resolve(result);
  }

  #fail(last: ConclaveError): void {
    if (this.#isSettled) return;
    const error = this.#isCopied && !this.#procedure.isRepeatable ? withUnknownOutcome(last) : last;
    this.#lazyWait?.end();
    this.#settle(error);
    this.#reject(error);
  }

  #settle(error: ConclaveError | undefined): void {
    this.#isSettled = true;
    this.#stopListening?.();
    // Calls that never started are not counted.
    if (!Number.isNaN(this.#startedAt)) this.#host.meter?.callEnded(this.#procedure.path, error?.code ?? 'ok', this.#startedAt);
    this.#chain?.end(error);
  }

  #outcomeOf(end: CallEnd): ConclaveError['outcome'] {
    return this.#procedure.isRepeatable ? 'not-applied' : outcomeOf(end);
  }
}

const noOptions = {};
const { put, range, txn, deleteRange } = KV.methods;
const { leaseRevoke } = Lease.methods;
const briefPaths = new Set([put, txn, deleteRange, ...Object.values(Lease.methods)].map(({ path }) => path));

/** Returns false for lists and administrative calls, which may take long even at a healthy member. */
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

/** Returns a key that a request reads, and that its user may therefore read. */
function firstKeyOf(path: string, request: Uint8Array): Uint8Array | undefined {
  if (path === range.path) return range.input.decode(request).key;
  const { compare, success, failure } = txn.input.decode(request);
  return (compare[0] ?? [...success, ...failure][0]?.requestRange)?.key;
}
