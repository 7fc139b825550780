import type { Random } from '@conclave/testing';
import { currentRevision } from '../../../packages/server/src/mvcc/mvcc.ts';
import { type PlanLimits, randomOf } from '../plan.ts';
import type { RunOptions, RunResult } from '../simulation.ts';
import { Auditor } from './auditor.ts';
import { reset, restore, type Source } from './commands.ts';
import { shuffled } from './operator.ts';
import { drawServePlan, serveFaults } from './plan.ts';
import type { Site } from './site.ts';
import type { Volume } from './volume.ts';
import { addresses, oldSecret, ServeWorld } from './world.ts';

export const mistakeKinds = ['clone', 'rollback', 'restore', 'reset', 'wipe', 'isolation', 'rehearsal'] as const;

/** Milliseconds for which no message must have changed before the operator acts on one: longer than a step of healing. */
const patienceMs = 13_000;

/** Lets an operator make mistakes on any machines in any order, and then follow the advice until the cluster is whole. */
export async function simulateMistakes(seed: number, limits: PlanLimits, options: RunOptions = {}): Promise<RunResult> {
  const run = new MistakeRun(seed, limits, options.isVerbose);
  const { time, findings, trace, reached, sites } = run.world;
  await run
    .perform(() => run.blunder())
    .catch((error: Error) => {
      if (findings.list.length === 0) findings.add('simulation', error.stack ?? error.message);
    });
  return {
    findings: findings.list,
    traceHash: trace.hash,
    events: trace.events,
    simulatedMs: time.monotonic(),
    operations: run.auditor.attempts,
    answered: run.auditor.acknowledged,
    summary: `${sites.length} machines; ${reached}`,
    crossings: reached.counts,
  };
}

/** Machines, which are off at first, with an auditor and the tools of a careless operator. */
export class MistakeRun {
  readonly world: ServeWorld;
  readonly auditor: Auditor;
  readonly #random: Random;
  readonly #kinds: readonly (typeof mistakeKinds)[number][];
  /** Snapshots of all disks, from one instant or from several. */
  #snapshots: (readonly Volume[])[] = [];
  /** A backup that was saved by hand, and so tells of no cluster. */
  #file: Source | undefined;

  constructor(
    seed: number,
    limits: PlanLimits & { readonly hasBackups?: boolean; readonly snapshotCatchUpEntries?: number },
    isVerbose = false,
  ) {
    const random = randomOf(seed, 'mistakes');
    const members = limits.members ?? random.pick([3, 3, 3, 3, 5]);
    const plan = drawServePlan(seed, { without: serveFaults, members });
    this.#random = random;
    this.#kinds = mistakeKinds.filter((kind) => limits.without?.includes(kind) !== true);
    const { hasBackups = plan.hasBackups, snapshotCatchUpEntries = plan.snapshotCatchUpEntries } = limits;
    this.world = new ServeWorld({ ...plan, hasBackups, snapshotCatchUpEntries, hasMistakes: true }, isVerbose);
    this.auditor = new Auditor(this.world);
    const peers = addresses.slice(0, members);
    const skewMs = random.pick([50, 7_200_000]);
    for (const address of peers) {
      const site = this.world.add({ address, peers, secrets: [oldSecret] }, Number.POSITIVE_INFINITY);
      site.machine.stepWall(Date.UTC(2030, 0) - Date.UTC(2000, 0) + random.below(skewMs));
    }
    void this.auditor.run();
  }

  /**
   * Simulates until the work has ended.
   *
   * @throws after the first finding
   */
  async perform(work: () => Promise<void>): Promise<void> {
    const { time, findings } = this.world;
    let isDone = false;
    const done = work().finally(() => {
      isDone = true;
    });
    // The caller gets the failure below.
    done.catch(() => undefined);
    while (!isDone) {
      await time.advance(200);
      const [first] = findings.list;
      if (first !== undefined) throw new Error(`[${first.rule}] ${first.what}`);
      if (time.monotonic() > 7_200_000) throw new Error('the operator has not finished');
    }
    await done;
  }

  async blunder(): Promise<void> {
    const { world, auditor } = this;
    const random = this.#random;
    if (random.chance(0.4)) await this.#growFromOne();
    else await this.start(world.sites);
    await this.followAdvice();
    for (let episodes = 0; episodes < 3; episodes++) {
      await this.#takeSnapshots();
      auditor.isIdle = random.chance(0.2);
      await this.#episode();
      auditor.isIdle = false;
      if (auditor.isForked || random.chance(0.5)) await this.followAdvice();
    }
    await this.followAdvice();
  }

  async #growFromOne(): Promise<void> {
    const { sites } = this.world;
    const first = this.#random.pick(sites);
    const { peers } = first.setup;
    first.setup.peers = [first.address];
    first.start();
    await this.world.sleep(3_000);
    await this.#takeSnapshots();
    const image = this.#snapshots[0]![sites.indexOf(first)]!;
    if (this.#random.chance(0.5)) await this.stop([first]);
    for (const site of sites.filter((one) => one !== first && this.#kinds.includes('clone') && this.#random.chance(0.7))) {
      this.world.count('a clone of the only machine', site);
      site.insert(this.#random.pick([image, first.volume]));
    }
    first.setup.peers = peers;
    await this.start(sites);
  }

  /** Copies all disks and saves a backup, and lets the cluster go on. */
  async #takeSnapshots(): Promise<void> {
    const { sites } = this.world;
    while (sites.some(({ volume, machine }) => volume.isWriting && machine.isUp)) await this.world.sleep(5);
    const images = sites.map(({ volume }) => volume.copy());
    const rows = images[sites.findIndex(({ isPortOpen, isLeader }) => isPortOpen && isLeader)]?.rows;
    if (rows !== undefined) this.#file = { rows, clusters: [] };
    for (const site of this.#shuffled(sites).slice(0, this.#random.pick([0, 0, 1, 2]))) {
      await this.world.sleep(4_000);
      while (site.volume.isWriting && site.machine.isUp) await this.world.sleep(5);
      images[sites.indexOf(site)] = site.volume.copy();
      this.world.count('a later snapshot', site);
    }
    this.#snapshots.push(images);
    await this.world.sleep(5_000);
  }

  /** Stops some machines, does the same or different things to most of them, and starts them. */
  async #episode(): Promise<void> {
    const { world } = this;
    const random = this.#random;
    const chosen = this.#shuffled(world.sites).slice(0, 1 + random.below(world.sites.length));
    const kinds = this.#kinds.flatMap((kind) => (kind === 'rollback' || kind === 'restore' ? [kind, kind, kind] : [kind]));
    const usual = random.pick(kinds);
    const images = random.pick(this.#snapshots);
    const isOneByOne = random.chance(0.25);
    if (!isOneByOne) await this.stop(chosen);
    for (const site of chosen.slice(0, random.chance(0.5) ? undefined : Math.max(1, chosen.length - 1))) {
      await this.stop([site]);
      const kind = random.chance(0.8) ? usual : random.pick(kinds);
      world.count(`mistake: ${kind}`, site);
      if (kind === 'clone') site.insert(random.pick(images.filter((_, at) => world.sites[at] !== site)));
      else if (kind === 'rollback') site.insert(images[world.sites.indexOf(site)]!);
      else if (kind === 'wipe') site.insert(site.emptyVolume());
      else if (kind === 'rehearsal') this.rehearse(site);
      else if (kind === 'reset') await reset(site, []);
      else await this.restore(site, this.#shuffled([this.#file, this.#folder, this.dataOf(site)]).find(Boolean));
      if (kind === 'isolation') this.isolate(site, 5_000 + random.below(10_000));
      if (isOneByOne) await this.start([site]);
    }
    if (!isOneByOne && random.chance(0.3)) {
      const late = random.pick(chosen);
      world.count('a late machine', late);
      await this.start(chosen.filter((site) => site !== late));
      await world.sleep(12_000);
    }
    await this.start(chosen);
    await world.sleep(random.pick([1_000, 5_000, 15_000]));
  }

  /** Leaves the backup of a clone that has run elsewhere with the same backup folder, and has taken more writes than the cluster. */
  rehearse(site: Site): void {
    const rows = this.dataOf(site)?.rows;
    if (rows === undefined) return;
    this.world.backupFiles.push({ clusterId: site.member!.clusterId, revision: currentRevision(rows) + 5_000, rows, isOfClone: true });
  }

  /** Cuts a machine off from the others for `ms`. */
  isolate(site: Site, ms: number): void {
    const { world } = this;
    const ports = ['peer', 'status'] as const;
    const others = world.sites.filter((other) => other !== site);
    const ends = ports.flatMap((port) => others.flatMap((other) => [world.block(port, site, other), world.block(port, other, site)]));
    // A question that was lost takes its time to fail.
    site.reachableSince = Math.max(site.reachableSince, world.time.monotonic() + ms + 2_000);
    for (const end of ends) world.time.timer(ms, end);
  }

  async stop(sites: readonly Site[]): Promise<void> {
    for (const site of sites) {
      if (this.#random.chance(0.7)) await site.restart(Number.POSITIVE_INFINITY);
      site.crash('process', Number.POSITIVE_INFINITY);
    }
    await this.world.sleep(1_000);
  }

  /** Starts machines in any order, with up to `apartMs` between them. */
  async start(sites: readonly Site[], apartMs: number = this.#random.pick([1, 1, 300, 4_000])): Promise<void> {
    for (const site of this.#shuffled(sites)) {
      site.start();
      await this.world.sleep(this.#random.below(apartMs));
    }
  }

  dataOf({ member, volume }: Site): Source | undefined {
    const rows = member?.hasLog === true && member.isLearner !== true ? volume.copy().rows : undefined;
    return rows && { rows, clusters: [] };
  }

  get #folder(): Source | undefined {
    const latest = this.world.backupFiles.at(-1);
    const highestRevision = Math.max(...this.world.backupFiles.map(({ revision }) => revision));
    return latest && { rows: latest.rows, clusters: [...this.world.backups], highestRevision };
  }

  async restore(site: Site, source: Source | undefined): Promise<void> {
    if (source === undefined) return;
    const { sites, time } = this.world;
    const known = Math.max(source.highestRevision ?? 0, ...[source.rows, ...site.volume.allRows].map(currentRevision));
    const clusterId = await restore(site, source);
    const serving = sites.filter(({ isPortOpen }) => isPortOpen);
    this.auditor.restores.set(clusterId, { at: time.monotonic(), known, wasStopped: serving.length === 0 });
    this.world.count('restored', site);
  }

  /** Does what the machines advise, until all serve one store. */
  async followAdvice(): Promise<void> {
    const { world, auditor } = this;
    for (let steps = 0; steps < 4 * world.sites.length; steps++) {
      if (await this.settle()) {
        // The snapshots may be of a store that has lost.
        if (auditor.isForked) this.#snapshots = [];
        auditor.isForked = false;
        return world.count('whole again');
      }
      this.#checkAdvice();
      const advisers = world.sites.filter((site) => site.isMisplaced || /conclave serve/.test(site.activity?.message ?? ''));
      const needy = advisers.filter((site) => site.activity?.state !== 'waiting');
      if (advisers.length > 0) await this.#follow(this.#random.pick(needy.length > 0 ? needy : advisers));
    }
    const machines = world.sites.map(({ address, activity }) => `${address}: ${JSON.stringify(activity)}`);
    world.findings.add('advice-helps', 'the cluster is not whole', machines);
  }

  /** Waits until nothing changes any more. Returns whether all machines serve one store. */
  async settle(): Promise<boolean> {
    const { sites, time } = this.world;
    const began = time.monotonic();
    let shown = '';
    for (let since = began; time.monotonic() < Math.min(since + patienceMs, began + 120_000); await this.world.sleep(500)) {
      const now = JSON.stringify(sites.map(({ activity }) => activity));
      if (now !== shown || sites.some(({ reachableSince }) => reachableSince > time.monotonic())) since = time.monotonic();
      shown = now;
      if (sites.every(({ activity }) => activity?.state === 'serving') && this.auditor.haveAllServed(since)) return true;
    }
    return false;
  }

  async #follow(site: Site): Promise<void> {
    const { sites } = this.world;
    const message = site.activity?.message ?? '';
    const others = sites.filter((other) => other !== site);
    this.world.count('followed advice', site);
    if (/To go on with this data instead/.test(message) && this.#random.chance(0.2))
      return await this.recover(site, this.dataOf(site), others);
    if (site.isMisplaced || /stop serve here and run|reset" here|Replace it, or run/.test(message)) return await this.reset([site]);
    if (/cluster that you do not want|reset" on one/.test(message)) {
      const wanted = this.auditor.last?.site.member ?? sites.find(({ member }) => member !== undefined)?.member;
      return await this.reset(sites.filter(({ member }) => member !== undefined && member.clusterId !== wanted?.clusterId));
    }
    const isBehind = /gone back in time/.test(message);
    const wasClone = /a clone has written/.test(message) && this.world.latestBackup(site.member!.clusterId)?.isOfClone === true;
    if (isBehind && !wasClone) return await this.recover(site, this.#folder, others);
    const highest = this.#highestIn(message);
    if (highest !== undefined && (isBehind || /copies of the data differ/.test(message))) {
      this.world.count(isBehind ? 'passed over the backup of a clone' : 'chose between copies', highest);
      return await this.recover(
        highest,
        this.dataOf(highest),
        sites.filter((other) => other !== highest),
      );
    }
    const lost = /majority: (.*) no longer/.exec(message)?.[1]?.split(', ');
    const survivor = lost && sites.find((one) => !lost.includes(one.address) && this.dataOf(one) !== undefined);
    const source = survivor === undefined ? (this.#folder ?? this.#file) : this.dataOf(survivor);
    await this.recover(survivor ?? site, source, []);
  }

  /** Returns the machine for which a message shows the highest revision. */
  #highestIn(message: string): Site | undefined {
    const [highest] = [...message.matchAll(/(\w+) has revision (\d+)/g)].sort((a, b) => Number(b[2]) - Number(a[2]));
    return this.world.sites.find(({ address }) => address === highest?.[1]);
  }

  /** Checks that no message writes off a machine with data. No disk is damaged in these runs. */
  #checkAdvice(): void {
    const { sites, findings } = this.world;
    for (const { message } of sites.flatMap(({ activity }) => activity ?? [])) {
      const named = /: ([\w, ]+) no longer have usable data/.exec(message)?.[1]?.split(', ');
      const writtenOff = sites.filter(
        ({ address }) =>
          named?.includes(address) ?? new RegExp(`no machine has intact data|; ${address} has no complete copy`).test(message),
      );
      if (writtenOff.some((site) => site.machine.isUp && this.dataOf(site) !== undefined)) findings.add('advice-keeps-data', message);
    }
  }

  async reset(sites: readonly Site[]): Promise<void> {
    await this.stop(sites);
    for (const site of sites) await reset(site, []);
    await this.start(sites);
  }

  /** Stops all machines, restores on one, resets some, and starts them all. */
  async recover(site: Site, source: Source | undefined, resets: readonly Site[]): Promise<void> {
    await this.stop(this.world.sites);
    await this.restore(site, source);
    for (const other of resets) await reset(other, []);
    await this.start(this.world.sites);
  }

  #shuffled<T>(items: readonly T[]): readonly T[] {
    return shuffled(items, this.#random);
  }
}
