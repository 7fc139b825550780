import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type ClusterMember, eventually, type ProcessFault, ProcessFaults, ScratchDir, systemHas, within } from '@conclave/testkit';
import { leaderAndRest, type Prepared, reignOf, type Scenario, type ScenarioContext } from '../scenario.ts';
import { now } from '../workload.ts';

const needsCLibrary = 'a preloaded library injects the faults, which works only for programs that use the C library';

/** Makes disks slow, faulty and full. */
export const disks: readonly Scenario[] = [
  {
    name: 'slow-disk',
    size: 3,
    oursOnly: needsCLibrary,
    prepare: () => new FaultyMembers(),
    run: withSlowDisks,
  },
  failing('fsync-eio-log-of-leader', 'leader', [{ on: 'sync', path: '/wal/', action: 'fail', code: 'EIO' }]),
  failing('fsync-eio-log-of-follower', 'follower', [{ on: 'sync', path: '/wal/', action: 'fail', code: 'EIO' }]),
  failing('fsync-eio-log-of-the-only-member', 'leader', [{ on: 'sync', path: '/wal/', action: 'fail', code: 'EIO' }], 1),
  failing('fsync-eio-state', 'leader', [{ on: 'sync', path: '/state/', action: 'fail', code: 'EIO' }]),
  failing('write-eio-log', 'leader', [{ on: 'write', path: '/wal/', action: 'fail', code: 'EIO' }]),
  failing('no-space-for-log', 'leader', [
    { on: 'write', path: '/wal/', action: 'fail', code: 'ENOSPC' },
    { on: 'space', path: '/wal/', action: 'fail', code: 'ENOSPC' },
  ]),
  {
    name: 'disk-full',
    size: 3,
    oursOnly: 'the exit code on a full disk is specific to conclave-server',
    mayEnd: true,
    workload: { padding: 20_000 },
    prepare: () => new SmallDisks(),
    run: fillDisk,
  },
];

class FaultyMembers implements Prepared, Disposable {
  readonly #faults = new Map<string, ProcessFaults>();
  readonly cluster = { member: (name: string) => ({ environment: this.of({ name }).environment }) };

  of({ name }: { readonly name: string }): ProcessFaults {
    const faults = this.#faults.get(name) ?? new ProcessFaults();
    this.#faults.set(name, faults);
    return faults;
  }

  [Symbol.dispose](): void {
    for (const faults of this.#faults.values()) faults[Symbol.dispose]();
  }
}

/** Delays flushes for longer than an election takes. Requests become slow, but heartbeats must not wait for the disk. */
async function withSlowDisks({ cluster, workload, electionMs, note }: ScenarioContext, prepared: Prepared): Promise<void> {
  const members = prepared as FaultyMembers;
  const reign = await reignOf(cluster);
  const { leader, rest } = await leaderAndRest(cluster);
  for (const [slow, delayMs] of [
    [[leader], 300],
    [rest.slice(0, 1), 300],
    [cluster.members, 1.2 * electionMs],
  ] as const) {
    for (const member of slow) members.of(member).set([{ on: 'sync', path: '/', action: 'delay', ms: delayMs }]);
    const begunAt = now();
    await workload.changes(20);
    note(
      `20 changes took ${(now() - begunAt).toFixed(0)} ms while flushes took ${delayMs} ms at ${slow.map(({ name }) => name).join(', ')}`,
    );
    for (const member of slow) members.of(member).clear();
    await workload.changesThrough(cluster.endpoints);
  }
  const after = await reignOf(cluster);
  if (after.term !== reign.term)
    throw new Error(`slow disks caused an election: from ${reign.name} in term ${reign.term} to ${after.name} in term ${after.term}`);
}

/** Lets the disk of a member fail. The member must end without retrying, and without acknowledging pending changes. */
function failing(name: string, victim: 'leader' | 'follower', faults: readonly ProcessFault[], size = 3): Scenario {
  return {
    name,
    size,
    oursOnly: needsCLibrary,
    mayEnd: true,
    prepare: () => new FaultyMembers(),
    async run({ cluster, workload, note }, prepared) {
      const members = prepared as FaultyMembers;
      const { leader, rest } = await leaderAndRest(cluster);
      const member = victim === 'leader' ? leader : (rest[0] as ClusterMember);
      const others = cluster.members.filter((other) => other !== member);
      const { hits } = members.of(member);
      members.of(member).set(faults);
      await eventually('the disk fails', () => members.of(member).hits > hits);
      const failedAt = now();
      const { code } = await within('the process ends', member.exited);
      note(`${member.name} ended with code ${code} within ${(now() - failedAt).toFixed(0)} ms`);
      if (workload.lastChangeThrough(member.endpoint) > failedAt)
        throw new Error(`${member.name} acknowledged a change that was sent after its disk failed`);
      await workload.changesThrough(others.map(({ endpoint }) => endpoint));
      members.of(member).clear();
      await member.restart();
    },
  };
}

/** Gives each member a small tmpfs. Without the right to mount one, a preloaded library reports a full disk instead. */
class SmallDisks implements Prepared, Disposable {
  readonly #dir = new ScratchDir('small-disks');
  readonly #faulty = new FaultyMembers();
  readonly #mounted: string[] = [];
  readonly cluster = { member: (name: string) => ({ dataDir: join(this.#mount(name), 'data'), ...this.#faulty.cluster.member(name) }) };

  /** Fills the disk of a member, except for 1 MiB. */
  fill({ name }: { readonly name: string }): void {
    const path = join(this.#dir.path, name);
    if (!this.#mounted.includes(path)) {
      this.#faulty.of({ name }).set([
        { on: 'write', path: '/data/', action: 'fail', code: 'ENOSPC' },
        { on: 'space', path: '/data/', action: 'fail', code: 'ENOSPC' },
      ]);
      return;
    }
    const { bavail, bsize } = statfsSync(path);
    writeFileSync(join(path, 'ballast'), Buffer.alloc(Math.max(0, bavail * bsize - leftBytes)));
  }

  empty({ name }: { readonly name: string }): void {
    this.#faulty.of({ name }).clear();
    rmSync(join(this.#dir.path, name, 'ballast'), { force: true });
  }

  /** True if the disks are real file systems. */
  get isReal(): boolean {
    return this.#mounted.length > 0;
  }

  [Symbol.dispose](): void {
    for (const path of this.#mounted) execFileSync('umount', ['--lazy', path]);
    this.#faulty[Symbol.dispose]();
    this.#dir[Symbol.dispose]();
  }

  #mount(name: string): string {
    const path = join(this.#dir.path, name);
    mkdirSync(path);
    const isRoot = systemHas('root');
    if (isRoot && spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=160m', 'tmpfs', path]).status === 0) this.#mounted.push(path);
    return path;
  }
}

const leftBytes = 1024 * 1024;
const diskFullCode = 5;

/** Fills the leader's disk. The leader must end with exit code 5, and start again once there is space. */
async function fillDisk({ cluster, workload, note }: ScenarioContext, prepared: Prepared): Promise<void> {
  const disksOf = prepared as SmallDisks;
  const { leader, rest } = await leaderAndRest(cluster);
  disksOf.fill(leader);
  const { code } = await within('the process ends', leader.exited, 60_000);
  note(`${disksOf.isReal ? 'a full tmpfs' : 'no space, by a preloaded library'}: ${leader.name} ended with code ${code}`);
  if (code !== diskFullCode) throw new Error(`${leader.name} ended with code ${code} on a full disk instead of ${diskFullCode}`);
  await workload.changesThrough(rest.map(({ endpoint }) => endpoint));
  disksOf.empty(leader);
  await leader.restart();
}
