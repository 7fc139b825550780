// Holds every recipe to the same ranges and the same words for the options that mean the same.
import { campaign, config, discover, flags, lead, leader, lock, once, register, rollout, schedule, tryLock } from '@conclave/recipes';
import {
  barrier,
  counter,
  ids,
  latch,
  queue,
  rateLimit,
  readLock,
  semaphore,
  shards,
  trySemaphore,
  writeLock,
} from '@conclave/recipes/kit';
import { type Client, connect, type StandardSchemaV1 } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';

let server: ConclaveServer;
let client: Client;
let names = 0;

beforeAll(async () => {
  server = await startServer();
  client = await connect({ endpoints: server.name, transport: server.transport });
});
afterAll(async () => {
  await client?.close();
  await server?.close();
});

const freshName = (): string => `shared-${++names}`;
const nothing = async (): Promise<void> => {};
const schema: StandardSchemaV1 = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } };

interface Closable {
  close(): Promise<unknown>;
}

async function openAndClose(opening: Promise<Closable>): Promise<void> {
  await (await opening).close();
}

async function whileOpen<T extends Closable>(opening: Promise<T>, use: (opened: T) => Promise<unknown>): Promise<void> {
  const opened = await opening;
  try {
    await use(opened);
  } finally {
    await opened.close();
  }
}

async function leadOnce(name: string, options: object): Promise<void> {
  const own = await connect({ endpoints: server.name, transport: server.transport });
  try {
    await lead(own, name, options, async () => {
      void own.drain();
    });
  } finally {
    await own.close();
  }
}

async function openLatch(name: string): ReturnType<typeof latch> {
  const opened = await latch(client, name, { count: 1 });
  await opened.countDown('first');
  return opened;
}

const turn = ['timeoutMs', 'ttlSeconds', 'signal'] as const;
const start = ['timeoutMs', 'signal', 'lazy'] as const;
const request = ['timeoutMs', 'deadlineMs', 'signal'] as const;
const attempts = ['ttlSeconds', 'timeLimitMs', 'retries', 'maxAttempts', 'retryDelayMs'] as const;

type Call = (name: string, options: object) => Promise<unknown>;

/** Each function with the shared options that it takes, and a call that ends at once if nobody else has the name. */
const functions: Record<string, readonly [options: readonly Option[], call: Call]> = {
  lock: [turn, (name, options) => lock(client, name, options, nothing)],
  tryLock: [['ttlSeconds', 'signal'], (name, options) => tryLock(client, name, options, nothing)],
  readLock: [turn, (name, options) => readLock(client, name, options, nothing)],
  writeLock: [turn, (name, options) => writeLock(client, name, options, nothing)],
  semaphore: [turn, (name, options) => semaphore(client, name, { limit: 1, ...options }, nothing)],
  trySemaphore: [['ttlSeconds', 'signal'], (name, options) => trySemaphore(client, name, { limit: 1, ...options }, nothing)],
  campaign: [turn, async (name, options) => await (await campaign(client, name, options)).resign()],
  lead: [['ttlSeconds', 'signal'], leadOnce],
  leader: [request, (name, options) => leader(client, name, options)],
  once: [[...turn, 'timeLimitMs'], (name, options) => once(client, name, { keepSeconds: 60, ...options }, nothing)],
  // `schedule` refuses `timeoutMs` with a hint, because users who pass it mean `timeLimitMs`.
  schedule: [[...attempts, 'signal', 'lazy'], (name, options) => openAndClose(schedule(client, name, '0 0 1 1 *', nothing, options))],
  register: [[...start, 'ttlSeconds'], (name, options) => openAndClose(register(client, name, { address: 'a:1', drainMs: 0, ...options }))],
  discover: [start, (name, options) => openAndClose(discover(client, name, options))],
  config: [start, (name, options) => openAndClose(config(client, name, { schema, ...options }))],
  flags: [start, (name, options) => openAndClose(flags(client, name, options))],
  shards: [[...start, 'ttlSeconds'], (name, options) => openAndClose(shards(client, name, [], nothing, options))],
  barrier: [turn, (name, options) => openAndClose(barrier(client, name, { parties: 1, participant: 'eu', ...options }))],
  'barrier.wait': [
    request,
    (name, options) => whileOpen(barrier(client, name, { parties: 1, participant: 'eu' }), (step) => step.wait(options)),
  ],
  latch: [turn, (name, options) => latch(client, name, { count: 1, ...options })],
  'latch.countDown': [request, async (name, options) => await (await openLatch(name)).countDown('second', options)],
  'latch.wait': [request, async (name, options) => await (await openLatch(name)).wait(options)],
  'counter.add': [request, async (name, options) => await (await counter(client, name)).add(1, options)],
  'counter.get': [request, async (name, options) => await (await counter(client, name)).get(options)],
  'ids.next': [request, async (name, options) => await (await ids(client, name)).next(options)],
  rateLimit: [start, (name, options) => openAndClose(rateLimit(client, name, { limit: 1, perMs: 1_000, ...options }))],
  'rateLimit.take': [
    request,
    (name, options) => whileOpen(rateLimit(client, name, { limit: 1, perMs: 1_000, strict: true }), (rate) => rate.take(1, options)),
  ],
  'queue.add': [request, async (name, options) => await (await queue(client, name)).add('item', options)],
  'queue.remove': [request, async (name, options) => await (await queue(client, name)).remove('item', options)],
  'queue.counts': [request, async (name, options) => await (await queue(client, name)).counts(options)],
  'queue.consume': [
    [...start, ...attempts],
    async (name, options) => await openAndClose((await queue(client, name)).consume(nothing, options)),
  ],
};

const year = 366 * 24 * 3_600_000;
const infinity = Number.POSITIVE_INFINITY;

const ranges = {
  timeoutMs: { accepted: [0, 60_000.5, '60000', infinity], refused: -1, message: 'timeoutMs must be a number of 0 or more, not -1' },
  deadlineMs: { accepted: [60_000, infinity], refused: 'soon', message: 'deadlineMs must be a number of 0 or more, not "soon"' },
  timeLimitMs: { accepted: [60_000.5, infinity], refused: 0, message: 'timeLimitMs must be a number above 0, not 0' },
  ttlSeconds: { accepted: [60, 100_000, 9e9], refused: 0, message: 'ttlSeconds must be a whole number from 1 to 9000000000, not 0' },
  signal: { accepted: [new AbortController().signal], refused: {}, message: 'signal must be an AbortSignal, not an object' },
  lazy: { accepted: [true, false], refused: 'yes', message: 'lazy must be true or false, not "yes"' },
  retries: { accepted: [0, 100], refused: 0.5, message: 'retries must be a whole number of 0 or more, not 0.5' },
  maxAttempts: {
    accepted: [1, 2_000_000, infinity],
    refused: 0,
    message: 'maxAttempts must be a whole number of 1 or more, or Infinity, not 0',
  },
  retryDelayMs: { accepted: [0, year], refused: -1, message: 'retryDelayMs must be a number of milliseconds from 0 to a year, not -1' },
};

type Option = keyof typeof ranges;

describe.each(Object.entries(functions))('%s', (_, [options, call]) => {
  test.each(options)('takes the shared range of %s, and null', async (option) => {
    for (const value of [...ranges[option].accepted, null]) await call(freshName(), { [option]: value });
  });

  test.each(options)('refuses a bad %s with the shared words', async (option) => {
    const { refused, message } = ranges[option];
    await expect(call(freshName(), { [option]: refused })).rejects.toMatchObject({ code: 'invalid-argument', message });
  });

  test('refuses a misspelt option', async () => {
    const message = expect.stringContaining('has no option "singal": did you mean "signal"?');
    await expect(call(freshName(), { singal: true })).rejects.toMatchObject({ code: 'invalid-argument', message });
  });

  test('accepts an unknown field that is undefined', async () => {
    await call(freshName(), { singal: undefined });
  });
});

describe('a timeoutMs of 0 does not wait for other processes:', () => {
  const now = { timeoutMs: 0 };

  test.each(['lock', 'readLock', 'writeLock'])('%s', async (title) => {
    const name = freshName();
    await using _held = await lock(client, name);
    await expect(functions[title]?.[1](name, now)).rejects.toMatchObject({ code: 'lock-timeout' });
  });

  test('lock, which still waits for the lease of its session', async () => {
    await using session = await client.session({ lazy: true });
    await expect(lock(client, freshName(), { session, ...now }, nothing)).resolves.toBeUndefined();
  });

  test('lock, which gives up on the lease of its session if the store stays down', async () => {
    await using c = await cluster({ size: 1 });
    const cutOff = await c.client({ log: false });
    c.isolate(cutOff);
    const session = await c.run(cutOff.session({ lazy: true }));
    await expect(c.run(lock(cutOff, 'a', { session, ...now }, nothing))).rejects.toMatchObject({ code: 'lock-timeout' });
  });

  test('semaphore', async () => {
    const name = freshName();
    await using _permit = await semaphore(client, name, { limit: 1 });
    await expect(semaphore(client, name, { limit: 1, ...now })).rejects.toMatchObject({ code: 'lock-timeout' });
  });

  test('campaign', async () => {
    const name = freshName();
    await using _leadership = await campaign(client, name);
    await expect(campaign(client, name, now)).rejects.toMatchObject({ code: 'campaign-timeout' });
  });

  test('barrier.wait', async () => {
    await using step = await barrier(client, freshName(), { parties: 2, participant: 'eu' });
    await expect(step.wait(now)).rejects.toMatchObject({ code: 'barrier-timeout', message: expect.stringContaining('1 of 2 are missing') });
  });

  test('latch.wait', async () => {
    const closed = await latch(client, freshName(), { count: 1 });
    await expect(closed.wait(now)).rejects.toMatchObject({ code: 'latch-timeout', message: expect.stringContaining('1 of 1 are missing') });
  });

  test.each([true, false])('rateLimit.take with strict: %s, also behind a call that waits', async (strict) => {
    const rate = await rateLimit(client, freshName(), { limit: 1, perMs: year, strict });
    await rate.take(1, now);
    await expect(rate.take(1, now)).rejects.toMatchObject({ code: 'rate-limit-timeout' });
    const waiting = rate.take().catch((error: unknown) => error);
    await expect(rate.take(1, now)).rejects.toMatchObject({ code: 'rate-limit-timeout' });
    await rate.close();
    expect(await waiting).toMatchObject({ code: 'cancelled' });
  });
});

// Released programs rely on these differences.
describe('exceptions:', () => {
  test('schedule refuses timeoutMs, and names timeLimitMs', async () => {
    await expect(functions['schedule']?.[1](freshName(), { timeoutMs: 1_000 })).rejects.toThrow('timeLimitMs');
  });

  test('a deadlineMs of 0 keeps the meaning of the SDK, in which no time is left', async () => {
    await expect(leader(client, freshName(), { deadlineMs: 0 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
  });

  test('null is refused where leaving the option out would widen a change or a selection', async () => {
    const { operations } = await import('@conclave/recipes/operations');
    const ops = operations(client);
    const unknown = null as never;
    await expect(ops.flags.set('shop', 'a', rollout(), { ifRevision: unknown })).rejects.toThrow('ifRevision must be a revision');
    await expect(ops.flags.rollBack('shop', 'a', { to: unknown })).rejects.toThrow('to must be a revision');
    await expect(ops.config.set('cart', 'port', 1, { ifRevision: unknown })).rejects.toThrow('ifRevision must be a revision');
    await expect(ops.services.drain('cart', 'a', { ifRevision: unknown })).rejects.toThrow('ifRevision must be a revision');
    await expect(ops.barriers.remove('step', { kind: unknown })).rejects.toThrow('kind must be');
    await expect(discover(client, 'cart', { select: { version: unknown } })).rejects.toThrow('select.version must be');
  });

  test('locks take false for a signal, a lease or a session, and stubs of these when they are fixed', async () => {
    await expect(functions['lock']?.[1](freshName(), { signal: false, lease: false, session: false })).resolves.toBeUndefined();
    await expect(functions['lock']?.[1](freshName(), { fixed: true, session: {} })).resolves.toBeUndefined();
    await expect(functions['lock']?.[1](freshName(), { session: {} })).rejects.toThrow('session must be a Session');
  });

  test('operations refuse a misspelt option, which could widen a change', async () => {
    const { operations } = await import('@conclave/recipes/operations');
    await expect(operations(client).queues.list({ prefx: 'mail' } as never)).rejects.toMatchObject({ code: 'invalid-argument' });
  });
});
