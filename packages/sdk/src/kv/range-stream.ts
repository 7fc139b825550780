import { type Init, KV, type PackedRange, PackedRangeChunk, type RangeRequest, StatusCode } from '@conclave/protocol';
import type { ClientStream, Metadata } from '@conclave/wire';
import { MiddlewareChain } from '../call/middleware-chain.ts';
import type { RequestOptions } from '../call/procedure.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Engine } from '../connection/engine.ts';
import { fromCallEnd } from '../errors/from-call-end.ts';
import { anonymous } from '../login/token.ts';
import { waitUntil } from '../timing/wait-until.ts';

const { path, input } = KV.methods.rangeStream;

/**
 * Opens a stream for a range. Returns undefined if no endpoint is ready, or if a server has rejected range streams before (they
 * were introduced in etcd 3.7).
 */
export function openRangeStream(engine: Engine, request: Init<RangeRequest>, options: RequestOptions | undefined): RangeStream | undefined {
  const target = engine.hasRangeStreams ? streamTargetOf(engine) : undefined;
  return target && new RangeStream(engine, target, request, options);
}

/** Endpoint and metadata for a stream. */
interface StreamTarget {
  readonly endpoint: Endpoint;
  readonly metadata: Metadata;
}

/** Returns undefined if there is no endpoint or no token. A plain read waits for both, and renews a rejected token. */
function streamTargetOf({ authenticator, balancer }: Engine): StreamTarget | undefined {
  const token = authenticator === undefined ? anonymous : authenticator.token;
  const endpoint = token === undefined ? undefined : balancer.pick();
  return endpoint === undefined || token === undefined ? undefined : { endpoint, metadata: token.call };
}

/**
 * Receives a range in chunks, on demand. Does not report why a stream ended early: the caller continues with a plain read, which
 * fails with the error if the problem persists.
 */
export class RangeStream {
  readonly #engine: Engine;
  readonly #options: RequestOptions | undefined;
  readonly #chain: MiddlewareChain | undefined;
  #stream: ClientStream | undefined;
  readonly #chunks: PackedRange[] = [];
  #wake: () => void = () => {};
  #isEnded = false;
  #isWhole = false;

  constructor(engine: Engine, target: StreamTarget, request: Init<RangeRequest>, options: RequestOptions | undefined) {
    this.#engine = engine;
    this.#options = options;
    const bytes = input.encode(request);
    if (engine.middleware === undefined) {
      this.#open(target, bytes);
      return;
    }
    const init = { kind: 'stream', path, isRepeatable: true, deadline: Number.POSITIVE_INFINITY, request } as const;
    this.#chain = new MiddlewareChain(engine.middleware, engine.runtime, init);
    this.#chain.run({
      onPassed: () => {
        // Middleware may have taken a while.
        const now = this.#isEnded ? undefined : streamTargetOf(engine);
        if (now === undefined) this.#end();
        else this.#open(now, bytes);
      },
      onRefused: (error) => {
        this.#chain?.end(error);
        this.#end();
      },
    });
  }

  #open({ endpoint, metadata }: StreamTarget, request: Uint8Array): void {
    this.#chain?.attempt(endpoint.address);
    // Counts as a pending call, so that an unresponsive server is detected as quickly as for other calls.
    endpoint.begin('awaited');
    this.#stream = endpoint.connection.stream(
      path,
      { metadata: this.#chain?.metadata(metadata) ?? metadata },
      {
        onMessage: (bytes) => {
          endpoint.liveness.hear();
          this.#onMessage(bytes);
        },
        onEnd: (end) => {
          endpoint.end('awaited', end.notProcessed ? 'unheard' : 'heard');
          if (end.code === StatusCode.UNIMPLEMENTED) this.#engine.hasRangeStreams = false;
          this.#chain?.end(end.code === 0 ? undefined : fromCallEnd(end, false));
          this.#end();
        },
      },
    );
    this.#stream.write(request);
    this.#stream.halfClose();
  }

  /** Whether the complete range has been received. */
  get isWhole(): boolean {
    return this.#isWhole;
  }

  /** Returns the next chunk. Returns undefined at the end of the range, and when the stream broke, timed out or was cancelled. */
  async next(): Promise<PackedRange | undefined> {
    if (this.#chunks.length === 0 && !this.#isEnded) await this.#arrival();
    const chunk = this.#chunks.shift();
    if (chunk?.header !== undefined) this.#isWhole = true;
    return chunk;
  }

  close(): void {
    this.#end();
    this.#stream?.cancel();
  }

  async #arrival(): Promise<void> {
    const { deadlineMs, signal } = this.#options ?? {};
    await waitUntil<void>(
      this.#engine,
      { deadlineMs: this.#engine.deadlineOf(deadlineMs) - this.#engine.runtime.monotonic(), signal },
      (resolve) => {
        this.#wake = resolve;
        this.#stream?.resume();
        return undefined;
      },
      () => this.close(),
    );
  }

  #onMessage(bytes: Uint8Array): void {
    if (this.#isEnded) return;
    try {
      this.#chunks.push(PackedRangeChunk.decode(bytes));
    } catch (err) {
      this.#engine.runtime.log.warn({ err }, 'cannot decode a chunk of a range stream; continuing with a plain read');
      this.close();
      return;
    }
    // Buffers one chunk while another is read. The rest waits at the server.
    this.#stream?.pause();
    this.#wake();
  }

  #end(): void {
    this.#isEnded = true;
    this.#chain?.end(undefined);
    this.#wake();
  }
}
