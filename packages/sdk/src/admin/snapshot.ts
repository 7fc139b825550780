import { createHash } from 'node:crypto';
import { Maintenance, SnapshotResponse } from '@conclave/protocol';
import type { CallEnd, ClientStream, Timer } from '@conclave/wire';
import { heldBack } from '../call/call-errors.ts';
import { MiddlewareChain } from '../call/middleware-chain.ts';
import type { RequestOptions } from '../call/procedure.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError, cancelled } from '../errors/conclave-error.ts';
import { fromCallEnd, refusesToken } from '../errors/from-call-end.ts';
import { concatBytes, noBytes } from '../kv/text.ts';
import { anonymous, refusalsMax, type Token } from '../login/token.ts';
import { onAbort } from '../timing/abort.ts';
import { EventQueue } from '../watch/event-queue.ts';

export interface SnapshotProgress {
  readonly receivedBytes: number;
  /** Estimate of the member for the bytes that are still to come. It may be slightly too low. */
  readonly remainingBytes: number;
}

export interface SnapshotOptions extends RequestOptions {
  /**
   * Time limit for the first bytes, in milliseconds. Default: the client's `deadlineMs`. The snapshot as a whole has no time
   * limit.
   */
  readonly deadlineMs?: number | undefined;
  /** Called while the bytes are read. */
  readonly onProgress?: ((progress: SnapshotProgress) => void) | undefined;
}

const checksumBytes = 32;
const { snapshot } = Maintenance.methods;

/** Yields the bytes of the file. The checksum comes last, and only if it is correct. */
export async function* snapshotOf(engine: Engine, options: SnapshotOptions): AsyncGenerator<Uint8Array, void, undefined> {
  const body = new ChecksummedBytes();
  let receivedBytes = 0;
  for await (const { blob, remainingBytes } of responsesOf(engine, options)) {
    const bytes = body.push(blob);
    receivedBytes += blob.length;
    options.onProgress?.({ receivedBytes, remainingBytes });
    if (bytes.length > 0) yield bytes;
  }
  yield body.checksum();
}

/**
 * Verifies bytes that end with their own SHA-256. Because the end is not known in advance, it always holds back as many bytes as
 * a checksum has.
 */
class ChecksummedBytes {
  readonly #hash = createHash('sha256');
  #held: Uint8Array = noBytes;

  /** Adds bytes. Returns those that cannot belong to the checksum. */
  push(bytes: Uint8Array): Uint8Array {
    const all = this.#held.length === 0 ? bytes : concatBytes(this.#held, bytes);
    const cut = Math.max(0, all.length - checksumBytes);
    this.#held = all.subarray(cut);
    const sound = all.subarray(0, cut);
    this.#hash.update(sound);
    return sound;
  }

  checksum(): Uint8Array {
    if (this.#hash.digest().equals(this.#held)) return this.#held;
    throw new ConclaveError({ code: 'snapshot-corrupt', message: 'the checksum of the snapshot does not match', outcome: 'not-applied' });
  }
}

/** Returns the messages of one snapshot call. A slow reader holds the member back. */
function responsesOf(engine: Engine, options: SnapshotOptions): AsyncIterable<SnapshotResponse> {
  return {
    [Symbol.asyncIterator]: () => {
      const queue = new EventQueue<SnapshotResponse>({ countMax: 16 });
      const call = new SnapshotCall(engine, options, queue);
      queue.attach(call);
      call.start();
      return queue;
    },
  };
}

/** Call that streams one snapshot. It is not retried, because another call would return another snapshot. */
class SnapshotCall {
  readonly #engine: Engine;
  readonly #options: SnapshotOptions;
  readonly #queue: EventQueue<SnapshotResponse>;
  #endpoint: Endpoint | undefined;
  #stream: ClientStream | undefined;
  #timer: Timer | undefined;
  #stopListening: () => void = () => {};
  #chain: MiddlewareChain | undefined;
  /** Whether the call has passed the middleware, if there is any. */
  #hasPassed = true;
  #isEnded = false;
  /** Number of consecutive rejected tokens. */
  #refusals = 0;

  constructor(engine: Engine, options: SnapshotOptions, queue: EventQueue<SnapshotResponse>) {
    this.#engine = engine;
    this.#options = options;
    this.#queue = queue;
  }

  start(): void {
    const { signal } = this.#options;
    if (this.#engine.isClosed) this.#end(this.#engine.closedError());
    else if (signal?.aborted === true) this.#end(cancelled('the snapshot', signal));
    else this.#begin(signal);
  }

  #begin(signal: AbortSignal | undefined): void {
    const { middleware, runtime } = this.#engine;
    const deadline = this.#engine.deadlineOf(this.#options.deadlineMs);
    const leftMs = deadline - runtime.monotonic();
    if (leftMs < Number.POSITIVE_INFINITY) this.#timer = runtime.timer(leftMs, () => this.#end(this.#lateError()));
    if (signal !== undefined) this.#stopListening = onAbort(signal, () => this.#end(cancelled('the snapshot', signal)));
    this.#engine.parked.add(this);
    if (middleware === undefined) {
      this.onReady();
      return;
    }
    const init = {
      kind: 'stream',
      path: snapshot.path,
      isRepeatable: true,
      deadline,
      request: undefined,
    } as const;
    this.#hasPassed = false;
    this.#chain = new MiddlewareChain(middleware, runtime, init);
    this.#chain.run({
      onPassed: () => {
        this.#hasPassed = true;
        if (!this.#isEnded) this.onReady();
      },
      onRefused: (error) => this.#end(error),
    });
  }

  onReady(): void {
    const { authenticator, balancer } = this.#engine;
    const endpoint = balancer.pick();
    const token = authenticator === undefined ? anonymous : authenticator.token;
    if (endpoint === undefined) balancer.wait(this);
    else if (token === undefined) authenticator?.wait(this);
    else this.#open(endpoint, token);
  }

  onToken(): void {
    this.onReady();
  }

  onRefused(error: ConclaveError): void {
    this.#end(error);
  }

  pause(): void {
    this.#stream?.pause();
  }

  resume(): void {
    this.#stream?.resume();
  }

  /** Called when the reader ends the loop. */
  cancel(): void {
    this.#end();
  }

  /** Called when the client closes. */
  close(): void {
    this.#end(this.#engine.closedError());
  }

  #open(endpoint: Endpoint, token: Token): void {
    this.#endpoint = endpoint;
    endpoint.begin('background');
    this.#chain?.attempt(endpoint.address);
    this.#stream = endpoint.connection.stream(
      snapshot.path,
      { metadata: this.#chain?.metadata(token.call) ?? token.call },
      {
        onMessage: (bytes) => {
          endpoint.liveness.hear();
          this.#onMessage(bytes);
        },
        onEnd: (end) => this.#onEnd(end, token),
      },
    );
    this.#stream.write(snapshot.input.encode({}));
    this.#stream.halfClose();
  }

  #onEnd(end: CallEnd, token: Token): void {
    const endpoint = this.#endpoint;
    const mayRenew = refusesToken(end.code, end.message) && this.#engine.authenticator !== undefined && ++this.#refusals <= refusalsMax;
    if (!mayRenew || endpoint === undefined || this.#isEnded) {
      this.#end(end.code === 0 ? undefined : fromCallEnd(end, false));
      return;
    }
    // A token is rejected before any data is sent.
    this.#chain?.fail(end.code, end.message);
    this.#endpoint = undefined;
    endpoint.end('background', 'heard');
    this.#engine.authenticator?.refuse(token);
    this.onReady();
  }

  #onMessage(bytes: Uint8Array): void {
    if (this.#isEnded) return;
    this.#timer?.cancel();
    try {
      this.#queue.push(SnapshotResponse.decode(bytes));
    } catch (cause) {
      this.#end(new ConclaveError({ code: 'internal', message: 'cannot decode a snapshot response', outcome: 'not-applied', cause }));
    }
  }

  #end(error?: ConclaveError): void {
    if (this.#isEnded) return;
    this.#isEnded = true;
    this.#timer?.cancel();
    this.#stopListening();
    this.#engine.parked.delete(this);
    this.#engine.balancer.forget(this);
    this.#engine.authenticator?.forget(this);
    this.#endpoint?.end('background', 'heard');
    this.#stream?.cancel();
    this.#chain?.end(error);
    this.#queue.end(error === undefined ? {} : { error });
  }

  #lateError(): ConclaveError {
    if (!this.#hasPassed) return heldBack();
    const code = this.#stream === undefined ? 'unavailable' : 'deadline-exceeded';
    const message =
      this.#stream === undefined ? 'the member could not be reached in time' : 'the member did not start the snapshot in time';
    return new ConclaveError({ code, message, outcome: 'not-applied' });
  }
}
