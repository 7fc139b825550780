import { getHeapStatistics } from 'node:v8';
import type { Runtime } from '@conclave/wire';
import { Access } from '../api/access.ts';
import { answerPromotions } from '../api/cluster.ts';
import { headerAt } from '../api/header.ts';
import { LeaderGuard } from '../api/leader-guard.ts';
import { MemoryBudget } from '../api/memory-budget.ts';
import { type Applied, Applier } from '../apply/apply.ts';
import { isOlderThanMembers } from '../apply/founding.ts';
import { LeaseTable } from '../lease/lease-table.ts';
import { openTokens } from '../login/open-tokens.ts';
import { Passwords } from '../login/passwords.ts';
import type { Announce } from '../login/simple-tokens.ts';
import type { TokenKeys } from '../login/tokens.ts';
import { newMember } from '../membership/founders.ts';
import { MemberTable } from '../membership/member-table.ts';
import type { MeasuredMember } from '../metrics/measured-member.ts';
import { Mvcc } from '../mvcc/mvcc.ts';
import { WatchHub } from '../mvcc/watch/watch-hub.ts';
import { badDisk } from '../refusal.ts';
import { Replica } from '../replica/replica.ts';
import { grpcOverheadBytes, inFlightBytesOf, type MemberSettings, quotaBytesOf, responseBytesOf } from '../settings.ts';
import type { Fatal } from '../storage/contract.ts';
import type { PeerNetwork } from '../transport/network.ts';
import type { Peers } from '../transport/packet.ts';
import { AutoCompactor } from '../upkeep/auto-compactor.ts';
import { Compactor } from '../upkeep/compactor.ts';
import { CorruptionCheck } from '../upkeep/corruption-check.ts';
import { Defragmenter } from '../upkeep/defragmenter.ts';
import { HistoryTrimmer } from '../upkeep/history-trimmer.ts';
import { Indexer } from '../upkeep/indexer.ts';
import { InheritedHistory } from '../upkeep/inherited-history.ts';
import { LimitPublisher } from '../upkeep/limit-publisher.ts';
import { Scrubber } from '../upkeep/scrubber.ts';
import { SpaceKeeper } from '../upkeep/space-keeper.ts';
import { VersionKeeper } from '../upkeep/version-keeper.ts';
import { Watchdog } from '../upkeep/watchdog.ts';
import type { MemberStorage } from './member-storage.ts';

/** The parts of a member, without its storage and its listeners. */
export interface RunningMember extends MeasuredMember {
  readonly memberTable: MemberTable;
  readonly versionKeeper: VersionKeeper;
  readonly indexer: Indexer;
  readonly canDefragment: boolean;
  /** Background jobs, started with the member. */
  readonly jobs: readonly { stop(): void }[];
  /** Compares the data with the other members. Rejects if it differs, and no majority has this member's. */
  checkBeforeServing(): Promise<void>;
  /** Closes the connections to the other members. */
  closePeers(): Promise<void>;
}

export interface RunOptions {
  readonly runtime: Runtime;
  readonly settings: MemberSettings;
  readonly fatal: Fatal;
  /** Name and peer URLs, for data of a release that did not store them. */
  readonly name: string;
  readonly peerUrls: readonly string[];
  readonly entryVersion: number;
  /** Whether to compact the oldest history before it fills the quota. */
  readonly trimsHistory: boolean;
  readonly isInMemory: boolean;
  readonly requiresAuth: boolean;
  /** Undefined: the settings choose the tokens. */
  readonly tokenKeys: (() => TokenKeys) | undefined;
  /** Undefined: the member stays alone. */
  readonly peerNetwork: PeerNetwork | undefined;
  /** Called once this member knows that the cluster removed it. */
  readonly onRemoved: () => void;
}

/** Limit of committed entries that wait for a full store, as a multiple of the bytes that the store buffers before it is full. */
const unappliedGenerations = 4;
/** Share of the heap that a database in memory should stay within. Small rows take several times their bytes there. */
const heapShare = 1 / 8;

/** Puts a member together, with its background jobs running. The caller starts the replica. */
export async function runMember(storage: MemberStorage, options: RunOptions): Promise<RunningMember> {
  const { runtime, settings, fatal, peerNetwork, onRemoved } = options;
  const { store, log, recovered, identity, snapshots, memory, room } = storage;
  const quotaBytes = quotaBytesOf(settings);
  const usedBytes = (): number => store.size().inUse;
  const isAtQuota = (): boolean => quotaBytes > 0 && usedBytes() >= quotaBytes;
  const isConnected = (id: bigint): boolean => connectedSince(peers, id) !== undefined;
  const { memberId, clusterId } = identity;
  const mvcc = new Mvcc(store, fatal);
  const leases = new LeaseTable(store);
  const members = new MemberTable(store);
  const maxResponseBytes = responseBytesOf(settings);
  const applier = new Applier({ store, mvcc, leases, members, maxResponseBytes, entryVersion: options.entryVersion });
  if (isOlderThanMembers(members, applier.appliedIndex, recovered.entries)) {
    applier.adopt(newMember(memberId, options.name, options.peerUrls));
  }
  const announce: Announce = (digest, { user, authRevision }) => replica.propose('authLogin', digest, { user, authRevision });
  const tokens = await openTokens(runtime, { table: applier.auth, store, announce }, settings, options.tokenKeys);
  const passwords = new Passwords(runtime, settings.bcryptCost);
  const indexer = new Indexer({ runtime, mvcc, applier, store, fatal });
  const compactor = new Compactor({ runtime, mvcc, applier, store, indexer, room, quotaBytes, fatal });
  const defragmenter = new Defragmenter({ runtime, store, compactor, room });
  await defragmenter.runAtStart(settings.bootstrapDefragThresholdMegabytes * 2 ** 20);
  const describe = () => ({ clusterId, members: members.list() });
  const peers = await peerNetwork?.open({ id: memberId, clusterId, describe });
  const tellPeers = (): void => {
    const others = othersOf(members, memberId);
    peers?.setMembers(others);
    // An empty list means that the member has not applied it yet, not that it is alone.
    if (members.list().length > 0) storage.setHasPeers(others.length > 0);
  };
  room.waitWhile(() => isNeeded(members, memberId, isConnected));
  members.listen(tellPeers);
  tellPeers();
  const replica = new Replica<Applied>({
    runtime,
    id: memberId,
    log,
    recovered,
    stateMachine: applier,
    leases,
    fatal,
    snapshots: {
      // The receiver then has few rows to index.
      open: () => indexer.drain().then(() => snapshots.open()),
      receive: (snapshot, id) => snapshots.receive(snapshot, id),
      restore: (snapshot) => snapshots.restore(snapshot),
    },
    memory,
    isRemoved: (id) => members.isRemoved(id),
    onRemoved,
    onStandAside: () => {
      for (const stream of member.movableStreams) if (stream.survivesRefusal) stream.fail(badDisk('not-applied'));
    },
    onHang: () => {
      for (const stream of member.movableStreams) stream.fail(badDisk('not-applied'));
      for (const end of member.waitingCalls) end(badDisk('unknown'));
    },
    isCopying: () => defragmenter.isRunning,
    ...(peers !== undefined && { peers }),
    tickMs: settings.heartbeatMs,
    electionTicks: Math.floor(settings.electionMs / settings.heartbeatMs),
    preVote: settings.preVote,
    slowApplyMs: settings.warningApplyMs,
    limits: {
      maxRequestBytes: settings.maxRequestBytes,
      catchUpEntries: settings.snapshotCatchUpEntries,
      // At least 1: a store that commits each entry separately buffers nothing.
      maxUnappliedBytes: Math.max(1, unappliedGenerations * store.bounds.generationBytesMax),
    },
  });
  const watches = new WatchHub({
    source: mvcc,
    runtime,
    header: (revision) => headerAt({ clusterId, memberId, replica }, revision),
    fragmentBytes: settings.maxRequestBytes + grpcOverheadBytes,
    progressIntervalMs: settings.watchProgressNotifyMs,
    isBehind: () => replica.isBehind,
  });
  applier.onCompaction(() => compactor.wake());
  compactor.wake();
  indexer.start();
  const scrubber = new Scrubber({ runtime, store, fatal });
  const intervalMs = settings.corruptCheckMs;
  const corruptionCheck = new CorruptionCheck({ runtime, memberId, members, mvcc, applier, replica, scrubber, intervalMs });
  const versionKeeper = new VersionKeeper({ runtime, members, replica });
  const budgetBytes = options.isInMemory ? Math.min(quotaBytes, heapShare * getHeapStatistics().heap_size_limit) : quotaBytes;
  const startTrimmer = (): HistoryTrimmer => {
    const inherited = new InheritedHistory({ store, applier, members, mvcc });
    return new HistoryTrimmer({ runtime, quotaBytes, budgetBytes, usedBytes, mvcc, inherited, compactor, replica });
  };
  const jobs = [
    passwords,
    { stop: () => tokens.stop?.() },
    indexer,
    compactor,
    defragmenter,
    scrubber,
    corruptionCheck,
    new AutoCompactor({ runtime, settings, mvcc, replica }),
    new LimitPublisher({ runtime, memberId, maxDeleteKeys: settings.maxDeleteKeys, usedBytes, applier, replica }),
    ...(options.trimsHistory ? [startTrimmer()] : []),
    new Watchdog({
      runtime,
      memberId,
      electionMs: settings.electionMs,
      quotaBytes,
      usedBytes,
      alarms: applier.alarms,
      members,
      isConnected,
      replica,
    }),
    versionKeeper,
    new SpaceKeeper({
      runtime,
      memberId,
      room,
      isStuck: () => store.isFull,
      giveUp: () => storage.giveUpRoom(),
      isAtQuota,
      ...(options.trimsHistory && { quotaShare: () => usedBytes() / quotaBytes }),
      isGone: (id) => members.isRemoved(id) || (id !== memberId && !isConnected(id)),
      applier,
      replica,
    }),
  ];
  const member: RunningMember = {
    runtime,
    clusterId,
    memberId,
    replica,
    mvcc,
    applier,
    leases,
    watches,
    jobs,
    memberTable: members,
    access: new Access(applier, tokens, replica),
    passwords,
    budget: new MemoryBudget(runtime, inFlightBytesOf(settings)),
    waitingCalls: new Set(),
    settledContenders: new Map(),
    movableStreams: new Set(),
    leaderGuard: new LeaderGuard({ runtime, replica, electionTimeoutMs: settings.electionMs }),
    connectedSince: (id) => connectedSince(peers, id),
    trafficWith: (id) => peers?.trafficWith?.(id),
    diskCounts: { log: log.counts, commits: store.commits },
    autoCompaction: options.trimsHistory ? 'size' : settings.autoCompactionRetention > 0 ? 'retention' : 'none',
    databaseSize: () => store.size(),
    stateView: () => mvcc.index.view(store.view()),
    isOutOfRoom: () => room.isShort && room.mayWait,
    versionKeeper,
    indexer,
    canDefragment: store.canDefragment,
    defragment: () => defragmenter.run(),
    compactionDone: () => compactor.done(),
    checkBeforeServing: () => corruptionCheck.checkBeforeServing(),
    closePeers: () => peers?.close() ?? Promise.resolve(),
    limits: {
      maxTxnOps: settings.maxTxnOps,
      maxResponseBytes,
      maxWatchesPerStream: settings.maxWatchesPerStream,
      maxRequestBytes: settings.maxRequestBytes,
      quotaBytes,
      strictReconfigCheck: settings.strictReconfigCheck,
      maxLearners: settings.maxLearners,
      requiresAuth: options.requiresAuth,
    },
  };
  answerPromotions(member);
  return member;
}

/** Returns -Infinity, connected all along, for a network that does not report connections. */
function connectedSince(peers: Peers | undefined, id: bigint): number | undefined {
  if (peers === undefined) return undefined;
  return peers.connectedSince === undefined ? Number.NEGATIVE_INFINITY : peers.connectedSince(id);
}

/** Returns whether the reachable voters are no majority without this member. */
function isNeeded(members: MemberTable, self: bigint, isReached: (id: bigint) => boolean): boolean {
  const voters = members.list().filter(({ isLearner }) => !isLearner);
  const others = voters.filter(({ id }) => id !== self);
  return others.length < voters.length && others.filter(({ id }) => isReached(id)).length <= voters.length / 2;
}

function othersOf(members: MemberTable, self: bigint): Parameters<Peers['setMembers']>[0] {
  return members
    .list()
    .filter(({ id }) => id !== self)
    .map(({ id, peerUrls }) => ({ id, urls: peerUrls }));
}
