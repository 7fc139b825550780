import type { WireErrorKey } from '@conclave/protocol';
import { isError, recogniseCopies } from '@conclave/wire';
import { jsonForm } from '../json-form.ts';
import type { ValueIssue } from '../space/standard-schema.ts';

/**
 * Effect of a failed request, as far as it is known.
 *
 * - `not-applied`: nothing was written, and nothing will be. Reads always have this outcome.
 * - `applied`: the write took effect, but its response is missing or unusable.
 * - `unknown`: the write may have taken effect, or may still do so. Read before you repeat it.
 */
export type Outcome = 'not-applied' | 'unknown' | 'applied';

/** Error codes of the SDK itself. Later releases may add codes. */
export type ClientErrorCode =
  /** No endpoint was reachable, or the connection was lost during the call. In the first case, `details.endpoints` has their states. */
  | 'unavailable'
  /** No member responded that has reached the revision this client has seen. Only with the option `ordered`. */
  | 'stale'
  /** The `signal` option was aborted; its reason is the `cause`. */
  | 'cancelled'
  /** The client was closed before or during the call. */
  | 'client-closed'
  /** A {@link Middleware} or a {@link Policy} refused the call. The error that it threw is the `cause`. */
  | 'refused'
  /** An argument is invalid. Nothing was sent. */
  | 'invalid-argument'
  /** The codec of a key space rejects a value, before a write or after a read. See `details`. */
  | 'invalid-value'
  /** The lease has expired by the local clock, or the server no longer has it. */
  | 'lease-lost'
  /** The lease was revoked by {@link Lease.revoke}. */
  | 'lease-revoked'
  /** The lease was handed over to another process by {@link Session.handOver}. */
  | 'lease-handed-over'
  /** The session is closed. */
  | 'session-closed'
  /** Another process has already claimed the session that was handed over. */
  | 'session-claimed'
  /** The lease of the session that was handed over has expired. */
  | 'session-expired'
  /** A key that the session should hold belongs to another client. */
  | 'key-taken'
  /** The hold was released, or its session is closed. */
  | 'hold-released'
  /** A software transaction conflicted with other writes in each of its attempts. */
  | 'conflict'
  /** A guard did not hold: of a software transaction, a consumer, or the session that a lock uses. */
  | 'guard-failed'
  /** A transaction with {@link Txn.once} was committed before, but its result depends on history that is compacted. */
  | 'result-unavailable'
  /** A loop over a watch with `overflow: 'fail'` was too slow. See `details`. */
  | 'watch-overflow'
  /** The id for {@link Txn.once} belongs to another transaction, described in `details`. Nothing was written. */
  | 'once-mismatch'
  /** Another consumer uses the same cursor. */
  | 'cursor-moved'
  /** The view is closed. */
  | 'view-closed'
  /** The checksum of a snapshot does not match. Do not use its data. */
  | 'snapshot-corrupt'
  /** The server does not implement the call. */
  | 'unimplemented'
  /** The server requires credentials. */
  | 'unauthenticated'
  /** A limit of the server or of the connection was exceeded. */
  | 'resource-exhausted'
  /** The server or a proxy violated the protocol. */
  | 'internal'
  /** The server returned an error that the SDK does not know. See `message` and `grpcCode`. */
  | 'unknown';

/** All error codes of this package. Packages built on it add more. Later releases may add codes too. */
export type ErrorCode = ClientErrorCode | WireErrorKey;

// Allows other codes without losing completion for the known ones.
type AnyCode = ErrorCode | (string & {});

/** Type of `details` for each error code. */
export type ErrorDetails<Code extends string> = Code extends 'compacted'
  ? {
      /** History before this revision is gone. Set for watches, absent for reads. */
      readonly compactRevision?: bigint;
    }
  : Code extends 'watch-overflow'
    ? {
        /** All changes up to this revision were delivered. */
        readonly revision: bigint;
      }
    : Code extends 'result-unavailable' | 'once-mismatch'
      ? {
          /** Whether the committed transaction took its `then` branch. */
          readonly succeeded: boolean;
          /** Revision of its commit. */
          readonly revision: bigint;
        }
      : Code extends 'invalid-value'
        ? {
            /** The key, within its space. */
            readonly key: string;
            /** The issues that the codec reported. */
            readonly issues: readonly ValueIssue[];
            /** Revision of the stored value; absent for a value that was to be written. */
            readonly revision?: bigint | undefined;
          }
        : Readonly<Record<string, unknown>>;

/** Constructor argument of {@link ConclaveError}. */
export interface ConclaveErrorInit<Code extends string> {
  readonly code: Code;
  readonly message: string;
  readonly outcome: Outcome;
  readonly cause?: unknown;
  readonly details?: ErrorDetails<Code> | undefined;
  readonly grpcCode?: number | undefined;
}

/**
 * Error class of this package and of packages built on it. Distinguish errors by `code`, with {@link isConclaveError}.
 *
 * @example
 * ```ts
 * try {
 *   await client.put('stock/42', '0');
 * } catch (error) {
 *   if (!isConclaveError(error) || error.outcome !== 'unknown') throw error;
 *   const stored = await client.get('stock/42'); // shows whether the put took effect
 * }
 * ```
 */
export class ConclaveError<Code extends string = string> extends Error {
  override readonly name: string = 'ConclaveError';
  /** Error code, stable across versions. */
  readonly code: Code;
  /** Effect of the request, as far as it is known. */
  readonly outcome: Outcome;
  readonly details: ErrorDetails<Code> | undefined;
  /** gRPC status code of an error from the server or the transport. */
  readonly grpcCode: number | undefined;

  constructor(init: ConclaveErrorInit<Code>) {
    super(init.message, 'cause' in init ? { cause: init.cause } : undefined);
    this.code = init.code;
    this.outcome = init.outcome;
    this.details = init.details;
    this.grpcCode = init.grpcCode;
  }

  /**
   * Returns all fields except the stack, for logs. 64-bit numbers are decimal strings.
   *
   * @example
   * ```ts
   * const error = await client.get('greeting', { revision: 1_000_000 }).catch((reason) => reason);
   * console.log(JSON.stringify(error)); // {"name":"ConclaveError","code":"future-revision","message":"…
   * ```
   */
  toJSON(): object {
    const { name, code, message, outcome, details, grpcCode, cause } = this;
    // Other errors would be serialised as {}.
    const why = isForeignError(cause) ? `${cause.name}: ${cause.message}` : jsonForm(cause);
    return { name, code, message, outcome, details: jsonForm(details), grpcCode, cause: why };
  }
}
recogniseCopies(ConclaveError, 'error');

/**
 * Returns whether `error` is a {@link ConclaveError}, and has the given code. Works across copies of the package.
 *
 * @example
 * ```ts
 * try {
 *   await client.get('greeting', { revision: 1 });
 * } catch (error) {
 *   if (isConclaveError(error, 'compacted')) console.log('compacted: history begins at', error.details?.compactRevision);
 *   else throw error;
 * }
 * ```
 */
export function isConclaveError<const Code extends AnyCode = string>(error: unknown, code?: Code): error is ConclaveError<Code> {
  return error instanceof ConclaveError && (code === undefined || error.code === code);
}

function isForeignError(cause: unknown): cause is Error {
  return isError(cause) && !isConclaveError(cause);
}

/** Creates the error for an aborted signal. @param what - begins the message, such as `the watch` */
export function cancelled(what: string, signal: AbortSignal | undefined, outcome: Outcome = 'not-applied'): ConclaveError<'cancelled'> {
  return new ConclaveError({ code: 'cancelled', message: `${what} was cancelled`, outcome, cause: signal?.reason });
}

/** Creates an error for an invalid argument. */
export function invalidArgument(message: string): ConclaveError<'invalid-argument'> {
  return new ConclaveError({ code: 'invalid-argument', message, outcome: 'not-applied' });
}

/** Returns the same error with another outcome, for when more is known about the effect than the failed call could tell. */
export function withOutcome({ code, message, details, grpcCode, cause }: ConclaveError, outcome: Outcome): ConclaveError {
  return new ConclaveError({ code, message, outcome, details, grpcCode, cause });
}
