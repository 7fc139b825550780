import type { MemberId } from '@conclave/raft';
import { hostNames, isError, type Runtime, type Timer } from '@conclave/wire';
import { defaultSettings } from '../settings.ts';
import { Credentials } from '../tls/credentials.ts';
import { policyOf } from '../tls/policy.ts';
import { dialPeer, type PeerAddressParts, parsePeerUrl } from './address.ts';
import { PeerFormatError } from './binary.ts';
import { beatMs, FramedSocket } from './framed-socket.ts';
import { descriptionBytesMax, handshakeBytesMax, readDescription, readWelcome, writeHello } from './handshake.ts';
import type { ClusterDescription, PeerIdentity, PeerNetwork } from './network.ts';
import type { PeerAddress, PeerEvent, PeerFrame, PeerPacket, Peers, PeerTraffic } from './packet.ts';
import { PeerChannel } from './peer-channel.ts';
import { decodePacket, frameBytes, packetBytes } from './peer-codec.ts';
import { PeerServer } from './peer-server.ts';
import { type PeerTimeouts, peerTimeouts } from './timeouts.ts';

/** Maximum length of a frame on the wire. It exceeds the largest record of the log, which bounds the largest entry. */
const wireFrameBytesMax = 80 * 1024 * 1024;
/** Frames of at least this size use the bulk channel, whatever their kind. */
const bulkFrameBytes = 32 * 1024;
const controlQueueBytesMax = 4 * 1024 * 1024;
/**
 * Two of the largest frames. The queue holds references to data that raft keeps anyway, and raft
 * limits what is in transit to a member.
 */
const bulkQueueBytesMax: number = 2 * wireFrameBytesMax;
const queuePacketsMax = 4096;
/** Time for writing the queues when a member stops. Milliseconds. */
const closeGraceMs = 1_000;

export interface TcpPeerNetworkOptions {
  readonly runtime: Runtime;
  /**
   * URLs at which this member listens for others: `http://10.0.0.7:2380`, `http://localhost:2380`. Port 0 binds any free port.
   */
  readonly listen: readonly string[];
  /** Certificates for `https` URLs. Default: none of its own, and trust in the public CAs. */
  readonly credentials?: Credentials;
  /** The member's election timeout, which the time limits of the connections follow. Default 1000. */
  readonly electionMs?: number;
}

/** The means and limits with which a member connects. */
interface Dialling {
  readonly runtime: Runtime;
  readonly credentials: Credentials;
  readonly timeouts: PeerTimeouts;
}

export interface TcpPeerNetwork extends PeerNetwork {
  open(self: PeerIdentity): Promise<TcpPeers>;
}

export interface TcpPeers extends Peers {
  /** The URLs at which it listens, with the ports that were bound. */
  readonly urls: readonly string[];
}

/**
 * Connects members over TCP. Every member makes two connections to every other one: `control` for messages that must not wait
 * (heartbeats, votes, answers), and `bulk` for entries and snapshots. Each carries packets in one direction.
 *
 * `http` URLs are neither encrypted nor authenticated, so they belong in a trusted network. Data from strangers is refused or
 * ends a connection; it cannot stop the member or make it hold much memory.
 *
 * @example
 * const network = tcpPeerNetwork({ runtime, listen: ['http://10.0.0.7:2380'] });
 * const peers = await network.open({ id, clusterId, describe });
 * peers.setMembers([{ id: other, urls: ['http://10.0.0.8:2380'] }]);
 */
export function tcpPeerNetwork(options: TcpPeerNetworkOptions): TcpPeerNetwork {
  const { runtime, listen, credentials = new Credentials(runtime, policyOf('peer', defaultSettings, listen), defaultSettings) } = options;
  const dialling = { runtime, credentials, timeouts: peerTimeouts(options.electionMs ?? defaultSettings.electionMs) };
  return {
    open: (self) => OpenPeers.open(dialling, listen, self),
    describeCluster: (urls) => describeCluster(dialling, urls),
  };
}

class OpenPeers implements TcpPeers {
  readonly #runtime: Runtime;
  readonly #credentials: Credentials;
  readonly #timeouts: PeerTimeouts;
  readonly #self: PeerIdentity;
  readonly #members = new Map<MemberId, { readonly control: PeerChannel; readonly bulk: PeerChannel; readonly traffic: PeerTraffic }>();
  #server: PeerServer | undefined;
  #listener: (event: PeerEvent) => void = () => undefined;
  #beat: Timer | undefined;
  #isClosed = false;

  private constructor({ runtime, credentials, timeouts }: Dialling, self: PeerIdentity) {
    this.#timeouts = timeouts;
    this.#credentials = credentials;
    this.#runtime = runtime;
    this.#self = self;
  }

  static async open(dialling: Dialling, listen: readonly string[], self: PeerIdentity): Promise<TcpPeers> {
    const peers = new OpenPeers(dialling, self);
    peers.#server = await PeerServer.open(
      {
        ...dialling,
        self,
        frameBytesMax: wireFrameBytesMax,
        onFrame: (from, body) => peers.#receive(from, body),
        onHello: (from) => {
          const channels = peers.#members.get(from);
          channels?.control.wake();
          channels?.bulk.wake();
        },
      },
      listen,
    );
    peers.#scheduleBeat();
    return peers;
  }

  get urls(): readonly string[] {
    return this.#server?.urls ?? [];
  }

  send(packet: PeerPacket): void {
    if (this.#isClosed) return;
    const channels = this.#members.get(packet.to);
    if (channels === undefined) {
      this.#server?.reply(packet);
      return;
    }
    const bulk = packet.frames.filter(isBulk);
    // A packet without frames has the state of its sender.
    if (bulk.length < packet.frames.length || packet.frames.length === 0) {
      sendOn(
        channels.control,
        bulk.length === 0
          ? packet
          : withFrames(
              packet,
              packet.frames.filter((frame) => !isBulk(frame)),
            ),
      );
    }
    if (bulk.length > 0) sendOn(channels.bulk, bulk.length === packet.frames.length ? packet : withFrames(packet, bulk));
  }

  listen(listener: (event: PeerEvent) => void): void {
    this.#listener = listener;
  }

  setMembers(members: readonly PeerAddress[]): void {
    if (this.#isClosed) return;
    const others = members.filter((member) => member.id !== this.#self.id);
    for (const [id, { control, bulk }] of this.#members) {
      if (others.some((member) => member.id === id)) continue;
      this.#members.delete(id);
      for (const channel of [control, bulk]) void channel.close(closeGraceMs);
    }
    for (const { id, urls } of others) {
      const channels = this.#members.get(id) ?? this.#openChannels(id);
      const addresses = this.#addressesOf(urls);
      for (const channel of [channels.control, channels.bulk]) channel.setAddresses(addresses);
    }
  }

  connectedSince(member: MemberId): number | undefined {
    return this.#members.get(member)?.control.openSince;
  }

  trafficWith(member: MemberId): PeerTraffic | undefined {
    return this.#members.get(member)?.traffic;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#beat?.cancel();
    const channels = [...this.#members.values()].flatMap(({ control, bulk }) => [control, bulk]);
    await Promise.all([...channels.map((channel) => channel.close(closeGraceMs)), this.#server?.close()]);
  }

  #openChannels(member: MemberId): { readonly control: PeerChannel; readonly bulk: PeerChannel } {
    const traffic: PeerTraffic = { sentBytes: 0, receivedBytes: 0, failures: 0, disconnections: 0 };
    const open = (purpose: 'control' | 'bulk', queueBytesMax: number): PeerChannel =>
      new PeerChannel({
        runtime: this.#runtime,
        credentials: this.#credentials,
        timeouts: this.#timeouts,
        self: this.#self,
        member,
        purpose,
        queueBytesMax,
        queuePacketsMax,
        traffic,
        frameBytesMax: wireFrameBytesMax,
        onFrame: (body) => this.#receive(member, body),
        onLost: (isRefused) => this.#emit({ kind: 'unreachable', member, ...(isRefused && { isRefused }) }),
      });
    const channels = { control: open('control', controlQueueBytesMax), bulk: open('bulk', bulkQueueBytesMax), traffic };
    this.#members.set(member, channels);
    return channels;
  }

  /**
   * Returns the addresses of the valid URLs. URLs come through the log from any client that may change the membership, so an
   * invalid one must not stop the member.
   */
  #addressesOf(urls: readonly string[]): readonly PeerAddressParts[] {
    return urls.flatMap((url) => {
      try {
        return [parsePeerUrl(url)];
      } catch (error) {
        if (!isError(error) || error.name !== 'TypeError') throw error;
        this.#runtime.log.warn({ url, reason: error.message }, 'ignoring an invalid peer URL');
        return [];
      }
    });
  }

  #receive(from: MemberId, body: Uint8Array): void {
    const packet = decodePacket(body);
    if (packet.from !== from || packet.to !== this.#self.id) {
      throw new PeerFormatError(
        `a packet from ${packet.from.toString(16)} to ${packet.to.toString(16)} on the connection of member ${from.toString(16)}`,
      );
    }
    const traffic = this.trafficWith(from);
    if (traffic !== undefined) traffic.receivedBytes += body.length;
    this.#emit({ kind: 'packet', packet });
  }

  #emit(event: PeerEvent): void {
    if (!this.#isClosed) this.#listener(event);
  }

  #scheduleBeat(): void {
    const beat = (): void => {
      this.#scheduleBeat();
      for (const { control, bulk } of this.#members.values()) {
        control.beat();
        bulk.beat();
      }
      this.#server?.beat();
    };
    this.#beat = this.#runtime.timer(beatMs, beat, { background: true });
  }
}

function withFrames({ from, to, incarnation, durableIndex, commitIndex }: PeerPacket, frames: readonly PeerFrame[]): PeerPacket {
  return { from, to, incarnation, durableIndex, commitIndex, frames };
}

function isBulk(frame: PeerFrame): boolean {
  if (frame.kind === 'snapshotChunk') return true;
  if (frame.kind === 'raft') {
    const { type } = frame.message;
    // Includes empty appends, because one that overtakes earlier appends would be rejected, and proposals,
    // because a follower may have many.
    if (type === 'appendEntries' || type === 'propose') return true;
  }
  return frameBytes(frame) >= bulkFrameBytes;
}

/**
 * Sends a packet, divided if it is too long for one frame.
 *
 * @throws RangeError for a frame that exceeds the maximum by itself
 */
function sendOn(channel: PeerChannel, packet: PeerPacket): void {
  if (packetBytes(packet) <= wireFrameBytesMax) {
    channel.send(packet);
    return;
  }
  if (packet.frames.length === 1)
    throw new RangeError(`a frame of ${packetBytes(packet)} bytes exceeds the maximum of ${wireFrameBytesMax}`);
  for (const frame of packet.frames) sendOn(channel, withFrames(packet, [frame]));
}

async function describeCluster(dialling: Dialling, urls: readonly string[]): Promise<ClusterDescription> {
  const failures: string[] = [];
  for (const url of urls) {
    try {
      return await describeAt(dialling, parsePeerUrl(url));
    } catch (error) {
      failures.push(`${url}: ${isError(error) ? error.message : String(error)}`);
    }
  }
  throw new Error(`no member answered at the given peer URLs: ${failures.join('; ')}`);
}

async function describeAt({ runtime, credentials, timeouts }: Dialling, address: PeerAddressParts): Promise<ClusterDescription> {
  const answer = Promise.withResolvers<ClusterDescription>();
  let isWelcome = false;
  const connection: FramedSocket = new FramedSocket({
    socket: dialPeer({ ...address, withinMs: timeouts.dialMs }, credentials, () => {
      connection.write((writer) => writeHello(writer, { purpose: 'describe', clusterId: 0n, from: 0n, to: 0n }));
    }),
    frameBytesMax: handshakeBytesMax,
    onFrame: (body) => {
      if (isWelcome) {
        answer.resolve(readDescription(body));
        connection.abandon();
        return;
      }
      const { verdict } = readWelcome(body);
      if (verdict !== 'welcome') throw new PeerFormatError(`refused (${verdict})`);
      isWelcome = true;
      connection.frameBytesMax = descriptionBytesMax;
    },
    onEnd: (reason) => answer.reject(new Error(reason + hostNames.describeDelay(address.host))),
  });
  const timer = runtime.timer(timeouts.dialMs, () => connection.cut(`no answer within ${timeouts.dialMs} ms`));
  try {
    return await answer.promise;
  } finally {
    timer.cancel();
  }
}
