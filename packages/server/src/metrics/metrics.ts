import { getHeapStatistics } from 'node:v8';
import { AlarmType, etcdApiVersion, etcdClusterVersion } from '@conclave/protocol';
import { conclaveVersion, type Routes } from '@conclave/wire';
import { descriptorLimitOf, processLimits } from '../api/connection-limit.ts';
import { Histogram } from '../histogram.ts';
import { type MemberSettings, memberSettings } from '../settings.ts';
import { CallMetrics } from './call-metrics.ts';
import { KeyCount } from './key-count.ts';
import type { MeasuredMember } from './measured-member.ts';
import { MetricsPage } from './metrics-page.ts';
import { PeerMetrics } from './peer-metrics.ts';
import { ProcessMetrics, residentBytes } from './process-metrics.ts';
import { SlowCalls } from './slow-calls.ts';

/** Answers of `/health`. */
export interface HealthCounts {
  successes: number;
  failures: number;
}

/** Reports a member under the names of etcd's metrics. Its parts keep plain counters, which are read at each scrape. */
export class Metrics {
  readonly #member: MeasuredMember;
  readonly #settings: MemberSettings;
  readonly #calls: CallMetrics;
  readonly #peers: PeerMetrics;
  readonly #process: ProcessMetrics;
  readonly #keys: KeyCount;
  #isStopped = false;

  constructor(member: MeasuredMember, settings: MemberSettings, routes: Routes) {
    this.#member = member;
    this.#settings = settings;
    const slowCalls = new SlowCalls(member, settings.warningUnaryRequestMs || memberSettings.warningUnaryRequestMs.default);
    this.#calls = new CallMetrics(member.runtime, routes, { isExtensive: settings.metrics === 'extensive', slowCalls });
    this.#peers = new PeerMetrics(member);
    this.#process = new ProcessMetrics(member.runtime);
    this.#keys = new KeyCount(member);
  }

  /** The routes to serve: they count their calls. */
  get routes(): Routes {
    return this.#calls.routes;
  }

  /** Returns the text of `/metrics`. */
  async scrape(health: Readonly<HealthCounts>): Promise<string> {
    const page = new MetricsPage();
    await this.#process.report(page);
    if (this.#isStopped) return page.text;
    page.counter('etcd_server_health_success', 'Healthy answers of /health.')(health.successes);
    page.counter('etcd_server_health_failures', 'Unhealthy answers of /health.')(health.failures);
    const feature = page.gauge('etcd_server_feature_enabled', '1 if the feature gate is on.');
    feature(this.#settings.initialCorruptCheck, { name: 'InitialCorruptCheck', stage: 'ALPHA' });
    const keys = this.#keys.read();
    if (keys !== undefined) page.gauge('etcd_debugging_mvcc_keys_total', 'Keys that exist.')(keys);
    for (const report of [reportMember, reportRaft, reportDisk, reportKeys, reportWatches, reportLeases, reportBudget])
      report(page, this.#member);
    this.#calls.report(page);
    this.#peers.report(page);
    return page.text;
  }

  /** Returns the contents of `/version`. */
  versions(): object {
    return { etcdserver: etcdApiVersion, etcdcluster: etcdClusterVersion, storage: etcdClusterVersion };
  }

  /** Returns the contents of `/debug/vars`. */
  variables(): object {
    const { id, term, vote, commitIndex, leader, role, appliedIndex, progress, transferee } = this.#member.replica.status();
    const followers = progress.map(({ member, matchIndex: match, nextIndex: next, state }) => [
      member.toString(16),
      { match, next, state: stateName(state) },
    ]);
    const { used_heap_size: heapUsed, total_heap_size: heapTotal } = getHeapStatistics();
    const rss = residentBytes();
    const descriptors = descriptorLimitOf(processLimits());
    return {
      // Leaves out the arguments: those of a program that embeds the server may hold secrets.
      cmdline: [process.argv0],
      file_descriptor_limit: Number.isFinite(descriptors) ? descriptors : 0,
      memstats: { Alloc: heapUsed, HeapAlloc: heapUsed, HeapSys: heapTotal, Sys: rss },
      'raft.status': {
        id: id.toString(16),
        term,
        vote: vote.toString(16),
        commit: commitIndex,
        lead: leader.toString(16),
        raftState: stateName(role === 'learner' ? 'follower' : role),
        applied: appliedIndex,
        progress: Object.fromEntries(followers),
        leadtransferee: transferee.toString(16),
      },
    };
  }

  /** Stops reading the store, which is about to close. */
  stop(): void {
    this.#isStopped = true;
    this.#keys.reset();
  }
}

function stateName(state: string): string {
  return `State${state.charAt(0).toUpperCase()}${state.slice(1)}`;
}

function reportMember(page: MetricsPage, member: MeasuredMember): void {
  const { memberId, applier } = member;
  const cluster = etcdClusterVersion.replace(/\.\d+$/, '');
  page.gauge('etcd_server_id', '1, with the id of this member.')(1, { server_id: memberId.toString(16) });
  page.gauge('etcd_server_version', "1, with the version of etcd's API.")(1, { server_version: etcdApiVersion });
  page.gauge('etcd_cluster_version', "1, with the cluster's version.")(1, { cluster_version: cluster });
  page.gauge('conclave_server_version', '1, with the version of Conclave.')(1, { server_version: conclaveVersion });
  page.gauge('etcd_debugging_auth_revision', 'Revision of the users and roles.')(applier.auth.revision);
  const alarm = page.gauge('etcd_debugging_server_alarms', '1 while a member has raised the alarm.');
  for (const type of ['NOSPACE', 'CORRUPT'] as const) {
    const raised = applier.alarms.list(AlarmType[type]).map((each) => each.memberId);
    for (const id of new Set([memberId, ...raised])) alarm(raised.includes(id), { alarm_type: type, server_id: id.toString(16) });
  }
}

function reportRaft(page: MetricsPage, { replica }: MeasuredMember): void {
  const { leaderChanges, lateHeartbeats, proposals, reads, applies, snapshots } = replica.counts;
  page.gauge('etcd_server_has_leader', '1 while this member knows a leader.')(replica.leader !== 0n);
  page.gauge('conclave_disk_slow', '1 while this member sends clients away because of its disk.')(replica.standsAside);
  page.gauge('conclave_apply_lag_seconds', 'Age of the oldest committed entry that is not applied.')(replica.lagMs / 1000);
  page.gauge('etcd_server_is_leader', '1 while this member leads.')(replica.isLeader);
  page.gauge('etcd_server_is_learner', '1 while this member is a learner.')(replica.isLearner);
  page.counter('etcd_server_leader_changes_seen_total', 'New leaders that this member has seen.')(leaderChanges);
  page.counter('etcd_server_heartbeat_send_failures_total', 'Heartbeats sent more than an interval late.')(lateHeartbeats);
  page.gauge('etcd_server_proposals_committed_total', 'Index of the last committed entry.')(replica.committedIndex);
  page.gauge('etcd_server_proposals_applied_total', 'Index of the last applied entry.')(replica.appliedIndex);
  page.gauge('etcd_server_proposals_pending', 'Proposals of this member that are not applied yet.')(proposals.pending);
  page.counter('etcd_server_proposals_failed_total', 'Proposals that timed out or were lost.')(proposals.failed);
  page.counter('etcd_server_slow_read_indexes_total', 'Requests for the read index repeated after 500 ms.')(reads.slow);
  page.counter('etcd_server_read_indexes_failed_total', 'Linearizable reads that timed out.')(reads.failed);
  page.counter('etcd_server_slow_apply_total', 'Entries that took longer to apply than --warning-apply-duration.')(applies.slow);
  page.histogram('etcd_server_apply_duration_seconds', 'Time to apply an entry.')(applies.durations, { version: 'v3' });
  if (snapshots === undefined) return;
  page.histogram('etcd_snap_db_save_total_duration_seconds', "Time to receive the leader's snapshot.")(snapshots.saves);
  page.histogram('etcd_snap_db_fsync_duration_seconds', "Time to write and flush a chunk of the leader's snapshot.")(snapshots.flushes);
}

function reportDisk(page: MetricsPage, member: MeasuredMember): void {
  const { log = { flushes: new Histogram(), bytes: 0 }, commits } = member.diskCounts;
  const { total, inUse } = member.databaseSize();
  const quotaBytes = member.limits.quotaBytes || Number.POSITIVE_INFINITY;
  page.histogram('etcd_disk_wal_fsync_duration_seconds', 'Time to write and flush a batch of the log.')(log.flushes);
  page.gauge('etcd_disk_wal_write_bytes_total', 'Bytes written to the log.')(log.bytes);
  page.histogram('etcd_disk_backend_commit_duration_seconds', 'Time to commit to the database, in the background.')(commits);
  page.gauge('etcd_mvcc_db_total_size_in_bytes', 'Size of the database file.')(total);
  page.gauge('etcd_mvcc_db_total_size_in_use_in_bytes', 'Bytes in use in the database file.')(inUse);
  page.gauge('etcd_server_quota_backend_bytes', 'Quota of the database; +Inf without one.')(quotaBytes);
  page.gauge('conclave_auto_compaction', '1, with what limits the history: size, retention or none.')(1, { by: member.autoCompaction });
}

function reportKeys(page: MetricsPage, { mvcc }: MeasuredMember): void {
  const { ranges, puts, deletes, txns } = mvcc.counts;
  page.counter('etcd_mvcc_range_total', 'Ranges read, without those in the branches of writing transactions.')(ranges);
  page.counter('etcd_mvcc_put_total', 'Keys written.')(puts);
  page.counter('etcd_mvcc_delete_total', 'Keys deleted.')(deletes);
  page.counter('etcd_mvcc_txn_total', 'Revisions with more than one change.')(txns);
  page.gauge('etcd_mvcc_db_open_read_transactions', 'Long reads that hold a revision.')(mvcc.openReads);
  page.gauge('etcd_debugging_mvcc_current_revision', 'Revision of the last write.')(mvcc.revision);
  page.gauge('etcd_debugging_mvcc_compact_revision', 'Revision of the last compaction; -1 before the first.')(mvcc.compactRevision);
  page.counter('etcd_debugging_mvcc_db_compaction_keys_total', 'Versions of keys that compaction removed.')(mvcc.compactedVersions);
}

function reportWatches(page: MetricsPage, { watches }: MeasuredMember): void {
  const { streams, live, behind, events, held } = watches.counts;
  page.gauge('etcd_debugging_mvcc_watch_stream_total', 'Open streams of watches.')(streams);
  page.gauge('etcd_debugging_mvcc_watcher_total', 'Open watches.')(live + behind);
  page.gauge('etcd_debugging_mvcc_slow_watcher_total', 'Watches that are behind and read history.')(behind);
  page.counter('etcd_debugging_mvcc_events_total', 'Events sent to watches.')(events);
  page.gauge('etcd_debugging_mvcc_pending_events_total', 'Responses with events that wait for slow clients.')(held);
}

function reportBudget(page: MetricsPage, { budget }: MeasuredMember): void {
  const { queued, refused, evicted } = budget.counts;
  page.gauge('conclave_in_flight_bytes', 'Bytes of large requests and responses in memory.')(budget.usedBytes);
  page.gauge('conclave_in_flight_limit_bytes', 'Budget for requests and responses.')(budget.limitBytes);
  page.gauge('conclave_in_flight_waiting_calls', 'Reads that wait for memory.')(budget.waitingCalls);
  page.counter('conclave_in_flight_queued_total', 'Reads that joined the queue for memory.')(queued);
  page.counter('conclave_in_flight_refused_total', 'Requests refused and responses of writes dropped for lack of memory.')(refused);
  page.counter('conclave_in_flight_evicted_total', 'Calls of slow clients that were ended for their memory.')(evicted);
}

function reportLeases(page: MetricsPage, { leases, replica }: MeasuredMember): void {
  const { renewed, expired } = replica.leases.counts;
  page.counter('etcd_debugging_lease_granted_total', 'Leases granted.')(leases.counts.granted);
  page.counter('etcd_debugging_lease_revoked_total', 'Leases revoked, with the expired ones.')(leases.counts.revoked);
  page.counter('etcd_debugging_lease_renewed_total', 'Renewals of leases while this member led.')(renewed);
  page.counter('etcd_debugging_server_lease_expired_total', 'Leases that expired while this member led.')(expired);
}
