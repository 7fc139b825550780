import { Auth, type AuthenticateRequest, type AuthenticateResponse, type Init } from '@conclave/protocol';
import type { CallEnd, Timer } from '@conclave/wire';
import { Outgoing } from '../call/outgoing.ts';
import { type CallHost, type Procedure, procedure } from '../call/procedure.ts';
import { UnaryCall } from '../call/unary-call.ts';
import { silentMs, waitMsMax } from '../connection/adaptive-timeout.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import { MemberCheck } from '../connection/member-check.ts';
import { type ProbeOptions, probe, probeMs } from '../connection/probe.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import { fromCallEnd } from '../errors/from-call-end.ts';
import { Backoff } from '../timing/backoff.ts';
import type { PendingLogin } from './authenticator.ts';
import { anonymous } from './token.ts';

/** Wait after which the member of a login is probed. */
const overdueMs = 500;
/** Time within which another member must answer a probe, so that the login moves there. */
const referenceProbeMs = 500;
/** Lifetime of a successful probe. */
const servedMs = waitMsMax / 2;
/** Probe interval during backoff. */
const backoffProbeMs = waitMsMax / 2;
/** Longest backoff after failures at healthy members. Checking the bcrypt passwords of a fleet can overload etcd for that long. */
const backoffMsMax = 120_000;
/** Time after which a login counts as lost, even at a working member. */
const lostMs = 300_000;

const authenticate: Procedure<Init<AuthenticateRequest>, AuthenticateResponse, PasswordLogin, string> = procedure(
  Auth.methods.authenticate,
  {
    // An extra token does no harm.
    isRepeatable: true,
    isAnonymous: true,
    isCostly: true,
    onSend: (login, endpoint) => login.onSend(endpoint),
    onRetry: (login, end) => login.onRetry(end),
    result: ({ token }) => token,
  },
);

/**
 * A login with one name and password. Each attempt costs the server a tenth of a second, which etcd spends even for a caller
 * that has gone. So a slow login is not hedged. It stays with its member, unless that fails a probe which another one passes.
 */
export class PasswordLogin implements PendingLogin {
  readonly #host: CallHost;
  readonly #call: UnaryCall<string>;
  /** The attempt in flight, compared by identity. */
  #attempt: { readonly endpoint: Endpoint; isServed: boolean } | undefined;
  #timer: Timer | undefined;
  #check: MemberCheck | undefined;
  /** Time between probes of other members while the login's member does not answer. It grows with each move. */
  #compareMs = probeMs;
  readonly #backoff: Backoff;
  #hasFailed = false;
  /** Instants on `runtime.monotonic()`. */
  #backoffUntil = Number.NEGATIVE_INFINITY;
  #servedUntil = Number.NEGATIVE_INFINITY;

  constructor(
    host: CallHost,
    request: Init<AuthenticateRequest>,
    resolve: (token: string) => void,
    reject: (error: ConclaveError) => void,
  ) {
    this.#host = host;
    this.#backoff = new Backoff(host.runtime, 2 * silentMs, backoffMsMax);
    const onToken = (token: string): void => {
      this.#endAttempt();
      resolve(token);
    };
    const onError = (error: ConclaveError): void => {
      this.#endAttempt();
      reject(error);
    };
    // The calls that wait for the token have their own deadlines.
    const options = { deadlineMs: Number.POSITIVE_INFINITY };
    this.#call = new UnaryCall(new Outgoing(host, authenticate, request, this as PasswordLogin, options), onToken, onError);
  }

  get isUnderWay(): boolean {
    return this.#attempt !== undefined || this.#host.runtime.monotonic() < this.#backoffUntil;
  }

  get isServed(): boolean {
    return this.#attempt?.isServed === true || this.#host.runtime.monotonic() < this.#servedUntil;
  }

  start(): void {
    this.#call.start();
  }

  cancel(): void {
    this.#endAttempt();
    this.#call.cancel();
  }

  onSend(endpoint: Endpoint): void {
    this.#check?.close();
    this.#attempt = { endpoint, isServed: false };
    // A probe may have ended the pause early.
    this.#backoffUntil = Number.NEGATIVE_INFINITY;
    this.#servedUntil = Math.min(this.#servedUntil, this.#host.runtime.monotonic() + servedMs);
    this.#after(overdueMs, () => this.#probe());
  }

  /** Returns the least pause before the next attempt, in milliseconds. */
  onRetry(end: CallEnd): number {
    const wasServed = this.#attempt !== undefined && this.isServed;
    this.#endAttempt();
    if (!wasServed) return 0;
    const { runtime, balancer } = this.#host;
    const now = runtime.monotonic();
    // A timeout at a member that had a leader means overload, and the other members share it. So do repeated failures: the hashes
    // of a fleet can keep etcd too busy to finish any login.
    const isOverloaded = this.#hasFailed || fromCallEnd(end, false).code.startsWith('request-timeout');
    const pauseMs = isOverloaded ? this.#backoff.next() : 0;
    this.#hasFailed = true;
    this.#timer = balancer.untilQuick(backoffProbeMs, () => this.#call.hurry());
    this.#backoffUntil = now + pauseMs;
    this.#servedUntil = this.#backoffUntil + servedMs;
    return pauseMs;
  }

  /** Probes the member that has the login until it answers, and meanwhile looks for a healthier member. */
  #probe(): void {
    const attempt = this.#attempt;
    if (attempt === undefined) return;
    const { endpoint } = attempt;
    const { balancer, runtime } = this.#host;
    const askOwn = (done: (isHealthy: boolean) => void): void =>
      this.#ask(endpoint, { deadline: runtime.monotonic() + waitMsMax }, (isHealthy) => {
        attempt.isServed = isHealthy;
        if (isHealthy) this.#after(lostMs, () => this.#call.moveTo(balancer.pick(endpoint) ?? endpoint));
        done(isHealthy);
      });
    // A member whose disk hangs still knows its leader, so only a linearizable probe keeps the login there.
    this.#check = new MemberCheck(balancer, endpoint, {
      referenceReads: 1,
      isPersistent: true,
      pause: () => ({ leastMs: this.#compareMs, mostMs: this.#compareMs }),
      read: (asked, _, done) =>
        asked === endpoint ? askOwn(done) : this.#ask(asked, { deadline: runtime.monotonic() + referenceProbeMs }, done),
      onBehind: (reference) => {
        this.#compareMs = Math.min(waitMsMax, 4 * this.#compareMs);
        this.#call.moveTo(reference);
      },
    });
    this.#check.start();
    this.#askForLeader(endpoint);
  }

  /** Asks the member repeatedly whether it knows a leader, until it answers the linearizable probe. */
  #askForLeader(endpoint: Endpoint): void {
    const { runtime } = this.#host;
    this.#ask(endpoint, { deadline: runtime.monotonic() + waitMsMax, isLocal: true }, (hasLeader) => {
      this.#servedUntil = runtime.monotonic() + (hasLeader ? servedMs : 0);
      if (this.#attempt?.isServed === false) this.#after(this.#compareMs, () => this.#askForLeader(endpoint));
    });
  }

  /** Probes a member. `done` is not called if the attempt has ended by then. */
  #ask(endpoint: Endpoint, options: Omit<ProbeOptions, 'metadata'>, done: (isHealthy: boolean) => void): void {
    const attempt = this.#attempt;
    // The metadata of streams makes a member without a leader say so.
    probe(endpoint, { ...options, metadata: anonymous.stream }, (isHealthy) => {
      if (this.#attempt === attempt) done(isHealthy);
    });
  }

  #after(delayMs: number, step: () => void): void {
    this.#timer?.cancel();
    this.#timer = this.#host.runtime.timer(delayMs, step, { background: true });
  }

  #endAttempt(): void {
    this.#attempt = undefined;
    this.#check?.close();
    this.#timer?.cancel();
  }
}
