import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import type { Socket } from 'node:net';
import { StatusCode } from '@conclave/protocol';
import {
  type CallMemory,
  type HttpHandler,
  type HttpRequest,
  type HttpResponse,
  type LoopbackServer,
  loopback,
  type Routes,
  type Runtime,
  type Timer,
} from '@conclave/wire';
import type { ConnectionHandler } from '../api/listener.ts';
import type { Metrics } from '../metrics/metrics.ts';
import { grpcOverheadBytes, type MemberSettings } from '../settings.ts';
import { type Answer, json, metricsAnswer, plain, send } from './answer.ts';
import { BrowserGuard } from './browser-guard.ts';
import type { GatewayHost } from './gateway-call.ts';
import { gatewayError } from './gateway-error.ts';
import { HealthChecks, type HealthMember } from './health-checks.ts';

/** Additions of `conclave serve` to the pages of a member. */
export interface ServePages {
  /** Returns the contents of `/serve`. */
  overview(): object;
  /** Returns further lines for `/metrics`. */
  metrics(): string;
}

export interface HttpServerOptions {
  readonly member: HealthMember;
  readonly settings: MemberSettings;
  readonly routes: Routes;
  readonly metrics: Pick<Metrics, 'scrape' | 'variables' | 'versions'>;
  readonly servePages?: ServePages | undefined;
  readonly memory: CallMemory;
  readonly isServing: () => boolean;
  readonly isAuthEnabled: () => boolean;
}

/** Milliseconds within which a new connection must send a request, and within which a page must be sent. */
const requestMs = 10_000;
/** Milliseconds after which an idle connection is closed. */
const idleMs = 60_000;
/** Maximum of unanswered requests on a connection. One more closes it. */
const pipelinedMax = 128;
const serverOptions = { maxHeaderSize: 16 * 1024, keepAliveTimeout: idleMs };

/** A request being served, over either version of HTTP. */
interface Visit {
  readonly request: HttpRequest;
  readonly response: HttpResponse;
  readonly certificateName: string | undefined;
  /** Ends the request if it takes too long. */
  readonly timer: Timer | undefined;
}

/** A connection with HTTP/1. */
interface HttpConnection {
  readonly socket: Socket;
  readonly certificateName: string | undefined;
  /** Closes the connection. Node enforces its own timeouts only in a server that listens itself. */
  timer: Timer | undefined;
  unanswered: number;
  /** Resolves once all requests so far are answered. */
  answered: Promise<void>;
}

/**
 * Answers HTTP requests with etcd's paths and responses: health checks, `/version`, `/metrics`, `/debug/vars`, and the JSON
 * gateway below `/v3/`. All but the gateway answer as soon as the process listens.
 */
export class HttpServer {
  /** Handles HTTP/1 connections at `--listen-metrics-urls`: answers only health checks and `/metrics`. */
  readonly forMetrics: ConnectionHandler;
  /** Handle the requests of HTTP/2 connections, which a gRPC server owns: at URLs for clients, and at those for metrics. */
  readonly overHttp2: HttpHandler = this.#atOnce((visit) => this.#serveClient(visit));
  readonly metricsOverHttp2: HttpHandler = this.#atOnce((visit) => this.#serveMetrics(visit));
  readonly #options: HttpServerOptions;
  readonly #runtime: Runtime;
  readonly #health: HealthChecks;
  readonly #guard: BrowserGuard;
  readonly #server: Server;
  readonly #gateway: GatewayHost;
  readonly #gatewayCalls: LoopbackServer;
  #gatewayModule: typeof import('./gateway.ts') | undefined;
  readonly #connections = new Map<Socket, HttpConnection>();

  constructor(options: HttpServerOptions) {
    const { member, settings, routes, memory, isServing } = options;
    const { runtime } = member;
    this.#options = options;
    this.#runtime = runtime;
    this.#health = new HealthChecks(member, isServing);
    this.#guard = new BrowserGuard(settings);
    const network = loopback({ runtime, highWaterMark: 64 * 1024, copiedBytesMax: 256 * 1024 });
    this.#gatewayCalls = network.serve('gateway', routes);
    this.#gateway = {
      runtime,
      memory,
      connection: network.transport('gateway'),
      maxReceiveBytes: settings.maxRequestBytes + grpcOverheadBytes,
      maxTxnOps: settings.maxTxnOps,
    };
    // By default Node would also hand over requests with `Upgrade: h2c`, which Java's HTTP client sends.
    const shouldUpgradeCallback = (request: IncomingMessage): boolean => this.#isWebSocket(request);
    this.#server = createServer({ ...serverOptions, shouldUpgradeCallback }, (request, response) =>
      this.#inOrder(request, response, (visit) => this.#serveClient(visit)),
    );
    this.#server.on('upgrade', (request, _socket, head) => this.#upgrade(request, head));
    const metricsServer = createServer(serverOptions, (request, response) =>
      this.#inOrder(request, response, (visit) => this.#serveMetrics(visit)),
    );
    this.forMetrics = { accept: (socket) => this.#accept(metricsServer, socket, undefined) };
  }

  /** Handles an HTTP/1 connection at a URL for clients. */
  accept(socket: Socket, certificateName?: string): void {
    this.#accept(this.#server, socket, certificateName);
  }

  /** Ends the streams of the gateway with `reason`, refuses new calls, and waits up to `graceMs` for the others. */
  drain(graceMs: number, reason: string): Promise<void> {
    return this.#gatewayCalls.close(graceMs, reason);
  }

  /** Closes every connection. */
  close(): void {
    for (const socket of this.#connections.keys()) socket.destroy();
  }

  #accept(server: Server, socket: Socket, certificateName: string | undefined): void {
    const connection: HttpConnection = { socket, certificateName, timer: undefined, unanswered: 0, answered: Promise.resolve() };
    this.#connections.set(socket, connection);
    this.#closeAfter(connection, requestMs);
    socket.once('close', () => {
      connection.timer?.cancel();
      this.#connections.delete(socket);
    });
    server.emit('connection', socket);
  }

  #closeAfter(connection: HttpConnection, ms: number): void {
    connection.timer?.cancel();
    if (!connection.socket.destroyed) connection.timer = this.#runtime.timer(ms, () => connection.socket.destroy(), { background: true });
  }

  /** Serves the requests of a connection one by one, as etcd does. Node would serve pipelined requests all at once. */
  #inOrder(request: IncomingMessage, response: ServerResponse, serve: (visit: Visit) => Promise<void>): void {
    const { socket } = request;
    const connection = this.#connections.get(socket);
    if (connection === undefined || ++connection.unanswered > pipelinedMax) {
      socket.destroy();
      return;
    }
    const answer = async (): Promise<void> => {
      if (socket.destroyed) return;
      this.#closeAfter(connection, requestMs);
      await answerOf({ request, response, certificateName: connection.certificateName, timer: connection.timer }, serve);
      connection.unanswered--;
      this.#closeAfter(connection, idleMs);
    };
    connection.answered = connection.answered.then(answer).catch((error: unknown) => this.#fail(request, socket, error));
  }

  /** Returns a handler for HTTP/2, whose requests do not wait for each other. */
  #atOnce(serve: (visit: Visit) => Promise<void>): HttpHandler {
    return (request, response, certificateName) => {
      const timer = this.#runtime.timer(requestMs, () => response.destroy(), { background: true });
      answerOf({ request, response, certificateName, timer }, serve)
        .catch((error: unknown) => this.#fail(request, response, error))
        .finally(() => timer.cancel());
    };
  }

  #fail(request: HttpRequest, carrier: { destroy(): unknown }, error: unknown): void {
    this.#runtime.log.error({ path: targetOf(request).path, error: String(error) }, 'HTTP request failed');
    carrier.destroy();
  }

  async #serveMetrics({ request, response }: Visit): Promise<void> {
    send(response, await this.page(request, false));
  }

  async #serveClient({ request, response, certificateName, timer }: Visit): Promise<void> {
    const misdirected = this.#guard.hostRefusal(request);
    if (misdirected !== undefined) return send(response, misdirected);
    for (const [name, value] of Object.entries(this.#guard.corsHeaders(request))) response.setHeader(name, value);
    if (request.method === 'OPTIONS') return send(response, plain(200, ''));
    if (request.method === 'POST' && /^\/(etcdserverpb|v3\w+pb)\./.test(request.url ?? ''))
      return send(response, plain(415, 'a gRPC call needs the content type application/grpc\n'));
    if (!this.#isForGateway(request)) return send(response, await this.page(request, true));
    const refusal = this.#gatewayRefusal(request, certificateName);
    if (refusal !== undefined) return send(response, refusal);
    // Watches and locks wait without a limit.
    timer?.cancel();
    this.#gatewayModule ??= await import('./gateway.ts');
    if (!request.socket.destroyed && !response.destroyed) this.#gatewayModule.serveRequest(this.#gateway, request, response);
  }

  /** Answers a request that is not for the gateway. */
  async page(request: HttpRequest, isClientUrl: boolean): Promise<Answer> {
    const { metrics, servePages } = this.#options;
    const { path, query } = targetOf(request);
    if (path === '/metrics') {
      return metricsAnswer((await metrics.scrape(this.#health.counts)) + (servePages?.metrics() ?? ''));
    }
    let page: (() => Answer | Promise<Answer>) | undefined = this.#health.at(path, query);
    if (isClientUrl && path === '/version') page = () => json(200, metrics.versions());
    if (isClientUrl && path === '/debug/vars') page = () => json(200, metrics.variables());
    if (servePages !== undefined && path === '/serve') page = () => json(200, servePages.overview());
    if (page === undefined) return plain(404, '404 page not found\n');
    return request.method === 'GET' ? page() : { ...plain(405, 'Method Not Allowed\n'), headers: { allow: 'GET' } };
  }

  #isForGateway({ url = '' }: HttpRequest): boolean {
    return this.#options.settings.enableGrpcGateway && /^\/v3(beta)?\//.test(url);
  }

  #gatewayRefusal(request: HttpRequest, certificateName: string | undefined): Answer | undefined {
    const { isServing, isAuthEnabled } = this.#options;
    if (!isServing())
      return json(503, gatewayError({ code: StatusCode.UNAVAILABLE, message: 'the member does not serve clients yet' }, false).body);
    // A certificate never logs in here (CVE-2018-16886). etcd tells clients that may expect it to.
    if (certificateName !== undefined && isAuthEnabled()) {
      return plain(400, 'CommonName of client sending a request against gateway will be ignored and not used as expected\n');
    }
    return this.#guard.originRefusal(request);
  }

  /** Accepts a WebSocket handshake. A refused one is served as an ordinary request, whose response gives the reason. */
  #isWebSocket(request: IncomingMessage): boolean {
    if (request.headers.upgrade?.toLowerCase() !== 'websocket') return false;
    toOriginForm(request);
    const connection = this.#connections.get(request.socket);
    const refusal = this.#guard.hostRefusal(request) ?? this.#gatewayRefusal(request, connection?.certificateName);
    return this.#isForGateway(request) && refusal === undefined && connection?.unanswered === 0;
  }

  #upgrade(request: IncomingMessage, head: Buffer): void {
    this.#connections.get(request.socket)?.timer?.cancel();
    import('./websocket.ts')
      .then(({ serveWebSocket }) => serveWebSocket(this.#gateway, request, head))
      .catch((error: unknown) => this.#fail(request, request.socket, error));
  }
}

/** Serves a request, and resolves when its response is complete or its client is gone. */
async function answerOf(visit: Visit, serve: (visit: Visit) => Promise<void>): Promise<void> {
  const { request, response } = visit;
  toOriginForm(request);
  response.setHeader('x-content-type-options', 'nosniff');
  await Promise.all([new Promise((resolve) => void response.once('close', resolve)), serve(visit)]);
}

/** Reduces a target such as `http://host/health` to its path. Its host replaces the header (RFC 9112, section 3.2.2). */
function toOriginForm(request: HttpRequest): void {
  const [, host, rest = ''] = /^https?:\/\/(?:[^/?]*@)?([^/?]*)(.*)$/i.exec(request.url ?? '') ?? [];
  if (host === undefined) return;
  request.url = rest.startsWith('/') ? rest : `/${rest}`;
  request.headers.host = host;
}

/** Splits a request target. `URL` would throw on some of what clients send. */
function targetOf({ url = '/' }: HttpRequest): { readonly path: string; readonly query: URLSearchParams } {
  const [path = '', ...query] = url.split('?');
  return { path, query: new URLSearchParams(query.join('?')) };
}
