// Runs the same scenarios of the SDK on the built-in HTTP/2 and on grpc-js, on both sides, and compares their outcomes.
import { lock } from '@conclave/recipes';
import { type Client, type ConclaveError, connect, prefix, put } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { captureWarnings, eventually, repetitions } from '@conclave/testkit';
import type { GrpcImplementation } from '@conclave/wire';
import { expect, test } from 'vitest';

const outcomeOf = (call: Promise<unknown>): Promise<string> =>
  call.then(
    () => 'ok',
    ({ code, outcome }: ConclaveError) => `${code} ${outcome}`,
  );

/** Returns how often each value occurs. */
function tally(values: readonly unknown[]): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const value of values) counts[String(value)] = (counts[String(value)] ?? 0) + 1;
  return counts;
}

const times = <T>(count: number, make: (at: number) => T): T[] => Array.from({ length: count }, (_, at) => make(at));

async function fill(client: Client, start: string, keys: number, valueBytes: number): Promise<void> {
  const value = 'v'.repeat(valueBytes);
  for (let from = 0; from < keys; from += 10)
    await client
      .txn()
      .then(...times(10, (at) => put(`${start}${String(from + at).padStart(4, '0')}`, value)))
      .commit();
}

async function pausedWatches(client: Client): Promise<object> {
  await using held = await lock(client, 'job', { ttlSeconds: 120 });
  const counts = times(100, () => 0);
  let isPausing = true;
  const watches = counts.map((_, at) => {
    const watch = client.watch(prefix('events/'), { startRevision: held.token });
    watch.subscribe(() => {
      counts[at]!++;
      if (isPausing) watch.pause();
    });
    return watch;
  });
  await client.put('events/first', '');
  await eventually('every watch is paused', () => counts.every((count) => count === 1));
  await fill(client, 'events/', 40, 10_000);
  const fresh = client.watch('other', { startRevision: held.token })[Symbol.asyncIterator]();
  const meanwhile = [await outcomeOf(client.put('other', 'x')), await outcomeOf(client.get('other')), await outcomeOf(fresh.next())];
  await fresh.return?.();
  isPausing = false;
  for (const watch of watches) watch.resume();
  await eventually('every watch has caught up', () => counts.every((count) => count >= 41));
  return { meanwhile, events: tally(counts), isLockLost: held.signal.aborted };
}

async function openScans(client: Client): Promise<object> {
  await fill(client, 'rows/', 200, 20_000);
  const scans = times(20, () => client.scan(prefix('rows/'))[Symbol.asyncIterator]());
  const puts: string[] = [];
  for (const scan of scans) {
    for (let key = 0; key < 31; key++) await scan.next();
    puts.push(await outcomeOf(client.put('progress', '')));
  }
  const rests = scans.map(async (scan, at) => {
    if (at % 4 > 0) return (await scan.return?.(undefined)) && 'left';
    let keys = 0;
    while ((await scan.next()).done !== true) keys++;
    return keys;
  });
  return { puts: tally(puts), rests: tally(await Promise.all(rests)) };
}

async function largeMessages(client: Client): Promise<object> {
  const value = 'v'.repeat(1_400_000);
  const puts = await Promise.all([...times(8, (at) => client.put(`large/${at}`, value)), client.put('small', '')].map(outcomeOf));
  const lists = times(3, async () => (await client.list(prefix('large/'))).kvs.filter((kv) => kv.value === value).length);
  const abandoned = new AbortController();
  const cancelled = outcomeOf(client.list(prefix('large/'), { signal: abandoned.signal }));
  abandoned.abort();
  const tooLarge = await Promise.all([1_600_000, 3_000_000].map((bytes) => outcomeOf(client.put('large', 'v'.repeat(bytes)))));
  return {
    puts: tally(puts),
    lists: await Promise.all(lists),
    cancelled: await cancelled,
    tooLarge,
    after: await outcomeOf(client.get('small')),
  };
}

const scenarios: readonly (readonly [string, (client: Client) => Promise<object>, object])[] = [
  ['100 paused watches', pausedWatches, { meanwhile: ['ok', 'ok', 'ok'], events: { 41: 100 }, isLockLost: false }],
  ['20 open scans', openScans, { puts: { ok: 20 }, rests: { 169: 5, left: 15 } }],
  [
    'large messages',
    largeMessages,
    {
      puts: { ok: 9 },
      lists: [8, 8, 8],
      cancelled: 'cancelled not-applied',
      tooLarge: ['request-too-large not-applied', 'request-too-large not-applied'],
      after: 'ok',
    },
  ],
];

/** Client and server. The pairs with grpc-js run with the proofs. */
const pairs: readonly (readonly [GrpcImplementation, GrpcImplementation])[] = [
  ['built-in', 'built-in'],
  ['grpc-js', 'grpc-js'],
  ['built-in', 'grpc-js'],
  ['grpc-js', 'built-in'],
];

test.each(scenarios)('with %s, every pair of transports has the same outcome', { timeout: 240_000 }, async (_name, scenario, expected) => {
  using warnings = captureWarnings();
  for (const [ofClient, ofServer] of pairs.slice(0, repetitions(1, 4))) {
    // The server pings after every 20 ms of silence, and the client when a response takes half a second.
    const pinging = { grpcKeepaliveIntervalMs: 20, grpcKeepaliveTimeoutMs: 120_000 };
    await using server = await startServer({ listen: '127.0.0.1:0', grpc: ofServer, ...pinging });
    await using client = await connect({ endpoints: server.endpoints, grpc: ofClient, deadlineMs: 60_000, keepaliveTimeoutMs: 60_000 });
    const states: string[] = [];
    const subscription = client.status().subscribe(({ state }) => void states.push(state));
    const outcome = await scenario(client);
    subscription.unsubscribe();
    expect({ outcome, states: [...new Set(states)] }, `a ${ofClient} client of a ${ofServer} server`).toEqual({
      outcome: expected,
      states: ['ready'],
    });
  }
  expect(warnings.all).toEqual([]);
});
