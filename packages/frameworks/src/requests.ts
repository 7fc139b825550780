import { Server as HttpServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { Http2Session, IncomingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import { Server, type Socket } from 'node:net';
import type { Client } from '@conclave/sdk';
import { sleep } from '@conclave/sdk/internal';
import { hasSentData, isEventStream, lookForData } from './event-stream.ts';

/** Server of `node:http`, `node:https` or `node:http2`, as returned by `app.listen()` of Express or `serve()` of Hono. */
export type NodeServer = Server & { closeAllConnections?(): void };

/** Number of unfinished requests that a message names. */
const namedMax = 5;
const checkMs = 20;
/** Time for requests that may never end: an upgrade without an answer, or an event stream without data. */
const patienceMs = 3_000;
/** Time in which WebSockets and tunnels can say goodbye once the server is closed. */
const lingerMs = 1_000;
/** Error code CANCEL of HTTP/2. */
const cancelCode = 8;

/** Request in progress, in any protocol. */
interface Exchange {
  readonly method: string | undefined;
  readonly url: string | undefined;
  readonly accept: string | undefined;
  readonly response?: ServerResponse;
  readonly stream?: ServerHttp2Stream;
  /** Set for an upgrade or a tunnel, which is waited for only until it has an answer. */
  readonly isAnswered?: (() => boolean) | undefined;
}

/** Limits of a shutdown. */
export interface Limits {
  readonly timeUp: Promise<void>;
  /** Time at which event streams are ended, on the monotonic clock. */
  readonly streamsEndAt: number;
  /** Called when at most event streams are left. */
  readonly onAnswered: () => void;
}

/** Requests in progress on a server. */
export class Requests {
  readonly #server: NodeServer;
  readonly #runtime: Client['runtime'];
  readonly #onTraffic: () => void;
  /** Latest request of each busy connection, which ends after all earlier ones. In HTTP/2, each stream counts as a connection. */
  readonly #open = new Map<object, Exchange>();
  readonly #sockets = new Set<Socket>();
  readonly #sessions = new Set<Http2Session>();
  #isEndingConnections = false;

  /** @param onTraffic - called when a connection or a request arrives */
  constructor(server: NodeServer, runtime: Client['runtime'], onTraffic: () => void) {
    this.#server = server;
    this.#runtime = runtime;
    this.#onTraffic = onTraffic;
    // A listener would change how Node answers, and libraries such as socket.io remove the listeners that they find.
    const emit = server.emit.bind(server) as (event: string, ...args: unknown[]) => boolean;
    server.emit = ((event: string, ...args: unknown[]): boolean => {
      this.#see(event, args[0], args[1]);
      return emit(event, ...args);
    }) as NodeServer['emit'];
  }

  /** Ends each connection after its next response, so that no caller sends a request on one that is about to be closed. */
  endConnections(): void {
    this.#isEndingConnections = true;
    for (const { response } of this.#open.values()) if (response !== undefined) endConnectionAfter(response);
  }

  /** Stops listening, waits for the requests, and closes the connections. Describes the requests that `timeUp` has cut short. */
  async finish({ timeUp, streamsEndAt, onAnswered }: Limits): Promise<string | undefined> {
    const server = this.#server;
    // The method `close` of an HTTP server would also cut responses that have ended, but are not yet sent.
    if (server.listening) Server.prototype.close.call(server);
    for (const session of this.#sessions) session.close();
    const since = this.#runtime.monotonic();
    const ofKind = (...kinds: Kind[]): Exchange[] =>
      [...this.#open.values()].filter((one) => kinds.includes(kindOf(one, this.#runtime.monotonic() - since)));
    const time = { isUp: false };
    void timeUp.then(() => (time.isUp = true));
    const waitFor = async (...kinds: Kind[]): Promise<void> => {
      while (!time.isUp && ofKind('request', ...(this.#runtime.monotonic() < streamsEndAt ? kinds : [])).length > 0)
        await sleep(this.#runtime, checkMs);
    };
    await waitFor('undecided');
    onAnswered();
    // Their callers can reconnect to another instance while the other streams run.
    for (const { response, stream } of ofKind('endless').filter(({ isAnswered }) => isAnswered === undefined)) {
      response?.destroy();
      stream?.close(cancelCode);
    }
    await waitFor('events');
    const left = ofKind('request');
    this.#warnOfCut(ofKind('events'));
    // A server of HTTP/2 lacks this method, although it can have connections of HTTP/1.
    HttpServer.prototype.closeAllConnections.call(server);
    for (const { stream, isAnswered } of this.#open.values()) if (isAnswered === undefined) stream?.close(cancelCode);
    // A framework says goodbye to its WebSockets in its cleanup, and then waits for `close`.
    const close = server.close.bind(server);
    server.close = (done) => {
      this.cutSoon();
      return close(done);
    };
    return left.length === 0 ? undefined : `it has not answered ${namesOf(left)}`;
  }

  /** Ends the connections that are left. Those of a plain TCP server belong to its program. */
  cutSoon(): void {
    if (!('setTimeout' in this.#server)) return;
    const cut = (): void => {
      for (const connection of [...this.#sessions, ...this.#sockets]) connection.destroy();
    };
    this.#runtime.timer(lingerMs, cut, { background: true });
  }

  #warnOfCut(streams: readonly Exchange[]): void {
    if (streams.length === 0) return;
    const message = `the shutdown cuts the event streams of ${namesOf(streams)}: end them when the signal aborts, or raise shutdownTimeoutMs and streamTimeoutMs`;
    this.#runtime.log.warn({ code: 'CONCLAVE_STREAM_CUT' }, message);
  }

  #see(event: string, first: unknown, second: unknown): void {
    if (event === 'connection') this.#addSocket(first as Socket);
    else if (event === 'session') this.#addSession(first as Http2Session);
    else if (event === 'stream') this.#addStream(first as ServerHttp2Stream, second as IncomingHttpHeaders);
    // Requests of HTTP/2 have arrived as streams before.
    else if ((first as IncomingMessage | undefined)?.httpVersionMajor !== 1) return;
    else if (event === 'upgrade' || event === 'connect') this.#addTunnel(first as IncomingMessage, second as Socket);
    else if (event === 'request' || event === 'checkContinue' || event === 'checkExpectation')
      this.#addRequest(first as IncomingMessage, second as ServerResponse);
  }

  #add(connection: object, exchange: Exchange): void {
    this.#open.set(connection, exchange);
    this.#onTraffic();
  }

  #addSocket(socket: Socket): void {
    if (this.#sockets.has(socket)) return;
    this.#sockets.add(socket);
    this.#onTraffic();
    // A pipelined response gets no event if the connection ends before its turn.
    socket.once('close', () => {
      this.#sockets.delete(socket);
      this.#open.delete(socket);
    });
  }

  #addSession(session: Http2Session): void {
    if (!this.#sessions.has(session)) this.#sessions.add(session.once('close', () => this.#sessions.delete(session)));
  }

  #addStream(stream: ServerHttp2Stream, { ':method': method, ':path': url, accept }: IncomingHttpHeaders): void {
    if (stream.session !== undefined) this.#addSession(stream.session);
    this.#add(stream, { method, url, accept, stream, isAnswered: method === 'CONNECT' ? () => stream.headersSent : undefined });
    if (method === 'GET') lookForData(stream);
    stream.once('close', () => this.#open.delete(stream));
  }

  #addTunnel({ method, url }: IncomingMessage, socket: Socket): void {
    const { bytesWritten } = socket;
    this.#addSocket(socket);
    this.#add(socket, { method, url, accept: undefined, isAnswered: () => socket.bytesWritten > bytesWritten });
  }

  #addRequest({ method, url, headers, socket }: IncomingMessage, response: ServerResponse): void {
    if (this.#isEndingConnections) endConnectionAfter(response);
    this.#addSocket(socket);
    this.#add(socket, { method, url, accept: headers.accept, response });
    if (method === 'GET') lookForData(response);
    response.once('close', () => this.#open.get(socket)?.response === response && this.#open.delete(socket));
  }
}

/** A shutdown waits for a `request` until its deadline, for `events` until `streamsEndAt`, and for `undecided` during `patienceMs`. */
type Kind = 'request' | 'events' | 'undecided' | 'endless';

function kindOf({ method, url = '', accept, response, stream, isAnswered }: Exchange, waitedMs: number): Kind {
  const silent = waitedMs < patienceMs ? 'undecided' : 'endless';
  if (isAnswered !== undefined) return isAnswered() ? 'endless' : silent;
  // An EventSource and the long poll of socket.io wait for news without end, and reconnect by themselves.
  if (method === 'GET' && (accept === 'text/event-stream' || (/[?&]EIO=\d/.test(url) && /[?&]sid=/.test(url)))) return 'endless';
  const output = response ?? stream;
  if (output === undefined || !isEventStream(output)) return 'request';
  return method !== 'GET' || hasSentData(output) ? 'events' : silent;
}

/** Leaves out the queries, which may contain secrets. */
function namesOf(exchanges: readonly Exchange[]): string {
  const names = exchanges.slice(0, namedMax).map(({ method, url }) => `${method} ${url?.split('?')[0]}`);
  return `${names.join(', ')}${exchanges.length > namedMax ? ` and ${exchanges.length - namedMax} more` : ''}`;
}

function endConnectionAfter(response: ServerResponse): void {
  if (!response.headersSent) response.setHeader('connection', 'close');
}
