import type { Socket } from 'node:net';
import { BinaryWriter, PeerFormatError } from './binary.ts';
import { FrameReader, frameParts, pulse } from './frame.ts';

/** Time between two calls of {@link FramedSocket.beat}. Milliseconds. */
export const beatMs = 500;

export interface FramedSocketOptions {
  readonly socket: Socket;
  /** A longer frame ends the connection. */
  readonly frameBytesMax: number;
  /** Called with every frame except pulses. A PeerFormatError thrown here ends the connection. */
  readonly onFrame: (body: Uint8Array) => void;
  /** Called once when the connection has ended, for whatever reason. No other callback follows. */
  readonly onEnd: (reason: string) => void;
}

/** A socket that carries frames. It handles all errors of the socket, and all invalid data from the other side. */
export class FramedSocket {
  readonly socket: Socket;
  readonly #options: FramedSocketOptions;
  readonly #reader: FrameReader;
  readonly #writer = new BinaryWriter();
  #hasEnded = false;
  #silentBeats = 0;

  constructor(options: FramedSocketOptions) {
    this.#options = options;
    this.socket = options.socket;
    this.#reader = new FrameReader(options.frameBytesMax, (body) => {
      if (!this.#hasEnded && body.length > 0) options.onFrame(body);
    });
    // These listeners stay as long as the socket, because an error without a listener would end the process.
    this.socket.on('error', (error) => this.cut(error.message));
    this.socket.on('close', () => this.cut('the other side closed the connection'));
    this.socket.on('data', (chunk: Buffer) => this.#read(chunk));
  }

  /** Applies from the next frame on. */
  set frameBytesMax(value: number) {
    this.#reader.maxBytes = value;
  }

  /** Returns the bytes of a frame without writing them. */
  frame(writeBody: (writer: BinaryWriter) => void): Uint8Array[] {
    return frameParts(this.#writer, writeBody);
  }

  write(writeBody: (writer: BinaryWriter) => void): void {
    for (const part of this.frame(writeBody)) this.socket.write(part);
  }

  writePulse(): void {
    this.socket.write(pulse);
  }

  /**
   * Called every {@link beatMs}. If the other side has been silent for too long, cuts the connection and returns false.
   * Silence is counted in beats, not measured in time: a process that was suspended first reads the data that has arrived, and
   * does not take all others for dead.
   */
  beat(silentBeatsMax: number): boolean {
    this.#silentBeats += 1;
    if (this.#silentBeats > silentBeatsMax) this.cut('the other side is silent');
    return !this.#hasEnded;
  }

  /** True if data has arrived since the last beat. */
  get isHeard(): boolean {
    return this.#silentBeats === 0;
  }

  /** Ends the connection at once. */
  cut(reason: string): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.socket.destroy();
    this.#options.onEnd(reason);
  }

  /** Ends the connection at once, without a call of `onEnd`. */
  abandon(): void {
    this.#hasEnded = true;
    this.socket.destroy();
  }

  #read(chunk: Buffer): void {
    if (this.#hasEnded) return;
    this.#silentBeats = 0;
    try {
      this.#reader.feed(chunk);
    } catch (error) {
      if (!(error instanceof PeerFormatError)) throw error;
      this.cut(error.message);
    }
  }
}
