import { Overdue, type Runtime, type Transport, timerMaxMs, typeOf } from '@conclave/wire';
import type { TlsOptions } from '@conclave/wire/grpc-client';
import { HedgeBudget } from '../call/hedge-budget.ts';
import { callMember, type OnMemberResponse } from '../call/member-call.ts';
import type { Middleware } from '../call/middleware.ts';
import { Outgoing } from '../call/outgoing.ts';
import type { CallHost, Closable, CopyOptions, Procedure } from '../call/procedure.ts';
import { StartingWatches } from '../call/starting-watches.ts';
import { UnaryCall } from '../call/unary-call.ts';
import { WriteHedging } from '../call/write-hedging.ts';
import type { Caller } from '../errors/access-command.ts';
import { ConclaveError, invalidArgument, type Outcome } from '../errors/conclave-error.ts';
import { Authenticator, type Credentials, callersTokens, type Login, type PasswordCredentials } from '../login/authenticator.ts';
import { PasswordLogin } from '../login/password-login.ts';
import { anonymous, type TokenSource } from '../login/token.ts';
import type { Meter } from '../metrics/meter.ts';
import { type LiveValue, liveState } from '../rx/live-value.ts';
import { Ticks } from '../timing/ticks.ts';
import { Balancer, type Choice, describeEndpoints } from './balancer.ts';
import { type ClientStatus, statusOf } from './client-status.ts';
import type { Endpoint } from './endpoint.ts';
import { EndpointJournal } from './endpoint-journal.ts';
import type { KeepaliveSettings } from './liveness.ts';
import { askCluster, probe, probeMs } from './probe.ts';
import { RestoreDetector } from './restore-detector.ts';

export interface EngineOptions {
  readonly choice: Choice;
  readonly transport: Transport;
  readonly runtime: Runtime;
  readonly deadlineMs: number;
  readonly keepalive: KeepaliveSettings;
  readonly ordered: boolean;
  /** Whether the transport uses TLS. */
  readonly isSecure: boolean;
  /** Options of the built-in transports. Undefined for a custom one. */
  readonly sockets?: { readonly tls: TlsOptions | undefined } | undefined;
  readonly credentials?: Credentials | undefined;
  readonly caller?: Caller | undefined;
  readonly middleware?: readonly Middleware[] | undefined;
  readonly meter?: Meter | undefined;
  /** Token source of another engine. Its token is tried before a login with a password. */
  readonly lender?: TokenSource | undefined;
}

const memberCallMs = 5_000;

/** The state that all parts of a client share: endpoints, clock and login. It starts calls, and reports their results by callbacks. */
export class Engine implements CallHost {
  readonly runtime: Runtime;
  readonly ticks: Ticks;
  readonly isSecure: boolean;
  readonly state: LiveValue<ClientStatus>;
  readonly balancer: Balancer;
  readonly authenticator: Authenticator | undefined;
  readonly parked: Set<Closable> = new Set();
  readonly restoreDetector: RestoreDetector = new RestoreDetector(this);
  readonly startingWatches: StartingWatches = new StartingWatches();
  readonly isOrdered: boolean;
  readonly middleware: readonly Middleware[] | undefined;
  readonly hedgeBudget: HedgeBudget = new HedgeBudget();
  readonly writeHedging: WriteHedging = new WriteHedging(this);
  readonly meter: Meter | undefined;
  lastFailure: CallHost['lastFailure'];
  /** False once a server has replied that it does not implement range streams. */
  hasRangeStreams = true;
  /** False once a server has given a watch another id than the client chose, as etcd's grpc-proxy does. Undefined at first. */
  keepsWatchIds: boolean | undefined;
  readonly #options: EngineOptions;
  readonly #members = new Map<string, Engine>();
  /** Default timeout of a call. */
  readonly deadlineMs: number;
  readonly #parts = new Set<Closable>();
  readonly #closed = new AbortController();
  #isClosed = false;
  #isRefused = false;
  #username: string | undefined;

  constructor(options: EngineOptions) {
    this.runtime = options.runtime;
    this.ticks = new Ticks(options.runtime);
    this.isSecure = options.isSecure;
    this.middleware = options.middleware?.length === 0 ? undefined : options.middleware;
    this.meter = options.meter;
    this.#options = options;
    this.deadlineMs = options.deadlineMs;
    this.isOrdered = options.ordered;
    this.authenticator = options.credentials && this.#authenticate(options.credentials);
    this.balancer = new Balancer(options.choice, options.transport, options.runtime, options.keepalive, {
      journal: new EndpointJournal(options.runtime.log, options.meter),
      // Called first while the balancer is constructed.
      onChange: () => this.state?.set(this.#status()),
      askCluster: (endpoint, done) => askCluster(endpoint, this.runtime, (this.authenticator?.token ?? anonymous).call, done),
      onProbe: (endpoint, done) => {
        const deadline = this.runtime.monotonic() + Math.max(probeMs, this.balancer.adaptiveTimeout.timeoutMs);
        probe(endpoint, { deadline, metadata: (this.authenticator?.token ?? anonymous).stream }, done);
      },
    });
    this.state = liveState<ClientStatus>(this.#status(), ['closed']);
  }

  get sockets(): EngineOptions['sockets'] {
    return this.#options.sockets;
  }

  /** Name of the user that logged in last, and at first that of the credentials. */
  get username(): string | undefined {
    return this.#username;
  }

  get caller(): Caller | undefined {
    const { caller } = this.#options;
    return caller && { ...caller, username: this.#username ?? caller.username };
  }

  /** Aborted once the engine has closed, with the error `client-closed`. Its outcome is that of work that was cut short. */
  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Makes a call. Exactly one of the callbacks is called, once, possibly before this returns. */
  start<Request, Response, Context, Result>(
    procedure: Procedure<Request, Response, Context, Result>,
    request: Request,
    context: Context,
    options: CopyOptions | undefined,
    resolve: (result: Result) => void,
    reject: (error: ConclaveError) => void,
  ): UnaryCall<Result> {
    const call = new UnaryCall(new Outgoing(this, procedure, request, context, options), resolve, reject);
    call.start();
    return call;
  }

  /** Makes a call at one endpoint, with the present token and without retries. */
  callAt(endpoint: Endpoint, path: string, request: Uint8Array, done: OnMemberResponse): void {
    callMember(this, endpoint, { path, request, metadata: (this.authenticator?.token ?? anonymous).call, timeoutMs: memberCallMs }, done);
  }

  deadlineOf(deadlineMs: number | undefined = this.deadlineMs): number {
    // A string, as from an environment variable, would be appended to the time.
    if (typeof deadlineMs !== 'number') throw invalidArgument(`deadlineMs must be a number, not ${typeOf(deadlineMs)}`);
    if (deadlineMs > timerMaxMs) return Number.POSITIVE_INFINITY;
    if (!(deadlineMs >= 0)) throw invalidArgument(`deadlineMs must not be ${deadlineMs}`);
    return this.runtime.monotonic() + deadlineMs;
  }

  /** Closes `part` when the client closes. */
  attach(part: Closable): void {
    this.#parts.add(part);
  }

  /** Returns the engine for one member, which need not be among the endpoints. Created on first use, closed with this one. */
  at(address: string): Engine {
    const known = this.#members.get(address);
    if (known !== undefined) return known;
    const member = new Engine({ ...this.#options, choice: { addresses: [address] }, lender: this.authenticator });
    if (this.#isClosed) member.close();
    else this.#members.set(address, member);
    return member;
  }

  /** Warns once a minute while no endpoint has been ready for 30 s or more. */
  warnOfOutages(): void {
    const outage = new Overdue(this.runtime, () => {
      const message =
        'no endpoint has been reachable for 30 s: calls fail, and views, settings and flags may be stale. Check the store and the network';
      this.runtime.log.warn({ code: 'CONCLAVE_STORE_UNAVAILABLE', err: describeEndpoints(this.balancer.status()) }, message);
    });
    this.state.subscribe(({ state, endpoints }) => outage.set(state !== 'closed' && !endpoints.some((one) => one.state === 'ready')));
  }

  #status(): ClientStatus {
    return statusOf(this.balancer.status(), {
      isClosed: this.#isClosed,
      isUnreachable: this.balancer.isUnreachable,
      refusal: this.authenticator?.refusal?.message,
    });
  }

  closedError(outcome: Outcome = 'not-applied'): ConclaveError {
    return new ConclaveError({ code: 'client-closed', message: 'the client is closed', outcome });
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    for (const part of this.#parts) part.close();
    for (const member of this.#members.values()) member.close();
    for (const call of [...this.parked]) call.close();
    this.authenticator?.close();
    this.balancer.close();
    this.#closed.abort(this.closedError('unknown'));
    this.state.set(this.#status());
  }

  #authenticate(credentials: Credentials): Authenticator {
    const isRenewable = !('token' in credentials && typeof credentials.token === 'string');
    return new Authenticator(this.runtime, this.#loginAs(credentials), { isRenewable, onRefusal: () => this.#onRefusal() });
  }

  #loginAs(credentials: Credentials): Login {
    if ('token' in credentials) return callersTokens(credentials);
    this.#username = credentials.username;
    let borrowed: string | undefined;
    return (resolve, reject) => {
      const offered = this.#options.lender?.token?.call['token'];
      if (offered !== undefined && offered !== borrowed) {
        borrowed = offered;
        resolve(offered);
        return { cancel: () => {} };
      }
      let call: PasswordLogin | undefined;
      const attempt = (users: readonly PasswordCredentials[]): void => {
        const { username: name, password } = users[0] ?? credentials;
        const onToken = (token: string): void => {
          this.#username = name;
          this.runtime.log.info({ user: name }, 'a token was obtained');
          resolve(token);
        };
        const onError = (error: ConclaveError): void => {
          const isLast = name === credentials.username && password === credentials.password && users.length <= 1;
          if (isLast || error.code !== 'authentication-failed') reject(error);
          else attempt(users.slice(1));
        };
        call = new PasswordLogin(this, { name, password }, onToken, onError);
        call.start();
      };
      attempt(this.#preferredIn(credentials));
      return {
        get isUnderWay() {
          return call?.isUnderWay === true;
        },
        get isServed() {
          return call?.isServed === true;
        },
        cancel: () => call?.cancel(),
      };
    };
  }

  #preferredIn(credentials: PasswordCredentials): readonly PasswordCredentials[] {
    try {
      return [...(credentials.preferred?.() ?? [])];
    } catch (err) {
      this.runtime.log.warn({ code: 'CONCLAVE_CREDENTIALS_REFUSED', err }, 'credentials.preferred has failed: correct it');
      return [];
    }
  }

  #onRefusal(): void {
    const err = this.authenticator?.refusal;
    // Logged for the first rejection, not for each retry.
    if (err !== undefined && !this.#isRefused)
      this.runtime.log.warn({ code: 'CONCLAVE_CREDENTIALS_REFUSED', err }, 'the server does not accept the credentials: correct them');
    this.#isRefused = err !== undefined;
    this.state.set(this.#status());
  }
}
