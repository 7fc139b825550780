import type { Metadata } from '@conclave/wire';
import { ConclaveError } from '../errors/conclave-error.ts';

/** Metadata that authenticates calls. Each login returns a new object, compared by identity. */
export interface Token {
  readonly call: Metadata;
  /** Metadata of streams. `hasleader` asks a member that loses its leader to end the stream instead of leaving it silent. */
  readonly stream: Metadata;
}

export interface TokenWaiter {
  /** Whether its caller has cancelled it, and so will not come back for the token. Default: false. */
  readonly isCancelled?: boolean;
  /** Called when there is a token. */
  onToken(): void;
  /** Called when the login has failed. */
  onRefused(error: ConclaveError): void;
}

/** Provides tokens for calls and streams. */
export interface TokenSource {
  /** Undefined if there is none: `wait` for one. */
  readonly token: Token | undefined;
  /** Discards a token that the server rejected, unless it was replaced already. */
  refuse(token: Token): void;
  wait(waiter: TokenWaiter): void;
  forget(waiter: TokenWaiter): void;
}

/**
 * Maximum number of consecutive fresh tokens that the server may reject. Each change of a user or role invalidates JWTs, so a few
 * rejections in a row may be chance.
 */
export const refusalsMax = 5;

const requireLeader: Metadata = { hasleader: 'true' };

/** Used without credentials. */
export const anonymous: Token = { call: {}, stream: requireLeader };

export function tokenOf(token: string): Token {
  return { call: { token }, stream: { ...requireLeader, token } };
}

/** The error of a call that got no token before its deadline. */
export function notIdentified(): ConclaveError {
  return new ConclaveError({
    code: 'deadline-exceeded',
    message: 'the client was not authenticated in time',
    outcome: 'not-applied',
    details: { isLoginPending: true },
  });
}
