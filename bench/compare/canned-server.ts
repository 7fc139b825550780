import { once } from 'node:events';
import { createServer, type Http2Server, type ServerHttp2Stream } from 'node:http2';
import { Event_EventType, type Init, type KeyValue, RangeResponse, WatchRequest, WatchResponse } from '@conclave/protocol';

const header = { clusterId: 1n, memberId: 1n, revision: 1_000_000, raftTerm: 2 };

/** Sends prepared responses as fast as clients read them, so that the measurement shows the speed of the client. */
export class CannedServer implements AsyncDisposable {
  readonly #server: Http2Server;
  readonly #range: Buffer;
  readonly #watch: readonly Uint8Array[];

  private constructor(keys: number, keyBytes: number, events: number, eventBytes: number) {
    this.#range = framed(rangeOf(keys, keyBytes));
    const responses = [WatchResponse.encode({ header, created: true })];
    // Batches of up to a thousand revisions, like etcd for a watch that catches up.
    for (let first = 0; first < events; first += 1_000) {
      const batch = Array.from({ length: Math.min(1_000, events - first) }, (_, at) => ({
        type: Event_EventType.PUT,
        kv: kv(first + at, eventBytes),
      }));
      responses.push(WatchResponse.encode({ header, events: batch }));
    }
    this.#watch = responses;
    this.#server = createServer();
    this.#server.on('stream', (stream: ServerHttp2Stream, { ':path': path }) => this.#answer(stream, `${path}`));
  }

  static async start(keys: number, keyBytes: number, events: number, eventBytes: number): Promise<CannedServer> {
    const canned = new CannedServer(keys, keyBytes, events, eventBytes);
    canned.#server.listen(0, '127.0.0.1');
    await once(canned.#server, 'listening');
    return canned;
  }

  get address(): string {
    const address = this.#server.address();
    return `127.0.0.1:${typeof address === 'object' ? address?.port : ''}`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#server.close();
  }

  #answer(stream: ServerHttp2Stream, path: string): void {
    // Clients may disconnect at any time.
    stream.on('error', () => undefined);
    if (path.endsWith('/Watch')) {
      stream.respond({ ':status': 200, 'content-type': 'application/grpc' });
      stream.once('data', (request: Buffer) => void this.#play(stream, request));
      stream.once('end', () => stream.end());
      return;
    }
    stream.respond({ ':status': 200, 'content-type': 'application/grpc' }, { waitForTrailers: true });
    stream.once('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
    stream.resume();
    stream.end(this.#range);
  }

  async #play(stream: ServerHttp2Stream, request: Buffer): Promise<void> {
    const watchId = WatchRequest.decode(request.subarray(prefixBytes)).createRequest?.watchId ?? 0n;
    // Protobuf fields may have any order, so the watch id is appended to the prepared message.
    const idField = WatchResponse.encode({ watchId: BigInt(watchId) });
    for (const response of this.#watch) {
      if (stream.destroyed) return;
      if (!stream.write(framed(Buffer.concat([response, idField])))) await once(stream, 'drain').catch(() => undefined);
    }
  }
}

const prefixBytes = 5;

/** Encodes a range response with `keys` keys, whose values have `valueBytes` bytes. */
export function rangeOf(keys: number, valueBytes: number): Uint8Array {
  return RangeResponse.encode({ header, kvs: Array.from({ length: keys }, (_, n) => kv(n, valueBytes)), count: keys });
}

function kv(n: number, valueBytes: number): Init<KeyValue> {
  return { key: Buffer.from(`canned/${n}`), value: Buffer.alloc(valueBytes, 'x'), createRevision: n + 1, modRevision: n + 1, version: 1 };
}

function framed(message: Uint8Array): Buffer {
  const prefix = Buffer.alloc(prefixBytes);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}
