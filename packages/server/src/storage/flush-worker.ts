import { Worker } from 'node:worker_threads';
import type { DiskCallback } from './disk.ts';

/** Values of the shared word by which the threads take turns. */
const idle = 0;
const requested = 1;
const failed = 2;

/** Size of the shared memory for the bytes of a flush. A longer flush is written in pieces, and synced after the last. */
const sharedBytes = 2 * 1024 * 1024;

// A string, so that the worker needs no file, neither in the sources nor in a bundle. Node's flags decide whether it runs as an ES
// module. File descriptors belong to the process, so this thread can flush files that another thread has opened.
const source = `
const { parentPort, workerData: { state, request, shared } } = process.getBuiltinModule('node:worker_threads');
const fs = process.getBuiltinModule('node:fs');
function flush(fd, offset, length, isLast) {
  try {
    let written = 0;
    while (written < length) written += fs.writeSync(fd, shared, written, length - written, offset + written);
    if (isLast) fs.fdatasyncSync(fd);
    Atomics.store(state, 0, ${idle});
  } catch (error) {
    Atomics.store(state, 0, ${failed});
    parentPort.postMessage({ message: String(error && error.message), code: error && error.code, syscall: error && error.syscall });
  }
  Atomics.notify(state, 0);
}
for (;;) {
  const now = Atomics.load(state, 0);
  if (now === ${requested}) flush(request[0], request[1], request[2], request[3] === 0);
  else Atomics.wait(state, 0, now);
}
`;

interface Flush {
  readonly fd: number;
  readonly offset: number;
  readonly bytes: Uint8Array;
  readonly done: DiskCallback;
  /** Bytes that the worker was given so far. */
  sent: number;
}

interface Failure {
  readonly message: string;
  readonly code: string;
  readonly syscall: string;
}

/**
 * A thread that only writes and calls fdatasync, in the order of the requests. It keeps the process alive during a
 * flush, but not while it is idle. Requests and successes pass through shared memory, because a message in each
 * direction costs as much CPU as a quick flush.
 */
export class FlushWorker {
  readonly #worker: Worker;
  readonly #state = new Int32Array(new SharedArrayBuffer(4));
  /** File descriptor, offset and length of the piece in progress, and the number of bytes that follow it. */
  readonly #request = new Float64Array(new SharedArrayBuffer(4 * 8));
  readonly #shared = new Uint8Array(new SharedArrayBuffer(sharedBytes));
  /** The first flush is in progress, the others wait. */
  readonly #flushes: Flush[] = [];
  #failure: Error | undefined;

  constructor() {
    const workerData = { state: this.#state, request: this.#request, shared: this.#shared };
    this.#worker = new Worker(source, { eval: true, workerData, execArgv: [], name: 'flush' });
    this.#worker.on('message', ({ message, code, syscall }: Failure) =>
      this.#complete(Object.assign(new Error(message), { code, syscall })),
    );
    this.#worker.on('error', (error: Error) => this.#end(error));
    this.#worker.on('exit', (code) => this.#end(new Error(`the thread that flushes the log ended with code ${code}`)));
    this.#worker.unref();
  }

  flush(fd: number, offset: number, bytes: Uint8Array, done: DiskCallback): void {
    if (this.#failure !== undefined) {
      done(this.#failure);
      return;
    }
    const flush = { fd, offset, bytes, done, sent: 0 };
    if (this.#flushes.push(flush) > 1) return;
    this.#worker.ref();
    this.#sendPiece(flush);
  }

  async close(): Promise<void> {
    await this.#worker.terminate();
  }

  #sendPiece(flush: Flush): void {
    const { fd, offset, bytes, sent } = flush;
    const piece = bytes.length <= sharedBytes ? bytes : bytes.subarray(sent, sent + sharedBytes);
    flush.sent += piece.length;
    this.#shared.set(piece);
    this.#request[0] = fd;
    this.#request[1] = offset + sent;
    this.#request[2] = piece.length;
    this.#request[3] = bytes.length - flush.sent;
    Atomics.store(this.#state, 0, requested);
    Atomics.notify(this.#state, 0);
    this.#await(flush);
  }

  /**
   * Continues once the worker has marked the piece as done. Being woken proves nothing: the notification may belong to the
   * piece before, or to a failure, which arrives as a message.
   */
  #await(flush: Flush): void {
    void Promise.resolve(Atomics.waitAsync(this.#state, 0, requested).value).then(() => {
      if (this.#flushes[0] !== flush) return;
      const state = Atomics.load(this.#state, 0);
      if (state === failed) return;
      if (state === requested) this.#await(flush);
      else if (flush.sent < flush.bytes.length) this.#sendPiece(flush);
      else this.#complete(undefined);
    });
  }

  #complete(error: Error | undefined): void {
    const flush = this.#flushes.shift();
    const next = this.#flushes[0];
    if (next === undefined) this.#worker.unref();
    else this.#sendPiece(next);
    flush?.done(error);
  }

  #end(error: Error): void {
    this.#failure ??= error;
    for (const { done } of this.#flushes.splice(0)) done(this.#failure);
  }
}
