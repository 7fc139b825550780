import { AlarmType } from '@conclave/protocol';
import { AlarmTable } from '../../../packages/server/src/apply/alarm-table.ts';
import { foundersOf } from '../../../packages/server/src/membership/founders.ts';
import { type ClusterMember, MemberTable } from '../../../packages/server/src/membership/member-table.ts';
import { addressAt } from '../../../packages/server/src/serve/address.ts';
import { foundingConfigOf, joinerIdOf } from '../../../packages/server/src/serve/decide.ts';
import { durableIndexOf } from '../../../packages/server/src/storage/backend/buffered-store.ts';
import type { Store } from '../../../packages/server/src/storage/backend/store.ts';
import { restorationUnderWay } from '../../../packages/server/src/storage/snapshot/restore.ts';
import { RaftTrace } from '../checks/raft-trace.ts';
import type { Site } from './site.ts';
import type { Rows } from './volume.ts';
import type { ServeWorld } from './world.ts';

export interface Seat {
  readonly id: string;
  readonly address: string;
  readonly isLearner: boolean;
}

/** A cluster at the highest index that any member has applied durably. */
export interface Cluster {
  readonly id: string;
  readonly raft: RaftTrace;
  index: number;
  members: readonly Seat[];
  /** Ids that the alarm CORRUPT names; `0` for nobody. */
  corrupt: readonly string[];
  barred: readonly string[];
  hasLed: boolean;
}

/** Knows which members exist, and whose data survives. It reads the disks and the network, and no reports. */
export class Truth {
  readonly clusters = new Map<string, Cluster>();
  /** Ids of the members whose data a fault has touched, or against which it has raised the alarm. */
  readonly struck = new Set<string>();
  /** Ids of all members that a disk was or is entitled to, by the id of the disk. */
  readonly #idsOfDisk = new Map<string, Set<string>>();
  /** Tokens of the founding records, by the id of each founder. */
  readonly #tokens = new Map<string, string>();
  /** Instants by the id of a member: alone for any leader, or with the name of the machine that has heard it. */
  readonly #heardAt = new Map<string, number>();
  readonly #world: ServeWorld;

  constructor(world: ServeWorld) {
    this.#world = world;
  }

  /** The cluster that the machines have members of. One that has had a leader comes first. */
  get current(): Cluster | undefined {
    const clusters = this.#world.sites.flatMap((site) => this.clusterOf(site) ?? []);
    return clusters.find(({ hasLed }) => hasLed) ?? clusters[0];
  }

  clusterOf({ member }: Site): Cluster | undefined {
    return member && this.clusters.get(member.clusterId);
  }

  readStateFile({ address, volume }: Site): void {
    const { diskId, member } = volume.state!;
    this.#entitle(diskId, joinerIdOf(address, diskId));
    if (member?.founders === undefined || this.clusters.has(member.clusterId)) return;
    const config = foundingConfigOf(member.founders, address);
    const members = foundersOf(config).members.map(seatOf);
    for (const seat of members) this.#tokens.set(seat.id, config.clusterToken);
    for (const seat of members) this.#entitle(member.founders[seat.address]!, seat.id);
    const raft = new RaftTrace(this.#world.findings);
    // The founders are the first entries of the log.
    this.clusters.set(member.clusterId, {
      id: member.clusterId,
      raft,
      index: members.length,
      members,
      corrupt: [],
      barred: [],
      hasLed: false,
    });
  }

  /** Returns the members, if the rows are the newest of their cluster. */
  readRows(site: Site, rows: Rows): readonly Seat[] | undefined {
    const cluster = this.clusterOf(site);
    const index = durableIndexOf(rows);
    if (cluster === undefined || index <= cluster.index || restorationUnderWay(rows) !== undefined) return undefined;
    const table = memberTableOf(rows);
    cluster.index = index;
    cluster.members = table.list().map(seatOf);
    cluster.barred = table.barredUrls.map(addressAt);
    cluster.corrupt = new AlarmTable(rows as Store).list(AlarmType.CORRUPT).map(({ memberId }) => memberId.toString(16));
    return cluster.members;
  }

  /** Returns the ids under which a disk has run, or may run. */
  idsOf(diskId: string): readonly string[] {
    return [...(this.#idsOfDisk.get(diskId) ?? [])];
  }

  /** Returns whether `serve` has made up this id. Otherwise a user has added it. */
  isOfDisk(id: string): boolean {
    return [...this.#idsOfDisk.values()].some((ids) => ids.has(id));
  }

  /** Returns the machine that has the data of a member, or can still create it. A disk that has agreed to another founding cannot. */
  holderOf(id: string): Site | undefined {
    const token = this.#tokens.get(id);
    return this.#world.sites.find(({ volume: { state } }) => {
      if (state?.member !== undefined) return state.member.id === id;
      return state !== undefined && this.idsOf(state.diskId).includes(id) && (token === undefined || token === state.founds);
    });
  }

  isIntact(id: string): boolean {
    return !this.struck.has(id) && this.holderOf(id) !== undefined;
  }

  /** Returns whether the data of a majority of the voters survives, also without that on the given machines. */
  hasMajority(cluster: Cluster, without: readonly Site[] = []): boolean {
    return isMajority(cluster, ({ id }) => this.isIntact(id) && !without.includes(this.holderOf(id)!));
  }

  /** Notes that `listener` hears the member on a machine, or is that member. */
  hear({ member }: Site, listener: Site): void {
    if (member === undefined) return;
    const now = this.#world.time.monotonic();
    this.#heardAt.set(`${member.id} ${listener.machine.name}`, now);
    if (listener.isLeader) this.#heardAt.set(member.id, now);
  }

  /** Returns the milliseconds since `listener`, or by default any leader, has heard a member. */
  silentMs(id: string, listener?: Site): number {
    const key = listener === undefined ? id : `${id} ${listener.machine.name}`;
    return this.#world.time.monotonic() - (this.#heardAt.get(key) ?? Number.NEGATIVE_INFINITY);
  }

  #entitle(diskId: string, id: string): void {
    this.#idsOfDisk.set(diskId, new Set([...this.idsOf(diskId), id]));
  }
}

export function isMajority({ members }: Cluster, counts: (voter: Seat) => boolean): boolean {
  const voters = members.filter(({ isLearner }) => !isLearner);
  return 2 * voters.filter(counts).length > voters.length;
}

export function memberTableOf(rows: Rows): MemberTable {
  return new MemberTable(rows as Store);
}

function seatOf({ id, peerUrls: [url = ''], isLearner }: ClusterMember): Seat {
  return { id: id.toString(16), address: addressAt(url), isLearner };
}
