import { setTimeout as sleep } from 'node:timers/promises';
import {
  Auth,
  Lease,
  LeaseGrantRequest,
  LeaseKeepAliveResponse,
  type ResponseHeader,
  StatusCode,
  Watch,
  WatchResponse,
} from '@conclave/protocol';
import type { CallEnd, ClientStream, Connection, Metadata, Transport } from '@conclave/wire';
import { type Message, nameOf } from './observed-transport.ts';
import { type Beat, count, credentialsOf, lostLease, type Recording, type Report, type Share, serviceName } from './orders.ts';
import { methodOf, rewrite, type Sender } from './rewrite.ts';

/** The things that all light clients of a process share. */
export interface Crowd {
  readonly share: Share;
  readonly recording: Recording;
  readonly transport: Transport;
  /** Connections of each client. */
  readonly connections: number;
  readonly report: Omit<Report, 'arrivals'>;
  /** Reads the clock of the transport. */
  readonly now: () => number;
  readonly onSetting: (value: number) => void;
}

interface Stream {
  /** Messages that bring a new stream to the state of a broken one. */
  readonly history: Message[];
  open: ClientStream | undefined;
  /** The revision up to which the events have arrived. */
  revision: number;
}

const lostLeases = new Set<bigint>();
const deadlineMs = 5_000;
const passingCodes: ReadonlySet<number> = new Set([
  StatusCode.DEADLINE_EXCEEDED,
  StatusCode.RESOURCE_EXHAUSTED,
  StatusCode.UNAVAILABLE,
  StatusCode.UNAUTHENTICATED,
]);

/**
 * Repeats the messages of a recorded client, and keeps no state of the store. Recovery is its own and not recorded: it opens a
 * broken stream again after a short pause, on the next member if the connection has failed. It never replaces a lost lease.
 */
export class LightClient {
  readonly #crowd: Crowd;
  readonly #number: number;
  readonly #connections: (Connection | undefined)[] = [];
  readonly #streams = new Map<number, Stream>();
  #turn: number;
  #calls = 0;
  #token: string | undefined;
  #revision = 0;
  #setting: number | undefined;
  #login: Promise<void> | undefined;

  constructor(crowd: Crowd, number: number) {
    this.#crowd = crowd;
    this.#number = number;
    this.#turn = number;
  }

  async start(): Promise<void> {
    const { recording, report } = this.#crowd;
    // The beats of one client keep together, as in the SDK, and those of the fleet are spread.
    const phase = Math.random();
    const begin = (leaseId: bigint | undefined): void => {
      for (const beat of recording.beats) if (beat.leaseId === leaseId) this.#beat(beat, phase);
    };
    for (const message of recording.start) {
      await this.#send(message, (reason) => count(report.failedStarts, reason));
      if (message.path === Lease.methods.leaseGrant.path) begin(LeaseGrantRequest.decode(message.bytes).id);
    }
    begin(undefined);
  }

  #beat({ message, intervalMs }: Beat, phase: number): void {
    const { report } = this.#crowd;
    let send = (): void => {
      count(report.requests, 'ping');
      this.#connection(0).ping(deadlineMs, () => {});
    };
    if (message?.stream !== undefined) {
      const stream = this.#streamOf(message);
      // Copies the bytes, which would otherwise keep a shared buffer alive.
      const bytes = Uint8Array.from(rewrite(message, this.#sender()));
      const name = nameOf(message);
      if (message.path !== Watch.methods.watch.path) stream.history.push(message);
      send = () => {
        if (stream.open === undefined) return;
        count(report.requests, name);
        stream.open.write(bytes);
      };
    } else if (message !== undefined) send = () => void this.#send(message);
    setTimeout(() => {
      send();
      setInterval(send, intervalMs);
    }, phase * intervalMs);
  }

  /** Resolves when a call has been answered, and at once for a message of a stream. Repeats a call while its failure may pass. */
  async #send(message: Message, onRepeat?: (reason: string) => void): Promise<void> {
    if (message.stream !== undefined) {
      const stream = this.#streamOf(message);
      if (nameOf(message) === 'watch' || nameOf(message) === 'watch cancel') stream.history.push(message);
      this.#write(stream, message, this.#revision);
      return;
    }
    for (;;) {
      const { code } = await this.#call(message);
      if (code === 0) return;
      const reason = `${nameOf(message)} with status ${code}`;
      if (!passingCodes.has(code)) {
        // The store also refused the recorded client's probes without a token.
        if (message.metadata['token'] !== undefined || nameOf(message) === 'Authenticate') count(this.#crowd.report.warnings, reason);
        return;
      }
      onRepeat?.(reason);
      await pause();
      if (code === StatusCode.UNAUTHENTICATED) await this.#logIn();
    }
  }

  #call(message: Message): Promise<CallEnd> {
    const { path } = message;
    const isLogin = path === Auth.methods.authenticate.path;
    const options = { metadata: this.#metadata(message), deadline: isLogin ? Number.POSITIVE_INFINITY : this.#crowd.now() + deadlineMs };
    count(this.#crowd.report.requests, nameOf(message));
    return new Promise((resolve) => {
      this.#connection(this.#calls++).unary(path, rewrite(message, this.#sender()), options, (end, bytes) => {
        const response = bytes && (methodOf(path).output.decode(bytes) as { header?: ResponseHeader; token?: string });
        this.#revision = Math.max(this.#revision, response?.header?.revision ?? 0);
        this.#token = response?.token ?? this.#token;
        resolve(end);
      });
    });
  }

  #logIn(): Promise<void> {
    const { path, input } = Auth.methods.authenticate;
    // The user is that of the recorded client, until the message is rewritten.
    const { username, password } = credentialsOf(serviceName(0, 1));
    this.#login ??= this.#send({ path, metadata: {}, bytes: input.encode({ name: username, password }), stream: undefined }).then(() => {
      this.#login = undefined;
    });
    return this.#login;
  }

  #streamOf(message: Message): Stream {
    const known = this.#streams.get(message.stream ?? 0);
    if (known !== undefined) return known;
    const stream: Stream = { history: [], open: undefined, revision: this.#revision };
    this.#streams.set(message.stream ?? 0, stream);
    this.#open(stream, message);
    return stream;
  }

  #open(stream: Stream, first: Message): void {
    const isWatch = first.path === Watch.methods.watch.path;
    let isRefused = false;
    const onMessage = (bytes: Uint8Array): void => {
      const response = isWatch ? WatchResponse.decode(bytes) : undefined;
      if (response === undefined) this.#renewed(LeaseKeepAliveResponse.decode(bytes));
      else if (response.cancelReason === '') this.#receive(stream, response);
      else {
        count(this.#crowd.report.warnings, response.cancelReason);
        isRefused = true;
        stream.open?.cancel();
      }
    };
    const reopen = async ({ code }: CallEnd): Promise<void> => {
      stream.open = undefined;
      await pause();
      if (isRefused || code === StatusCode.UNAUTHENTICATED) await this.#logIn();
      this.#open(stream, first);
      for (const message of stream.history) this.#write(stream, message, stream.revision + 1);
    };
    const receiver = { onMessage, onEnd: (end: CallEnd) => void reopen(end) };
    // The streams of the SDK share one connection too.
    stream.open = this.#connection(0).stream(first.path, { metadata: this.#metadata(first) }, receiver);
  }

  #write({ open }: Stream, message: Message, revision: number): void {
    if (open === undefined) return;
    count(this.#crowd.report.requests, nameOf(message));
    open.write(rewrite(message, this.#sender(revision)));
  }

  #renewed({ id, ttl }: LeaseKeepAliveResponse): void {
    if (ttl > 0 || lostLeases.has(id)) return;
    lostLeases.add(id);
    count(this.#crowd.report.warnings, lostLease);
  }

  #receive(stream: Stream, { header, created, events }: WatchResponse): void {
    if (created) return;
    stream.revision = Math.max(stream.revision, events.at(-1)?.kv?.modRevision ?? header?.revision ?? 0);
    this.#revision = Math.max(this.#revision, stream.revision);
    for (const { kv } of events) {
      if (kv === undefined || !Buffer.from(kv.key).toString().endsWith('/shared/limit')) continue;
      const value = Number(Buffer.from(kv.value).toString());
      if (value === this.#setting) continue;
      this.#setting = value;
      this.#crowd.onSetting(value);
      for (const { message, delayMs } of this.#crowd.recording.reaction) setTimeout(() => void this.#send(message), delayMs);
    }
  }

  #connection(slot: number): Connection {
    const { share, transport, connections, report } = this.#crowd;
    const known = this.#connections[slot % connections];
    if (known !== undefined && known.state !== 'failed') return known;
    known?.close();
    const connection = transport(share.endpoints[this.#turn++ % share.endpoints.length] ?? '');
    this.#connections[slot % connections] = connection;
    count(report.requests, 'connection');
    return connection;
  }

  #metadata({ metadata }: Message): Metadata {
    return metadata['token'] === undefined ? metadata : { ...metadata, token: this.#token ?? '' };
  }

  #sender(revision = this.#revision): Sender {
    return { number: this.#number, services: this.#crowd.share.services, ownIds: this.#crowd.recording.ownIds, revision };
  }
}

function pause(): Promise<void> {
  return sleep(100 + 900 * Math.random());
}
