import { isDeepStrictEqual } from 'node:util';
import type { MemberId } from '@conclave/raft';
import { hostNames, type Runtime, type Timer } from '@conclave/wire';
import type { Credentials } from '../tls/credentials.ts';
import { dialPeer, type PeerAddressParts } from './address.ts';
import { FramedSocket } from './framed-socket.ts';
import { handshakeBytesMax, type Purpose, readWelcome, writeHello } from './handshake.ts';
import type { PeerIdentity } from './network.ts';
import type { PeerPacket, PeerTraffic } from './packet.ts';
import { packetBytes, writePacket } from './peer-codec.ts';
import type { PeerTimeouts } from './timeouts.ts';

/** Pauses of the first attempts after a connection has closed. They show whether the process has died, whose port may close last. */
const quickPausesMs = [0, 5, 20];
const backoffMinMs = 50;
const backoffMaxMs = 1_000;
/** Number of beats after which a connection resets the backoff. */
const goodBeats = 2;
/**
 * Approximate size of a write. Packets are gathered up to this size, and longer parts are cut. The
 * rest waits until the socket drains.
 */
const writeBytes = 256 * 1024;

export interface PeerChannelOptions {
  readonly runtime: Runtime;
  readonly credentials: Credentials;
  readonly timeouts: PeerTimeouts;
  readonly self: PeerIdentity;
  readonly member: MemberId;
  readonly purpose: Exclude<Purpose, 'describe'>;
  /** Maximum size of the queue. A larger packet is accepted if nothing else is waiting. */
  readonly queueBytesMax: number;
  readonly queuePacketsMax: number;
  readonly traffic: PeerTraffic;
  /**
   * Maximum length of received frames. A member that does not know the address of this one answers on
   * the connection that this one made.
   */
  readonly frameBytesMax: number;
  readonly onFrame: (body: Uint8Array) => void;
  /** Called when packets may have been lost. Never called from within a method of the channel. */
  readonly onLost: (isRefused: boolean) => void;
}

/**
 * Sends packets to one member, over a connection that this side makes, and makes again whenever it breaks. Packets arrive in the
 * order they were sent, or not at all. While there is no connection and none is being made, they are lost at once, because
 * messages of raft are worth nothing later.
 */
export class PeerChannel {
  readonly #options: PeerChannelOptions;
  #addresses: readonly PeerAddressParts[] = [];
  #addressAt = 0;
  /** - `dialling`: until the other side has sent a welcome. - `waiting`: until the next attempt. */
  #state: 'dialling' | 'open' | 'waiting' | 'closed' = 'waiting';
  #openSince = 0;
  #connection: FramedSocket | undefined;
  /** Ends the current attempt, or starts the next one. */
  #timer: Timer | undefined;
  #backoffMs = backoffMinMs;
  #beats = 0;
  #quickPausesMs: number[] = [];
  /** The reason for having no connection that was logged last. It is not logged again at every attempt. */
  #problem: string | undefined;

  #queue: { readonly packet: PeerPacket; readonly bytes: number }[] = [];
  /** Position of the first packet in the queue that was not encoded yet. */
  #queueAt = 0;
  #queueBytes = 0;
  /** Encoded, but not written to the socket yet. */
  #parts: Uint8Array[] = [];
  #isReportDue = false;
  /** True if packets were lost since the last report. */
  #hasLost = false;
  /** True if the loss was reported while packets were waiting, and they still are. */
  #isFullReported = false;

  constructor(options: PeerChannelOptions) {
    this.#options = options;
  }

  /** Time since which there is a connection; undefined while there is none. */
  get openSince(): number | undefined {
    return this.#state === 'open' ? this.#openSince : undefined;
  }

  send(packet: PeerPacket): void {
    if (this.#state === 'waiting' || this.#state === 'closed') {
      this.#hasLost = true;
      return;
    }
    const bytes = packetBytes(packet);
    const { queueBytesMax, queuePacketsMax } = this.#options;
    const waiting = this.#queue.length - this.#queueAt;
    if (waiting > 0 && (waiting >= queuePacketsMax || this.#queueBytes + bytes > queueBytesMax)) {
      this.#hasLost = true;
    } else {
      this.#queue.push({ packet, bytes });
      this.#queueBytes += bytes;
    }
    this.#pump();
    if (!this.#hasLost || this.#isReportDue) return;
    this.#isReportDue = true;
    // Reports the loss after this call has returned.
    void Promise.resolve().then(() => {
      this.#isReportDue = false;
      this.#flush();
    });
  }

  /** Sets the addresses of the member. If they have changed, it is dialled again. */
  setAddresses(addresses: readonly PeerAddressParts[]): void {
    if (isDeepStrictEqual(addresses, this.#addresses) || this.#state === 'closed') return;
    this.#addresses = addresses;
    this.#addressAt = 0;
    this.#backoffMs = backoffMinMs;
    this.#problem = undefined;
    this.#timer?.cancel();
    this.#connection?.abandon();
    this.#clear();
    this.#dial();
  }

  /** Called when the member has shown that it is running. Makes the next attempt at once, if one is due later. */
  wake(): void {
    if (this.#state !== 'waiting') return;
    this.#timer?.cancel();
    this.#dial();
  }

  /**
   * Called every `beatMs`. Only the pulses of the other side show that it is alive. The system accepts data for a dead peer for
   * minutes, and repeats it at growing intervals; the connection would stay unusable long after the network has recovered.
   */
  beat(): void {
    const connection = this.#connection;
    if (this.#state !== 'open' || connection === undefined || !connection.beat(this.#options.timeouts.silentBeatsMax)) return;
    this.#beats += 1;
    if (this.#beats === goodBeats) this.#backoffMs = backoffMinMs;
    // Never in the middle of a frame.
    if (this.#parts.length === 0 && !connection.socket.writableNeedDrain) connection.writePulse();
  }

  /** Writes what is waiting, for at most `graceMs`, and closes. Resolves when the connection is closed. */
  async close(graceMs: number): Promise<void> {
    const isOpen = this.#state === 'open';
    if (isOpen) this.#pump(Number.POSITIVE_INFINITY);
    this.#state = 'closed';
    this.#timer?.cancel();
    const socket = this.#connection?.socket;
    if (socket === undefined || socket.destroyed) return;
    const gone = new Promise<void>((resolve) => {
      socket.once('close', () => resolve());
    });
    if (isOpen) socket.end();
    else socket.destroy();
    const timer = this.#options.runtime.timer(graceMs, () => socket.destroy());
    await gone;
    timer.cancel();
  }

  // ---- the connection ---------------------------------------------------------------------------------------------------------

  #dial(): void {
    const address = this.#addresses[this.#addressAt % this.#addresses.length];
    if (address === undefined) {
      this.#state = 'waiting';
      return;
    }
    this.#addressAt += 1;
    this.#state = 'dialling';
    const { runtime, credentials, self, member, purpose } = this.#options;
    const { dialMs } = this.#options.timeouts;
    const connection: FramedSocket = new FramedSocket({
      socket: dialPeer({ ...address, withinMs: dialMs }, credentials, () => {
        connection.write((writer) => writeHello(writer, { purpose, clusterId: self.clusterId, from: self.id, to: member }));
      }),
      frameBytesMax: handshakeBytesMax,
      onFrame: (body) => (this.#state === 'dialling' ? this.#welcome(body) : this.#options.onFrame(body)),
      onEnd: (reason) => this.#lose(reason + hostNames.describeDelay(address.host)),
    });
    this.#connection = connection;
    this.#timer = runtime.timer(dialMs, () => connection.cut(`no answer within ${dialMs} ms`), { background: true });
    connection.socket.on('drain', () => this.#flush());
  }

  #welcome(body: Uint8Array): void {
    const connection = this.#connection as FramedSocket;
    const { verdict, clusterId, member } = readWelcome(body);
    if (verdict !== 'welcome') {
      this.#backoffMs = backoffMaxMs;
      connection.cut(`refused (${verdict}): the address belongs to member ${member.toString(16)} of cluster ${clusterId.toString(16)}`);
      return;
    }
    this.#timer?.cancel();
    this.#state = 'open';
    this.#openSince = this.#options.runtime.monotonic();
    this.#beats = 0;
    this.#problem = undefined;
    connection.frameBytesMax = this.#options.frameBytesMax;
    this.#log('info', 'connected to a peer');
    this.#isFullReported = false;
    this.#flush();
  }

  #lose(reason: string): void {
    if (this.#state === 'closed') return;
    this.#timer?.cancel();
    this.#clear();
    if (this.#state === 'open' && this.#options.purpose === 'control') this.#options.traffic.disconnections++;
    const hasLasted = this.#state === 'open' && this.#options.runtime.monotonic() - this.#openSince >= backoffMinMs;
    if (hasLasted && this.#options.purpose === 'control') this.#quickPausesMs = [...quickPausesMs];
    this.#state = 'waiting';
    if (reason !== this.#problem) this.#log('warn', 'no connection to a peer', reason);
    this.#problem = reason;
    const { runtime } = this.#options;
    const delay = this.#quickPausesMs.shift() ?? this.#backOff();
    this.#timer = runtime.timer(delay, () => this.#dial(), { background: true });
    const error: NodeJS.ErrnoException | null | undefined = this.#connection?.socket.errored;
    this.#reportLoss(error?.code === 'ECONNREFUSED');
  }

  #backOff(): number {
    const delay = this.#backoffMs * (0.5 + this.#options.runtime.random() / 2);
    this.#backoffMs = Math.min(2 * this.#backoffMs, backoffMaxMs);
    return delay;
  }

  #reportLoss(isRefused = false): void {
    this.#hasLost = false;
    this.#options.traffic.failures++;
    this.#options.onLost(isRefused);
  }

  #log(level: 'info' | 'warn', message: string, reason?: string): void {
    const { runtime, member, purpose } = this.#options;
    const address = this.#addresses[(this.#addressAt - 1) % this.#addresses.length];
    const at = `${address?.host}:${address?.port}`;
    runtime.log[level](
      { 'remote-peer-id': member.toString(16), channel: purpose, address: at, ...(reason !== undefined && { reason }) },
      message,
    );
  }

  // ---- the queue
  // ---------------------------------------------------------------------------------------------------------------

  #clear(): void {
    this.#hasLost ||= this.#queueAt < this.#queue.length || this.#parts.length > 0;
    this.#queue = [];
    this.#queueAt = 0;
    this.#queueBytes = 0;
    this.#parts = [];
  }

  /**
   * Writes the queue, and reports losses. A full queue loses many packets; this is reported once,
   * and again when the queue is empty.
   */
  #flush(): void {
    this.#pump();
    if (!this.#hasLost || this.#isFullReported) return;
    this.#isFullReported = this.#queueAt < this.#queue.length;
    this.#reportLoss();
  }

  /** Writes waiting packets as far as the socket has room. When the socket drains, the rest follows. */
  #pump(room = writeBytes): void {
    const socket = this.#connection?.socket;
    if (this.#state !== 'open' || socket === undefined) return;
    if (socket.writableNeedDrain && room === writeBytes) return;
    for (let left = room; left > 0;) {
      if (this.#parts.length === 0 && !this.#encode()) break;
      const part = this.#parts[0] as Uint8Array;
      // A single part is written directly, which costs less. Only a corked write is sure to be followed by 'drain'.
      const isLast = this.#parts.length === 1 && this.#queue.length === 0 && part.length <= writeBytes;
      if (!isLast && socket.writableCorked === 0) socket.cork();
      if (part.length > writeBytes) {
        socket.write(part.subarray(0, writeBytes));
        this.#parts[0] = part.subarray(writeBytes);
      } else {
        socket.write(part);
        this.#parts.shift();
      }
      left -= part.length;
    }
    socket.uncork();
  }

  /** Encodes the next packets as parts. Returns false if there are none. */
  #encode(): boolean {
    const connection = this.#connection as FramedSocket;
    let encoded = 0;
    while (encoded < writeBytes) {
      const next = this.#queue[this.#queueAt];
      if (next === undefined) break;
      this.#queueAt += 1;
      this.#queueBytes -= next.bytes;
      for (const part of connection.frame((writer) => writePacket(writer, next.packet))) {
        encoded += part.length;
        this.#options.traffic.sentBytes += part.length;
        this.#append(part);
      }
    }
    if (this.#queueAt < this.#queue.length) return true;
    this.#queue = [];
    this.#queueAt = 0;
    this.#isFullReported = false;
    return encoded > 0;
  }

  /** Adds a part. Adjacent parts are joined, so that packets that have waited are one buffer and one write. */
  #append(part: Uint8Array): void {
    const last = this.#parts.at(-1);
    if (last !== undefined && last.buffer === part.buffer && last.byteOffset + last.length === part.byteOffset) {
      this.#parts[this.#parts.length - 1] = new Uint8Array(part.buffer, last.byteOffset, last.length + part.length);
    } else {
      this.#parts.push(part);
    }
  }
}
