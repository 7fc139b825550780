import { ClusterVersion, type ResponseHeader, StatusCode } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import type { Applied } from '../apply/apply.ts';
import type { MembershipKind, RequestKind } from '../apply/entry.ts';
import { agreedVersion } from '../apply/member-changes.ts';
import { outcomeTrailer } from '../refusal.ts';
import type { MembershipChange } from '../replica/options.ts';
import { afterBarrier } from './after-barrier.ts';
import { headerAt } from './header.ts';
import type { ServedMember } from './member.ts';
import type { Caller } from './route.ts';

type ResponseTo<K extends RequestKind> = Extract<Applied, { readonly kind: K }>['response'];

/** Requests of clients that change data. The others have functions of their own. */
type WriteKind = Exclude<
  RequestKind,
  MembershipKind | 'memberPublish' | 'memberLimits' | 'clusterVersion' | 'diskAlarm' | 'leaseCheckpoint'
>;

/**
 * Puts a request through the log and returns the response. Rejects with the StatusError of a request that was refused.
 *
 * Neither this function nor the handlers of frequent writes are async: each would add promises to every write.
 */
export function propose<K extends WriteKind>(member: ServedMember, kind: K, body: Uint8Array, caller: Caller): Promise<ResponseTo<K>> {
  const applied = member.applier.allows(kind)
    ? member.replica.propose(kind, body, caller)
    : settleClusterVersion(member).then(() => member.replica.propose(kind, body, caller));
  // The compiler cannot resolve `ResponseTo<K>` inside a promise while K is open.
  return applied.then((result): unknown => responseOf<WriteKind>(member, kind, result)) as Promise<ResponseTo<K>>;
}

/**
 * Resolves once this member has applied the cluster version that follows from the members' releases. Right after the last member
 * has started, the leader may not have decided on it yet, or this member may not have applied the decision.
 */
async function settleClusterVersion(member: ServedMember): Promise<void> {
  const version = await afterBarrier(member, () => agreedVersion(member.memberTable));
  // Apply refuses this proposal if the leader's came first, which serves as well.
  if (version !== undefined) await member.replica.propose('clusterVersion', ClusterVersion.encode(version));
}

/** As {@link propose}, for changes of the members. */
export async function proposeMembership<K extends MembershipKind>(
  member: ServedMember,
  change: MembershipChange,
  { kind, body }: { readonly kind: K; readonly body: Uint8Array },
  caller: Caller,
): Promise<ResponseTo<K>> {
  return responseOf(member, kind, await member.replica.proposeMembership(change, kind, body, caller));
}

/** Returns the response with its header completed: apply knows the revision only, and none for changes of the members. */
function responseOf<K extends WriteKind | MembershipKind>(member: ServedMember, kind: K, applied: Applied): ResponseTo<K> {
  if (applied.kind === 'failed') throw notApplied(applied.error);
  if (applied.kind !== kind) throw new Error(`a ${kind} was answered as a ${applied.kind}`);
  // The compiler does not narrow the response by a generic kind.
  const response = applied.response as { header: ResponseHeader | undefined };
  response.header = headerAt(member, response.header?.revision ?? 0);
  return response as ResponseTo<K>;
}

/** Adds the outcome to a refusal at apply, which is certain, where the status alone leaves it open. */
function notApplied(error: StatusError): StatusError {
  // RESOURCE_EXHAUSTED: the database is full.
  if (error.code !== StatusCode.UNAVAILABLE && error.code !== StatusCode.RESOURCE_EXHAUSTED) return error;
  return new StatusError(error.code, error.message, { ...error.trailers, [outcomeTrailer]: 'not-applied' });
}
