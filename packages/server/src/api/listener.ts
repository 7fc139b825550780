import { rename, rm, stat } from 'node:fs/promises';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { type Runtime, tcpKeepalive } from '@conclave/wire';
import { bind, bindLocalhost, hasCode } from '../bind.ts';
import type { Credentials } from '../tls/credentials.ts';
import { Handshakes, type Security, sharingPorts } from '../tls/handshakes.ts';
import { connectionsMaxOf, processLimits } from './connection-limit.ts';
import type { ListenUrl } from './listener-url.ts';

/** Takes over a connection once its protocol is known. */
export interface ConnectionHandler {
  /** @param certificateName the user that the client's certificate logs in */
  accept(socket: Socket, certificateName?: string): void;
}

export interface ListenerOptions {
  readonly runtime: Runtime;
  readonly urls: readonly ListenUrl[];
  /** Required for `https` and `unixs` URLs. */
  readonly credentials?: Credentials | undefined;
  readonly http2: ConnectionHandler;
  readonly http1: ConnectionHandler;
  /** Selects HTTP/1.1 for a TLS client that also offers HTTP/2. Default: false. */
  readonly prefersHttp1?: boolean | undefined;
  /** Milliseconds within which a new connection must send its first bytes. Default 10,000. */
  readonly firstBytesMs?: number;
  /** Maximum of open connections; further ones are closed at once. Default and upper bound: the free file descriptors. */
  readonly connectionsMax?: number | undefined;
}

/** An address at which this member listens. */
export interface BoundAddress {
  /** Address to connect to: `127.0.0.1:2379`, `[::1]:2379`, `unix:/run/etcd.sock`. */
  readonly address: string;
  /** Undefined for a socket file. */
  readonly port: number | undefined;
}

const firstBytesMsDefault = 10_000;
const handshakesMax = 1024;
/** Start of every HTTP/2 connection (RFC 9113, section 3.4). No HTTP/1 request starts with it. */
const preface: Buffer = Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n');

/**
 * Listens for clients. Each port serves HTTP/2 and HTTP/1: the first bytes of a connection decide. A connection that sends
 * nothing, or only a part of the HTTP/2 preface, is closed after `firstBytesMs`. With TLS, the first decrypted bytes decide.
 */
export class Listener {
  readonly #options: ListenerOptions;
  readonly #servers: Server[] = [];
  readonly #addresses: BoundAddress[] = [];
  /** Connections whose protocol is not known yet. */
  readonly #undecided = new Set<Socket>();
  readonly #handshakes: Handshakes | undefined;
  readonly #connectionsMax: number;
  #connections = 0;
  /** Set while connections are over the maximum: the warning is logged once. */
  #isOverloaded = false;

  private constructor(options: ListenerOptions) {
    this.#options = options;
    this.#connectionsMax = Math.min(options.connectionsMax ?? Number.POSITIVE_INFINITY, connectionsMaxOf(processLimits()));
    const { runtime, credentials, prefersHttp1 } = options;
    this.#handshakes = credentials && new Handshakes(runtime, credentials, { pendingMax: handshakesMax, prefersHttp1 });
  }

  /**
   * Binds all URLs, or none if one fails. `localhost` binds 127.0.0.1 and ::1 on the same port; without IPv6, only the first.
   * Replaces a socket file that no process listens at.
   *
   * @throws the system's error, with its `code` (EADDRINUSE, EACCES, ...)
   */
  static async open(options: ListenerOptions): Promise<Listener> {
    const listener = new Listener(options);
    try {
      const ports = sharingPorts(options.urls, (url) => (url.kind === 'unix' ? url.path : `${url.host} ${url.port}`));
      for (const url of ports) await listener.#bind(url);
    } catch (error) {
      await listener.close();
      throw error;
    }
    return listener;
  }

  get addresses(): readonly BoundAddress[] {
    return this.#addresses;
  }

  /** Stops accepting. Resolves when all accepted connections are closed, which is up to their handlers. */
  async close(): Promise<void> {
    this.#handshakes?.close();
    for (const socket of this.#undecided) socket.destroy();
    await Promise.all(this.#servers.map((server) => new Promise<void>((resolve) => server.close(() => resolve()))));
  }

  async #bind(url: ListenUrl): Promise<void> {
    if (url.security !== 'plain' && this.#handshakes === undefined) throw new TypeError('a URL with TLS needs a certificate');
    if (url.kind === 'unix') {
      await removeStaleSocket(url.path);
      await this.#listen({ path: url.path }, url.security);
      this.#addresses.push({ address: `unix:${url.path}`, port: undefined });
    } else if (url.host === 'localhost') {
      await bindLocalhost(this.#options.runtime, url.port, (host, port) => this.#bindTcp(host, port, url.security));
    } else {
      await this.#bindTcp(url.host, url.port, url.security);
    }
  }

  async #bindTcp(host: string, port: number, security: Security): Promise<number> {
    const server = await this.#listen({ host, port }, security);
    const address = server.address();
    const bound = address !== null && typeof address === 'object' ? address.port : port;
    this.#addresses.push({ address: host.includes(':') ? `[${host}]:${bound}` : `${host}:${bound}`, port: bound });
    return bound;
  }

  async #listen(where: Parameters<typeof bind>[1], security: Security): Promise<Server> {
    const server = createServer({ noDelay: true, ...tcpKeepalive }, (socket) => this.#accept(socket, security));
    await bind(server, where);
    server.on('error', (error) =>
      this.#options.runtime.log.error({ code: 'CONCLAVE_SERVER_ERROR', err: error }, 'could not accept a connection'),
    );
    this.#servers.push(server);
    return server;
  }

  #accept(socket: Socket, security: Security): void {
    const { runtime, firstBytesMs = firstBytesMsDefault } = this.#options;
    const log = (error: Error): void => runtime.log.debug({ peer: socket.remoteAddress, error: error.message }, 'connection failed');
    // Stays for the socket's lifetime: an error event without a listener would end the process.
    socket.on('error', log);
    if (this.#connections >= this.#connectionsMax) {
      this.#reject(socket);
      return;
    }
    if (this.#connections < this.#connectionsMax / 2) this.#isOverloaded = false;
    this.#connections++;
    socket.once('close', () => {
      this.#connections--;
    });
    this.#undecided.add(socket);
    const timer = runtime.timer(firstBytesMs, () => socket.destroy(), { background: true });
    const decided = (): void => {
      timer.cancel();
      this.#undecided.delete(socket);
    };
    socket.once('close', decided);
    const admit = (admitted: Socket, certificateName?: string): void =>
      this.#sniff(admitted, (handler) => {
        decided();
        socket.off('close', decided);
        handler.accept(admitted, certificateName);
      });
    if (security === 'plain') admit(socket);
    else this.#handshakes?.accept(socket, security, admit);
  }

  #reject(socket: Socket): void {
    socket.destroy();
    if (this.#isOverloaded) return;
    this.#isOverloaded = true;
    const advice =
      'too many connections: closing new ones. Raise --max-client-connections or the limit of open files (ulimit -n, LimitNOFILE)';
    this.#options.runtime.log.warn({ code: 'CONCLAVE_TOO_MANY_CONNECTIONS', connections: this.#connections }, advice);
  }

  /** Reads until the first bytes tell HTTP/2 from HTTP/1, puts them back, and passes on the handler of the protocol. */
  #sniff(socket: Socket, decide: (handler: ConnectionHandler) => void): void {
    let seen = Buffer.alloc(0);
    const onReadable = (): void => {
      const chunk: Buffer | null = socket.read();
      if (chunk === null) return;
      seen = Buffer.concat([seen, chunk]);
      const length = Math.min(seen.length, preface.length);
      const isHttp2 = seen.compare(preface, 0, length, 0, length) === 0;
      if (isHttp2 && length < preface.length) return;
      socket.off('readable', onReadable);
      socket.off('end', onEnd);
      socket.unshift(seen);
      decide(isHttp2 ? this.#options.http2 : this.#options.http1);
    };
    const onEnd = (): void => void socket.destroy();
    socket.on('readable', onReadable);
    socket.once('end', onEnd);
    // Bytes that were put back raise no new event.
    onReadable();
  }
}

/**
 * Removes a socket file that a process left behind. Does nothing if the path is another kind of file, or if a process listens
 * there. Moves the file aside first and checks again: another process may have replaced it and begun to listen, and then gets its
 * file back.
 */
async function removeStaleSocket(path: string): Promise<void> {
  const found = await stat(path).catch((error: unknown) => {
    if (hasCode(error, 'ENOENT')) return undefined;
    throw error;
  });
  if (found === undefined || !found.isSocket() || (await isListenedAt(path))) return;
  // Threads share a pid, so the name is random. It is short, because the path of a socket is limited.
  const aside = `${path}.${crypto.randomUUID().slice(0, 6)}`;
  try {
    await rename(path, aside);
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return;
    throw error;
  }
  if (await isListenedAt(aside)) await rename(aside, path);
  else await rm(aside, { force: true });
}

function isListenedAt(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ path });
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', (error) => resolve(!hasCode(error, 'ECONNREFUSED', 'ENOENT')));
  });
}
