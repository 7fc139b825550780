import { type ConfChange, decodeConfChange } from '@conclave/raft';
import type { PeerPacket } from '@conclave/server/internal';
import type { ServeState } from '../../../packages/server/src/serve/state/state-file.ts';
import type { Site } from './site.ts';
import { type Cluster, isMajority, type Seat } from './truth.ts';
import type { ServeWorld } from './world.ts';

export const sampleMs = 200;
/** Milliseconds of silence from which no leader counts a member as heard: two election timeouts, and a margin. */
const unheardMs = 2_500;
/** Milliseconds of silence from which a leader may take a member for gone: 10 s, less the time in which a deposed one still hears it. */
const goneMs = 7_000;
/** Milliseconds for which a decision may be under way, not counting pauses: the leader's round, its note, and the asker's round. */
const decisionMs = 10_000;

/** Checks the promises of `serve` while it runs. */
export class Checks {
  /** Members that a user has asked to remove. */
  readonly removedByUser = new Set<string>();
  /** Addresses whose removal a user has seen confirmed, and has not begun to lift. */
  readonly barred = new Set<string>();
  /** Members that may get a second log, because an old copy of their disk has forgotten the first. */
  readonly forgotten = new Set<string>();
  /** Members that have sent a packet. */
  readonly spoken = new Set<string>();
  /** Set when a twin has hidden the last disk that shows a cluster. No machine could tell that from its loss, so the run ends. */
  isVoid = false;
  readonly #world: ServeWorld;
  /** A clock that stands still while a machine is paused. */
  #awakeMs = 0;
  /** By that clock: the last time at which the other voters were a healthy majority, and at which the member seemed gone. */
  readonly #dispensableAt = new Map<string, number>();
  readonly #goneAt = new Map<string, number>();
  readonly #addedAt = new Map<string, number>();
  /** Changes that have been proposed, as type and id. */
  readonly #changes = new Set<string>();
  readonly #twinned = new Set<string>();

  constructor(world: ServeWorld) {
    this.#world = world;
  }

  /** Observes the health of the members. Call it every {@link sampleMs}. */
  sample(): void {
    if (!this.#world.sites.some(({ machine }) => machine.isPaused)) this.#awakeMs += sampleMs;
    this.#observe();
  }

  #observe(): void {
    const { sites, truth, time } = this.#world;
    for (const site of sites) {
      if (site.isTwin) this.#twinned.add(site.address);
      if (site.isLeader) this.#onLeader(site);
    }
    for (const cluster of truth.clusters.values()) {
      const leaders = sites.filter((site) => site.isLeader && truth.clusterOf(site) === cluster);
      const isHealthy = ({ id }: Seat): boolean => truth.silentMs(id) < unheardMs && !cluster.corrupt.includes(id);
      if (isMajority(cluster, isHealthy)) this.#dispensableAt.set(cluster.id, this.#awakeMs);
      for (const { id } of cluster.members) {
        if (isMajority(cluster, (voter) => voter.id !== id && isHealthy(voter))) this.#dispensableAt.set(id, this.#awakeMs);
        const knownMs = time.monotonic() - (this.#addedAt.get(id) ?? 0);
        // A new leader cannot know whom the one before has heard.
        const silentMs = Math.max(truth.silentMs(id), ...leaders.map((leader) => truth.silentMs(id, leader)));
        if (Math.min(silentMs, knownMs) >= goneMs) this.#goneAt.set(id, this.#awakeMs);
      }
    }
  }

  #isRecent(times: ReadonlyMap<string, number>, id: string): boolean {
    return this.#awakeMs - (times.get(id) ?? Number.NEGATIVE_INFINITY) <= decisionMs;
  }

  /** Checks that no backup shows an earlier cluster, and no disk whose name leads to it alone. */
  #onLeader(site: Site): void {
    const { truth, sites, backups, findings } = this.#world;
    const cluster = truth.clusterOf(site)!;
    truth.hear(site, site);
    if (cluster.hasLed) return;
    const hasLed = (id: string): boolean => truth.clusters.get(id)?.hasLed === true;
    const witnesses = sites.filter(({ volume }) => [...volume.clusters].some(hasLed));
    const witness = backups.size > 0 ? 'a backup' : witnesses.find(({ address }) => !this.#twinned.has(address))?.address;
    if (witness !== undefined)
      findings.add('one-cluster', `${site.machine.name} leads ${cluster.id}, but ${witness} shows another cluster`);
    else if (witnesses.length > 0) this.isVoid = true;
    else this.#world.count([...truth.clusters.keys()].some(hasLed) ? 'founded again, with nothing left' : 'founded', site);
    cluster.hasLed = true;
  }

  onPacket(site: Site, packet: PeerPacket): void {
    const { truth } = this.#world;
    const cluster = truth.clusterOf(site)!;
    const id = packet.from.toString(16);
    this.spoken.add(id);
    cluster.raft.packet(packet, id);
    for (const frame of packet.frames) {
      if (frame.kind !== 'raft') continue;
      const { message } = frame;
      if (message.type !== 'appendEntries') continue;
      for (const { type, index, data } of message.entries) {
        if (type !== 'confChange' || index <= Math.max(cluster.index, packet.commitIndex)) continue;
        const change = decodeConfChange(data);
        if (this.#judge(cluster, change.type, change.member.toString(16))) this.#world.onStep(site, 'a proposed change');
      }
    }
  }

  /** Checks that a member which has sent a packet never gets a second log. */
  onLogCreated(site: Site): void {
    const { id } = site.member!;
    if (this.spoken.has(id) && !this.forgotten.has(id))
      this.#world.findings.add('one-log', `${site.machine.name} has created a second log for member ${id}`);
  }

  /** Checks that a machine gives up its member only if it is removed, never had a leader, or is struck beside a healthy majority. */
  beforeWrite(site: Site, next: ServeState): void {
    const { truth, findings } = this.#world;
    const { member, machine, volume } = site;
    if (next.member?.hasLog === false && member === undefined)
      this.#world.count(next.member.founders ? 'became a founder' : 'became a learner', site);
    if (member?.hasLog === true) volume.clusters.add(member.clusterId);
    if (next.halt !== volume.state?.halt) this.#world.count(`halted as ${next.halt}`, site);
    if (next.member !== undefined || volume.state === undefined || next.diskId === volume.state.diskId) return;
    if (truth.clusterOf(site)?.hasLed === false) {
      this.#world.count('left a founding without a leader', site);
      return;
    }
    const isRemoved = this.#changes.has(`remove ${member?.id}`);
    this.#world.count(member === undefined ? 'gave up a spent id' : `gave up a ${isRemoved ? 'removed' : 'damaged'} member`, site);
    if (member === undefined || isRemoved) return;
    this.#observe();
    if (!truth.struck.has(member.id)) findings.add('needless-healing', `${machine.name} gives up the intact member ${member.id}`);
    if (!this.#isRecent(this.#dispensableAt, member.id))
      findings.add('healthy-majority', `${machine.name} gives up member ${member.id}, although the others are no healthy majority`);
  }

  /** Checks the changes that a commit shows. A leader that is alone has sent them to nobody. */
  onMembers(site: Site, before: readonly Seat[], after: readonly Seat[]): void {
    const { truth, findings, time } = this.#world;
    const cluster = truth.clusterOf(site)!;
    const changed = (what: string): void => {
      this.#world.count(what, site);
      this.#world.onStep(site, 'a change of the members');
    };
    for (const { id } of before.filter(({ id }) => !after.some((seat) => seat.id === id))) {
      this.#judge({ ...cluster, members: before }, 'remove', id);
      changed(this.#removalOf(id));
    }
    for (const { id, address, isLearner } of after) {
      const was = before.find((seat) => seat.id === id);
      if (was?.isLearner === true && !isLearner) changed('promoted a learner');
      if (was !== undefined) continue;
      this.#addedAt.set(id, time.monotonic());
      if (!truth.isOfDisk(id)) continue;
      if (this.barred.has(address)) findings.add('barred', `${address} has member ${id}, although a user has removed it`);
      this.#judge({ ...cluster, members: before }, 'addLearner', id);
      changed('added a learner');
    }
  }

  #removalOf(id: string): string {
    const { truth } = this.#world;
    if (this.removedByUser.has(id)) return 'removed for a user';
    if (!truth.isOfDisk(id)) return 'removed the member that lifted a bar';
    return truth.isIntact(id) ? 'removed a silent member for its twin' : 'removed a lost member';
  }

  /** Checks a change of the members when it first shows. Returns false if it has shown before. */
  #judge(cluster: Cluster, type: ConfChange['type'], id: string): boolean {
    const { truth, findings } = this.#world;
    if (this.#changes.has(`${type} ${id}`)) return false;
    this.#changes.add(`${type} ${id}`);
    const isByServe = type === 'remove' ? !this.removedByUser.has(id) : type === 'addLearner' && truth.isOfDisk(id);
    if (!isByServe) return true;
    this.#observe();
    if (!this.#isRecent(this.#dispensableAt, type === 'remove' ? id : cluster.id))
      findings.add('healthy-majority', `the leader proposes ${type} ${id} without a healthy majority`);
    const isAtWork = (seat: Seat): boolean =>
      truth.isIntact(seat.id) && !this.#isRecent(this.#goneAt, seat.id) && !this.#changes.has(`addVoter ${seat.id}`);
    const learner = cluster.members.find((seat) => seat.isLearner && seat.id !== id && isAtWork(seat));
    if (learner !== undefined && !this.#changes.has(`remove ${learner.id}`))
      findings.add('one-at-a-time', `the leader proposes ${type} ${id} while ${learner.address} joins`);
    const address = cluster.members.find((seat) => seat.id === id)?.address ?? '';
    const isOusted = this.#twinned.has(address) && this.#isRecent(this.#goneAt, id);
    if (type === 'remove' && truth.isIntact(id) && !isOusted)
      findings.add('needless-healing', `the leader removes the intact member ${id} at ${address}`);
    return true;
  }
}
