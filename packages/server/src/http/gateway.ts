import { IncomingMessage } from 'node:http';
import { createFileRegistry, type DescMethod, fromBinary } from '@bufbuild/protobuf';
import { FileDescriptorSetSchema } from '@bufbuild/protobuf/wkt';
import { StatusCode } from '@conclave/protocol';
import { descriptorSet } from '@conclave/protocol/descriptors';
import type { HttpRequest, HttpResponse, Metadata, Runtime } from '@conclave/wire';
import { json, send } from './answer.ts';
import { type CallStatus, type Exchange, GatewayCall, type GatewayHost } from './gateway-call.ts';
import { gatewayError } from './gateway-error.ts';
import { gatewayPaths } from './gateway-paths.ts';

const registry = createFileRegistry(fromBinary(FileDescriptorSetSchema, Buffer.from(descriptorSet, 'base64')));

/** Returns the procedure at a URL below `/v3/` or `/v3beta/`. */
export function methodAt(url: string): DescMethod | undefined {
  const path = /^\/\w+\/([^?]*)/.exec(url)?.[1] ?? '';
  if (!Object.hasOwn(gatewayPaths, path)) return undefined;
  const [, service = '', name] = gatewayPaths[path]!.path.split('/');
  return registry.getService(service)?.methods.find((method) => method.name === name);
}

/** Serves an HTTP request to the JSON gateway. */
export function serveRequest(host: GatewayHost, request: HttpRequest, response: HttpResponse): void {
  const open = (isStream: boolean): Exchange => new HttpExchange(host.runtime, request, response, isStream);
  if (request.method === 'POST' || methodAt(request.url ?? '') === undefined) startCall(host, request, open);
  else open(false).end({ code: StatusCode.UNIMPLEMENTED, message: 'Method Not Allowed' });
}

/** Starts the call that a request names, or tells its client why there is none. */
export function startCall(host: GatewayHost, request: HttpRequest, open: (isStream: boolean) => Exchange): void {
  const method = methodAt(request.url ?? '');
  const timeout = String(request.headers['grpc-timeout'] ?? '');
  const deadline = host.runtime.monotonic() + millisecondsOf(timeout);
  if (method === undefined) open(false).end({ code: StatusCode.NOT_FOUND, message: 'Not Found' });
  else if (Number.isNaN(deadline)) open(false).end({ code: StatusCode.INVALID_ARGUMENT, message: `invalid grpc-timeout: ${timeout}` });
  else new GatewayCall(host, method, { exchange: open(method.methodKind !== 'unary'), metadata: metadataOf(request), deadline });
}

const unitMs: Readonly<Record<string, number>> = { H: 3_600_000, M: 60_000, S: 1_000, m: 1, u: 1e-3, n: 1e-6 };

/** Returns `Infinity` without a timeout or for a timeout of 0, and `NaN` for an invalid one. */
function millisecondsOf(timeout: string): number {
  if (timeout === '') return Number.POSITIVE_INFINITY;
  const unit = unitMs[timeout.slice(-1)];
  if (unit === undefined || !/^\d+.$/.test(timeout)) return Number.NaN;
  return Number.parseInt(timeout, 10) * unit || Number.POSITIVE_INFINITY;
}

function metadataOf({ headers, socket: { remoteAddress, remotePort } }: HttpRequest): Metadata {
  const prefix = 'grpc-metadata-';
  const passed = Object.entries(headers).filter(([name]) => name === 'authorization' || name.startsWith(prefix));
  const host = remoteAddress?.includes(':') ? `[${remoteAddress}]` : remoteAddress;
  return {
    ...Object.fromEntries(passed.map(([name, value]) => [name.replace(prefix, ''), String(value)])),
    // Logins are limited and logged by address.
    ':peer': host === undefined ? 'unix' : `${host}:${remotePort}`,
  };
}

/** Milliseconds for which an error over HTTP/2 waits for the rest of its request. */
const uploadMs = 10_000;
/** Length from which a line takes several chunks. Joining a longer one would block the event loop. */
const chunkLengthMax = 32 * 1024 * 1024;

/** Sends the responses of a stream as lines, each in one HTTP chunk: some clients parse chunks instead of lines. */
class HttpExchange implements Exchange {
  readonly input: HttpRequest;
  readonly #runtime: Runtime;
  readonly #response: HttpResponse;
  readonly #isStream: boolean;
  #line: Buffer[] = [];
  #lineLength = 0;

  constructor(runtime: Runtime, request: HttpRequest, response: HttpResponse, isStream: boolean) {
    this.#runtime = runtime;
    this.input = request;
    this.#response = response;
    this.#isStream = isStream;
    response.setHeader('content-type', 'application/json');
  }

  write(text: string, endsMessage: boolean): Promise<void> | undefined {
    if (this.#isStream) {
      this.#line.push(Buffer.from(endsMessage ? `${text}\n` : text));
      this.#lineLength += text.length;
      if (!endsMessage && this.#lineLength < chunkLengthMax) return undefined;
      this.#lineLength = 0;
      return this.#send(Buffer.concat(this.#line.splice(0)));
    }
    if (!endsMessage) return this.#send(text);
    this.#response.end(text);
    return undefined;
  }

  #send(chunk: string | Buffer): Promise<void> | undefined {
    if (this.#response.write(chunk)) return undefined;
    return new Promise((resolve) => void this.#response.once('drain', resolve));
  }

  end(status: CallStatus): void {
    const response = this.#response;
    if (response.writableEnded) return;
    if (status.code === StatusCode.OK) {
      response.end();
      return;
    }
    const { status: code, body } = gatewayError(status, this.#isStream);
    if (this.#isStream) {
      // Has no effect once a response was sent.
      response.statusCode = code;
      response.write(`${JSON.stringify(body)}\n`);
      response.end();
    } else if (response.headersSent) {
      response.destroy();
    } else {
      if (code === 401) response.setHeader('www-authenticate', status.message.replace(/[^ -~]/g, '?'));
      this.#afterUpload(() => send(response, json(code, body)));
    }
  }

  /** Discards the rest of a body of known length first. An earlier response resets an HTTP/2 stream, and curl then shows only that. */
  #afterUpload(respond: () => void): void {
    const { input } = this;
    if (input instanceof IncomingMessage || input.readableEnded || input.destroyed || !Number(input.headers['content-length'])) {
      respond();
      return;
    }
    const finish = (): void => {
      timer.cancel();
      input.off('end', finish).off('close', finish);
      if (!this.#response.destroyed) respond();
    };
    const timer = this.#runtime.timer(uploadMs, finish, { background: true });
    input.on('end', finish).on('close', finish).resume();
  }

  abort(): void {
    this.#response.destroy();
  }

  onClose(listener: () => void): void {
    this.#response.once('close', listener);
  }
}
