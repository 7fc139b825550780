import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { proofSize } from '@conclave/testkit';
import { type Connection, systemRuntime } from '@conclave/wire';
import { http2Transport } from '@conclave/wire/http2-client';
import { afterAll, beforeAll, expect, test } from 'vitest';

/**
 * Checks that a well-behaved client is served normally while other clients flood the server. A second client calls an undisturbed
 * server at the same time, so that a slow moment of the machine counts for both.
 */

const runtime = systemRuntime();
/** Duration of a flood. In a shorter one, the p99 would rest on the few calls during which the server's buffers fill. */
const seconds = proofSize(8, 20);
const growthMax = 256 * 2 ** 20;
/** Lower bound for the compared p99. Shorter times depend more on the scheduler than on the server. */
const leastMs = proofSize(4, 2);

interface Served {
  readonly server: ChildProcess;
  readonly port: number;
  readonly connection: Connection;
}

let flooded: Served;
let undisturbed: Served;

function start(...args: readonly string[]): ChildProcess {
  return fork('test/http2/flood.ts', args, { execArgv: ['--conditions=@conclave/source', '--import', 'tsx'] });
}

async function serve(): Promise<Served> {
  const server = start('server');
  const [{ port }] = (await once(server, 'message')) as [{ port: number }];
  const connection = http2Transport({ runtime })(`127.0.0.1:${port}`);
  const warmAt = runtime.monotonic() + 3_000;
  await p99(connection, () => runtime.monotonic() > warmAt);
  return { server, port, connection };
}

async function memory(): Promise<number> {
  flooded.server.send('memory');
  const [{ bytes }] = (await once(flooded.server, 'message')) as [{ bytes: number }];
  return bytes;
}

/** Sends calls one after the other until `until` returns true. Returns the 99th percentile of their durations in milliseconds. */
async function p99(connection: Connection, until: () => boolean): Promise<number> {
  const times: number[] = [];
  while (!until()) {
    const began = runtime.monotonic();
    const code = await new Promise<number>((resolve) => connection.unary('/t.S/Echo', Buffer.from('good'), {}, (end) => resolve(end.code)));
    expect(code).toBe(0);
    times.push(runtime.monotonic() - began);
    await new Promise<void>((resolve) => runtime.timer(1, resolve));
  }
  return times.toSorted((one, other) => one - other)[Math.floor(times.length * 0.99)]!;
}

beforeAll(async () => {
  [flooded, undisturbed] = await Promise.all([serve(), serve()]);
});

afterAll(() => {
  for (const { connection, server } of [flooded, undisturbed]) {
    connection.close();
    server.kill();
  }
});

test.each([
  'resets',
  'settings',
  'pings',
  'continuation',
  'long headers',
  'too many streams',
  'large answers that nobody reads',
  'half of a frame',
])('a flood of %s less than doubles the p99 of other clients, and takes at most 256 MB of memory', async (role) => {
  const before = await memory();
  const flood = start(role, `${flooded.port}`, `${seconds}`);
  const isOver = (): boolean => flood.exitCode !== null;
  const [here, elsewhere] = await Promise.all([p99(flooded.connection, isOver), p99(undisturbed.connection, isOver)]);
  expect(flood.exitCode).toBe(0);
  const grown = (await memory()) - before;
  console.log(
    `${role}: p99 ${elsewhere.toFixed(2)} ms on the undisturbed server, ${here.toFixed(2)} ms on the flooded one; memory grew by ${(grown / 2 ** 20).toFixed(0)} MB`,
  );
  expect(grown).toBeLessThan(growthMax);
  expect(here).toBeLessThan(Math.max(elsewhere, leastMs) * 2);
});
