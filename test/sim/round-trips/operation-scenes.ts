// Each turn leaves its data in the store, and its processes running. So a list has one, two, then three entries, and a call whose cost
// grows with them shows three figures.
// Virtual time does not wait for modules that load at their first use.
import '@cfworker/json-schema';
import 'yaml';
import { campaign, config, flags, lead, lock, once, register, rollout, schedule } from '@conclave/recipes';
import { counter, ids, latch, queue, rateLimit, semaphore, shards } from '@conclave/recipes/kit';
import { type Changed, type Operations, operations } from '@conclave/recipes/operations';
import { firstValueFrom, isObservable } from 'rxjs';
import { z } from 'zod';
import type { Play, Scene, Stage } from './measure.ts';
import { reported, untilAborted } from './recipe-scenes.ts';

/** Stage whose `ops` use the client under test. */
type Desk = Stage & { readonly ops: Operations };

type Call<Prepared> = (ops: Operations, name: string, prepared: Prepared) => unknown;

/** Measures a call on the data that `prepare` and then `before` make. A feed counts until its first value. */
function given<T>(prepare: (desk: Desk) => Promise<T>) {
  return (call: Call<T>, before?: Call<T>): Play =>
    async (stage) => {
      const ops = operations(stage.client, { by: 'ada' });
      const prepared = await prepare({ ...stage, ops });
      await before?.(ops, stage.name, prepared);
      await stage.count(() => {
        const result = call(ops, stage.name, prepared);
        return isObservable(result) ? firstValueFrom(result) : result;
      });
    };
}

const idle = async (): Promise<void> => undefined;
const schema = z.object({ limit: z.number().default(1) });
const settingsFile = { name: 'cart.yaml', text: 'limit: 20' };
const trialStages = { stages: [1, '100%'] };
const rolloutStages = { stages: ['50%', '100%'] };
const flag = 'new-cart';
const items = ['a', 'b', 'c'];
const instanceOptions = { id: 'one', address: 'cart:80', drainMs: 0 };

/** Starts a process that reports its settings, and changes one of them twice. */
async function configure({ ops, other, name }: Desk) {
  const settings = await config(other, name, { schema, report: true });
  for await (const { isReported } of settings.status()) if (isReported) break;
  await ops.config.set(name, 'limit', 2);
  return await ops.config.set(name, 'limit', 3);
}

async function setFlag({ other, name }: Desk) {
  await using project = await flags(other, name);
  await project.set(flag, rollout({ percent: 10 }));
  await project.setPercent(flag, 20);
}

async function fillQueue({ other, name }: Desk) {
  const jobs = await queue(other, name);
  for (const id of items) await jobs.add('value', { id });
  return jobs;
}

async function writeKey({ other, name }: Desk) {
  const first = await other.put(keyOf(name), 'one');
  await other.put(keyOf(name), 'two');
  return first;
}

const startJob = ({ other, name }: Desk) => schedule(other, name, '0 3 * * *', idle);
const startInstance = ({ other, name }: Desk) => register(other, name, instanceOptions);
const startShards = ({ other, name }: Desk) => shards(other, name, ['a'], untilAborted);
const keyOf = (name: string): string => `files/${name}/key`;
const deleteKey = (ops: Operations, name: string) => ops.keys.delete(keyOf(name));

const onNothing = given(idle);
const onLock = given(({ other, name }) => lock(other, name));
const onPermit = given(({ other, name }) => semaphore(other, name, { limit: 2 }));
const onLeader = given(({ other, name }) => campaign(other, name));
/** An election that stops cleanly leaves no record, so its process dies. */
const onDeadLeader = given(async ({ deployment, name }) => {
  const { client, machine } = await deployment.connect();
  void lead(client, name, { ttlSeconds: 5 }, async (leadership) => void (await untilAborted(leadership)));
  await deployment.sleep(500);
  machine.kill();
  await deployment.sleep(7_000);
});
const onShards = given(startShards);
const onFormerShards = given(async (desk) => (await startShards(desk)).close());
const onJob = given(startJob);
const onFormerJob = given(async (desk) => (await startJob(desk)).close());
const onOnce = given(({ other, name }) => once(other, name, { keepSeconds: 86_400 }, idle));
const onQueue = given(fillQueue);
const onDeadLetters = given(async (desk) => {
  const jobs = await fillQueue(desk);
  await using _consumer = await jobs.consume({ retries: 0 }, () => Promise.reject(new Error('planned')));
  await desk.deployment.sleep(1_000);
});
const onSettings = (call: Call<Changed>): Scene => reported(given(configure)(call));
const onTrial = given(async (desk) => {
  await configure(desk);
  return await desk.ops.trials.start(desk.name, { limit: 20 }, trialStages);
});
const onFlag = given(setFlag);
const onRollout = given(async (desk) => {
  await setFlag(desk);
  return await desk.ops.flags.startRollout(desk.name, flag, rolloutStages);
});
const onInstance = given(startInstance);
const onFormerInstance = given(async (desk) => (await startInstance(desk)).close());
const onCounter = given(async ({ other, name }) => (await counter(other, name)).add());
const onIds = given(async ({ other, name }) => (await ids(other, name)).next());
const onLimit = given(async ({ other, name }) => {
  await using limit = await rateLimit(other, name, { limit: 1_000, perMs: 3_600_000 });
  await limit.take();
});
const onLatch = given(({ other, name }) => latch(other, name, { count: 2 }));
const onChange = given(({ ops, name }) => ops.flags.set(name, flag, true));
const onKey = given(writeKey);
const onAccess = given(({ ops, name }) => ops.access.add(name));
/** Each turn adds a process of an application of its own, with an instance, a job, a lock and a queue. */
const onApps = given(async (desk) => {
  const { client } = await desk.deployment.connect({ application: desk.name });
  const own = { ...desk, other: client };
  await Promise.all([startInstance(own), startJob(own), lock(client, desk.name), fillQueue(own)]);
});

/** Scenes by the title of their row: the call, and after a colon the case. */
export const operationScenes: Readonly<Record<string, Scene>> = {
  'LockOperations.list': onLock((ops) => ops.locks.list()),
  'LockOperations.watch': onLock((ops) => ops.locks.watch()),
  'LockOperations.release': onLock((ops, name, { token }) => ops.locks.release(name, { token })),

  'SemaphoreOperations.list': onPermit((ops) => ops.semaphores.list()),
  'SemaphoreOperations.watch': onPermit((ops) => ops.semaphores.watch()),
  'SemaphoreOperations.release': onPermit((ops, name, { token }) => ops.semaphores.release(name, { token })),
  'SemaphoreOperations.setLimit': onPermit((ops, name) => ops.semaphores.setLimit(name, 3)),
  'SemaphoreOperations.resetLimit': onPermit(
    (ops, name) => ops.semaphores.resetLimit(name),
    (ops, name) => ops.semaphores.setLimit(name, 3),
  ),

  'LeaderOperations.list': onLeader((ops) => ops.leaders.list()),
  'LeaderOperations.watch': onLeader((ops) => ops.leaders.watch()),
  'LeaderOperations.depose': onLeader((ops, name, { token }) => ops.leaders.depose(name, { token })),
  'LeaderOperations.forget': onDeadLeader((ops, name) => ops.leaders.forget(name)),

  'ShardOperations.list': onShards((ops) => ops.shards.list()),
  'ShardOperations.watch': onShards((ops) => ops.shards.watch()),
  'ShardOperations.forget': onFormerShards((ops, name) => ops.shards.forget(name)),

  'JobOperations.list': onJob((ops) => ops.jobs.list()),
  'JobOperations.watch': onJob((ops) => ops.jobs.watch()),
  'JobOperations.get': onJob((ops, name) => ops.jobs.get(name)),
  'JobOperations.watchOne': onJob((ops, name) => ops.jobs.watchOne(name)),
  'JobOperations.run: no process has the job': onFormerJob((ops, name) => ops.jobs.run(name)),
  'JobOperations.pause': onJob((ops, name) => ops.jobs.pause(name)),
  'JobOperations.resume': onJob(
    (ops, name) => ops.jobs.resume(name),
    (ops, name) => ops.jobs.pause(name),
  ),
  'JobOperations.remove': onFormerJob((ops, name) => ops.jobs.remove(name)),
  'JobOperations.listOnce': onOnce((ops) => ops.jobs.listOnce()),
  'JobOperations.watchOnce': onOnce((ops) => ops.jobs.watchOnce()),
  'JobOperations.forgetOnce': onOnce((ops, name) => ops.jobs.forgetOnce(name)),

  'WorkQueueOperations.list': onQueue((ops) => ops.queues.list()),
  'WorkQueueOperations.watch': onQueue((ops) => ops.queues.watch()),
  'WorkQueueOperations.get': onQueue((ops, name) => ops.queues.get(name)),
  'WorkQueueOperations.watchOne': onQueue((ops, name) => ops.queues.watchOne(name)),
  'WorkQueueOperations.items: three items': onQueue((ops, name) => ops.queues.items(name)),
  'WorkQueueOperations.watchItems: three items': onQueue((ops, name) => ops.queues.watchItems(name)),
  'WorkQueueOperations.pause': onQueue((ops, name) => ops.queues.pause(name)),
  'WorkQueueOperations.resume': onQueue(
    (ops, name) => ops.queues.resume(name),
    (ops, name) => ops.queues.pause(name),
  ),
  'WorkQueueOperations.runItem': onQueue((ops, name) => ops.queues.runItem(name, 'c')),
  'WorkQueueOperations.removeItem': onQueue((ops, name) => ops.queues.removeItem(name, 'c')),
  'WorkQueueOperations.purge: three items': onQueue((ops, name) => ops.queues.purge(name)),
  'WorkQueueOperations.retryItem': onDeadLetters((ops, name) => ops.queues.retryItem(name, 'c')),
  'WorkQueueOperations.retry: three dead letters': onDeadLetters((ops, name) => ops.queues.retry(name)),
  'WorkQueueOperations.discard: three dead letters': onDeadLetters((ops, name) => ops.queues.discard(name)),

  'ConfigOperations.list': onSettings((ops) => ops.config.list()),
  'ConfigOperations.watch': onSettings((ops) => ops.config.watch()),
  'ConfigOperations.get': onSettings((ops, name) => ops.config.get(name)),
  'ConfigOperations.watchOne': onSettings((ops, name) => ops.config.watchOne(name)),
  'ConfigOperations.why': onSettings((ops, name) => ops.config.why(name, 'limit')),
  'ConfigOperations.watchWhy': onSettings((ops, name) => ops.config.watchWhy(name, 'limit')),
  'ConfigOperations.history: two changes': onSettings((ops, name) => ops.config.history(name)),
  'ConfigOperations.watchHistory: two changes': onSettings((ops, name) => ops.config.watchHistory(name)),
  'ConfigOperations.progress': onSettings((ops, name) => ops.config.progress(name)),
  'ConfigOperations.watchProgress': onSettings((ops, name) => ops.config.watchProgress(name)),
  'ConfigOperations.wait: the process has the change': onSettings((ops, name) => ops.config.wait(name)),
  'ConfigOperations.check': onSettings((ops, name) => ops.config.check(name, 'limit', 4)),
  'ConfigOperations.set: the writes include a report': onSettings((ops, name) => ops.config.set(name, 'limit', 4)),
  'ConfigOperations.unset: the writes include a report': onSettings((ops, name) => ops.config.unset(name, 'limit')),
  'ConfigOperations.findSecrets: one setting': onSettings((ops, name) =>
    ops.config.findSecrets([{ key: `conclave/config/1/service/default/${name}/limit`, value: '3' }]),
  ),
  'ConfigOperations.export': onSettings((ops, name) => ops.config.export(name)),
  'ConfigOperations.import: the writes include a report': onSettings((ops, name) =>
    ops.config.import(name, settingsFile, { overwrite: true }),
  ),

  'TrialOperations.plan': onSettings((ops, name) => ops.trials.plan(name, { limit: 20 }, trialStages)),
  'TrialOperations.planImport': onSettings((ops, name) => ops.trials.planImport(name, settingsFile, { ...trialStages, overwrite: true })),
  'TrialOperations.start: the writes include a report': onSettings((ops, name) => ops.trials.start(name, { limit: 20 }, trialStages)),
  'TrialOperations.startImport: the writes include a report': onSettings((ops, name) =>
    ops.trials.startImport(name, settingsFile, { ...trialStages, overwrite: true }),
  ),
  'TrialOperations.promote: the writes include a report': reported(onTrial((ops, name) => ops.trials.promote(name))),
  'TrialOperations.abort: the writes include a report': reported(onTrial((ops, name) => ops.trials.abort(name))),
  'StagedRun.close: a trial; the writes include a report': reported(onTrial((_ops, _name, run) => run.close())),
  'StagedRun.close: a rollout': onRollout((_ops, _name, run) => run.close()),

  'FlagOperations.list': onFlag((ops) => ops.flags.list()),
  'FlagOperations.watch': onFlag((ops) => ops.flags.watch()),
  'FlagOperations.history: two changes': onFlag((ops, name) => ops.flags.history(name)),
  'FlagOperations.watchHistory: two changes': onFlag((ops, name) => ops.flags.watchHistory(name)),
  'FlagOperations.set': onFlag((ops, name) => ops.flags.set(name, flag, true)),
  'FlagOperations.setPercent': onFlag((ops, name) => ops.flags.setPercent(name, flag, 50)),
  'FlagOperations.setDescription': onFlag((ops, name) => ops.flags.setDescription(name, flag, 'The new cart')),
  'FlagOperations.setRules': onFlag((ops, name) => ops.flags.setRules(name, flag, [{ conditions: [], result: { variant: 'on' } }])),
  'FlagOperations.setEvaluator': onFlag((ops, name) => ops.flags.setEvaluator(name, 'staff', { '==': [{ var: 'role' }, 'staff'] })),
  'FlagOperations.kill': onFlag((ops, name) => ops.flags.kill(name, flag)),
  'FlagOperations.revive': onFlag(
    (ops, name) => ops.flags.revive(name, flag),
    (ops, name) => ops.flags.kill(name, flag),
  ),
  'FlagOperations.rollBack': onFlag((ops, name) => ops.flags.rollBack(name, flag)),
  'FlagOperations.remove': onFlag((ops, name) => ops.flags.remove(name, flag)),
  'FlagOperations.export': onFlag((ops, name) => ops.flags.export(name)),
  'FlagOperations.exportShort': onFlag((ops, name) => ops.flags.exportShort(name)),
  'FlagOperations.import: two flags': onFlag((ops, name) => ops.flags.import(name, { flags: { one: true, two: false } })),
  'FlagOperations.turnedOn': onFlag((ops, name) => ops.flags.turnedOn(name, { flags: [{ name: flag, value: true }] })),
  'FlagOperations.planRollout': onFlag((ops, name) => ops.flags.planRollout(name, flag, rolloutStages)),
  'FlagOperations.startRollout': onFlag((ops, name) => ops.flags.startRollout(name, flag, rolloutStages)),

  'ServiceOperations.list': onInstance((ops) => ops.services.list()),
  'ServiceOperations.watch': onInstance((ops) => ops.services.watch()),
  'ServiceOperations.get': onInstance((ops, name) => ops.services.get(name)),
  'ServiceOperations.watchOne': onInstance((ops, name) => ops.services.watchOne(name)),
  'ServiceOperations.drain': onInstance((ops, name) => ops.services.drain(name, 'one')),
  'ServiceOperations.weight': onInstance((ops, name) => ops.services.weight(name, 'one', 2)),
  'ServiceOperations.restore': onInstance(
    (ops, name) => ops.services.restore(name, 'one'),
    (ops, name) => ops.services.drain(name, 'one'),
  ),
  'ServiceOperations.forget': onFormerInstance((ops, name) => ops.services.forget(name)),

  'CounterOperations.list': onCounter((ops) => ops.counters.list()),
  'CounterOperations.watch': onCounter((ops) => ops.counters.watch()),
  'CounterOperations.set': onCounter((ops, name) => ops.counters.set(name, 5)),
  'CounterOperations.remove': onCounter((ops, name) => ops.counters.remove(name)),
  'CounterOperations.raise': onIds((ops, name) => ops.counters.raise(name, 1_000_000)),

  'RateLimitOperations.list': onLimit((ops) => ops.rateLimits.list()),
  'RateLimitOperations.watch': onLimit((ops) => ops.rateLimits.watch()),
  'RateLimitOperations.remove': onLimit((ops, name) => ops.rateLimits.remove(name)),

  'BarrierOperations.list': onLatch((ops) => ops.barriers.list()),
  'BarrierOperations.watch': onLatch((ops) => ops.barriers.watch()),
  'BarrierOperations.countDown': onLatch((ops, name) => ops.barriers.countDown(name, 'one')),
  'BarrierOperations.remove': onLatch((ops, name) => ops.barriers.remove(name)),

  'ChangeOperations.list': onChange((ops) => ops.changes.list()),
  'ChangeOperations.watch': onChange((ops) => ops.changes.watch()),
  'ChangeOperations.after': onChange((ops) => ops.changes.after(0n)),
  'ChangeOperations.checkUndo: of a flag': onChange((ops, _name, change) => ops.changes.checkUndo(change)),
  'ChangeOperations.undo: of a flag': onChange((ops, _name, change) => ops.changes.undo(change)),
  'ChangeOperations.redact: of a setting': onSettings((ops, _name, change) => ops.changes.redact(change)),

  'KeyOperations.tree': onKey((ops) => ops.keys.tree('files/')),
  'KeyOperations.watchTree': onKey((ops) => ops.keys.watchTree('files/')),
  'KeyOperations.search': onKey((ops) => ops.keys.search('key')),
  'KeyOperations.history: two versions': onKey((ops, name) => ops.keys.history(keyOf(name))),
  'KeyOperations.watchHistory: two versions': onKey((ops, name) => ops.keys.watchHistory(keyOf(name))),
  'KeyOperations.put': onKey((ops, name) => ops.keys.put(keyOf(name), 'three')),
  'KeyOperations.restore': onKey((ops, name, first) => ops.keys.restore(keyOf(name), first)),
  'KeyOperations.delete': onKey(deleteKey),
  'KeyOperations.deleted': onKey((ops) => ops.keys.deleted('files/'), deleteKey),
  'KeyOperations.undelete': onKey((ops, name) => ops.keys.undelete(keyOf(name)), deleteKey),

  'ClusterOperations.status': onNothing((ops) => ops.cluster.status()),
  'ClusterOperations.watch': onNothing((ops) => ops.cluster.watch()),
  'ClusterOperations.leases': onApps((ops) => ops.cluster.leases()),
  'NameOperations.list': onApps((ops) => ops.names.list()),
  'DoctorOperations.check': onApps((ops) => ops.doctor.check()),
  'DoctorOperations.watch': onApps((ops) => ops.doctor.watch()),
  'AppOperations.list': onApps((ops) => ops.apps.list()),
  'AppOperations.watch': onApps((ops) => ops.apps.watch()),
  'AppOperations.get': onApps((ops, name) => ops.apps.get(name)),
  'AppOperations.watchOne': onApps((ops, name) => ops.apps.watchOne(name)),
  'AppOperations.processes': onApps((ops) => ops.apps.processes()),

  'AccessOperations.add': onNothing((ops, name) => ops.access.add(name)),
  'AccessOperations.list': onAccess((ops) => ops.access.list()),
  'AccessOperations.get': onAccess((ops, name) => ops.access.get(name)),
  'AccessOperations.elsewhere': onAccess((ops, name) => ops.access.elsewhere(name)),
  'AccessOperations.rotate': onAccess((ops, name) => ops.access.rotate(name)),
  'AccessOperations.finishRotation': onAccess(
    (ops, name) => ops.access.finishRotation(name),
    (ops, name) => ops.access.rotate(name),
  ),
  'AccessOperations.remove': onAccess((ops, name) => ops.access.remove(name)),
  'AccessOperations.record': onNothing((ops, name) => ops.access.record({ action: 'add', of: 'role', name })),
};
