import {
  AlarmRequest,
  AlarmRequest_AlarmAction,
  type AlarmResponse,
  AlarmType,
  etcdApiVersion,
  etcdClusterVersion,
  type HashKVRequest,
  type HashKVResponse,
  Maintenance,
  type MoveLeaderResponse,
  type StatusResponse,
  wireErrors,
} from '@conclave/protocol';
import type { CallContext } from '@conclave/wire';
import { badDiskMessage } from '../refusal.ts';
import { afterBarrier } from './after-barrier.ts';
import { BackupCalls } from './backup-calls.ts';
import { CallSlicer } from './call-slicer.ts';
import { serveDowngrade } from './downgrade.ts';
import { headerNow } from './header.ts';
import type { ServedMember } from './member.ts';
import { propose } from './propose.ts';
import type { Answer, Caller, RouteBinder, ServiceRoutes } from './route.ts';

/** `etcdserverpb.Maintenance`. */
export function maintenanceRoutes(member: ServedMember, bind: RouteBinder): ServiceRoutes<typeof Maintenance> {
  const { alarm, status, defragment, hash, hashKv, snapshot, moveLeader, downgrade } = Maintenance.methods;
  const backups = new BackupCalls(member);
  return {
    alarm: bind.unary(alarm, (request, caller) => serveAlarm(member, request, caller)),
    status: bind.unary(status, () => statusOf(member), { learnerServes: true }),
    // The answer has no header, as in etcd.
    defragment: bind.unary(defragment, () => member.defragment().then(() => ({}))),
    hash: bind.unary(hash, (_request, _caller, call) => backups.hash(call)),
    hashKv: bind.unary(hashKv, (request, _caller, call) => serveHashKv(member, request, call)),
    snapshot: bind.streaming(snapshot, (stream) => backups.snapshot(stream), { learnerServes: true }),
    moveLeader: bind.unary(moveLeader, ({ targetId }) => serveMoveLeader(member, targetId)),
    downgrade: bind.unary(downgrade, (request) => serveDowngrade(member, request)),
  };
}

/** Reads the alarms with a linearizable read. Raises and clears them through the log. */
async function serveAlarm(member: ServedMember, request: AlarmRequest, caller: Caller): Promise<AlarmResponse> {
  const { action, alarm } = request;
  if (action === AlarmRequest_AlarmAction.GET) {
    return afterBarrier(member, () => {
      member.access.check(caller, Maintenance.methods.alarm, request);
      return { header: headerNow(member), alarms: member.applier.alarms.list(alarm) };
    });
  }
  return propose(member, 'alarm', AlarmRequest.encode(request), caller);
}

/** Answers with an empty message, as etcd does: not even a header. */
async function serveMoveLeader(member: ServedMember, target: bigint): Promise<Answer<MoveLeaderResponse>> {
  await member.replica.transferLeadership(target);
  return {};
}

/** Returns the status of this member. Answers without a leader too, and then reports that among the errors. */
function statusOf(member: ServedMember): StatusResponse {
  const { replica, limits } = member;
  const { total, inUse } = member.databaseSize();
  return {
    header: headerNow(member),
    version: etcdApiVersion,
    dbSize: total,
    leader: replica.leader,
    raftIndex: replica.committedIndex,
    raftTerm: replica.term,
    raftAppliedIndex: replica.appliedIndex,
    errors: statusErrors(member),
    dbSizeInUse: inUse,
    isLearner: replica.isLearner,
    storageVersion: etcdClusterVersion,
    dbSizeQuota: limits.quotaBytes,
    downgradeInfo: { enabled: false, targetVersion: '' },
  };
}

function statusErrors({ replica, applier }: ServedMember): string[] {
  const alarms = applier.alarms
    .list()
    .map(
      ({ memberId, alarm }) =>
        `${memberId === 0n ? '' : `memberID:${memberId} `}alarm:${alarm === AlarmType.NOSPACE ? 'NOSPACE' : 'CORRUPT'}`,
    );
  return [...(replica.leader === 0n ? [wireErrors['no-leader'].message] : []), ...(replica.standsAside ? [badDiskMessage] : []), ...alarms];
}

async function serveHashKv(member: ServedMember, { revision }: HashKVRequest, call: CallContext): Promise<HashKVResponse> {
  const header = headerNow(member);
  const hashed = await member.mvcc.hashKv(revision, new CallSlicer(member.runtime, call));
  return { header, ...hashed };
}
