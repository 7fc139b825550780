import { readdirSync, readFileSync, readlinkSync } from 'node:fs';
import { createServer, type Server, Socket } from 'node:net';

/**
 * Treatment of the data from one member to another. `held`: data waits, and so does the sender once the buffers in
 * between are full, as with an unplugged cable. `cut`: connections break, and new ones are refused.
 */
export interface LinkRule {
  readonly passage: 'open' | 'held' | 'cut';
  /** Delay of each chunk in milliseconds. Chunks stay in order. */
  readonly delayMs: number;
  /** Upper limit of an additional random delay in milliseconds. Chunks stay in order. */
  readonly jitterMs: number;
}

/** Called with every chunk before it is handled. `connection` numbers the TCP connections from 1. */
export type LinkTap = (from: string, to: string, chunk: Buffer, connection: number) => void;

const open: LinkRule = { passage: 'open', delayMs: 0, jitterMs: 0 };

export interface LinkedMember {
  readonly name: string;
  /** Port on which the member listens for its peers. */
  readonly peerPort: number;
  /** Port that the other members connect to. */
  readonly proxyPort: number;
  /** Returns the id of the member's process, or 0 if it is not running. */
  readonly pid: () => number;
}

interface Endpoint {
  readonly name: string;
  readonly server: Server;
  readonly pid: () => number;
}

/**
 * The network links between the member processes of a cluster on this machine. A TCP proxy in front of each peer port
 * identifies the connecting member by the owner of its socket in `/proc`. So each direction between two members can have
 * its own rule, although all members use the same address for a peer. Needs no privileges.
 */
export class PeerLinks implements AsyncDisposable {
  readonly #endpoints = new Map<string, Endpoint>();
  readonly #rules = new Map<string, LinkRule>();
  readonly #connections = new Set<Connection>();
  #tap: LinkTap | undefined;
  #accepted = 0;

  /** Starts a proxy on `proxyPort` in front of the member's peer port. */
  async addMember({ name, peerPort, proxyPort, pid }: LinkedMember): Promise<void> {
    const server = createServer({ noDelay: true }, (socket) => this.#onConnection(name, peerPort, socket));
    this.#endpoints.set(name, { name, server, pid });
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject);
      server.listen(proxyPort, '127.0.0.1', () => resolve());
    });
  }

  async removeMember(name: string): Promise<void> {
    const endpoint = this.#endpoints.get(name);
    this.#endpoints.delete(name);
    for (const connection of this.#connections) if (connection.from === name || connection.to === name) connection.destroy();
    await new Promise<void>((resolve) => (endpoint === undefined ? resolve() : endpoint.server.close(() => resolve())));
  }

  /** Changes the rule of one direction, for open and new connections. */
  setRule(from: string, to: string, rule: Partial<LinkRule>): void {
    this.#rules.set(`${from}>${to}`, { ...open, ...rule });
    for (const connection of this.#connections) if (connection.joins(from, to)) connection.onRules();
  }

  /** Blocks data from each member of `from` to each member of `to`. The other direction is not affected. */
  block(from: readonly string[], to: readonly string[], passage: 'held' | 'cut' = 'held'): void {
    for (const a of from) for (const b of to) if (a !== b) this.setRule(a, b, { passage });
  }

  /** Blocks data between two sides in both directions. */
  partition(side: readonly string[], other: readonly string[], passage: 'held' | 'cut' = 'held'): void {
    this.block(side, other, passage);
    this.block(other, side, passage);
  }

  /** Removes all rules. Held data is delivered late, or, with `isLost`, lost together with its connections. */
  heal({ isLost = false }: { readonly isLost?: boolean } = {}): void {
    const held = isLost ? [...this.#connections].filter((connection) => connection.isHeld) : [];
    this.#rules.clear();
    for (const connection of held) connection.destroy();
    for (const connection of this.#connections) connection.onRules();
  }

  /** Sets or removes the tap. There is at most one. */
  tap(listener: LinkTap | undefined): void {
    this.#tap = listener;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#endpoints.keys()].map((name) => this.removeMember(name)));
    for (const connection of this.#connections) connection.destroy();
  }

  #onConnection(to: string, port: number, socket: Socket): void {
    socket.on('error', () => {});
    const from = this.#ownerOf(socket);
    // Connections from other processes, such as the test itself, have no rule.
    const ruleOf = (a: string | undefined, b: string | undefined): LinkRule => this.#rules.get(`${a}>${b}`) ?? open;
    if (ruleOf(from, to).passage === 'cut' || ruleOf(to, from).passage === 'cut') {
      socket.destroy();
      return;
    }
    const number = ++this.#accepted;
    const connection: Connection = new Connection(socket, port, {
      from,
      to,
      rules: () => ({ toServer: ruleOf(from, to), toClient: ruleOf(to, from) }),
      onChunk: (a, b, chunk) => this.#tap?.(a ?? '', b ?? '', chunk, number),
      onEnd: () => this.#connections.delete(connection),
    });
    this.#connections.add(connection);
  }

  #ownerOf(socket: Socket): string | undefined {
    const inode = inodeOf(socket.remotePort ?? 0, socket.localPort ?? 0);
    if (inode === undefined) return undefined;
    for (const { name, pid } of this.#endpoints.values()) if (holdsSocket(pid(), inode)) return name;
    return undefined;
  }
}

interface ConnectionOptions {
  readonly from: string | undefined;
  readonly to: string;
  readonly rules: () => { readonly toServer: LinkRule; readonly toClient: LinkRule };
  readonly onChunk: (from: string | undefined, to: string | undefined, chunk: Buffer) => void;
  readonly onEnd: () => void;
}

class Connection {
  readonly from: string | undefined;
  readonly to: string;
  readonly #options: ConnectionOptions;
  readonly #client: Socket;
  readonly #server: Socket;
  readonly #directions: readonly Direction[];
  #closed = 0;

  constructor(client: Socket, port: number, options: ConnectionOptions) {
    this.from = options.from;
    this.to = options.to;
    this.#options = options;
    this.#client = client;
    this.#server = new Socket().setNoDelay(true);
    this.#server.connect(port, '127.0.0.1');
    const { rules, onChunk, from, to } = options;
    this.#directions = [
      new Direction(
        client,
        this.#server,
        () => rules().toServer,
        (chunk) => onChunk(from, to, chunk),
      ),
      new Direction(
        this.#server,
        client,
        () => rules().toClient,
        (chunk) => onChunk(to, from, chunk),
      ),
    ];
    for (const socket of [client, this.#server]) {
      // An error is followed by `close`.
      socket.on('error', () => {});
      socket.on('close', () => this.#onClose());
    }
  }

  get isHeld(): boolean {
    return this.#directions.some((direction) => direction.isHeld);
  }

  joins(a: string, b: string): boolean {
    return (this.from === a && this.to === b) || (this.from === b && this.to === a);
  }

  onRules(): void {
    const { toServer, toClient } = this.#options.rules();
    if (toServer.passage === 'cut' || toClient.passage === 'cut') this.destroy();
    else for (const direction of this.#directions) direction.onRule();
  }

  destroy(): void {
    for (const socket of [this.#client, this.#server]) socket.destroy();
  }

  /** Closes the other side after the held data is delivered. */
  #onClose(): void {
    this.#closed++;
    if (this.#closed === 2) this.#options.onEnd();
    else for (const direction of this.#directions) direction.finish();
  }
}

/** A direction of a connection. */
class Direction {
  readonly #source: Socket;
  readonly #sink: Socket;
  readonly #rule: () => LinkRule;
  /** Chunks waiting to be forwarded, with the earliest time for each. */
  readonly #queue: { readonly chunk: Buffer; readonly due: number }[] = [];
  #timer: NodeJS.Timeout | undefined;
  #isFull = false;
  #isFinishing = false;

  constructor(source: Socket, sink: Socket, rule: () => LinkRule, onChunk: (chunk: Buffer) => void) {
    this.#source = source;
    this.#sink = sink;
    this.#rule = rule;
    source.on('data', (chunk: Buffer) => {
      onChunk(chunk);
      const { delayMs, jitterMs } = rule();
      const due = Math.max(performance.now() + delayMs + Math.random() * jitterMs, this.#queue.at(-1)?.due ?? 0);
      this.#queue.push({ chunk, due });
      this.#pass();
    });
    sink.on('drain', () => {
      this.#isFull = false;
      this.#pass();
    });
    this.onRule();
  }

  get isHeld(): boolean {
    return this.#rule().passage === 'held';
  }

  onRule(): void {
    this.#pass();
  }

  finish(): void {
    this.#isFinishing = true;
    this.#pass();
  }

  #pass(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    while (!this.isHeld && !this.#isFull) {
      const next = this.#queue[0];
      if (next === undefined) break;
      const wait = next.due - performance.now();
      if (wait > 0) {
        this.#timer = setTimeout(() => this.#pass(), wait);
        break;
      }
      this.#queue.shift();
      if (!this.#sink.destroyed) this.#isFull = !this.#sink.write(next.chunk);
    }
    if (this.isHeld || this.#isFull || this.#queue.length > chunksReadAhead) this.#source.pause();
    else this.#source.resume();
    if (this.#isFinishing && this.#queue.length === 0) this.#sink.destroySoon();
  }
}

const chunksReadAhead = 1000;

/**
 * The kernel's table of sockets, which takes about 10 ms to read. Connections that wait to be accepted share one reading. Otherwise, on
 * a busy machine, members give up and connect again faster than the proxy accepts.
 */
let sockets = { rows: [] as readonly string[], validUntil: 0 };
const timeWait = '06';

/** Returns the inode of the local TCP socket bound to `local` and connected to `remote`. */
function inodeOf(local: number, remote: number): string | undefined {
  const hex = (port: number): string => port.toString(16).toUpperCase().padStart(4, '0');
  const ends = `0100007F:${hex(local)} 0100007F:${hex(remote)}`;
  const find = (): string | undefined => sockets.rows.find((row) => row.includes(ends) && !row.includes(`${ends} ${timeWait}`));
  if (performance.now() > sockets.validUntil || find() === undefined)
    sockets = { rows: readFileSync('/proc/net/tcp', 'utf8').split('\n'), validUntil: performance.now() + 500 };
  return find()?.trim().split(/\s+/)[9];
}

function holdsSocket(pid: number, inode: string): boolean {
  if (pid === 0) return false;
  try {
    return readdirSync(`/proc/${pid}/fd`).some((fd) => linkOf(`/proc/${pid}/fd/${fd}`) === `socket:[${inode}]`);
  } catch {
    // The process has exited.
    return false;
  }
}

function linkOf(path: string): string | undefined {
  try {
    return readlinkSync(path);
  } catch {
    // The file descriptor was closed after it was listed.
    return undefined;
  }
}
