import { StatusCode } from '@conclave/protocol';
import type { CallEnd } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { fromCallEnd, isAnswer, isTransient, outcomeOf, refusesToken } from '../errors/from-call-end.ts';
import { withPermissionsOfCall } from '../errors/with-permissions.ts';
import { refusalsMax, type Token } from '../login/token.ts';
import { Backoff } from '../timing/backoff.ts';
import { LastingFailure } from './lasting-failure.ts';
import type { Outgoing } from './outgoing.ts';

/** The next attempt of a call. */
export interface Retry {
  readonly pauseMs: number;
  readonly avoid: Endpoint | undefined;
}

/** Returns whether to send a request again. A plain write must certainly have had no effect: no server got it, or the server says so. */
export function mayRepeat({ host, procedure, deadline, isCopied }: Outgoing, end: CallEnd): boolean {
  if (end.code === StatusCode.DEADLINE_EXCEEDED && host.runtime.monotonic() >= deadline) return false;
  // A Conclave server reports `not-applied` for a request that was lost with its leader.
  return end.notProcessed || ((procedure.isRepeatable || isCopied || outcomeOf(end) === 'not-applied') && isTransient(end));
}

/** Decides what follows the failed attempts of one call: a retry, or the error for the caller. It sends nothing, and sets no timer. */
export class Retries {
  readonly #request: Outgoing;
  readonly #lasting: LastingFailure;
  /** Created for the first retry that may need a pause. */
  #backoff: Backoff | undefined;
  #rejectedTokens = 0;

  constructor(request: Outgoing) {
    this.#request = request;
    this.#lasting = new LastingFailure(request.host.runtime, 'a call keeps failing');
  }

  afterFailure(end: CallEnd, endpoint: Endpoint, token: Token | undefined): Retry | ConclaveError {
    const { host, procedure, context, bytes } = this.#request;
    const { path } = procedure;
    const error = (): ConclaveError => fromCallEnd(end, !procedure.isRepeatable);
    if (token !== undefined && this.#needsOtherToken(end, token)) {
      host.authenticator?.refuse(token);
      // The token has usually just expired, so the first retry needs no pause.
      if (this.#rejectedTokens++ === 0) return { pauseMs: 0, avoid: undefined };
    } else if (!mayRepeat(this.#request, end)) return withPermissionsOfCall(error(), { path, request: bytes, caller: host.caller });
    this.#request.failure = end;
    if (isAnswer(end)) host.lastFailure = { end, at: host.runtime.monotonic() };
    this.#lasting.fail(end.message);
    const backoffMs = this.#nextPauseMs(end.notProcessed && host.balancer.hasOther(endpoint));
    const pauseMs = Math.max(backoffMs, procedure.onRetry?.(context, end) ?? 0);
    return pauseMs === 0 || this.#endsInTime(pauseMs) ? { pauseMs, avoid: endpoint } : error();
  }

  /** Decides after a response from a member that lags behind what an `ordered` client has seen. */
  afterOldResponse(endpoint: Endpoint): Retry | ConclaveError {
    const { host, seen } = this.#request;
    const pauseMs = this.#nextPauseMs(host.balancer.hasOther(endpoint));
    if (this.#endsInTime(pauseMs)) return { pauseMs, avoid: endpoint };
    const message = `no member answered in time that has reached revision ${seen.revision}, which this client has seen`;
    return new ConclaveError({ code: 'stale', message, outcome: 'not-applied' });
  }

  #needsOtherToken(end: CallEnd, token: Token): boolean {
    if (!refusesToken(end.code, end.message) || this.#rejectedTokens >= refusalsMax) return false;
    // `user-empty` means a missing token only if the call had none. Otherwise it is the response itself, as to `users.add('')`.
    return fromCallEnd(end, false).code !== 'user-empty' || (token.call['token'] === undefined && this.#rejectedTokens === 0);
  }

  /** @param mayHurry - lets the first retry go without a pause, because another endpoint can do better */
  #nextPauseMs(mayHurry: boolean): number {
    const isFirst = this.#backoff === undefined;
    this.#backoff ??= new Backoff(this.#request.host.runtime);
    return isFirst && mayHurry ? 0 : this.#backoff.next();
  }

  #endsInTime(pauseMs: number): boolean {
    return this.#request.host.runtime.monotonic() + pauseMs < this.#request.deadline;
  }
}
