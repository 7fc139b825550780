import {
  campaign,
  config,
  discover,
  flags,
  type Leadership,
  lead,
  leader,
  lock,
  observe,
  once,
  register,
  rollout,
  schedule,
  tryCampaign,
  tryLock,
  unlock,
} from '@conclave/recipes';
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
import { runCoordinator } from '@conclave/recipes/node-cron';
import type { Client } from '@conclave/sdk';
import { firstValueFrom } from 'rxjs';
import { z } from 'zod';
import { after, on, opening, type Play, plain, type Scene, type Stage } from './measure.ts';

const idle = async (): Promise<void> => undefined;
const owned = { owner: 'order-1', ttlSeconds: 60 };
const kept = { keepSeconds: 86_400 };
const schema = z.object({ limit: z.number().default(1) });
const inService = { layer: 'service' } as const;
const hourly = { limit: 1_000, perMs: 3_600_000 };

/** Opens an object once for all turns, as a service does at its start. */
function lasting<T>(open: (client: Client) => Promise<T>): (stage: Stage) => Promise<T> {
  const opened = new WeakMap<Client, Promise<T>>();
  return ({ client }) => opened.getOrInsertComputed(client, open);
}

const keptQueue = lasting((client) => queue(client, 'mails'));
const keptCounter = lasting((client) => counter(client, 'visits'));
const keptIds = lasting((client) => ids(client, 'orders'));
const keptLimit = lasting((client) => rateLimit(client, 'calls', hourly));
const keptStrictLimit = lasting((client) => rateLimit(client, 'calls', { ...hourly, strict: true }));
const takeLock = ({ client, name }: Stage) => lock(client, name);
const takeOwned = ({ client, name }: Stage) => lock(client, name, owned);
const takePermit = ({ client, name }: Stage) => semaphore(client, name, { limit: 2 });
const elect = ({ client, name }: Stage) => campaign(client, name);
const runOnce = ({ client, name }: Stage) => once(client, name, kept, idle);
const openSchedule = ({ client, name }: Stage) => schedule(client, name, '0 3 * * *', idle);
const openConfig = ({ client, name }: Stage) => config(client, name, { schema });
const openFlags = ({ client, name }: Stage) => flags(client, name);
const openRegistration = ({ client, name }: Stage) => register(client, name, { address: 'cart:80', drainMs: 0 });
const openDiscovery = ({ client, name }: Stage) => discover(client, name);
const openCounter = ({ client, name }: Stage) => counter(client, name);
const openQueue = ({ client, name }: Stage) => queue(client, name);
const openConsumer = async (stage: Stage) => (await openQueue(stage)).consume(idle);
const openLimit = ({ client, name }: Stage) => rateLimit(client, name, hourly);
const openBarrier = ({ client, name }: Stage) => barrier(client, name, { parties: 1, participant: 'one' });
const openLatch = ({ client, name }: Stage) => latch(client, name, { count: 1 });
const joinLatch = async (stage: Stage) => (await openLatch(stage)).join('one');
const openShards = ({ client, name }: Stage) => shards(client, name, ['a'], untilAborted);

export function untilAborted({ signal }: { readonly signal: AbortSignal }): Promise<unknown> {
  return new Promise((resolve) => signal.addEventListener('abort', resolve));
}

async function queueWithItem(stage: Stage) {
  const jobs = await keptQueue(stage);
  await jobs.add('value', { id: stage.name });
  return jobs;
}

/** Measures from the release of another process until this one holds the name. */
function handOver(take: (client: Client, name: string) => Promise<AsyncDisposable>): Scene {
  return async ({ client, other, name, count }) => {
    const held = await take(other, name);
    const waiting = take(client, name);
    await using _next = await count(async () => (await Promise.all([waiting, held[Symbol.asyncDispose]()]))[0]);
  };
}

/** Waits longer for writes, because a process reports its settings after a pause. */
export const reported = (play: Play): Scene => ({ play, settleMs: 3_000 });

const onLock = on(takeLock);
const onRivalLock = on(({ other, name }) => lock(other, name));
const onLeadership = on(elect);
const onRivalLeader = on(({ other, name }) => campaign(other, name));
const onSchedule = on(openSchedule);
const onRegistration = on(openRegistration);
const onLimit = on(openLimit);
const onBarrier = on(openBarrier);
const onParticipant = on(joinLatch);
const onShards = on(openShards);
const onConfig = on(async (stage) => {
  const settings = await openConfig(stage);
  const revision = await settings.set('limit', 2, inService);
  await settings.set('limit', 3, inService);
  return { settings, revision, [Symbol.asyncDispose]: () => settings.close() };
});
const onFlags = on(async (stage) => {
  const project = await openFlags(stage);
  await project.set('new-cart', rollout({ percent: 10 }));
  await project.setPercent('new-cart', 20);
  return project;
});

/** Scenes by the title of their row: the call, and after a colon the case. */
export const recipeScenes: Readonly<Record<string, Scene>> = {
  'lock: a free name': opening(takeLock),
  'lock: a free name, every 15 s': async (stage) => {
    await opening(takeLock)(stage);
    await stage.deployment.sleep(14_000);
  },
  'Lock.release': onLock((held) => held.release()),
  'lock: a free name, with a body and the release': plain(({ client, name }) => lock(client, name, idle)),
  'lock: two free names': opening(({ client, name }) => lock(client, [`${name}-a`, `${name}-b`])),
  'lock: a free name, on a session, with a body and the release': on(({ client }) => client.session())((session, { client, name }) =>
    lock(client, name, { session }, idle),
  ),
  'lock: from the release in another process': handOver((client, name) => lock(client, name)),
  'tryLock: a free name': opening(({ client, name }) => tryLock(client, name)),
  'tryLock: a taken name': onRivalLock((_, { client, name }) => tryLock(client, name)),
  'lock: a free name, with `owner`': async (stage) => {
    await stage.count(() => takeOwned(stage));
    await unlock(stage.client, stage.name, { owner: owned.owner });
  },
  'lock: a name that its `owner` holds': after(takeOwned, takeOwned),
  'tryLock: a free name, with `owner`': plain(({ client, name }) => tryLock(client, name, owned)),
  unlock: after(takeOwned, ({ client, name }) => unlock(client, name, { owner: owned.owner })),

  'campaign: no leader': opening(elect),
  'campaign: from the resignation of another process': handOver(campaign),
  'tryCampaign: no leader': opening(({ client, name }) => tryCampaign(client, name)),
  'tryCampaign: another leader': onRivalLeader((_, { client, name }) => tryCampaign(client, name)),
  'Leadership.proclaim': onLeadership((leadership) => leadership.proclaim('new')),
  'Leadership.resign': onLeadership((leadership) => leadership.resign()),
  'lead: until the body starts': async ({ client, name, count }) => {
    const stopping = new AbortController();
    const options = { signal: stopping.signal };
    const started = Promise.withResolvers<void>();
    const body = async (leadership: Leadership): Promise<void> => {
      started.resolve();
      await untilAborted(leadership);
    };
    await count(() => Promise.race([lead(client, name, options, body), started.promise]));
    stopping.abort();
  },
  leader: onRivalLeader((_, { client, name }) => leader(client, name)),
  'observe: until the first value': onRivalLeader((_, { client, name }) => firstValueFrom(observe(client, name))),

  'once: it runs the body': plain(runOnce),
  'once: the body has run before': after(runOnce, runOnce),
  schedule: opening(openSchedule),
  'Schedule.run: the writes include the run': onSchedule((job) => job.run()),
  'Schedule.runs': onSchedule(
    (job) => job.runs(),
    (job) => job.run(),
  ),
  'Schedule.pause': onSchedule((job) => job.pause()),
  'Schedule.resume': onSchedule(
    (job) => job.resume(),
    (job) => job.pause(),
  ),
  'Schedule.close': onSchedule((job) => job.close()),
  'RunCoordinator.shouldRun': async ({ client, deployment, name, count }) => {
    const coordinator = runCoordinator(client);
    const run = `${name}:${new Date(deployment.time.wall()).toISOString()}`;
    await count(() => coordinator.shouldRun(run, 30_000));
    coordinator.onComplete(run);
  },
  'RunCoordinator.onComplete': async ({ client, deployment, name, count }) => {
    const coordinator = runCoordinator(client);
    const run = `${name}:${new Date(deployment.time.wall()).toISOString()}`;
    await coordinator.shouldRun(run, 30_000);
    await count(() => coordinator.onComplete(run));
  },

  config: reported(opening(openConfig)),
  'Config.set': reported(onConfig(({ settings }) => settings.set('limit', 4, inService))),
  'Config.write': reported(onConfig(({ settings }) => settings.write('limit', 4, inService))),
  'Config.history: two changes': reported(onConfig(({ settings }) => settings.history())),
  'Config.diff': reported(onConfig(({ settings, revision }) => settings.diff(revision))),
  'Config.rollBack': reported(onConfig(({ settings, revision }) => settings.rollBack(revision, inService))),
  'Config.close': reported(onConfig(({ settings }) => settings.close())),

  flags: opening(openFlags),
  'Flags.set': onFlags((project) => project.set('new-cart', true)),
  'Flags.setPercent': onFlags((project) => project.setPercent('new-cart', 50)),
  'Flags.setEvaluator': onFlags((project) => project.setEvaluator('staff', { '==': [{ var: 'role' }, 'staff'] })),
  'Flags.kill': onFlags((project) => project.kill('new-cart')),
  'Flags.revive': onFlags(
    (project) => project.revive('new-cart'),
    (project) => project.kill('new-cart'),
  ),
  'Flags.rollBack': onFlags((project) => project.rollBack('new-cart')),
  'Flags.import: two flags': onFlags((project) => project.import({ flags: { one: true, two: false } })),
  'Flags.history: two changes': onFlags((project) => project.history('new-cart')),
  'Flags.close': onFlags((project) => project.close()),

  register: opening(openRegistration),
  'Registration.update': onRegistration((instance) => instance.update({ version: '2' })),
  'Registration.drain: with `drainMs: 0`': onRegistration((instance) => instance.drain()),
  'Registration.close: with `drainMs: 0`': onRegistration((instance) => instance.close()),
  discover: opening(openDiscovery),
  'Discovery.close': on(openDiscovery)((discovery) => discovery.close()),

  'semaphore: a free permit': opening(takePermit),
  'Permit.release': on(takePermit)((permit) => permit.release()),
  'semaphore: from the release in another process': handOver((client, name) => semaphore(client, name, { limit: 1 })),
  'trySemaphore: a free permit': opening(({ client, name }) => trySemaphore(client, name, { limit: 1 })),
  'trySemaphore: no free permit': on(({ other, name }) => semaphore(other, name, { limit: 1 }))((_, { client, name }) =>
    trySemaphore(client, name, { limit: 1 }),
  ),
  'readLock: a free name, with a body and the release': plain(({ client, name }) => readLock(client, name, idle)),
  'writeLock: a free name, with a body and the release': plain(({ client, name }) => writeLock(client, name, idle)),
  'WriteLock.downgrade': ({ client, name, count }) => writeLock(client, name, (held) => count(() => held.downgrade())),

  counter: plain(openCounter),
  'Counter.add': after(keptCounter, (_, visits) => visits.add()),
  'Counter.get': after(openCounter, (_, visits) => visits.get()),
  'Counter.watch: until the first value': after(openCounter, (_, visits) => firstValueFrom(visits.watch())),
  ids: plain(({ client, name }) => ids(client, name)),
  'Ids.next: within one batch': after(keptIds, (_, source) => source.next()),

  rateLimit: opening(openLimit),
  'RateLimit.take: once a second': after(keptLimit, (_, limit) => limit.take()),
  'RateLimit.take: half a second after another': onLimit(
    (limit) => limit.take(),
    (limit) => limit.take(),
  ),
  'RateLimit.take: with `strict`': after(keptStrictLimit, (_, limit) => limit.take()),
  'RateLimit.tryTake': onLimit((limit) => limit.tryTake()),
  'RateLimit.close: after a `tryTake`': onLimit(
    (limit) => limit.close(),
    (limit) => limit.tryTake(),
  ),

  queue: plain(openQueue),
  'WorkQueue.add': after(keptQueue, (_, jobs) => jobs.add('value')),
  'WorkQueue.add: on a new object each time': after(
    ({ client }) => queue(client, 'mails'),
    (_, jobs) => jobs.add('value'),
  ),
  'WorkQueue.add: with `delayMs`': after(keptQueue, (_, jobs) => jobs.add('value', { delayMs: 60_000 })),
  'WorkQueue.add: its `id` exists': after(queueWithItem, ({ name }, jobs) => jobs.add('value', { id: name })),
  'WorkQueue.add: with `replace`': after(queueWithItem, ({ name }, jobs) => jobs.add('new', { id: name, replace: true })),
  'WorkQueue.add: until an idle consumer starts the body; the writes include the completion': async (stage) => {
    const { other, count } = stage;
    const started = Promise.withResolvers<void>();
    const jobs = await keptQueue(stage);
    await using _consumer = await (await queue(other, 'mails')).consume(() => started.resolve());
    await count(() => Promise.all([jobs.add('value'), started.promise]));
  },
  'WorkQueue.remove': after(queueWithItem, ({ name }, jobs) => jobs.remove(name)),
  'WorkQueue.counts': after(queueWithItem, (_, jobs) => jobs.counts()),
  'WorkQueue.consume': async (stage) => {
    const jobs = await openQueue(stage);
    await using _consumer = await stage.count(() => jobs.consume(idle));
  },
  'QueueConsumer.close': on(openConsumer)((consumer) => consumer.close()),

  barrier: opening(openBarrier),
  'Barrier.wait: the last party': onBarrier((gate) => gate.wait()),
  'Barrier.close': onBarrier((gate) => gate.close()),
  latch: plain(openLatch),
  'Latch.countDown': after(openLatch, (_, gate) => gate.countDown('one')),
  'Latch.wait: it is open': after(
    async (stage) => {
      const gate = await openLatch(stage);
      await gate.countDown('one');
      return gate;
    },
    (_, gate) => gate.wait(),
  ),
  'Latch.remove': after(openLatch, (_, gate) => gate.remove()),
  'Latch.join': async (stage) => {
    const gate = await openLatch(stage);
    await using _participant = await stage.count(() => gate.join('one'));
  },
  'LatchParticipant.countDown': onParticipant((participant) => participant.countDown()),
  'LatchParticipant.close': onParticipant((participant) => participant.close()),

  'shards: one item': opening(openShards),
  'ShardGroup.setItems: one more': onShards((group) => group.setItems(['a', 'b'])),
  'ShardGroup.close': onShards((group) => group.close()),
};
