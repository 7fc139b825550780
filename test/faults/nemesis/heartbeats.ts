import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { decodePacket } from '@conclave/server/internal';
import { eventually, launchCluster, within } from '@conclave/testkit';
import { FrameReader } from '../../../packages/server/src/transport/frame.ts';
import { linksOf, type Measurement, type MeasurementReport } from './scenario.ts';

const millionKeys = 1_000_000;
const samplesMin = 1200;
const fillMsMax = 10 * 60_000;
const frameBytesMax = 128 * 1024 * 1024;
/** Offset in a hello of the byte for the purpose of the connection, and its value for connections that carry heartbeats. */
const purposeAt = 9;
const control = 0;

/**
 * Measures the intervals at which heartbeats reach the followers while a million keys are read and the largest requests are
 * written. Records the heartbeats on the connections between the members.
 */
export const heartbeats: Measurement = {
  name: 'heartbeats',
  size: 3,
  oursOnly: 'etcd uses another protocol between members',
  async measure({ heartbeatMs, electionMs }): Promise<MeasurementReport> {
    const problems: string[] = [];
    await using cluster = await launchCluster({ kind: 'conclave', size: 3, heartbeatMs, electionMs, hasLinks: true });
    using listener = new HeartbeatListener();
    const links = linksOf(cluster);
    links.tap((from, to, chunk, connection) => listener.receive(`${from}>${to}`, chunk, connection));
    // Reconnects the members, because the traffic can only be parsed from the first byte of a connection.
    links.partition(cluster.names, cluster.names, 'cut');
    links.heal();
    const load = startLoad(cluster.endpoints);
    try {
      await within('the store is filled with a million keys', messageOf(load, 'filled'), fillMsMax);
      const before = await cluster.leader();
      const term = (await before.status(10_000))?.raftTerm;
      listener.begin();
      await eventually(`${samplesMin} heartbeats are recorded`, () => listener.gaps.length >= samplesMin, samplesMin * heartbeatMs * 2);
      const gaps = listener.gaps.toSorted((a, b) => a - b);
      load.send('stop');
      const [done] = (await within('the load ends', once(load, 'message'), 180_000)) as [Readonly<Record<string, number>>];
      const after = await cluster.leader();
      const termAfter = (await after.status(10_000))?.raftTerm;
      if (termAfter !== term) problems.push(`the load caused an election: the term changed from ${term} to ${termAfter}`);
      const at = (share: number): number => gaps[Math.min(gaps.length - 1, Math.floor(gaps.length * share))] ?? Number.POSITIVE_INFINITY;
      if (at(0.999) > 2 * heartbeatMs)
        problems.push(`p99.9 of the gaps is ${at(0.999).toFixed(0)} ms, more than twice the heartbeat interval of ${heartbeatMs} ms`);
      if ((done['ranges'] ?? 0) < 3 || (done['writes'] ?? 0) < 10) problems.push('invalid: the load was too low');
      const shown = [0.5, 0.99, 0.999, 1].map((share) => `p${share * 100} ${at(share).toFixed(0)} ms`).join(', ');
      if (listener.missed > gaps.length / 20)
        problems.push(`invalid: the machine was too busy to measure (${listener.missed} gaps ignored)`);
      const notes = [
        `${gaps.length} gaps between heartbeats: ${shown}; ${listener.missed} more ignored because the measuring process was delayed`,
        `load: ${JSON.stringify(done)}`,
      ];
      return { problems, notes };
    } finally {
      load.kill('SIGKILL');
    }
  },
};

function startLoad(endpoints: readonly string[]): ChildProcess {
  const load = fork(join(import.meta.dirname, 'heartbeat-load.ts'), [String(millionKeys), ...endpoints]);
  process.once('exit', () => load.kill('SIGKILL'));
  return load;
}

async function messageOf(load: ChildProcess, wanted: string): Promise<void> {
  const [message] = (await Promise.race([once(load, 'message'), once(load, 'exit').then(() => ['exited'])])) as [unknown];
  if (message !== wanted) throw new Error(`the load process sent ${JSON.stringify(message)} instead of ${wanted}`);
}

/**
 * Delay of this process's own timer from which on the current gaps are ignored, because the machine was too busy to measure them.
 */
const listenerLateMs = 40;

class HeartbeatListener implements Disposable {
  readonly #connections = new Map<string, ConnectionReader>();
  readonly #last = new Map<string, number>();
  readonly #timer: NodeJS.Timeout;
  #gaps: number[] = [];
  #lateAt = 0;
  #missed = 0;

  constructor() {
    let last = performance.now();
    this.#timer = setInterval(() => {
      const at = performance.now();
      if (at - last > listenerLateMs) this.#lateAt = at;
      last = at;
    }, 5);
  }

  /** Milliseconds between successive heartbeats from the same sender to the same receiver. */
  get gaps(): readonly number[] {
    return this.#gaps;
  }

  /** Number of gaps ignored because this process was delayed. */
  get missed(): number {
    return this.#missed;
  }

  /** Starts the measurement. */
  begin(): void {
    this.#gaps = [];
    this.#missed = 0;
    this.#last.clear();
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }

  receive(way: string, chunk: Buffer, connection: number): void {
    const name = `${connection} ${way}`;
    let reader = this.#connections.get(name);
    if (reader === undefined) {
      // Only the member that opened the connection sends its purpose. The reader for the other direction takes it over.
      reader = new ConnectionReader(this.#purposeOf(connection), () => this.#heartbeat(way));
      this.#connections.set(name, reader);
    }
    reader.feed(chunk);
  }

  #purposeOf(connection: number): ConnectionReader | undefined {
    for (const [name, reader] of this.#connections) if (name.startsWith(`${connection} `)) return reader;
    return undefined;
  }

  #heartbeat(way: string): void {
    const at = performance.now();
    const last = this.#last.get(way);
    if (last !== undefined && this.#lateAt > last) this.#missed++;
    else if (last !== undefined) this.#gaps.push(at - last);
    this.#last.set(way, at);
  }
}

/** Parses one direction of a connection between members. */
class ConnectionReader {
  readonly #dialler: ConnectionReader | undefined;
  readonly #frames: FrameReader;
  readonly #onHeartbeat: () => void;
  #hasGreeted = false;
  #isControl: boolean | undefined;

  constructor(dialler: ConnectionReader | undefined, onHeartbeat: () => void) {
    this.#dialler = dialler;
    this.#onHeartbeat = onHeartbeat;
    this.#frames = new FrameReader(frameBytesMax, (body) => this.#onFrame(body));
  }

  get isControl(): boolean {
    return this.#dialler?.isControl ?? this.#isControl ?? true;
  }

  /** Parses control connections only. The others carry most of the data, but no heartbeats. */
  feed(chunk: Buffer): void {
    if (this.isControl) this.#frames.feed(chunk);
  }

  #onFrame(body: Uint8Array): void {
    if (!this.#hasGreeted) {
      this.#hasGreeted = true;
      if (this.#dialler === undefined) this.#isControl = body[purposeAt] === control;
      return;
    }
    if (body.length === 0) return;
    const { frames } = decodePacket(body);
    for (const frame of frames) if (frame.kind === 'raft' && frame.message.type === 'heartbeat') this.#onHeartbeat();
  }
}
