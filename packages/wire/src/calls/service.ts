import { isError, isPromise } from '../runtime/realms.ts';
import { StatusCode } from '../status.ts';
import type { CallContext, Route } from './call.ts';
import { type Encoded, isEncoded } from './message-parts.ts';

/** Encodes and decodes a message type, as the message types of `@conclave/protocol` do. `decode` throws on malformed bytes. */
export interface MessageCodec<T> {
  encode(message: T): Uint8Array;
  decode(bytes: Uint8Array): T;
}

/**
 * Thrown by a handler to fail a call with this status. Any other thrown value counts as a bug in the handler, and the
 * call ends with UNKNOWN (2) and the value's message.
 */
export class StatusError extends Error {
  readonly code: number;
  readonly trailers: Readonly<Record<string, string>>;

  constructor(code: number, message: string, trailers: Readonly<Record<string, string>> = {}) {
    super(message);
    this.name = 'StatusError';
    this.code = code;
    this.trailers = trailers;
  }
}

/** Handles a typed unary call. Returns the response or a promise of it, as a message or already encoded. */
export type UnaryHandler<I, O> = (request: I, call: CallContext) => O | Encoded | Promise<O | Encoded>;

/**
 * Makes a route of a typed unary handler. A request that cannot be decoded fails with INTERNAL (13), as in gRPC, unless the
 * decoder throws a {@link StatusError}.
 */
export function unaryRoute<I, O extends object>(
  input: Pick<MessageCodec<I>, 'decode'>,
  output: { encode(message: O): Uint8Array },
  handler: UnaryHandler<I, O>,
): Route {
  return {
    kind: 'unary',
    handle(bytes, call, reply) {
      const fail = (error: unknown): void => {
        const status = statusOf(error);
        for (const [name, value] of Object.entries(status.trailers)) call.setTrailer(name, value);
        reply.fail(status.code, status.message);
      };
      const send = (response: O | Encoded): void => {
        try {
          reply.send(isEncoded(response) ? response : output.encode(response));
        } catch (error) {
          fail(error);
        }
      };
      try {
        const result = handler(decode(input, bytes), call);
        if (isPromise(result)) result.then(send, fail);
        else send(result);
      } catch (error) {
        fail(error);
      }
    },
  };
}

function decode<I>(input: Pick<MessageCodec<I>, 'decode'>, bytes: Uint8Array): I {
  try {
    return input.decode(bytes);
  } catch (error) {
    if (error instanceof StatusError) throw error;
    throw new StatusError(StatusCode.INTERNAL, `grpc: error unmarshalling request: ${isError(error) ? error.message : String(error)}`);
  }
}

function statusOf(error: unknown): StatusError {
  if (error instanceof StatusError) return error;
  return new StatusError(StatusCode.UNKNOWN, isError(error) ? error.message : String(error));
}
