// Tests of a start that fails. The client runs in virtual time, and the test says what the process is waiting for.
import { once } from 'node:events';
import { type AddressInfo, createServer, connect as dial } from 'node:net';
import conclavePlugin from '@conclave/frameworks/fastify';
import { type Conclave, ConclaveModule, WhileLeading } from '@conclave/frameworks/nestjs';
import { type Leadership, lock } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster, type TestCluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { Test } from '@nestjs/testing';
import Fastify from 'fastify';
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest';

let c: TestCluster;
let client: Client;
let resources: string[];
const options = { name: 'cart', handleSignals: false };

beforeEach(async () => {
  c = await cluster({ size: 1 });
  client = await c.client();
  await eventually('the clients of earlier test files have no timers', () => client.context.pendingTimers === 0);
  resources = [];
  const spy = vi.spyOn(process, 'getActiveResourcesInfo').mockImplementation(() => resources);
  return async () => {
    spy.mockRestore();
    await c.close();
  };
});

async function withFailingPlugin() {
  const app = Fastify();
  await app.register(conclavePlugin, { ...options, client });
  void app.register(() => Promise.reject(new Error('no cache')));
  return { app };
}

async function afterHandledFailure(): Promise<Conclave> {
  const { app } = await withFailingPlugin();
  void app.after((_error) => undefined);
  await app.after();
  return app.conclave;
}

async function stateAfter(ms: number): Promise<string> {
  await c.advance(ms);
  return client.state.state;
}

test.for(['Timeout', 'ProcessWrap', 'TCPSocketWrap'])('keeps the client until the last %s of the program has ended', async (resource) => {
  const database = createServer().listen(0, '127.0.0.1');
  await once(database, 'listening');
  const socket = dial((database.address() as AddressInfo).port, '127.0.0.1');
  onTestFinished(() => void database.close());
  onTestFinished(() => void socket.destroy());
  await once(socket, 'connect');
  await afterHandledFailure();
  resources = [resource];
  expect(await stateAfter(60_000)).toBe('ready');
  resources = [];
  expect(await stateAfter(2_000)).toBe('closed');
});

test('keeps the client while the program waits for a lock', async () => {
  const held = await c.run(lock(await c.client(), 'migration'));
  const migrated = (await afterHandledFailure()).lock('migration', async () => 'done');
  await c.advance(60_000);
  await c.run(held.release());
  expect(await c.run(migrated)).toBe('done');
});

test('closes the client if all timers belong to clients', async () => {
  await using store = await startServer();
  await using real = await connect({ endpoints: 'memory', transport: store.transport });
  await real.lease.grant({ ttlSeconds: 3_600 });
  await afterHandledFailure();
  resources = ['Timeout'];
  expect(await stateAfter(11_000)).toBe('closed');
  await real.close();
  expect(real.context.pendingTimers).toBe(0);
});

test('closes the client despite a timer if the framework allows no second attempt', async () => {
  const { app } = await withFailingPlugin();
  await expect(app.ready()).rejects.toThrow('no cache');
  resources = ['Timeout'];
  expect(await stateAfter(11_000)).toBe('closed');
});

test('NestJS does no work between a failed hook and the next attempt, and then does it once', async () => {
  const terms: Leadership[] = [];
  let attempts = 0;
  class Mailer {
    @WhileLeading('mailer')
    poll(leadership: Leadership): void {
      terms.push(leadership);
    }
    onApplicationBootstrap(): void {
      if (attempts++ === 0) throw new Error('no database');
    }
  }
  const module = await Test.createTestingModule({
    imports: [ConclaveModule.forRoot({ ...options, client })],
    providers: [Mailer],
  }).compile();
  const app = module.createNestApplication();
  await expect(app.init()).rejects.toThrow('no database');
  resources = ['Timeout'];
  await c.advance(15_000);
  expect(terms).toEqual([]);
  await app.init();
  await c.until(() => terms.length === 1);
  expect((await c.run(client.list(prefix('mailer/')))).kvs).toHaveLength(1);
  await c.run(app.close());
});
