import type { ClientHttp2Session, IncomingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import { types } from 'node:util';
import type { Channel, Server, ServerInterceptingCall } from '@grpc/grpc-js';
import { StatusCode } from '../status.ts';

/**
 * Access to private fields of grpc-js, for features that it does not offer. A project may have any version in our range, because
 * the resolver must register in the project's copy. `npm run package` tries both ends of the range. A missing field throws here
 * on first use instead of silently changing behaviour.
 */

type BaseCall = ConstructorParameters<typeof ServerInterceptingCall>[0];

/** Splits received bytes into whole messages, each with its five-byte prefix. Throws to end the call with RESOURCE_EXHAUSTED. */
export interface Decoder {
  write(data: Buffer): Buffer[];
}

/** Limits for the stream resets of a client: at once, and per second. */
const resetsMax = { streamResetBurst: 1_000_000, streamResetRate: 1_000_000 };

/** Lets clients cancel calls at any rate. */
export function tolerateResets(server: Server): void {
  Object.assign(fieldOf(server, 'commonServerOptions') as object, resetsMax);
}

/** Returns the HTTP/2 stream of a call. */
export function http2StreamOf(call: BaseCall): ServerHttp2Stream {
  return fieldOf(call, 'stream') as ServerHttp2Stream;
}

/** Returns the HTTP/2 session of a connected channel, and whether it has no free stream for another call. */
export function sessionOf(channel: Channel): { readonly session: ClientHttp2Session; readonly isFull: boolean } | undefined {
  const subchannels = fieldOf(fieldOf(fieldOf(channel, 'internalChannel') as object, 'subchannelPool') as object, 'pool');
  for (const { subchannel } of Object.values(subchannels as Record<string, { subchannel: object }[]>).flat()) {
    const transport = fieldOf(subchannel, 'transport') as object | null;
    if (transport === null) continue;
    const session = fieldOf(transport, 'session') as ClientHttp2Session;
    const { size: open } = fieldOf(transport, 'activeCalls') as Set<unknown>;
    if (!session.destroyed) return { session, isFull: open >= (session.remoteSettings.maxConcurrentStreams ?? Number.POSITIVE_INFINITY) };
  }
  return undefined;
}

/** Sends every path to one handler, also unknown ones: grpc-js's own response to those differs from gRPC's. */
export function handleEveryPath(server: Server): void {
  const handlers: unknown = fieldOf(server, 'handlers');
  if (!types.isMap(handlers)) throw new Error('grpc-js has changed: Server.handlers is not a Map');
  const handlerOf = (path: string): object => ({ func: () => undefined, serialize: identity, deserialize: identity, type: 'bidi', path });
  Reflect.set(server, 'handlers', { get: handlerOf, has: () => true });
}

/**
 * Replaces the message assembly of one call. grpc-js keeps one buffer per DATA frame until a message is complete: 2 MiB
 * in one-byte frames would cost hundreds of megabytes. Its error message for an oversized message also differs from
 * gRPC's.
 */
export function useDecoder(call: BaseCall, decoder: Decoder): void {
  fieldOf(call, 'decoder');
  Reflect.set(call, 'decoder', decoder);
}

/** Returns the compression of the client's messages, or `identity` if it named none. grpc-js removes it from the metadata. */
export function encodingOf(call: BaseCall): string {
  return String(fieldOf(call, 'incomingEncoding'));
}

/** Longest timeout that grpc-js handles correctly. It truncates longer ones to 32 bits of milliseconds. */
const longestTimeoutMs = 2 ** 31 - 1;
const longTimeouts = new WeakMap<ServerHttp2Stream, number>();

type StreamHandler = (interceptors: unknown, stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => void;

/** Hides timeouts from grpc-js that are too long for it. {@link longTimeoutOf} returns them. */
export function keepLongTimeouts(server: Server): void {
  const handle = fieldOf(server, '_streamHandler') as StreamHandler;
  const handler: StreamHandler = (interceptors, stream, headers) => {
    const timeoutMs = timeoutOf(String(headers['grpc-timeout']));
    if (timeoutMs > longestTimeoutMs) {
      longTimeouts.set(stream, timeoutMs);
      delete headers['grpc-timeout'];
    }
    handle.call(server, interceptors, stream, headers);
  };
  Reflect.set(server, '_streamHandler', handler);
}

/** Shows each new stream to `takes` first. grpc-js never sees those for which it returns true. */
export function divertStreams(server: Server, takes: (stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => boolean): void {
  const handle = fieldOf(server, '_streamHandler') as StreamHandler;
  const handler: StreamHandler = (interceptors, stream, headers) => {
    if (!takes(stream, headers)) handle.call(server, interceptors, stream, headers);
  };
  Reflect.set(server, '_streamHandler', handler);
}

/** Returns the timeout of a call in milliseconds if it is too long for grpc-js, which then applies no deadline. */
export function longTimeoutOf(call: BaseCall): number | undefined {
  return longTimeouts.get(fieldOf(call, 'stream') as ServerHttp2Stream);
}

const unitMs: Readonly<Record<string, number>> = { H: 3_600_000, M: 60_000, S: 1000, m: 1, u: 1e-3, n: 1e-6 };

/** Returns NaN for an invalid timeout, which grpc-js rejects itself. */
function timeoutOf(header: string): number {
  const [, amount, unit = ''] = /^(\d{1,8})([HMSmun])$/.exec(header) ?? [];
  return Number(amount) * (unitMs[unit] ?? Number.NaN);
}

/**
 * Sends a message as grpc-js does, but without copying it to add the prefix. Copying 50 MB takes a tenth of a second,
 * during which the event loop is blocked.
 */
export function sendUncopied(call: BaseCall, message: Buffer, sent: () => void): void {
  const stream = http2StreamOf(call);
  if ((fieldOf(call, 'checkCancelled') as () => boolean).call(call)) return;
  (fieldOf(call, 'maybeSendMetadata') as () => void).call(call);
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.length, 1);
  stream.write(prefix);
  stream.write(message, (error) => {
    if (error) call.sendStatus({ code: StatusCode.INTERNAL, details: `Error writing message: ${error.message}`, metadata: null });
    else sent();
  });
}

function identity(bytes: Buffer): Buffer {
  return bytes;
}

function fieldOf(object: object, name: string): unknown {
  if (!Reflect.has(object, name)) throw new Error(`grpc-js has changed: ${object.constructor.name}.${name} is missing`);
  return Reflect.get(object, name);
}
