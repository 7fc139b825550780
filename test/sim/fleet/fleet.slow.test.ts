// Counts what one event costs the store in a small fleet and in a large one. CONCLAVE_PROOFS=whole makes the large one larger, and
// CONCLAVE_FLEET_TABLE=1 prints the counts.
import { once } from 'node:events';
import { campaign, config, discover, flags, type Leadership, observe, register, rollout } from '@conclave/recipes';
import { queue, type RateLimitOptions, rateLimit, shards } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { proofSize } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { CountedFleet, type Counts } from './counted-fleet.ts';

interface Case {
  readonly name: string;
  /** Number of processes in the long form. Default: 1,000. */
  readonly whole?: number;
  /** Number of members of the store. Default: 1. */
  readonly members?: number;
  /** Most requests, in a fleet of any size. */
  readonly requests: number;
  /** Further requests for each process, where every process has to act. */
  readonly requestsEach?: number;
  /** Watch events for each further process, where every process has to know. Default: 0. */
  readonly eventsEach?: number;
  /** Bytes of responses for each further process. Default: 0. */
  readonly bytesEach?: number;
  /** Bytes of watch events for each further process. Default: any. */
  readonly eventBytesEach?: number;
  run(fleet: CountedFleet): Promise<Counts>;
}

const smallSize = 10;
const settings = { schema: z.object({ limit: z.number() }), defaults: { limit: 1 } };
const forever = (): Promise<never> => new Promise(() => undefined);
const untilAborted = async ({ signal }: { signal: AbortSignal }): Promise<unknown> => signal.aborted || (await once(signal, 'abort'));

/** Starts processes that each use every recipe. */
async function startEverything(fleet: CountedFleet): Promise<void> {
  await fleet.each(async (client, at) => {
    await register(client, `service-${at >> 1}`, { address: `10.0.0.1:${1_000 + at}` });
    await discover(client, `service-${at >> 1}`);
    await config(client, 'shop', settings);
    await flags(client, 'shop');
    await rateLimit(client, 'mails', { limit: 100, perMs: 1_000 });
    await (await queue(client, 'mails')).consume(() => undefined);
    await shards(client, `tenants-${at >> 1}`, ['a', 'b'], untilAborted);
    campaign(client, 'boss').catch(() => undefined);
  });
  await fleet.cluster.advance(10_000);
}

async function changeLeader(fleet: CountedFleet, hasObservers: boolean): Promise<Counts> {
  const leaders: Leadership[] = [];
  await fleet.each(async (client) => {
    void campaign(client, 'boss').then((leadership) => leaders.push(leadership), forever);
    if (hasObservers) observe(client, 'boss').subscribe(() => undefined);
  });
  return await fleet.count(async () => {
    await leaders[0]?.resign();
    await fleet.cluster.until(() => leaders.length === 2);
  });
}

/** Starts idle consumers. The first attempt at the item `hang` never ends. */
async function startConsumers(fleet: CountedFleet) {
  const takers: Client[] = [];
  await fleet.each(async (client) => {
    await (await queue(client, 'mails')).consume({ retryDelayMs: 100 }, async ({ value, attempt }) => {
      takers.push(client);
      if (value === 'hang' && attempt === 1) await forever();
    });
  });
  const mails = await queue(await fleet.client(), 'mails');
  // Consumers that joined a short line list it once more before they learn that it is long.
  for (let at = 1; at <= 40; at++) {
    await mails.add('early');
    await fleet.cluster.until(() => takers.length === at);
  }
  await fleet.cluster.advance(1_000);
  takers.length = 0;
  return { mails, takers };
}

async function addItem(fleet: CountedFleet, delayMs: number): Promise<Counts> {
  const { mails, takers } = await startConsumers(fleet);
  return await fleet.count(async () => {
    await mails.add('mail', { delayMs });
    await fleet.cluster.until(() => takers.length === 1);
  });
}

/** Starts a group with four items for each member. */
async function startShards(fleet: CountedFleet) {
  const items = Array.from({ length: 4 * fleet.size }, (_, at) => `tenant-${at}`);
  const join = (client: Client) => shards(client, 'tenants', items, untilAborted, { settleMs: 1_000 });
  const groups = await fleet.each(join);
  await fleet.cluster.until(() => groups.every(({ state }) => state.owned.length === 4));
  return { groups, join };
}

/** Counts the cost of one token while all processes wait for tokens all the time. */
async function waitForTokens(fleet: CountedFleet, options: RateLimitOptions): Promise<Counts> {
  let taken = 0;
  const limits = await fleet.each((client) => rateLimit(client, 'mails', options));
  for (const limit of limits)
    void (async () => {
      for (; ; taken++) await limit.take().catch(forever);
    })();
  const tokens = Math.max(100, 3 * fleet.size);
  const patient = { deadlineMs: 3_600_000 };
  await fleet.cluster.until(() => taken >= 2 * tokens, patient);
  let before = 0;
  let at = 0;
  const counts = await fleet.count(async () => {
    before = taken;
    at = fleet.cluster.runtime.monotonic();
    await fleet.cluster.until(() => taken >= before + tokens, patient);
  });
  // Fewer requests must not leave tokens unused.
  const allowed = (options.limit * (fleet.cluster.runtime.monotonic() - at)) / options.perMs;
  expect(taken - before).toBeGreaterThan(0.8 * allowed);
  return per(counts, taken - before);
}

function per({ requests, bytes, events, eventBytes, renewals, probes }: Counts, things: number): Counts {
  return {
    requests: requests / things,
    probes: probes / things,
    bytes: bytes / things,
    events: events / things,
    eventBytes: eventBytes / things,
    renewals: renewals / things,
  };
}

const cases: readonly Case[] = [
  {
    name: 'half a minute at rest',
    requests: 0,
    async run(fleet) {
      await startEverything(fleet);
      return await fleet.count(() => fleet.cluster.advance(27_000));
    },
  },
  // Each process connects again, and resumes its watches.
  {
    name: 'a restart of all members',
    members: 3,
    requests: 0,
    requestsEach: 40,
    eventsEach: 1,
    bytesEach: 2_000,
    async run(fleet) {
      await startEverything(fleet);
      return await fleet.count(async () => {
        for (const member of [1, 2, 3]) fleet.cluster.crash(member);
        await fleet.cluster.advance(1_000);
        await fleet.cluster.restart();
        await fleet.cluster.advance(15_000);
      });
    },
  },
  { name: 'a new leader among candidates', requests: 4, run: (fleet) => changeLeader(fleet, false) },
  { name: 'a new leader among candidates that observe', requests: 4, eventsEach: 1, run: (fleet) => changeLeader(fleet, true) },
  { name: 'an item for idle consumers', requests: 18, run: (fleet) => addItem(fleet, 0) },
  { name: 'a delayed item for idle consumers', requests: 26, run: (fleet) => addItem(fleet, 2_000) },
  // A missing owner of a claim makes a consumer list all others.
  {
    name: 'a consumer that dies with an item',
    requests: 32,
    bytesEach: 450,
    async run(fleet) {
      const { mails, takers } = await startConsumers(fleet);
      await mails.add('hang');
      await fleet.cluster.until(() => takers.length === 1);
      return await fleet.count(async () => {
        fleet.cluster.crash(takers[0] as Client);
        await fleet.cluster.until(() => takers.length === 2);
      });
    },
  },
  // Each member offers the list of all members, and the new one reads it.
  {
    name: 'a member that joins a shard group',
    whole: 300,
    requests: 20,
    eventsEach: 1,
    bytesEach: 300,
    async run(fleet) {
      const { join } = await startShards(fleet);
      const client = await fleet.client();
      return await fleet.count(async () => {
        const group = await join(client);
        await fleet.cluster.until(() => group.state.owned.length >= 3);
      });
    },
  },
  {
    name: 'a member that leaves a shard group',
    whole: 300,
    requests: 6,
    eventsEach: 1,
    async run(fleet) {
      const { groups } = await startShards(fleet);
      return await fleet.count(async () => await groups.at(-1)?.close());
    },
  },
  {
    name: 'a batch of tokens beside idle processes',
    requests: 2,
    async run(fleet) {
      const [limit] = await fleet.each((client) => rateLimit(client, 'mails', { limit: 100, perMs: 1_000 }));
      return await fleet.count(async () => await limit?.take(10));
    },
  },
  // Each process writes the same key, and repeats a write that has lost the race.
  {
    name: 'a batch of tokens that each process takes at the same moment',
    whole: 120,
    requests: 0,
    requestsEach: 20,
    bytesEach: 2_000,
    async run(fleet) {
      const limits = await fleet.each((client) => rateLimit(client, 'mails', { limit: 100_000, perMs: 1_000, batch: 10 }));
      return await fleet.count(() => Promise.all(limits.map((limit) => limit.take(10).then(() => limit.take()))));
    },
  },
  { name: 'a token among waiting processes', whole: 120, requests: 2, run: (fleet) => waitForTokens(fleet, { limit: 20, perMs: 1_000 }) },
  // A waiting process learns only by reading that others have taken the room.
  {
    name: 'a token of a strict limit among waiting processes',
    whole: 120,
    requests: 5,
    requestsEach: 0.5,
    bytesEach: 300,
    run: (fleet) => waitForTokens(fleet, { limit: 20, perMs: 1_000, strict: true }),
  },
  {
    name: 'an instance that is replaced, with as many callers as instances',
    whole: 500,
    requests: 12,
    eventsEach: 3,
    async run(fleet) {
      const start = (client: Client, at: number) => register(client, 'cart', { address: `10.0.0.1:${1_000 + at}`, drainMs: 500 });
      const [old] = await fleet.each(start);
      await fleet.each((client) => discover(client, 'cart'));
      const client = await fleet.client();
      return await fleet.count(async () => {
        await start(client, fleet.size);
        await old?.close();
        await fleet.cluster.advance(35_000);
      });
    },
  },
  {
    name: 'an instance that dies, with as many callers as instances',
    whole: 500,
    requests: 0,
    eventsEach: 1,
    async run(fleet) {
      const [client] = await fleet.each((own, at) => register(own, 'cart', { address: `10.0.0.1:${1_000 + at}` }).then(() => own));
      await fleet.each((own) => discover(own, 'cart'));
      return await fleet.count(async () => {
        fleet.cluster.crash(client as Client);
        await fleet.cluster.advance(45_000);
      });
    },
  },
  // One process saves the last good copy. Each other one asks whether that is due, and downloads nothing.
  {
    name: 'a changed setting',
    requests: 10,
    requestsEach: 1,
    eventsEach: 3,
    bytesEach: 100,
    async run(fleet) {
      const [first] = await fleet.each((client) => config(client, 'shop', { ...settings, report: false }));
      return await fleet.count(async () => await first?.set('limit', 2, { layer: 'service' }));
    },
  },
  // A report is one write of each process.
  {
    name: 'a changed setting that each process reports',
    requests: 10,
    requestsEach: 2,
    eventsEach: 3,
    bytesEach: 150,
    async run(fleet) {
      const [first] = await fleet.each((client) => config(client, 'shop', { ...settings, report: true }));
      return await fleet.count(async () => await first?.set('limit', 2, { layer: 'service' }));
    },
  },
  {
    name: 'half a minute at rest with reports and verify',
    requests: 0,
    async run(fleet) {
      await fleet.each((client) => config(client, 'shop', { ...settings, report: true, verify: () => true }));
      return await fleet.count(() => fleet.cluster.advance(27_000));
    },
  },
  // Each process gets and reports six rounds and the end. The size of a round must not depend on the number of its processes.
  {
    name: 'a trial in three stages',
    requests: 64,
    requestsEach: 11,
    eventsEach: 20,
    bytesEach: 1_900,
    eventBytesEach: 6_500,
    async run(fleet) {
      await fleet.each((client) => config(client, 'shop', { ...settings, report: true }));
      const { trials } = operations(await fleet.client());
      return await fleet.count(async () => {
        const trial = await trials.start('shop', { limit: 2 }, { stages: [1, '25%', '100%'], soakMs: 1_000 });
        expect((await trial.result).outcome).toBe('completed');
      });
    },
  },
  {
    name: 'a changed flag',
    requests: 4,
    eventsEach: 1,
    async run(fleet) {
      const [first] = await fleet.each((client) => flags(client, 'shop'));
      return await fleet.count(async () => await first?.set('checkout', rollout({ percent: 10 })));
    },
  },
];

async function countIn(size: number, { run, members }: Case): Promise<Counts> {
  await using fleet = await CountedFleet.start(size, members);
  return await fleet.cluster.run(() => run(fleet), { deadlineMs: 36_000_000 });
}

test.each(cases.map((one) => [one.name, one] as const))(
  'the cost of %s grows only where it must',
  async (name, one) => {
    const { requests, requestsEach = 0, eventsEach = 0, bytesEach = 0, eventBytesEach = Number.POSITIVE_INFINITY } = one;
    const largeSize = proofSize(40, one.whole ?? 1_000);
    const small = await countIn(smallSize, one);
    const large = await countIn(largeSize, one);
    if (process.env['CONCLAVE_FLEET_TABLE'] !== undefined) process.stdout.write(`${JSON.stringify({ name, small, largeSize, large })}\n`);
    const added = largeSize - smallSize;
    expect(small.requests).toBeLessThanOrEqual(requests + requestsEach * smallSize);
    expect(large.requests).toBeLessThanOrEqual(requests + requestsEach * largeSize);
    // The constants allow for longer numbers and for another order of events.
    expect(large.events - small.events).toBeLessThanOrEqual(5 + eventsEach * added);
    expect(large.bytes - small.bytes).toBeLessThanOrEqual(3_000 + bytesEach * added);
    expect(large.eventBytes - small.eventBytes).toBeLessThanOrEqual(eventBytesEach * added);
  },
  proofSize(180_000, 1_800_000),
);

test.each([
  [10, 6],
  [100, 3],
])('among %d clients, each probes %d times in 10 s, and its view stays synced', async (size, probes) => {
  await using fleet = await CountedFleet.start(size);
  const states = new Set<string>();
  const counts = await fleet.cluster.run(
    async () => {
      await fleet.each(async (client) => {
        await client.lease.grant({ ttlSeconds: 10 });
        (await client.view('flag')).status().subscribe(({ state }) => states.add(state));
      });
      const writer = await fleet.client();
      await fleet.cluster.advance(10_000);
      return await fleet.count(async () => {
        for (let second = 0; second < 27; second++) await Promise.all([writer.put('other', ''), fleet.cluster.advance(1_000)]);
      });
    },
    { deadlineMs: 600_000 },
  );
  expect(counts.probes / size / 3).toBeCloseTo(probes, 0);
  expect([...states]).toEqual(['synced']);
});
