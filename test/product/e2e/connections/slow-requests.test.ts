import { Auth, KV, Lock } from '@conclave/protocol';
import { type Client, connect, list, prefix, put } from '@conclave/sdk';
import { type ConclaveServer, type ServerOptions, startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { type Runtime, silentLog, systemRuntime } from '@conclave/wire';
import { afterEach, expect, test } from 'vitest';

/** Shorter than any call. */
const always = 1e-6;
let server: ConclaveServer;
let client: Client;
let lines: Record<string, unknown>[];
let skippedMs: number;

async function start(options: ServerOptions): Promise<void> {
  [lines, skippedMs] = [[], 0];
  const system = systemRuntime();
  const runtime: Runtime = { ...system, monotonic: () => system.monotonic() + skippedMs };
  const log = { ...silentLog, warn: (fields: object, message: string) => void lines.push({ ...fields, message }) };
  server = await startServer({ listen: 'http://127.0.0.1:0', bcryptCost: 4, runtime, log, ...options });
  client = await connect({ endpoints: server.endpoints });
}

afterEach(async () => {
  await client.close();
  await server.close();
});

const linesOf = ({ path }: { readonly path: string }) => lines.filter(({ method }) => method === path);

function call(path: string, request: Uint8Array): Promise<number> {
  const connection = server.transport('memory');
  return new Promise<number>((resolve) => connection.unary(path, request, {}, ({ code }) => resolve(code))).finally(() =>
    connection.close(),
  );
}

test('a slow request is logged with its keys, sizes, user and address, and without values and passwords', async () => {
  await start({ warningUnaryRequestMs: always });
  await client.users.add('root', { password: 'secret password' });
  await client.users.grantRole('root', 'root');
  await client.auth.enable();
  await client.close();
  skippedMs += 10_000;
  client = await connect({ endpoints: server.endpoints, credentials: { username: 'root', password: 'secret password' } });
  await client.put(`a\n${'k'.repeat(200)}`, 'secret value');
  await client
    .txn()
    .then(list(prefix('a')), put('b', 'secret value'))
    .commit();
  const common = { message: 'slow request', status: 'OK', user: 'root', peer: expect.stringMatching(/^127.0.0.1:\d+$/) };
  expect(linesOf(KV.methods.put)).toMatchObject([{ ...common, key: `a\\x0a${'k'.repeat(98)}...`, requestBytes: 219 }]);
  expect(linesOf(KV.methods.txn)).toMatchObject([{ ...common, key: 'a', rangeEnd: 'b', operations: 2 }]);
  expect(linesOf(KV.methods.txn)[0]?.['responseBytes']).toBeGreaterThan(200);
  expect(linesOf(Auth.methods.authenticate)).not.toEqual([]);
  expect(JSON.stringify(lines)).not.toMatch(/secret|CONCLAVE_/);
});

test('calls that wait by design are not slow, and a malformed request is logged without keys', async () => {
  await start({ warningUnaryRequestMs: always });
  const { lock } = Lock.methods;
  const { compact, range } = KV.methods;
  await client.put('a', '');
  expect(await call(lock.path, lock.input.encode({ name: Buffer.from('lock') }))).toBe(0);
  expect(await call(compact.path, compact.input.encode({ revision: 1, physical: true }))).toBe(0);
  expect([linesOf(lock), linesOf(compact)]).toEqual([[], []]);
  await call(compact.path, compact.input.encode({ revision: 2 }));
  await call(range.path, Uint8Array.of(0x0a, 9));
  expect([linesOf(compact).length, linesOf(range).at(-1)?.['status']]).toEqual([1, 'Internal']);
});

test('ten slow requests in 10 s are logged, and the others counted', async () => {
  await start({ warningUnaryRequestMs: always, warningApplyMs: 60_000 });
  skippedMs += 10_000;
  for (let at = 0; at < 10; at++) await client.put('a', '');
  skippedMs += 8_000;
  for (let at = 0; at < 15; at++) await client.put('a', '');
  const summary = await eventually('a summary', () => lines.find(({ leftOut }) => leftOut !== undefined));
  expect(summary['leftOut']).toBeGreaterThan(0);
  expect(summary['longest']).toMatchObject({ method: KV.methods.put.path });
  expect(linesOf(KV.methods.put).length + Number(summary['leftOut'])).toBe(25);
});

test('an entry that is slow to apply is logged, and a request below its threshold is not', async () => {
  await start({ warningUnaryRequestMs: 60_000, warningApplyMs: always });
  await client.put('a', '');
  expect(lines).toContainEqual(expect.objectContaining({ message: 'slow apply', kind: 'put', index: expect.any(Number) }));
  expect(linesOf(KV.methods.put)).toEqual([]);
});
