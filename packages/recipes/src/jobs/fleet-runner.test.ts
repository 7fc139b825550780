// Tests of how a schedule follows its keys when the store refuses, cancels or delays what it asks for. The simulation has none of these.
import { KV, StatusCode, Watch, WatchResponse } from '@conclave/protocol';
import { type Schedule, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, preload } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { type Connection, loopback } from '@conclave/wire';
import { beforeEach, expect, test } from 'vitest';

const denial = {
  code: StatusCode.PERMISSION_DENIED,
  message: 'etcdserver: permission denied',
  trailer: () => undefined,
  notProcessed: false,
};

let runtime: VirtualRuntime;
let client: Client;
let operator: Client;
/** Runs at midnight, so only a test makes it read. */
let job: Schedule;
let link: {
  /** Transactions that contain this text are denied. */
  denied?: string;
  /** Delay of the response to the next transaction. */
  delayMs?: number;
  cancelWatch?: () => void;
};

function tapped(connection: Connection): Connection {
  const unary: Connection['unary'] = (path, request, options, done) => {
    if (path !== KV.methods.txn.path) return connection.unary(path, request, options, done);
    const { denied, delayMs = 1 } = link;
    link.delayMs = 1;
    const isDenied = denied !== undefined && Buffer.from(request).includes(denied);
    return connection.unary(path, request, options, (end, response) => {
      runtime.timer(delayMs, () => (isDenied ? done(denial, undefined) : done(end, response)));
    });
  };
  const stream: Connection['stream'] = (path, options, receiver) => {
    if (path === Watch.methods.watch.path)
      link.cancelWatch = () =>
        receiver.onMessage(WatchResponse.encode({ watchId: 1_000_001n, canceled: true, cancelReason: denial.message }));
    return connection.stream(path, options, receiver);
  };
  return new Proxy(connection, {
    get(target, name) {
      const value: unknown = name === 'unary' ? unary : name === 'stream' ? stream : Reflect.get(target, name);
      return typeof value === 'function' ? value.bind(target) : value;
    },
  });
}

beforeEach(async () => {
  await preload();
  runtime = new VirtualRuntime();
  link = {};
  const warnings = captureWarnings();
  const network = loopback({ runtime });
  const server = await runtime.run(startServer({ name: 'store', runtime, network, log: false }));
  client = await runtime.run(connect({ endpoints: 'store', runtime, transport: (address) => tapped(network.transport(address)) }));
  operator = await runtime.run(connect({ endpoints: 'store', runtime, transport: network.transport }));
  job = await runtime.run(schedule(client, 'job', '0 0 * * *', () => undefined));
  await runtime.advance(1_000);
  return async () => {
    await runtime.run(Promise.all([client.close(), operator.close()]));
    await runtime.run(server.close());
    warnings[Symbol.dispose]();
  };
});

const issues = (): string[] => job.state.issues.map(({ code }) => code);

test('is blocked while its role is narrowed, and follows pauses again afterwards', async () => {
  link.denied = 'schedule/control/';
  await runtime.advance(65_000);
  expect(job.state).toMatchObject({ isSynced: false, issues: [{ code: 'CONCLAVE_JOB_BLOCKED' }] });
  link = {};
  await runtime.advance(10_000);
  await runtime.run(operations(operator).jobs.pause('job'));
  await runtime.advance(100);
  expect(job.state).toMatchObject({ isSynced: true, issues: [], pause: { reason: null } });
});

test('goes on with the keys that it may use if its role is narrow from the start', async () => {
  link.denied = 'schedule/control/';
  job = await runtime.run(schedule(client, 'narrow', '0 0 * * *', () => undefined));
  expect(issues()).toEqual(['CONCLAVE_JOB_LIMITED']);
  expect(job.state.isSynced).toBe(true);
});

test('is not synced while its reads are denied, and recovers by itself', async () => {
  link.denied = 'schedule/';
  await runtime.advance(65_000);
  expect(job.state).toMatchObject({ isSynced: false, issues: [{ code: 'CONCLAVE_JOB_BLOCKED' }] });
  link = {};
  await runtime.advance(2_000);
  expect(job.state).toMatchObject({ isSynced: true, issues: [] });
});

test('reads and watches again after a watch was cancelled', async () => {
  link.cancelWatch?.();
  await runtime.run(operations(operator).jobs.pause('job'));
  expect(job.state.pause).toBeNull();
  await runtime.advance(1_100);
  expect(job.state.pause).not.toBeNull();
  await runtime.run(operations(operator).jobs.resume('job'));
  await runtime.advance(10);
  expect(job.state.pause).toBeNull();
});

test('keeps showing its own pause when an earlier read arrives after it', async () => {
  link.delayMs = 100;
  link.cancelWatch?.();
  await runtime.advance(1_010);
  await runtime.run(job.pause());
  const seen: boolean[] = [];
  job.status().subscribe(({ pause }) => seen.push(pause !== null));
  await runtime.advance(1_000);
  expect(new Set(seen)).toEqual(new Set([true]));
});

test('reports a record of a later format as soon as its event arrives', async () => {
  await runtime.run(operator.put('conclave/schedule/runs/job', '{"format":2}'));
  await runtime.advance(100);
  expect(issues()).toEqual(['CONCLAVE_JOB_BLOCKED']);
});
