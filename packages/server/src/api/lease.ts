import {
  Lease,
  LeaseGrantRequest,
  type LeaseGrantResponse,
  type LeaseLeasesResponse,
  type LeaseTimeToLiveRequest,
  type LeaseTimeToLiveResponse,
} from '@conclave/protocol';
import { randomLeaseId } from '@conclave/wire';
import { maxLeaseTtlSeconds } from '../apply/lease-changes.ts';
import { refusal } from '../refusal.ts';
import type { LeaseRemaining } from '../replica/lease-keeper.ts';
import { afterBarrier } from './after-barrier.ts';
import { headerNow } from './header.ts';
import type { KeepAlives } from './keep-alive.ts';
import type { ServedMember } from './member.ts';
import { propose } from './propose.ts';
import { refuseWithoutSpace } from './quota.ts';
import type { Caller, RouteBinder, ServiceRoutes } from './route.ts';

/** `etcdserverpb.Lease`. */
export function leaseRoutes(member: ServedMember, bind: RouteBinder, keepAlives: KeepAlives): ServiceRoutes<typeof Lease> {
  const { leaseGrant, leaseRevoke, leaseKeepAlive, leaseTimeToLive, leaseLeases } = Lease.methods;
  return {
    leaseGrant: bind.unary(leaseGrant, (request, caller) => serveGrant(member, request, caller)),
    leaseRevoke: bind.proposal(leaseRevoke, ({ bytes }, caller) => propose(member, 'leaseRevoke', bytes, caller)),
    leaseKeepAlive: bind.duplex(leaseKeepAlive, (stream) => keepAlives.serve(stream)),
    leaseTimeToLive: bind.unary(leaseTimeToLive, (request, caller) => timeToLive(member, request, caller)),
    leaseLeases: bind.unary(leaseLeases, () => leases(member)),
  };
}

/** Chooses the id and applies the minimum TTL before the log, so that every member applies the same. */
export async function serveGrant(member: ServedMember, request: LeaseGrantRequest, caller: Caller): Promise<LeaseGrantResponse> {
  if (request.ttl > maxLeaseTtlSeconds) throw refusal('lease-ttl-too-large');
  const full = refuseWithoutSpace(member, leaseCostBytes);
  if (full !== undefined) await full;
  const id = request.id === 0n ? freeId(member) : request.id;
  const ttl = Math.max(request.ttl, member.replica.leases.minTtlSeconds);
  return propose(member, 'leaseGrant', LeaseGrantRequest.encode({ id, ttl }), caller);
}

/** Answers for an unknown lease with a TTL of -1, not with an error. */
async function timeToLive(member: ServedMember, { id, keys }: LeaseTimeToLiveRequest, caller: Caller): Promise<LeaseTimeToLiveResponse> {
  const remaining = await member.replica.leaseRemaining(id);
  // Waits until all keys that the leader saw attached are applied here.
  if (keys && remaining !== undefined) await afterBarrier(member, () => undefined);
  const answer = (): LeaseTimeToLiveResponse => timeToLiveNow(member, { id, keys }, caller, remaining);
  return keys ? member.applier.betweenEntries(answer) : answer();
}

function timeToLiveNow(
  member: ServedMember,
  { id, keys }: LeaseTimeToLiveRequest,
  caller: Caller,
  remaining: LeaseRemaining | undefined,
): LeaseTimeToLiveResponse {
  member.access.check(caller, Lease.methods.leaseTimeToLive, { id, keys });
  const header = headerNow(member);
  // With keys, a barrier has applied the grant, so a lease that is missing here was revoked since.
  const grantedTtl = member.leases.ttlSeconds(id) ?? (keys ? undefined : remaining?.grantedSeconds);
  const ttl = remaining?.remainingSeconds;
  if (grantedTtl === undefined || ttl === undefined) return { header, id, ttl: -1, grantedTtl: 0, keys: [] };
  return { header, id, ttl, grantedTtl, keys: keys ? member.leases.keysOf(id) : [] };
}

/** Bytes that a lease counts towards the quota, as in etcd. */
const leaseCostBytes = 64;

/** Lists the leases applied on this member, those that expire first at the start. Only the leader knows when they expire. */
function leases(member: ServedMember): LeaseLeasesResponse {
  const expiresAt = new Map(member.leases.ids().map((id) => [id, member.replica.leases.expiresAt(id) ?? 0]));
  const byExpiry = [...expiresAt].sort(([, a], [, b]) => a - b);
  return { header: headerNow(member), leases: byExpiry.map(([id]) => ({ id })) };
}

function freeId(member: ServedMember): bigint {
  let id: bigint;
  do id = randomLeaseId(member.runtime);
  while (member.leases.has(id));
  return id;
}
