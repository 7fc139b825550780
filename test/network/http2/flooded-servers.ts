import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { type Connection, systemRuntime } from '@conclave/wire';
import { http2Transport } from '@conclave/wire/http2-client';

export const floods: readonly string[] = [
  'resets',
  'settings',
  'pings',
  'continuation',
  'long headers',
  'too many streams',
  'large answers that nobody reads',
  'half of a frame',
];

export interface FloodReport {
  /** Milliseconds of each call that a well-behaved client made to the flooded server. */
  readonly floodedMs: readonly number[];
  /** The same for the undisturbed server. */
  readonly undisturbedMs: readonly number[];
  readonly growthBytes: number;
}

interface Served {
  readonly server: ChildProcess;
  readonly port: number;
  readonly connection: Connection;
}

const runtime = systemRuntime();

/** Two servers on loopback, of which one is flooded. Both are called at once, so that a slow moment of the machine counts for both. */
export class FloodedServers implements Disposable {
  readonly #flooded: Served;
  readonly #undisturbed: Served;

  private constructor(flooded: Served, undisturbed: Served) {
    this.#flooded = flooded;
    this.#undisturbed = undisturbed;
  }

  static async start(): Promise<FloodedServers> {
    return new FloodedServers(...(await Promise.all([serve(), serve()])));
  }

  /** @throws if a call of the well-behaved client fails, or the flood does */
  async flood(name: string, seconds: number): Promise<FloodReport> {
    const before = await this.#memory();
    const flood = start(name, `${this.#flooded.port}`, `${seconds}`);
    const isOver = (): boolean => flood.exitCode !== null;
    const [floodedMs, undisturbedMs] = await Promise.all([
      callUntil(this.#flooded.connection, isOver),
      callUntil(this.#undisturbed.connection, isOver),
    ]);
    if (flood.exitCode !== 0) throw new Error(`the flood of ${name} exited with code ${flood.exitCode}`);
    return { floodedMs, undisturbedMs, growthBytes: (await this.#memory()) - before };
  }

  [Symbol.dispose](): void {
    for (const { connection, server } of [this.#flooded, this.#undisturbed]) {
      connection.close();
      server.kill();
    }
  }

  async #memory(): Promise<number> {
    const { server } = this.#flooded;
    server.send('memory');
    const [{ bytes }] = (await once(server, 'message')) as [{ bytes: number }];
    return bytes;
  }
}

function start(...args: readonly string[]): ChildProcess {
  return fork('test/network/http2/flood.ts', args, { execArgv: ['--conditions=@conclave/source'] });
}

async function serve(): Promise<Served> {
  const server = start('server');
  const [{ port }] = (await once(server, 'message')) as [{ port: number }];
  const connection = http2Transport({ runtime })(`127.0.0.1:${port}`);
  const warmAt = runtime.monotonic() + 3_000;
  await callUntil(connection, () => runtime.monotonic() > warmAt);
  return { server, port, connection };
}

/** Sends calls one after the other. Returns their durations in milliseconds. */
async function callUntil(connection: Connection, isOver: () => boolean): Promise<number[]> {
  const times: number[] = [];
  while (!isOver()) {
    const began = runtime.monotonic();
    const code = await new Promise<number>((resolve) => connection.unary('/t.S/Echo', Buffer.from('good'), {}, (end) => resolve(end.code)));
    if (code !== 0) throw new Error(`a call ended with status ${code}`);
    times.push(runtime.monotonic() - began);
    await new Promise<void>((resolve) => runtime.timer(1, resolve));
  }
  return times;
}
