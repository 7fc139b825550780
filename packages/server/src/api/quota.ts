import { AlarmRequest, AlarmRequest_AlarmAction, AlarmType, type PutRequest, type RequestOp, type TxnRequest } from '@conclave/protocol';
import { refusalBeforeLog } from '../refusal.ts';
import { afterBarrier } from './after-barrier.ts';
import type { ServedMember } from './member.ts';

/** Bytes that a put counts towards the quota in addition to key and value, as in etcd. */
const keyOverheadBytes = 256;

export const spaceCure: string =
  'Delete keys and compact the history (option autoCompactionRetention, flag --auto-compaction-retention), ' +
  'or raise the quota (quotaBackendBytes, --quota-backend-bytes). With startServer, either option ends the compaction by size, so ' +
  'set a retention that fits: 1h in 2 GiB fits 200 locks a second whose names never repeat';

/** The warning of a member whose database has reached its quota. */
export function quotaReached(memberId: bigint): { readonly code: string; readonly message: string } {
  const message = `the database of member ${memberId.toString(16)} has reached its quota, so writes are refused. ${spaceCure}. Then disarm the alarm NOSPACE`;
  return { code: 'CONCLAVE_NO_SPACE', message };
}

export function putCost({ key, value }: PutRequest): number {
  return keyOverheadBytes + key.length + value.length;
}

/** Returns the cost of the more expensive branch; 0 if neither puts a key. */
export function txnCost({ success, failure }: TxnRequest): number {
  return Math.max(branchCost(success), branchCost(failure));
}

function branchCost(operations: readonly RequestOp[]): number {
  let cost = 0;
  for (const { requestPut, requestTxn } of operations) {
    if (requestPut !== undefined) cost += putCost(requestPut);
    if (requestTxn !== undefined) cost += txnCost(requestTxn);
  }
  return cost;
}

/**
 * Refuses a write if the disk is full or the write would exceed the quota of the database. Exceeding the quota raises the alarm
 * NOSPACE: quota and file size differ between members, and the alarm in the log makes all of them refuse writes from the same
 * entry on.
 *
 * Counts only the space in use, because the database reuses the space that a compaction frees.
 *
 * @returns undefined if there is space; otherwise a promise that rejects with StatusError `no-space`, or resolves if there is
 * space after all
 */
export function refuseWithoutSpace(member: ServedMember, costBytes: number): Promise<void> | undefined {
  const { quotaBytes } = member.limits;
  if (costBytes === 0) return undefined;
  if (member.isOutOfRoom()) return Promise.reject(refusalBeforeLog('no-space'));
  if (quotaBytes > 0 && member.databaseSize().inUse + costBytes >= quotaBytes) return refuse(member);
  return member.applier.alarms.has(AlarmType.NOSPACE) ? refuseAlarmed(member) : undefined;
}

/**
 * Refuses a write while the alarm is raised. All members would refuse it when they apply it, but its entry would still take space
 * on disks that may be full. Waits for a read barrier first: the alarm may have been cleared already.
 */
async function refuseAlarmed(member: ServedMember): Promise<void> {
  await afterBarrier(member, () => {
    if (member.applier.alarms.has(AlarmType.NOSPACE)) throw refusalBeforeLog('no-space');
  });
}

async function refuse(member: ServedMember): Promise<never> {
  const { memberId, applier, replica, runtime, limits } = member;
  const isRaised = applier.alarms.list(AlarmType.NOSPACE).some((alarm) => alarm.memberId === memberId);
  // While a member of an older release cannot apply alarms, only this member refuses.
  if (!isRaised && applier.allows('alarm')) {
    const { code, message } = quotaReached(memberId);
    runtime.log.error({ code, quotaBytes: limits.quotaBytes }, message);
    const { ACTIVATE } = AlarmRequest_AlarmAction;
    await replica.propose('alarm', AlarmRequest.encode({ action: ACTIVATE, memberId, alarm: AlarmType.NOSPACE }));
  }
  throw refusalBeforeLog('no-space');
}
