// `npm run upgrade`: upgrades the data and a loaded cluster of the last release to this checkout, and rolls both back again.
// With `--whole`, the data changes hands in more ways.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { setTimeout as pause } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { AlarmRequest_AlarmAction, AlarmType, allKeys, Cluster, KV, Lease, Maintenance } from '@conclave/protocol';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import {
  type Answer,
  type ClusterMember,
  eventually,
  launchCluster,
  type ProcessCluster,
  ScratchDir,
  serverScript,
} from '@conclave/testkit';
import { Inventory } from '../../../packages/server/src/storage/backend/inventory.ts';
import { checkNoAlarm } from '../../faults/damage/false-alarm.ts';
import { lastRelease } from '../versions.ts';
import { Load } from './load.ts';
import { buildRelease, entryVersionIn, type Release } from './release.ts';

const { values } = parseArgs({ options: { whole: { type: 'boolean', default: false } } });
const isSample = !values.whole;
const current: Release = { name: 'this checkout', script: serverScript(), entryVersion: entryVersionIn() };
const patienceMs = 60_000;
const catchUpEntries = 20;
const compareMs = 300;

function say({ name }: Pick<Release, 'name'>, line: string): void {
  process.stdout.write(`${name}: ${line}\n`);
}

/** Runs `conclave-server` until it ends, and resolves with its exit code and output. */
function run({ script }: Release, ...args: readonly string[]): Promise<string> {
  return new Promise((resolve) => {
    execFile(process.execPath, [script, ...args], { timeout: patienceMs }, (error, out, err) =>
      resolve(`${error?.code ?? 0} ${out}${err}`),
    );
  });
}

/** Checks the rows of a stopped member against its sums. A start would silently accept sums that it cannot find or takes for void. */
function checkSums({ dataDir }: ClusterMember): void {
  const reading = Inventory.read(join(dataDir, 'member', 'state', 'data.mdb'));
  let step = reading.next();
  while (!step.done) step = reading.next();
  assert.ok(step.value.catalogs.log.size > 0, 'no rows were read');
  assert.ok(!step.value.lacksSums, 'the sums were ignored');
}

async function backupOf({ endpoint }: ClusterMember): Promise<Buffer> {
  await using client = await connect({ endpoints: endpoint, deadlineMs: patienceMs });
  return await buffer(client.maintenance.at(endpoint).snapshot());
}

/** Restores a backup or a data dir with this checkout, and returns a backup of the result. */
async function restored(source: string, dataDir: string): Promise<Buffer> {
  assert.match(await run(current, 'restore', source, `--data-dir=${dataDir}`, '--bump-revision=0'), /^0 /);
  assert.equal(readFileSync(join(dataDir, 'FORMAT'), 'utf8'), 'conclave data format 2\n');
  await using server = await startServer({ dataDir });
  await using client = await connect({ endpoints: server.name, transport: server.transport });
  return await buffer(client.maintenance.at(server.name).snapshot());
}

async function ok<O>(call: Promise<Answer<O>>): Promise<O> {
  const { response, message } = await call;
  assert.ok(response !== undefined, message);
  return response;
}

/**
 * Writes data with the old release, ends it by `end`, and compares all that a client can read before and after the upgrade,
 * and after the way back. Backups must stay equal, byte for byte.
 */
async function openData(old: Release, end: 'stop' | 'kill'): Promise<void> {
  let release = old;
  await using alone = await launchCluster({ kind: 'conclave', size: 1, member: () => ({ script: () => release.script }) });
  const member = alone.members[0]!;
  const call: ClusterMember['call'] = (method, request) => member.call(method, request, patienceMs);
  const { id } = await ok(call(Lease.methods.leaseGrant, { ttl: 3600 }));
  const keys = ['plain', '\0\xff', 'k'.repeat(3000), 'leased', 'deleted'].map((key) => Buffer.from(key, 'latin1'));
  const compacted = 7;
  for (const bytes of [0, 10, 100_000, 1]) {
    for (const key of keys) await ok(call(KV.methods.put, { key, value: Buffer.alloc(bytes, key), lease: key === keys[3] ? id : 0n }));
    await ok(call(KV.methods.deleteRange, { key: keys[4]! }));
    if (bytes === 10) await ok(call(KV.methods.compact, { revision: compacted, physical: true }));
  }
  const alarm = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberId: 1n };
  await ok(call(Maintenance.methods.alarm, alarm));

  const everything = async (): Promise<unknown[]> => {
    const { clusterId, memberId, revision: last } = (await ok(call(KV.methods.range, allKeys()))).header!;
    const { grantedTtl, keys: leased } = await ok(call(Lease.methods.leaseTimeToLive, { id, keys: true }));
    const seen: unknown[] = [clusterId, memberId, last, grantedTtl, leased];
    seen.push((await ok(call(Cluster.methods.memberList, {}))).members, (await ok(call(Maintenance.methods.alarm, {}))).alarms);
    seen.push((await call(KV.methods.range, { ...allKeys(), revision: compacted - 1 })).message);
    for (let revision = compacted; revision <= last; revision++)
      seen.push((await ok(call(KV.methods.range, { ...allKeys(), revision }))).kvs);
    return seen;
  };
  const before = await everything();
  const sums = async (): Promise<unknown[]> => [(await ok(call(Maintenance.methods.hashKv, {}))).hash, await backupOf(member)];
  const oldSums = await sums();
  await member[end]();
  using scratch = new ScratchDir('upgrade');
  const fromDataDir = await restored(member.dataDir, join(scratch.path, 'from-data-dir'));
  release = current;
  await member.restart();
  assert.ok(fromDataDir.equals(await backupOf(member)), 'the restored data dir differs');
  assert.deepEqual(await everything(), before);
  await ok(call(Maintenance.methods.defragment, {}));
  assert.deepEqual(await everything(), before);
  assert.deepEqual(await sums(), oldSums);
  const file = join(scratch.path, 'backup.db');
  writeFileSync(file, oldSums[1] as Buffer);
  assert.match(await run(current, 'verify', file), /^0 /);
  assert.deepEqual(await restored(file, join(scratch.path, 'from-backup')), oldSums[1]);
  await member[end]();
  release = old;
  await member.restart();
  assert.deepEqual([await everything(), await sums()], [before, oldSums]);
  await ok(call(Maintenance.methods.alarm, { ...alarm, action: AlarmRequest_AlarmAction.DEACTIVATE }));
  await ok(call(KV.methods.put, { key: keys[0]!, lease: id }));
  say(old, `after a ${end}, its data opens with equal keys, history, leases, members and alarms, and returns`);
}

/** Hands one data dir back and forth, with writes and compactions under both releases. Its sums must be found, and be right. */
async function alternate(old: Release): Promise<void> {
  let release = old;
  await using alone = await launchCluster({ kind: 'conclave', size: 1, member: () => ({ script: () => release.script }) });
  const member = alone.members[0]!;
  const call: ClusterMember['call'] = (method, request) => member.call(method, request, patienceMs);
  const work = async (): Promise<void> => {
    const { id: lease, header } = await ok(call(Lease.methods.leaseGrant, { ttl: 3600 }));
    const { revision } = header!;
    const keys = Array.from({ length: 100 }, (_, at) => Buffer.from(`key/${100 + revision + at}`));
    const success = keys.map((key, at) => ({ requestPut: { key, value: Buffer.alloc(at, revision), lease } }));
    await ok(call(KV.methods.txn, { success }));
    await ok(call(KV.methods.deleteRange, { key: keys[10]!, rangeEnd: keys[30]! }));
    await ok(call(KV.methods.compact, { revision: revision + 1, physical: true }));
    await ok(call(KV.methods.txn, { success: success.slice(20, 50) }));
    await ok(call(KV.methods.compact, { revision: revision + 2 }));
  };
  const content = async (): Promise<unknown[]> => [(await ok(call(KV.methods.range, allKeys()))).kvs, await backupOf(member)];
  const handTo = async (next: Release, end: 'stop' | 'kill'): Promise<void> => {
    const before = await content();
    await member[end]();
    checkSums(member);
    release = next;
    await member.restart();
    assert.deepEqual(await content(), before);
  };
  const defragment = () => work().then(() => ok(call(Maintenance.methods.defragment, {})));
  const rest = () => Promise.resolve();
  await work();
  await handTo(current, 'stop');
  for (const end of isSample ? (['kill'] as const) : (['kill', 'stop'] as const)) {
    for (const visit of isSample ? [work] : [work, defragment, rest]) {
      await work();
      await handTo(old, end);
      await visit();
      await handTo(current, end);
    }
  }
  await work();
  await handTo(current, 'stop');
  checkNoAlarm(member.output);
  say(old, 'its data went back and forth, with writes and compactions between, without a false alarm');
}

/** A cluster of three whose members change their releases under load. */
class Rollout {
  readonly load: Load;
  readonly #cluster: ProcessCluster;
  readonly #client: Client;
  readonly #releases: Map<string, Release>;

  /** @param releases - by name of the member; the cluster reads it at every start */
  constructor(cluster: ProcessCluster, client: Client, releases: Map<string, Release>) {
    this.#cluster = cluster;
    this.#client = client;
    this.#releases = releases;
    this.load = new Load(client);
  }

  /** Restarts a member with a release, after `meanwhile` has worked on its data. */
  replace(member: ClusterMember, release: Release, end: 'stop' | 'kill' = 'stop', meanwhile?: () => Promise<void>): Promise<void> {
    return this.load.during(async () => {
      await member[end]();
      await meanwhile?.();
      await this.#start(member, release);
    });
  }

  /** Restarts a member with a release, so late that it needs a snapshot from `sender`. Repeats that if another member sent it. */
  async replaceBySnapshot(member: ClusterMember, release: Release, sender: ClusterMember): Promise<void> {
    const isReceived = (line: string): boolean => line.includes('receiving a snapshot') && line.includes(sender.id.toString(16));
    const last = (): string | undefined => member.output.split('\n').findLast(isReceived);
    await this.load.during(async () => {
      for (let attempt = 1; attempt <= 5; attempt++) {
        await member.stop();
        const before = last();
        await this.#lead(sender);
        await this.load.more(4 * catchUpEntries * attempt);
        await this.#start(member, release);
        if (last() !== before) return;
      }
      assert.fail(`${member.name} received no snapshot from ${sender.name}`);
    });
    say(this.#releases.get(sender.name)!, `a snapshot went to ${release.name}`);
  }

  /** Lets a leader compare the members' data, compacted at a deletion, where the releases' sums could differ most easily. */
  async compareUnder(leader: ClusterMember): Promise<void> {
    await this.#lead(leader);
    await eventually(
      'the history is compacted',
      async () => {
        const key = Buffer.from('deleted');
        await leader.call(KV.methods.put, { key });
        const revision = (await leader.call(KV.methods.deleteRange, { key })).response?.header?.revision;
        return revision !== undefined && (await leader.call(KV.methods.compact, { revision })).code === 0;
      },
      patienceMs,
    );
    // A comparison that finds no difference leaves no trace to wait for.
    await pause(3 * compareMs);
    assert.deepEqual(await this.#client.maintenance.alarms({ deadlineMs: patienceMs }), []);
  }

  async checkWrites(): Promise<void> {
    for (const endpoints of this.#cluster.endpoints) {
      await using client = await connect({ endpoints });
      await this.load.check(client);
    }
  }

  async #start(member: ClusterMember, release: Release): Promise<void> {
    this.#releases.set(member.name, release);
    await member.restart();
    await this.load.more(catchUpEntries);
  }

  async #lead(member: ClusterMember): Promise<void> {
    await eventually(
      `${member.name} leads`,
      async () => {
        const leader = await this.#cluster.leader(patienceMs);
        return leader === member || (await this.#cluster.moveLeader(leader, member)).code === 0;
      },
      patienceMs,
    );
  }
}

async function upgradeCluster(old: Release): Promise<void> {
  const releases = new Map(['m1', 'm2', 'm3'].map((name) => [name, old]));
  await using cluster = await launchCluster({
    kind: 'conclave',
    flags: [`--snapshot-catchup-entries=${catchUpEntries}`, `--corrupt-check-time=${compareMs}ms`, '--experimental-initial-corrupt-check'],
    member: (name) => ({ script: () => releases.get(name)!.script }),
  });
  const [a, b, c] = cluster.members as [ClusterMember, ClusterMember, ClusterMember];
  await using client = await connect({ endpoints: cluster.endpoints, deadlineMs: patienceMs });
  const rollout = new Rollout(cluster, client, releases);
  try {
    await rollout.replaceBySnapshot(a, current, b);
    await rollout.compareUnder(b);
    await rollout.replaceBySnapshot(b, old, a);
    await rollout.compareUnder(a);
    await rollout.replace(b, current);
    await rollout.compareUnder(c);
    await rollout.replace(c, current);
    await client.users.add('ann', { password: 'secret' });
    assert.deepEqual(await client.users.list(), ['ann']);
    await rollout.compareUnder(a);
    await rollout.checkWrites();
    say(old, 'three members upgraded without an alarm, and a user was added');

    await rollout.replaceBySnapshot(b, old, a);
    await rollout.compareUnder(b);
    await rollout.replace(c, old, 'kill');
    await rollout.replace(a, old);
    await rollout.compareUnder(a);
    await rollout.checkWrites();
    say(old, 'all three members run it again');
    await rollout.replace(b, current, 'kill');
    await rollout.compareUnder(b);
    await rollout.checkWrites();
    for (const { output } of cluster.members) checkNoAlarm(output);
    say(old, 'a downgraded member was upgraded again without a false alarm');
  } catch (error) {
    for (const { name, output } of cluster.members) say(old, `--- ${name}, ${releases.get(name)?.name}\n${output.slice(-2000)}`);
    throw error;
  }
  const { reads, writes, failedWrites } = rollout.load;
  say(old, `${reads} reads, none failed or stale; ${writes} acknowledged writes, none lost; ${failedWrites} of unknown outcome`);
}

async function proveData(old: Release): Promise<void> {
  if (!isSample) await openData(old, 'stop');
  await openData(old, 'kill');
  await alternate(old);
}

const last = await buildRelease(lastRelease);
if (last === undefined)
  say({ name: lastRelease }, 'skipped: the history of this checkout lacks it. In a shallow clone, run git fetch --unshallow.');
// Both at once: most of the time is spent waiting.
else await Promise.all([proveData(last), upgradeCluster(last)]);
