import { PutRequest } from '@conclave/protocol';
import { type Client, connect, type Logger, type Metrics, type Middleware, preload } from '@conclave/sdk';
import { VirtualRuntime } from '@conclave/testing';
import { ScriptedTransport, scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';

async function unreachable(): Promise<{ runtime: VirtualRuntime; script: ScriptedTransport }> {
  await preload();
  const runtime = new VirtualRuntime();
  const script = new ScriptedTransport(runtime);
  script.reach = () => false;
  return { runtime, script };
}

test('rejects after the deadline and closes all connections when no endpoint is reachable', async () => {
  const { runtime, script } = await unreachable();
  const promise = connect({ endpoints: 'a:1,b:2', runtime, transport: script.transport, deadlineMs: 800 });
  await expect(runtime.run(promise)).rejects.toMatchObject({ code: 'unavailable', outcome: 'not-applied' });
  expect(runtime.monotonic()).toBe(800);
  expect(script.connections.every(({ state }) => state === 'closed')).toBe(true);
  expect(runtime.pendingTimers).toBe(0);
});

test('waits for a server that starts later', async () => {
  const { runtime, script } = await unreachable();
  runtime.timer(2_000, () => {
    script.reach = () => true;
  });
  const client = await runtime.run(connect({ endpoints: 'a:1', runtime, transport: script.transport }));
  await client.close();
});

test('connects when one of several endpoints is reachable', async () => {
  const { runtime, script } = await unreachable();
  script.reach = (address) => address === 'c:3';
  await runtime.run(connect({ endpoints: ['a:1', 'b:2', 'c:3'], runtime, transport: script.transport }));
  expect(runtime.monotonic()).toBe(0);
});

test('waits without limit when deadlineMs is infinite', async () => {
  const { runtime, script } = await unreachable();
  runtime.timer(3_600_000, () => {
    script.reach = () => true;
  });
  const promise = connect({ endpoints: 'a:1', runtime, transport: script.transport, deadlineMs: Number.POSITIVE_INFINITY });
  await (await runtime.run(promise, { deadlineMs: 4_000_000 })).close();
});

test('returns before any endpoint is ready when lazy is set', async () => {
  const { runtime, script } = await unreachable();
  const client = await runtime.run(connect({ endpoints: 'a:1', runtime, transport: script.transport, lazy: true }));
  expect(script.to('a:1')[0]?.state).not.toBe('ready');
  await client.close();
});

test('stops connecting when the signal is aborted', async () => {
  const { runtime, script } = await unreachable();
  const controller = new AbortController();
  const promise = connect({ endpoints: 'a:1', runtime, transport: script.transport, signal: controller.signal });
  runtime.timer(300, () => controller.abort('enough'));
  await expect(runtime.run(promise)).rejects.toMatchObject({ code: 'cancelled', cause: 'enough' });
  expect(script.connections.every(({ state }) => state === 'closed')).toBe(true);
});

test.each([
  { endpoints: [] },
  { endpoints: 'a:1', deadlineMs: 0 },
  { endpoints: 'http://a:1,https://b:1' },
  { endpoints: 'http://a:1', tls: {} },
  { endpoints: 'https://a:1', tls: { cert: 'client.pem' } },
  ...[null, 5, {}, { info: () => {} }].map((log) => ({ endpoints: 'a:1', log: log as unknown as Logger })),
  ...[null, 5, {}, { callEnded: () => {} }].map((metrics) => ({ endpoints: 'a:1', metrics: metrics as unknown as Metrics })),
  ...[null, 5, {}, () => {}, [undefined]].map((middleware) => ({ endpoints: 'a:1', middleware: middleware as unknown as Middleware[] })),
  { endpoints: 'https://a:1', transport: new ScriptedTransport(new VirtualRuntime()).transport },
])('rejects the options %o', async (options) => {
  await expect(connect(options)).rejects.toMatchObject({ code: 'invalid-argument' });
});

test('closes the client at the end of an `await using` scope', async () => {
  const { client, script, runtime } = await scriptedClient();
  {
    await using held = client;
    expect(held.runtime).toBe(runtime);
  }
  expect(script.connections[0]?.state).toBe('closed');
  expect(runtime.pendingTimers).toBe(0);
});

test.each([
  ['a:1', ['a:1']],
  ['http://a:1,b:2', ['a:1', 'b:2']],
  ['etcd://a:1,b', ['a:1', 'b:2379']],
])('connects to %s', async (url, addresses) => {
  const { runtime, script } = await unreachable();
  script.reach = () => true;
  await using client = await runtime.run(connect(url, { runtime, transport: script.transport }));
  expect(client.state).toEqual({ state: 'ready', endpoints: addresses.map((address) => ({ address, state: 'ready' })) });
});

test('prefixes keys with the namespace of the URL', async () => {
  const { runtime, script } = await unreachable();
  script.reach = () => true;
  await using client = await runtime.run(connect('etcd://a:1/shop', { runtime, transport: script.transport }));
  const written = client.put('open', 'yes');
  await runtime.run(new Promise<void>((resolve) => runtime.endOfTurn(resolve)));
  expect(PutRequest.decode(script.call.request).key).toEqual(new Uint8Array(Buffer.from('shop/open')));
  await client.close();
  await expect(runtime.run(written)).rejects.toMatchObject({ code: 'client-closed' });
});

const url = "write connect('127.0.0.1:2379')";

test.each<[unknown, string]>([
  [undefined, `connect needs an endpoint, not undefined (is an environment variable unset?): ${url}`],
  [5, 'connect needs an endpoint, not a number'],
  [{}, `connect needs endpoints: ${url}`],
  [{ endpoint: 'a:1' }, 'connect has no option "endpoint": did you mean "endpoints"?'],
  [{ endpoints: undefined }, 'endpoints is undefined (is an environment variable unset?)'],
  [{ endpoints: [undefined] }, 'endpoints must be a string or a list of strings, not undefined'],
  [{ endpoints: 5 }, 'endpoints must be a string or a list of strings, not number'],
  [{ endpoints: 'a:1', discovery: { srv: 'example.com' } }, 'endpoints and discovery cannot be combined: remove one of them'],
  ['grpc://a:1', 'begins with grpc://, which endpoints do not support: write a:1, or with https:// for TLS'],
  ['dns:///a:1', 'begins with dns://, which endpoints do not support: write a:1, or with https:// for TLS'],
  [{ endpoints: 'http://a:1/path' }, 'has a path, which etcd does not use: write host:port, http://host:port'],
  [{ endpoints: 'a:1/path' }, 'has a path'],
  [{ endpoints: 'etcd://a:1' }, "write connect('etcd://a:1'), without endpoints"],
  ['::1:2379', 'is an IPv6 address without brackets'],
  ['a:70000', 'is not an address'],
])('rejects connect(%o) and says what to write', async (given, why) => {
  const connecting = connect(given as string);
  await expect(connecting).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining(why) });
});

test('rejects an option that the URL already sets', async () => {
  const twice = connect('etcd://a/shop', { namespace: 'shop/' });
  await expect(twice).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining('"namespace"') });
});

test('throws a helpful error when the promise of a client is used as the client', async () => {
  const connecting = connect('a:1', { lazy: true });
  expect(() => (connecting as unknown as Client).put('k', 'v')).toThrow(/write "await connect\(…\)"/);
  expect(() => (connecting as unknown as Client).runtime).toThrow(/write "await connect\(…\)"/);
  expect(connecting).toBeInstanceOf(Promise);
  await (await connecting).close();
});

test('includes the line that called connect in the stack of an error', async () => {
  async function startService(): Promise<void> {
    await connect('a:1', { runtime, transport: script.transport, deadlineMs: 100 });
  }
  const { runtime, script } = await unreachable();
  const error = await runtime.run(startService()).catch((caught: unknown) => caught);
  expect(error).toMatchObject({ code: 'unavailable', stack: expect.stringMatching(/startService .*connect\.test\.ts/) });
});
