import { Auth, type AuthenticateRequest, type AuthenticateResponse, type Init } from '@conclave/protocol';
import type { CallEnd, Timer } from '@conclave/wire';
import { type CallHost, type Procedure, procedure } from '../call/procedure.ts';
import { UnaryCall } from '../call/unary-call.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import { probeWithin } from '../connection/probe.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import { fromCallEnd } from '../errors/from-call-end.ts';
import type { PendingLogin } from './authenticator.ts';

/** Time after which the member of a login is probed. */
const slowMs = 500;
/** Time for which a busy member may take to answer the probe. */
const probeMs = 15_000;
/** Time for which a sign that the member works stays valid. */
const servedMs = 5_000;
/** Time between looks for a better member while the probe has no answer. Each move makes it four times as long, up to `probeMs`. */
const compareMs = 1_000;
/** Time within which a better member answers its probe. In a cluster that is overloaded as a whole, none does. */
const promptMs = 500;
/** Pause after a working member has timed out: between a quarter and all of this. */
const restMs = 4_000;
/** Limit of that pause. After further failures, it grows to twice the time since the first. */
const restMsMax = 120_000;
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
  readonly #call: UnaryCall<Init<AuthenticateRequest>, AuthenticateResponse, PasswordLogin, string>;
  /** The attempt in flight, compared by identity. */
  #attempt: { readonly endpoint: Endpoint; isServed: boolean } | undefined;
  #timer: Timer | undefined;
  #compareMs = compareMs;
  /** Instants on `runtime.monotonic()`. */
  #firstFailedAt: number | undefined;
  #restsUntil = Number.NEGATIVE_INFINITY;
  #servedUntil = Number.NEGATIVE_INFINITY;

  constructor(
    host: CallHost,
    request: Init<AuthenticateRequest>,
    resolve: (token: string) => void,
    reject: (error: ConclaveError) => void,
  ) {
    this.#host = host;
    const onToken = (token: string): void => {
      this.#endAttempt();
      resolve(token);
    };
    const onError = (error: ConclaveError): void => {
      this.#endAttempt();
      reject(error);
    };
    // The calls that wait for the token have their own deadlines.
    this.#call = new UnaryCall(
      host,
      authenticate,
      request,
      this as PasswordLogin,
      { deadlineMs: Number.POSITIVE_INFINITY },
      onToken,
      onError,
    );
  }

  get isUnderWay(): boolean {
    return this.#attempt !== undefined || this.#host.runtime.monotonic() < this.#restsUntil;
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
    this.#attempt = { endpoint, isServed: false };
    this.#after(slowMs, () => this.#probe());
  }

  /** Returns the least pause before the next attempt, in milliseconds. */
  onRetry(end: CallEnd): number {
    const wasServed = this.#attempt !== undefined && this.isServed;
    this.#endAttempt();
    if (!wasServed) return 0;
    const { runtime } = this.#host;
    const now = runtime.monotonic();
    this.#firstFailedAt ??= now;
    // A timeout at a member that had a leader means overload, and the other members share it. So do repeated failures: the hashes
    // of a fleet can keep etcd too busy to finish any login.
    const leastMs = fromCallEnd(end, false).code.startsWith('request-timeout') ? restMs : 0;
    const longestMs = Math.max(leastMs, Math.min(restMsMax, 2 * (now - this.#firstFailedAt)));
    const pauseMs = (longestMs * (1 + 3 * runtime.random())) / 4;
    this.#restsUntil = now + pauseMs;
    this.#servedUntil = this.#restsUntil + servedMs;
    return pauseMs;
  }

  /** Probes the member of the attempt until it shows that it works, and meanwhile looks for a better one. */
  #probe(): void {
    const attempt = this.#attempt;
    if (attempt === undefined) return;
    const { endpoint } = attempt;
    const { balancer, runtime } = this.#host;
    const pending = new Set<boolean>();
    const askOwn = (isLocal: boolean, done: (isHealthy: boolean) => void): void => {
      if (pending.has(isLocal)) return;
      pending.add(isLocal);
      this.#ask(endpoint, { deadline: runtime.monotonic() + probeMs, isLocal }, (isHealthy) => {
        pending.delete(isLocal);
        done(isHealthy);
      });
    };
    const onProbe = (isHealthy: boolean): void => {
      attempt.isServed = isHealthy;
      if (isHealthy) this.#after(lostMs, () => this.#call.moveTo(balancer.pick(endpoint) ?? endpoint));
    };
    const probeOwn = (): void => {
      this.#after(this.#compareMs, compare);
      askOwn(false, onProbe);
      askOwn(true, (hasLeader) => {
        this.#servedUntil = runtime.monotonic() + (hasLeader ? servedMs : 0);
      });
    };
    const compare = (): void => {
      probeOwn();
      // A member whose disk has stalled still knows its leader, so only the full probe keeps the login there.
      const other = balancer.pickHealthy([endpoint]);
      if (other === undefined) return;
      this.#ask(other, { deadline: runtime.monotonic() + promptMs, isLocal: false }, (isHealthy) => {
        if (!isHealthy || attempt.isServed) return;
        this.#compareMs = Math.min(probeMs, 4 * this.#compareMs);
        endpoint.fail('no response, while other members responded');
        this.#call.moveTo(other);
      });
    };
    probeOwn();
  }

  /** Probes a member. `done` is not called if the attempt has ended by then. */
  #ask(endpoint: Endpoint, options: Parameters<typeof probeWithin>[1], done: (isHealthy: boolean) => void): void {
    const attempt = this.#attempt;
    probeWithin(endpoint, options, (isHealthy) => {
      if (this.#attempt === attempt) done(isHealthy);
    });
  }

  #after(delayMs: number, step: () => void): void {
    this.#timer?.cancel();
    this.#timer = this.#host.runtime.timer(delayMs, step, { background: true });
  }

  #endAttempt(): void {
    this.#attempt = undefined;
    this.#timer?.cancel();
  }
}
