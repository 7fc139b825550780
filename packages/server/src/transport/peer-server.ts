import { createServer, type Server, type Socket } from 'node:net';
import type { MemberId } from '@conclave/raft';
import { type Runtime, type Timer, tcpKeepalive } from '@conclave/wire';
import { bind, bindLocalhost } from '../bind.ts';
import type { Credentials } from '../tls/credentials.ts';
import { Handshakes, type Security, sharingPorts } from '../tls/handshakes.ts';
import { parsePeerUrl } from './address.ts';
import { FramedSocket } from './framed-socket.ts';
import { type Hello, handshakeBytesMax, readHello, verdictOn, writeDescription, writeWelcome } from './handshake.ts';
import type { PeerIdentity } from './network.ts';
import type { PeerPacket } from './packet.ts';
import { writePacket } from './peer-codec.ts';
import type { PeerTimeouts } from './timeouts.ts';

/**
 * Maximum number of connections without a hello. Beyond it, the oldest is closed, so that silent
 * connections cannot keep members out.
 */
const newcomersMax = 64;
/** Maximum number of connections from members. */
const connectionsMax = 256;

export interface PeerServerOptions {
  readonly runtime: Runtime;
  readonly credentials: Credentials;
  readonly timeouts: PeerTimeouts;
  readonly self: PeerIdentity;
  readonly frameBytesMax: number;
  /** Called with every frame of a member. A PeerFormatError thrown here ends the connection. */
  readonly onFrame: (from: MemberId, body: Uint8Array) => void;
  /** Called when a member has connected, which shows that it is running. */
  readonly onHello: (from: MemberId) => void;
}

/**
 * Accepts the connections of other members. Unknown members are accepted too, because they may have joined in an entry
 * that this member has not seen yet.
 */
export class PeerServer {
  readonly #options: PeerServerOptions;
  readonly #servers = new Map<Server, Security>();
  readonly #handshakes: Handshakes;
  readonly #newcomers = new Set<FramedSocket>();
  /** Connections by member and purpose. A new connection replaces the previous one. */
  readonly #connections = new Map<string, FramedSocket>();
  #mayWarn = true;
  #isClosed = false;

  private constructor(options: PeerServerOptions) {
    this.#options = options;
    this.#handshakes = new Handshakes(options.runtime, options.credentials, {
      pendingMax: newcomersMax,
      timeoutMs: options.timeouts.helloMs,
    });
  }

  /**
   * Listens at all URLs; if one fails, at none. `localhost` means 127.0.0.1 and ::1, on the same port, or only the
   * first on a machine without IPv6.
   *
   * @throws the system's error, with its `code` (EADDRINUSE, EACCES, ...)
   */
  static async open(options: PeerServerOptions, urls: readonly string[]): Promise<PeerServer> {
    const server = new PeerServer(options);
    try {
      for (const { host, port, security } of sharingPorts(urls.map(parsePeerUrl), (url) => `${url.host} ${url.port}`)) {
        if (host === 'localhost') await bindLocalhost(options.runtime, port, (each, bound) => server.#listen(each, bound, security));
        else await server.#listen(host, port, security);
      }
    } catch (error) {
      await server.close();
      throw error;
    }
    return server;
  }

  /** The URLs at which it listens, with the ports that were bound. */
  get urls(): readonly string[] {
    return [...this.#servers].map(([server, security]) => {
      const address = server.address();
      if (address === null || typeof address === 'string') throw new Error('a listening socket has no address');
      const host = address.family === 'IPv6' ? `[${address.address}]` : address.address;
      return `${security === 'plain' ? 'http' : 'https'}://${host}:${address.port}`;
    });
  }

  /**
   * Sends a packet to a member on the connection that the member made. Returns false if there is
   * none, or if it takes nothing now.
   */
  reply(packet: PeerPacket): boolean {
    const connection = this.#connections.get(connectionKey(packet.to, 'control'));
    if (connection === undefined || connection.socket.writableNeedDrain) return false;
    connection.write((writer) => writePacket(writer, packet));
    return true;
  }

  /** Called every `beatMs`. */
  beat(): void {
    this.#mayWarn = true;
    for (const connection of [...this.#connections.values()]) {
      const { isHeard } = connection;
      if (connection.beat(this.#options.timeouts.silentBeatsMax) && isHeard && !connection.socket.writableNeedDrain)
        connection.writePulse();
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#handshakes.close();
    for (const connection of [...this.#newcomers, ...this.#connections.values()]) connection.abandon();
    await Promise.all([...this.#servers.keys()].map((server) => new Promise<void>((resolve) => server.close(() => resolve()))));
  }

  async #listen(host: string, port: number, security: Security): Promise<number> {
    const server = createServer({ noDelay: true, ...tcpKeepalive }, (socket) => {
      if (security === 'plain') this.#accept(socket);
      else this.#handshakes.accept(socket, security, (admitted) => this.#accept(admitted));
    });
    await bind(server, { host, port });
    server.on('error', (error) =>
      this.#options.runtime.log.error({ code: 'CONCLAVE_SERVER_ERROR', err: error }, 'cannot accept a peer connection'),
    );
    this.#servers.set(server, security);
    const address = server.address();
    return address !== null && typeof address === 'object' ? address.port : port;
  }

  #accept(socket: Socket): void {
    if (this.#isClosed) {
      socket.destroy();
      return;
    }
    const remote = socket.remoteAddress ?? '';
    let hello: Hello | undefined;
    let isAdmitted = false;
    let deadline: Timer | undefined;
    const connection: FramedSocket = new FramedSocket({
      socket,
      frameBytesMax: handshakeBytesMax,
      onFrame: (body) => {
        if (hello === undefined) {
          hello = readHello(body);
          isAdmitted = this.#admit(connection, hello, remote);
          if (isAdmitted) deadline?.cancel();
        } else if (isAdmitted) {
          this.#options.onFrame(hello.from, body);
        }
      },
      onEnd: (reason) => {
        deadline?.cancel();
        this.#newcomers.delete(connection);
        if (hello === undefined) this.#warn({ remote, reason }, 'a connection to the peer port ended without a hello');
        else this.#disconnected(connection, hello, reason);
      },
    });
    const { helloMs } = this.#options.timeouts;
    deadline = this.#options.runtime.timer(helloMs, () => connection.cut(`no hello within ${helloMs} ms`), { background: true });
    this.#newcomers.add(connection);
    const [oldest] = this.#newcomers;
    if (this.#newcomers.size > newcomersMax) oldest?.cut('too many connections without a hello');
  }

  /** Answers a hello. Returns true if the connection carries packets from now on; otherwise it ends. */
  #admit(connection: FramedSocket, hello: Hello, remote: string): boolean {
    const { self, frameBytesMax, onHello } = this.#options;
    const key = connectionKey(hello.from, hello.purpose);
    let verdict = verdictOn(hello, self.id, self.clusterId);
    if (verdict === 'welcome' && !this.#connections.has(key) && this.#connections.size >= connectionsMax) verdict = 'full';
    connection.write((writer) => writeWelcome(writer, { verdict, clusterId: self.clusterId, member: self.id }));
    if (verdict !== 'welcome' || hello.purpose === 'describe') {
      if (verdict === 'welcome') connection.write((writer) => writeDescription(writer, self.describe()));
      else
        this.#warn(
          { remote, verdict, from: hello.from.toString(16), to: hello.to.toString(16), cluster: hello.clusterId.toString(16) },
          'refused a peer connection',
        );
      // The other side can still read the answer, until the deadline.
      connection.socket.end();
      return false;
    }
    this.#newcomers.delete(connection);
    this.#connections.get(key)?.abandon();
    this.#connections.set(key, connection);
    connection.frameBytesMax = frameBytesMax;
    onHello(hello.from);
    return true;
  }

  #disconnected(connection: FramedSocket, hello: Hello, reason: string): void {
    const key = connectionKey(hello.from, hello.purpose);
    if (this.#connections.get(key) !== connection) return;
    this.#connections.delete(key);
    this.#options.runtime.log.info(
      { 'remote-peer-id': hello.from.toString(16), channel: hello.purpose, reason },
      'a peer has disconnected',
    );
  }

  /** Logs at most one line per beat, so that strangers cannot fill the log. */
  #warn(fields: object, message: string): void {
    if (!this.#mayWarn) return;
    this.#mayWarn = false;
    this.#options.runtime.log.warn(fields, message);
  }
}

function connectionKey(member: MemberId, purpose: Hello['purpose']): string {
  return `${member.toString(16)} ${purpose}`;
}
