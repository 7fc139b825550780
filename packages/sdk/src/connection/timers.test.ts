// Measures each row of docs/internals/timers.md, and the relations between the timers that the page states.
import { readFileSync } from 'node:fs';
import {
  LeaseGrantRequest,
  LeaseGrantResponse,
  LeaseKeepAliveRequest,
  LeaseKeepAliveResponse,
  RangeResponse,
  StatusResponse,
  TxnRequest,
  TxnResponse,
  WatchRequest,
  WatchResponse,
} from '@conclave/protocol';
import { key, type Logger, prefix, put } from '@conclave/sdk';
import { type ScriptedCall, scriptedClient } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { describe, expect, onTestFinished, test } from 'vitest';
import { attemptsMax } from './redial.ts';

const header = { revision: 10, raftTerm: 1 };

function responseTo({ path, request }: ScriptedCall): Uint8Array {
  if (path.endsWith('/LeaseGrant')) return LeaseGrantResponse.encode(LeaseGrantRequest.decode(request));
  if (path.endsWith('/Status')) return StatusResponse.encode({ version: '3.5.30' });
  if (!path.endsWith('/Txn')) return RangeResponse.encode({ header });
  const responses = TxnRequest.decode(request).success.map(() => ({ responsePut: { header } }));
  return TxnResponse.encode({ header, succeeded: true, responses });
}

function streamResponseTo(path: string, request: Uint8Array, ttl: number): Uint8Array {
  if (path.endsWith('/LeaseKeepAlive')) return LeaseKeepAliveResponse.encode({ id: LeaseKeepAliveRequest.decode(request).id, ttl });
  const { createRequest } = WatchRequest.decode(request);
  return WatchResponse.encode({ header, watchId: createRequest?.watchId ?? -1n, created: createRequest !== undefined });
}

interface Setup {
  readonly endpoints?: string;
  readonly answerMs?: number;
  readonly ttlSeconds?: number;
  /** Whether frozen members still answer pings, as a member without a quorum does. */
  readonly answersPings?: boolean;
}

/** Returns a client that has measured its store. Members that are frozen keep their connections, but answer nothing. */
async function start({ endpoints = 'a:1,b:1,c:1', answerMs = 0, ttlSeconds = 10, answersPings = false }: Setup = {}) {
  const logged: string[] = [];
  const log: Logger = { ...silentLog, warn: (fields, message) => void logged.push(`${JSON.stringify(fields)} ${message}`) };
  const { runtime, script, client } = await scriptedClient({ endpoints, log });
  onTestFinished(() => runtime.run(client.close()));
  let isFrozen = (_address: string): boolean => false;
  script.unimplemented.add('/etcdserverpb.KV/RangeStream');
  script.reach = (address) => !isFrozen(address) || 'silent';
  script.answersPing = (address) => answersPings || !isFrozen(address);
  script.onCall = (call) => isFrozen(call.address) || runtime.timer(answerMs, () => call.reply(responseTo(call)));
  script.onStream = (stream) => {
    stream.onWrite = (request) =>
      isFrozen(stream.address) || stream.isEnded || stream.send(streamResponseTo(stream.path, request, ttlSeconds));
  };
  for (let count = 0; count < 6; count++) await runtime.run(client.get('k'));
  let frozenAt = 0;
  return {
    runtime,
    script,
    client,
    ttlSeconds,
    hasLogged: (text: string) => logged.some((line) => line.includes(text)),
    /** Freezes one member, or all. */
    freeze(member?: string): void {
      isFrozen = (address) => address === (member ?? address);
      frozenAt = runtime.monotonic();
    },
    /** Returns the time from the freeze until the condition holds. */
    async until(condition: () => boolean): Promise<number> {
      await runtime.runUntil(condition, { deadlineMs: 120_000 });
      return runtime.monotonic() - frozenAt;
    },
    /** Returns the time from the freeze until the list has grown by `count`. */
    untilMore(list: readonly unknown[], count = 1): Promise<number> {
      const { length } = list;
      return this.until(() => list.length >= length + count);
    },
  };
}

type World = Awaited<ReturnType<typeof start>>;

/** Makes a call, and freezes the member that gets it. Returns a function that tells whether the call has ended. */
function freezeAt({ script, freeze }: World, call: Promise<unknown>): () => boolean {
  let hasEnded = false;
  void Promise.allSettled([call]).then(() => {
    hasEnded = true;
  });
  freeze(script.call.address);
  return () => hasEnded;
}

function untilHedged(world: World, call: Promise<unknown>): Promise<number> {
  const { path } = world.script.call;
  const sent = (): number => world.script.calls.filter((one) => one.path === path).length;
  const before = sent();
  freezeAt(world, call);
  return world.until(() => sent() > before);
}

/** Freezes all members at the moment at which the first renewal of a lease is answered. */
async function freezeAfterRenewal<Holder>({ runtime, script, freeze }: World, granting: Promise<Holder>): Promise<Holder> {
  const holder = await runtime.run(granting);
  await runtime.runUntil(() => script.streams.some(({ path }) => path.endsWith('/LeaseKeepAlive')));
  freeze();
  return holder;
}

const frozenLease = (world: World) => freezeAfterRenewal(world, world.client.lease.grant({ ttlSeconds: world.ttlSeconds }));
const plainWrite = ({ client }: World) => client.put('k', 'v');
const copyable = { deadlineMs: 5_000, onCopy() {} };

/** Measurements, by the words with which the column "what happens" begins. */
const rows = {
  'The call is overdue': (world) => untilHedged(world, world.client.get('k')),
  'The member has not answered a probe for': (world) =>
    untilHedged(world, world.client.txn().if(key('k').missing()).then(put('k', '')).commit(copyable)),
  'The list is overdue': (world) => untilHedged(world, world.client.list(prefix('k'))),
  'The client pings the member |': (world) => {
    freezeAt(world, plainWrite(world));
    return world.untilMore(world.script.pings);
  },
  'The circuit breaker': (world) => {
    freezeAt(world, world.client.get('k'));
    return world.until(() => world.client.state.endpoints.some(({ failure }) => failure !== undefined));
  },
  'The member has not answered a probe, sent': async (world) => {
    world.client.watch('k').subscribe();
    await world.runtime.advance(5_000);
    await world.untilMore(world.script.calls);
    world.freeze(world.script.stream.address);
    return world.untilMore(world.script.streams);
  },
  'The ping times out': (world) => world.until(freezeAt(world, plainWrite(world))),
  'The next renewal is sent': async (world) => {
    await frozenLease(world);
    return world.untilMore(world.script.stream.written);
  },
  'The renewal has waited': async (world) => {
    await frozenLease(world);
    return world.untilMore(world.script.streams);
  },
  'The call fails': (world) => {
    world.script.answersPing = () => true;
    return world.until(freezeAt(world, plainWrite(world)));
  },
  'A third of the TTL is left': async (world) => {
    const session = await freezeAfterRenewal(world, world.client.session({ ttlSeconds: world.ttlSeconds }));
    return world.until(() => session.state.state === 'at-risk');
  },
  'The client logs that the lease is at risk': async (world) => {
    await frozenLease(world);
    return world.until(() => world.hasLogged('a lease is at risk'));
  },
  'The attempt to reconnect is given up': (world) => {
    freezeAt(world, plainWrite(world));
    return world.untilMore(world.script.connections, 2);
  },
  'The lease is lost': async (world) => {
    const { signal } = await frozenLease(world);
    return world.until(() => signal.aborted);
  },
  'The view becomes': async (world) => {
    const view = await world.runtime.run(world.client.view('k'));
    await world.runtime.advance(5_000);
    world.script.answersPing = () => true;
    world.freeze();
    return world.until(() => view.state.state === 'stale');
  },
  'The client pings the member, and reconnects': async (world) => {
    world.freeze();
    world.client.watch('k', { startRevision: 5 }).subscribe();
    return world.untilMore(world.script.pings);
  },
  'The client warns': (world) => {
    world.freeze();
    world.script.cut();
    return world.until(() => world.hasLogged('CONCLAVE_STORE_UNAVAILABLE'));
  },
  'The next plain write waits': async (world) => {
    let silenceMs = 0;
    while (world.script.pings.length === 0) {
      silenceMs += 1_000;
      await world.runtime.advance(silenceMs + 1);
      await world.runtime.run(Promise.all([plainWrite(world), plainWrite(world), plainWrite(world)]));
    }
    return silenceMs;
  },
} satisfies Record<string, (world: World) => Promise<number>>;

/** Rows of the page, with their times in milliseconds. */
const table = [
  ...readFileSync('docs/internals/timers.md', 'utf8').matchAll(/^\| (by )?(?:([\d.]+) to )?([\d.]+) (m?s).*?\|.*?\| (.*)/gm),
].map(([, by, from, to, unit, text = '']) => {
  const unitMs = unit === 's' ? 1_000 : 1;
  // The page rounds seconds to tenths, and the client's clock has steps of 25 ms.
  const slackMs = unit === 's' ? 100 : 25;
  const leastMs = by === undefined ? Number(from ?? to) * unitMs - slackMs : 0;
  const measure = Object.entries(rows).find(([words]) => text.startsWith(words))?.[1];
  return { time: `${to} ${unit}`, text: text.slice(0, 40), leastMs, mostMs: Number(to) * unitMs + slackMs, measure };
});

test('each row of the page has its measurement', () => {
  expect(table.map(({ measure }) => measure)).toEqual(Object.values(rows));
});

test.for(table)('at $time: $text', async ({ leastMs, mostMs, measure }) => {
  const tookMs = await measure?.(await start());
  expect(tookMs).toBeGreaterThanOrEqual(leastMs);
  expect(tookMs).toBeLessThanOrEqual(mostMs);
});

describe('relations', () => {
  type Row = keyof typeof rows;
  const timeOf = async (row: Row, setup?: Setup): Promise<number> => rows[row](await start(setup));

  test('a call is hedged, and its connection replaced, before its deadline', async () => {
    const times: number[] = [];
    for (const row of ['The call is overdue', 'The list is overdue', 'The ping times out', 'The call fails'] as const)
      times.push(await timeOf(row));
    expect(times).toEqual([...new Set(times)].sort((one, other) => one - other));
  });

  test.for([2, 10, 60])('a lease of %i s is renewed, repeated, reported and lost in this order, within its TTL', async (ttlSeconds) => {
    const order: readonly Row[] = [
      'The next renewal is sent',
      'The renewal has waited',
      'A third of the TTL is left',
      'The client logs that the lease is at risk',
      'The lease is lost',
    ];
    const times: number[] = [];
    for (const row of order) times.push(await timeOf(row, { ttlSeconds, answersPings: true }));
    times.push(ttlSeconds * 1_000);
    expect(times).toEqual([...new Set(times)].sort((one, other) => one - other));
  });

  test.for([
    { answerMs: 1, timeoutMs: 100 },
    { answerMs: 400, timeoutMs: 3_200 },
    { answerMs: 4_000, timeoutMs: 10_000 },
  ])('answers within $answerMs ms give an adaptive timeout of $timeoutMs ms', async ({ answerMs, timeoutMs }) => {
    const { client } = await start({ answerMs });
    expect(client.context.timeoutMs).toBe(timeoutMs);
  });

  test('the longest adaptive timeout is the default TTL', async () => {
    const { runtime, client } = await start({ answerMs: 1_300 });
    const session = await runtime.run(client.session());
    expect(client.context.timeoutMs).toBe(session.lease.ttlSeconds * 1_000);
  });

  test.for(['The call is overdue', 'The ping times out', 'The renewal has waited'] as const)('a slow store delays: %s', async (row) => {
    expect(await timeOf(row, { answerMs: 400 })).toBeGreaterThan((await timeOf(row)) + 1_000);
  });

  test.for(['The call fails', 'The lease is lost'] as const)('a slow store does not delay: %s', async (row) => {
    expect(await timeOf(row, { answerMs: 400 })).toBeLessThanOrEqual(await timeOf(row));
  });

  test('with one address, an overdue renewal causes a ping, and all short attempts to connect begin before the lease is lost', async () => {
    const world = await start({ endpoints: 'a:1' });
    const { signal } = await frozenLease(world);
    const connections = world.script.connections.length;
    expect(await world.untilMore(world.script.pings)).toBeCloseTo(await timeOf('The renewal has waited'), -1);
    await world.until(() => signal.aborted);
    // The ordinary ping is lost meanwhile, which opens one more connection.
    expect(world.script.connections.length - connections).toBe(attemptsMax + 1);
  });
});
