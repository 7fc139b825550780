import { KV } from '@conclave/protocol';
import type { Site } from './site.ts';
import type { ServeWorld } from './world.ts';

/** Milliseconds in which two stores that could not know of each other must have become one, once they can. */
const meetingMs = 8_000;
/** Milliseconds by which the marks of a member may lag, and in which a machine that has started has opened its data. */
const lagMs = 3_000;
const bootMs = 200;
/** Revisions that are further apart are of different restores. */
const writesMax = 100_000;

interface Write {
  readonly key: string;
  readonly site: Site;
  readonly diskId: string | undefined;
  readonly revision: number;
  readonly at: number;
  /** Instant at which its store began to serve. */
  readonly openedAt: number;
}

interface Restore {
  readonly at: number;
  /** Highest revision in its source, its data dir and its backup folder. */
  readonly known: number;
  /** No machine served at that time. */
  readonly wasStopped: boolean;
}

/** A client port, and what its machine could have found out before it opened. */
interface Opening {
  readonly at: number;
  /** Keys of writes that other machines within its reach had acknowledged, and still had. */
  readonly witnessed: readonly string[];
  readonly backupRevision: number;
  token?: string | undefined;
  hasServed?: boolean;
}

/**
 * Writes at each machine in turn, and checks in the same transaction that the write before is there. If it is missing, the service
 * has moved to another store. That needs a plan that said so, or a start at which no machine with the newer data could be asked.
 */
export class Auditor {
  attempts = 0;
  acknowledged = 0;
  isIdle = false;
  /** Set once a store has served that could not know of newer data. From then on, the stores must only become one. */
  isForked = false;
  /** Restores, by their cluster. */
  readonly restores = new Map<string, Restore>();
  readonly #world: ServeWorld;
  readonly #openings = new Map<Site, Opening>();
  /** Writes that the current store has acknowledged. */
  #writes: Write[] = [];

  constructor(world: ServeWorld) {
    this.#world = world;
    world.onPortOpened = (site) => this.#onPortOpened(site);
  }

  get last(): Write | undefined {
    return this.#writes.at(-1);
  }

  async run(): Promise<never> {
    for (;;) {
      await this.#world.sleep(400);
      for (const site of this.#world.sites) {
        if (site.isPortOpen && site.activity?.state === 'stopped') this.#find('stopped-is-stopped', `${site.address} has its port open`);
        if (site.isPortOpen && !this.isIdle) await this.#write(site, this.#openings.get(site)!);
      }
    }
  }

  /** Returns whether each machine has acknowledged a write of the current store since `at`. */
  haveAllServed(at: number): boolean {
    return this.#world.sites.every((site) => this.#writes.some((write) => write.site === site && write.at > at));
  }

  #onPortOpened(site: Site): void {
    const { sites, time } = this.#world;
    const at = time.monotonic();
    const isWitness = (other: Site): boolean =>
      other !== site &&
      other.supervisor !== undefined &&
      Math.max(other.reachableSince, other.startedAt, site.reachableSince) + bootMs < at;
    const witnessed = sites.filter(isWitness).flatMap((other) => {
      const kept = this.#writes.filter((write) => write.site === other && other.keeps(write.diskId, write.at));
      return kept.findLast((write) => write.at <= kept.at(-1)!.at - lagMs)?.key ?? [];
    });
    this.#openings.set(site, { at, witnessed, backupRevision: this.#world.latestBackup(site.member!.clusterId)?.revision ?? 0 });
  }

  async #write(site: Site, opening: Opening): Promise<void> {
    const { operator, time } = this.#world;
    const { diskId, member } = site.volume.state!;
    const first = this.#firstOpeningBeside(site, opening);
    opening.token ??= await operator.logIn(site, operator.secret);
    const { last } = this;
    const key = `w${++this.attempts}`;
    const reads = [last?.key ?? key, ...first.witnessed].map((read) => ({ requestRange: { key: Buffer.from(read) } }));
    const at = time.monotonic();
    const answer = await operator.call(
      site,
      KV.methods.txn,
      { success: [{ requestPut: { key: Buffer.from(key) } }, ...reads] },
      opening.token,
    );
    if ('error' in answer) {
      opening.token = undefined;
      return;
    }
    const [, hasLast, ...hasWitnessed] = answer.ok.responses.map(({ responseRange }) => responseRange?.count === 1);
    const write = { key, site, diskId, revision: answer.ok.header!.revision, at, openedAt: first.at };
    const restore = this.restores.get(member!.clusterId);
    if (last !== undefined && (!hasLast || write.revision <= last.revision)) {
      const couldKnow = hasWitnessed.includes(false) || write.revision <= first.backupRevision;
      this.#judge(last, write, { opening, restore, couldKnow });
      this.#writes = [];
    }
    this.acknowledged += 1;
    opening.hasServed = true;
    this.#writes.push(write);
  }

  /** Returns the oldest opening among a machine and its members: the others have joined a store that served already. */
  #firstOpeningBeside(site: Site, own: Opening): Opening {
    const members = site.supervisor?.report().member?.members ?? [];
    const fellows = this.#world.sites.filter((one) => members.some(({ id, address }) => id === one.member?.id && address === one.address));
    const openings = fellows.filter(({ isPortOpen }) => isPortOpen).map((one) => this.#openings.get(one)!);
    return [own, ...openings].sort((a, b) => a.at - b.at)[0]!;
  }

  #judge(
    last: Write,
    write: Write,
    { opening, restore, couldKnow }: { opening: Opening; restore: Restore | undefined; couldKnow: boolean },
  ): void {
    const world = this.#world;
    const what = `${write.site.address} writes at revision ${write.revision}, after ${last.site.address} wrote ${last.key} at ${last.revision}`;
    const metAt = Math.max(...world.sites.map(({ reachableSince }) => reachableSince));
    const haveMet = Math.max(metAt, ...(this.isForked ? world.sites.map(({ startedAt }) => startedAt) : [])) + meetingMs < last.at;
    // The plan says that the old cluster stops, also if it starts again before the restored machine.
    const isPlanned = restore !== undefined && restore.at > (restore.wasStopped ? this.#writes[0]! : last).at;
    const couldAsk = metAt < Math.max(last.openedAt, write.openedAt);
    if (opening.hasServed === true && (haveMet || couldAsk)) this.#find('one-store', what);
    else if (this.isForked) world.reached.add('two stores before they met');
    else if (isPlanned && write.revision > last.revision) world.count('lost writes as a plan had said', write.site);
    else if (isPlanned && last.revision - restore.known > writesMax)
      world.count('fell below a restore that had left no record', write.site);
    else if (isPlanned) this.#find('tokens-rise', what);
    else if (couldKnow && opening.hasServed !== true) this.#find('writes-stay', what);
    else {
      this.isForked = true;
      world.count('served where no machine could know better', write.site);
    }
  }

  #find(rule: string, what: string): void {
    this.#world.findings.add(rule, what);
  }
}
