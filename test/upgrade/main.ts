// `npm run upgrade -- [COMMIT...]`: upgrades the data and a loaded cluster of earlier commits to this checkout, and downgrades the
// cluster again.
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import { AlarmRequest_AlarmAction, AlarmType, allKeys, Cluster, KV, Lease, Maintenance } from '@conclave/protocol';
import { type Client, connect } from '@conclave/sdk';
import { type Answer, type ClusterMember, eventually, launchCluster, type ProcessCluster, serverScript } from '@conclave/testkit';
import { Load } from './load.ts';
import { buildRelease, entryVersionIn, type Release } from './release.ts';

/** The first commit whose data must stay readable. */
const oldest = '25cf86d';
const current: Release = { name: 'this checkout', script: serverScript(), entryVersion: entryVersionIn() };
const patienceMs = 60_000;
const catchUpEntries = 20;
const compareMs = 300;

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

async function ok<O>(call: Promise<Answer<O>>): Promise<O> {
  const { response, message } = await call;
  assert.ok(response !== undefined, message);
  return response;
}

/** Writes data with the old release, ends it by `end`, and compares all that a client can read before and after the upgrade. */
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
  await member[end]();
  release = current;
  await member.restart();
  assert.deepEqual(await everything(), before);
  await ok(call(Maintenance.methods.defragment, {}));
  assert.deepEqual(await everything(), before);
  await ok(call(Maintenance.methods.alarm, { ...alarm, action: AlarmRequest_AlarmAction.DEACTIVATE }));
  await ok(call(KV.methods.put, { key: keys[0]!, lease: id }));
  say(`  after a ${end}, its data opens with equal keys, history, leases, members and alarms`);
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

  /** Restarts a member with a release, at once. */
  replace(member: ClusterMember, release: Release, end: 'stop' | 'kill' = 'stop'): Promise<void> {
    return this.load.during(async () => {
      await member[end]();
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
    say(`  a snapshot went from ${this.#releases.get(sender.name)?.name} to ${release.name}`);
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
  const isOlder = old.entryVersion < current.entryVersion;
  try {
    await rollout.replaceBySnapshot(a, current, b);
    await rollout.compareUnder(b);
    await rollout.replaceBySnapshot(b, old, a);
    await rollout.compareUnder(a);
    await rollout.replace(b, current);
    if (isOlder) {
      await using ofNew = await connect({ endpoints: a.endpoint, deadlineMs: patienceMs });
      await assert.rejects(ofNew.users.add('ann', { password: 'secret' }), { code: 'not-capable' });
    }
    await rollout.compareUnder(c);
    await rollout.replace(c, current);
    await client.users.add('ann', { password: 'secret' });
    assert.deepEqual(await client.users.list(), ['ann']);
    await rollout.compareUnder(a);
    await rollout.checkWrites();
    say('  three members upgraded without an alarm, and a user was added');

    if (isOlder) {
      await ok(a.call(Maintenance.methods.defragment, {}, patienceMs));
      await client.maintenance.enableDowngrade('3.6');
      for (const member of cluster.members) {
        await eventually(`${member.name} is ready`, async () => (await member.status())?.storageVersion === '3.6.0', patienceMs);
      }
      await rollout.replace(b, old, 'kill');
      await rollout.replaceBySnapshot(c, old, a);
      await rollout.compareUnder(a);
      await rollout.replace(a, old);
      await rollout.compareUnder(b);
      await rollout.checkWrites();
      say('  three members downgraded again');
    }
  } catch (error) {
    for (const { name, output } of cluster.members) say(`--- ${name}, ${releases.get(name)?.name}\n${output.slice(-2000)}`);
    throw error;
  }
  const { reads, writes, failedWrites } = rollout.load;
  say(`  ${reads} reads, none failed or stale; ${writes} acknowledged writes, none lost; ${failedWrites} of unknown outcome`);
}

const commits = process.argv.slice(2);
for (const commit of commits.length > 0 ? commits : [oldest]) {
  const old = await buildRelease(commit);
  if (old === undefined) {
    say(`skipped: the history of this checkout lacks ${commit}. In a shallow clone, run git fetch --unshallow.`);
    continue;
  }
  say(`from ${commit}:`);
  await openData(old, 'stop');
  await openData(old, 'kill');
  await upgradeCluster(old);
}
