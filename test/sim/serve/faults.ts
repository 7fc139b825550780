import type { Random } from '@conclave/testing';
import { drawPartition } from '../faults/faults.ts';
import { exponential, randomOf } from '../plan.ts';
import { imageOf, isDetectable } from './old-disks.ts';
import { type StrikeKind, strikeKinds } from './plan.ts';
import type { Site } from './site.ts';
import type { Port, ServeWorld, Step } from './world.ts';

export const damages = ['a damaged log', 'a damaged state', 'a lost state', 'a lost folder', 'a damaged serve.json'] as const;

/** Injects the faults of a run of `conclave serve`, until {@link end}. */
export class ServeFaults {
  readonly #world: ServeWorld;
  readonly #random: Random;
  readonly #strikes: Readonly<Record<StrikeKind, (site: Site, random: Random) => void>>;
  #twins = 0;

  constructor(world: ServeWorld) {
    this.#world = world;
    this.#random = randomOf(world.plan.seed, 'aimed faults');
    this.#strikes = {
      crash: (site, random) => {
        for (const one of random.chance(0.2) ? world.sites : [site]) this.#crash(one, random, 'at any time');
      },
      restart: (site, random) => void site.restart(random.below(1_000)).then(() => world.count('a restart', site)),
      absence: (site, random) => this.#sendAway([site], random),
      pause: (site, random) => this.#pause(site, random),
      partition: (_, random) => this.#partition(random),
      wipe: (site, random) => this.#wipe([site], random),
      wipeTwo: (site, random) => this.#wipeTwo(site, random),
      wipeAll: (_, random) => this.#wipe(world.sites, random, true),
      damage: (site, random) => this.#damage(site, random),
      oldDisk: (site, random) => void this.#putBack(site, random),
      alarm: (site, random) => this.#raiseAlarm(site, random),
      twin: (site, random) => this.#addTwin(site, random),
      removal: (site, random) => this.#remove(site, random),
    };
  }

  start(): void {
    const world = this.#world;
    world.onStep = (site, step) => this.#aim(site, step);
    for (const kind of strikeKinds) {
      const meanMs = world.plan.strikes[kind];
      if (meanMs === undefined) continue;
      const random = randomOf(world.plan.seed, `fault ${kind}`);
      const strikeAfter = (ms: number): void =>
        this.#after(ms, () => {
          this.#strikes[kind](this.#victim(random), random);
          strikeAfter(exponential(random, meanMs));
        });
      // The founding takes about two seconds.
      strikeAfter(random.chance(0.3) ? random.below(2_000) : exponential(random, meanMs));
    }
  }

  /** Ends all faults: the network is fine, every machine runs, and no name has two machines. */
  end(): void {
    const world = this.#world;
    world.isFaulty = false;
    for (const site of world.sites) {
      site.machine.resume();
      if (site.isTwin) this.#giveUp(site);
      else site.start();
    }
  }

  /** Calls `strike` after `ms`, unless the faults have ended by then. */
  #after(ms: number, strike: () => void): void {
    this.#world.time.timer(ms, () => {
      if (this.#world.isFaulty) strike();
    });
  }

  /** Picks a machine, and prefers the leader and learners. */
  #victim(random: Random): Site {
    const { sites } = this.#world;
    return random.pick([...sites, ...sites.filter((site) => site.isLeader || this.#isLearner(site))]);
  }

  #isLearner(site: Site): boolean {
    return this.#world.truth.current?.members.some(({ id, isLearner }) => isLearner && id === site.member?.id) === true;
  }

  #aim(site: Site, step: Step): void {
    const { aimedCrash, aimedWipe } = this.#world.plan;
    const random = this.#random;
    // A write has four steps.
    const share = step === 'a write of serve.json' ? 1 / 4 : 1;
    const victim = (): Site => (random.chance(0.6) && this.#world.sites.includes(site) ? site : this.#victim(random));
    if (random.chance(aimedCrash * share)) this.#after(0, () => this.#crash(victim(), random, `after ${step}`));
    if (random.chance(aimedWipe * share * share)) this.#after(0, () => this.#wipe([victim()], random));
  }

  #crash(site: Site, random: Random, when: string): void {
    if (!site.machine.isUp) return;
    const kind = random.pick(['process', 'power'] as const);
    this.#world.count(`${kind === 'power' ? 'a power cut' : 'a crash'} ${when}`, site);
    site.crash(kind, random.pick([1, 300, 3_000]) + random.below(500));
  }

  /** Turns machines off for longer than the leader waits for a silent member. */
  #sendAway(sites: readonly Site[], random: Random): void {
    for (const site of sites) {
      this.#world.count('an absence', site);
      site.crash('power', 11_000 + random.below(15_000));
    }
  }

  #pause(site: Site, random: Random): void {
    this.#world.count('a pause', site);
    site.machine.pause();
    this.#after(50 + random.below(random.pick([1_000, 4_000, 15_000])), () => site.machine.resume());
  }

  #partition(random: Random): void {
    const ports = random.pick<readonly Port[]>([['peer', 'status'], ['peer', 'status'], ['peer'], ['status']]);
    const ways = drawPartition(this.#world.sites, random);
    const isOneWay = ways.some(([from, to]) => !ways.some((back) => back[0] === to && back[1] === from));
    const names = ways.map(([from, to]) => `${from.machine.name}>${to.machine.name}`);
    if (ways.length > 0) this.#world.count(`a ${isOneWay ? 'one-way ' : ''}partition of ${ports.join(' and ')} ports`, names.join(' '));
    const ends = ports.flatMap((port) => ways.map(([from, to]) => this.#world.block(port, from, to)));
    this.#after(200 + random.below(random.pick([3_000, 20_000])), () => {
      for (const end of ends) end();
    });
  }

  /** Returns whether the plan lets these machines lose their data. */
  #mayLose(sites: readonly Site[]): boolean {
    const { plan, truth } = this.#world;
    const cluster = truth.current;
    return plan.isRuthless || cluster === undefined || truth.hasMajority(cluster, sites);
  }

  #strike({ member }: Site): void {
    if (member !== undefined) this.#world.truth.struck.add(member.id);
  }

  #wipe(sites: readonly Site[], random: Random, isForced = false): void {
    const world = this.#world;
    if (!isForced && !this.#mayLose(sites)) return;
    if (sites.length > 1) world.count(sites.length === world.sites.length ? 'all disks wiped' : 'two disks wiped');
    for (const site of sites) {
      if (world.truth.current?.hasLed !== true) world.count('a disk wiped during the founding', site);
      else world.count(`the disk of ${site.isLeader ? 'the leader' : this.#isLearner(site) ? 'a learner' : 'another machine'} wiped`, site);
      site.crash('power', random.below(2_000));
      site.volume = site.emptyVolume();
    }
  }

  /** Wipes two disks, which may be a majority. Often they cannot ask the others for a while, and so see no cluster. */
  #wipeTwo(site: Site, random: Random): void {
    const others = this.#world.sites.filter((other) => other !== site);
    if (others.length === 0) return;
    const second = random.pick(others);
    // Most runs would prove little after an early loss of the majority.
    const isLate = this.#world.time.monotonic() > this.#world.plan.faultyMs / 2;
    if (!isLate && !this.#mayLose([site, second])) return;
    this.#wipe([site, second], random, true);
    const rest = others.filter((other) => other !== second);
    if (random.chance(0.5)) this.#sendAway(rest, random);
  }

  #damage(site: Site, random: Random): void {
    const { volume } = site;
    if (site.member?.hasLog !== true || volume.isWriting || !volume.hasLog || !this.#mayLose([site])) return;
    const damage = random.pick(damages);
    this.#world.count(damage, site);
    this.#strike(site);
    if (damage !== 'a damaged state') site.crash('power', random.below(2_000));
    if (damage === 'a damaged state') volume.damageState();
    else if (damage === 'a damaged log') volume.damageLog();
    else if (damage === 'a lost state') volume.loseState();
    else if (damage === 'a lost folder') volume.loseFolder();
    else volume.damageStateFile();
  }

  /** Takes an image of a disk, and puts it back later if the cluster can tell. */
  async #putBack(site: Site, random: Random): Promise<void> {
    const world = this.#world;
    const image = await imageOf(site);
    if (image === undefined) return;
    this.#after(3_000 + random.below(20_000), () => {
      const hasOtherImage = world.sites.some(({ member }) => member !== undefined && world.checks.forgotten.has(member.id));
      if (!world.sites.includes(site) || hasOtherImage || !this.#mayLose([site])) return;
      if (!isDetectable(world, site, image)) return world.reached.add('an old disk left out');
      world.count(image.volume.state?.diskId === site.volume.state?.diskId ? 'an old disk' : 'an old disk of a former member', site);
      this.#strike(site);
      site.crash('power', random.below(2_000));
      site.volume = image.volume;
      for (const id of world.truth.idsOf(image.volume.state!.diskId)) {
        world.truth.struck.add(id);
        world.checks.forgotten.add(id);
      }
    });
  }

  #raiseAlarm(site: Site, random: Random): void {
    const { operator } = this.#world;
    if (random.chance(0.25)) {
      void operator.raiseAlarm('0');
      this.#after(15_000, () => void operator.tidyUp());
    } else if (site.member !== undefined && this.#mayLose([site])) {
      this.#strike(site);
      void operator.raiseAlarm(site.member.id);
    }
  }

  /** Starts a second, empty machine behind a name, unless that would hide the only member. */
  #addTwin(site: Site, random: Random): void {
    const world = this.#world;
    const { setup } = site;
    if (setup.peers.length === 1 || world.truth.current?.members.length === 1 || world.sites.some(({ isTwin }) => isTwin)) return;
    const twin = world.add(setup, 0, `${setup.address}${++this.#twins}`);
    world.count(world.truth.current === undefined ? 'a twin during the founding' : 'a twin', twin);
    this.#after(10_000 + random.below(30_000), () => this.#giveUp(twin));
    // The leader gives the name to the twin only after a long silence of the first machine.
    if (random.chance(0.25)) this.#sendAway([site], random);
  }

  #giveUp(twin: Site): void {
    this.#world.count('the end of a twin', twin);
    twin.crash('power', Number.POSITIVE_INFINITY);
    this.#world.sites = this.#world.sites.filter((site) => site !== twin);
  }

  #remove(site: Site, random: Random): void {
    const { truth, operator, checks } = this.#world;
    const members = truth.current?.members ?? [];
    const seat = members.find(({ address }) => address === site.address);
    if (seat === undefined || members.length < 3 || checks.barred.size > 0 || !this.#mayLose([site])) return;
    void operator.remove(seat, 5_000 + random.below(10_000));
  }
}
