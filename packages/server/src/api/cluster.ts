import {
  Cluster,
  MemberAddition,
  type MemberAddRequest,
  type MemberAddResponse,
  type MemberListResponse,
  MemberPromoteRequest,
  type MemberPromoteResponse,
  type MemberRemoveRequest,
  type MemberRemoveResponse,
  type MemberUpdateRequest,
  type MemberUpdateResponse,
  type WireErrorKey,
} from '@conclave/protocol';
import { memberListOf } from '../apply/member-changes.ts';
import { addedMemberIdOf } from '../membership/ids.ts';
import { checkUrl } from '../membership/member-url.ts';
import { healthyAfterMs, isInSync, type Reach, refuseAdd, refusePromote, refuseRemove } from '../membership/reconfiguration.ts';
import { refusal, refusalBeforeLog } from '../refusal.ts';
import { afterBarrier } from './after-barrier.ts';
import { headerAt } from './header.ts';
import type { ServedMember } from './member.ts';
import { proposeMembership } from './propose.ts';
import type { Caller, Received, RouteBinder, ServiceRoutes } from './route.ts';

/**
 * `etcdserverpb.Cluster`. Refuses changes that the cluster might not survive, as far as this member can tell. Whether a change is
 * valid is decided when it is applied, with the same result on every member.
 */
export function clusterRoutes(member: ServedMember, bind: RouteBinder): ServiceRoutes<typeof Cluster> {
  const { memberAdd, memberRemove, memberUpdate, memberList, memberPromote } = Cluster.methods;
  return {
    memberAdd: bind.unary(memberAdd, (request, caller) => serveAdd(member, request, caller)),
    memberRemove: bind.proposal(memberRemove, (received, caller) => serveRemove(member, received, caller)),
    memberUpdate: bind.proposal(memberUpdate, (received, caller) => serveUpdate(member, received, caller)),
    memberList: bind.unary(memberList, (request, caller) => {
      const list = (): MemberListResponse => {
        member.access.check(caller, memberList, request);
        return listMembers(member);
      };
      return request.linearizable ? afterBarrier(member, list) : list();
    }),
    memberPromote: bind.proposal(memberPromote, (received, caller) => servePromote(member, received, caller)),
  };
}

/** Answers other members that ask whether a learner may be promoted. Only the leader knows. */
export function answerPromotions(member: ServedMember): void {
  member.replica.onCall('memberPromote', async (body) => {
    const { id } = MemberPromoteRequest.decode(body);
    await afterBarrier(member, () => checkReady(member, id));
    return noBytes;
  });
}

const noBytes = new Uint8Array(0);

async function serveAdd(
  member: ServedMember,
  { peerUrls: given, isLearner }: MemberAddRequest,
  caller: Caller,
): Promise<MemberAddResponse> {
  const peerUrls = [...given].sort();
  checkPeerUrls(peerUrls);
  refuseUnsafe(member, (reach) => refuseAdd(member.memberTable.list(), isLearner, reach));
  const id = addedMemberIdOf(peerUrls, Math.floor(member.runtime.wall() / 1000));
  const maxLearners = isLearner ? member.limits.maxLearners : 0;
  const body = MemberAddition.encode({ member: { id, peerUrls, isLearner }, maxLearners });
  const change = { type: isLearner ? 'addLearner' : 'addVoter', member: id } as const;
  return proposeMembership(member, change, { kind: 'memberAdd', body }, caller);
}

async function serveRemove(
  member: ServedMember,
  { request: { id }, bytes }: Received<MemberRemoveRequest>,
  caller: Caller,
): Promise<MemberRemoveResponse> {
  refuseUnsafe(member, (reach) => refuseRemove(member.memberTable.list(), id, reach));
  return proposeMembership(member, { type: 'remove', member: id }, { kind: 'memberRemove', body: bytes }, caller);
}

/** Checks the URLs. etcd does not, and an invalid URL ends all its members at once. */
async function serveUpdate(
  member: ServedMember,
  { request: { id, peerUrls }, bytes }: Received<MemberUpdateRequest>,
  caller: Caller,
): Promise<MemberUpdateResponse> {
  checkPeerUrls(peerUrls);
  return proposeMembership(member, { type: 'update', member: id }, { kind: 'memberUpdate', body: bytes }, caller);
}

async function servePromote(
  member: ServedMember,
  { request: { id }, bytes }: Received<MemberPromoteRequest>,
  caller: Caller,
): Promise<MemberPromoteResponse> {
  await afterBarrier(member, () => checkReadyAtLeader(member, id, bytes));
  return proposeMembership(member, { type: 'addVoter', member: id }, { kind: 'memberPromote', body: bytes }, caller);
}

/** Checks with the leader that a learner may be promoted. Rejects with the reason if not. */
async function checkReadyAtLeader(member: ServedMember, id: bigint, body: Uint8Array): Promise<void> {
  const { replica } = member;
  if (replica.isLeader) checkReady(member, id);
  else if (replica.leader === 0n) throw refusalBeforeLog('no-leader');
  else await replica.call(replica.leader, 'memberPromote', body);
}

/** Checks on the leader that a learner may be promoted: it must have almost all committed entries. */
function checkReady(member: ServedMember, id: bigint): void {
  const { replica, memberId, memberTable } = member;
  if (!replica.isLeader) throw refusalBeforeLog('leader-changed');
  const progress = replica.progress().find((other) => other.member === id);
  if (progress === undefined && id !== memberId) throw refusal('member-not-found');
  if (progress !== undefined && !isInSync(progress.matchIndex, replica.committedIndex)) throw refusal('learner-not-ready');
  refuseUnsafe(member, () => refusePromote(memberTable.list()));
}

/** Throws the refusal of a change that the cluster might not survive, unless `--strict-reconfig-check` is off. */
function refuseUnsafe(member: ServedMember, refuse: (reach: Reach) => WireErrorKey | undefined): void {
  if (!member.limits.strictReconfigCheck) return;
  const now = member.runtime.monotonic();
  const key = refuse({
    self: member.memberId,
    isConnected: (id) => member.connectedSince(id) !== undefined,
    isHealthy: (id) => now - (member.connectedSince(id) ?? now) >= healthyAfterMs,
  });
  if (key !== undefined) throw refusalBeforeLog(key);
}

/** @throws StatusError `member-urls-invalid` */
function checkPeerUrls(peerUrls: readonly string[]): void {
  if (peerUrls.length === 0) throw refusal('member-urls-invalid');
  for (const url of peerUrls) {
    try {
      checkUrl(url);
    } catch {
      // As in etcd, the error does not say why.
      throw refusal('member-urls-invalid');
    }
  }
}

function listMembers(member: ServedMember): MemberListResponse {
  return { header: headerAt(member, 0), members: memberListOf(member.memberTable) };
}
