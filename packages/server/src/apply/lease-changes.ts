import { type LeaseGrantRequest, LeaseGrantResponse, type LeaseRevokeRequest, LeaseRevokeResponse } from '@conclave/protocol';
import { decodeCheckpoint } from '../lease/checkpoint.ts';
import type { LeaseTable } from '../lease/lease-table.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import type { Steps } from '../mvcc/steps.ts';
import { refusal } from '../refusal.ts';

/** Maximum TTL in seconds, as in etcd. */
export const maxLeaseTtlSeconds = 9_000_000_000;

/**
 * @param index - as for {@link LeaseTable.grant}
 * @throws StatusError `lease-ttl-too-large`, `lease-exists`, `lease-not-found` (id 0)
 */
export function grantLease(leases: LeaseTable, mvcc: Mvcc, { id, ttl: asked }: LeaseGrantRequest, index?: number): LeaseGrantResponse {
  // The member that received the request has chosen an id. 0 means no lease.
  if (id === 0n) throw refusal('lease-not-found');
  if (asked > maxLeaseTtlSeconds) throw refusal('lease-ttl-too-large');
  if (leases.has(id)) throw refusal('lease-exists');
  const ttl = Math.max(1, asked);
  leases.grant(id, ttl, index);
  return LeaseGrantResponse.create({ header: { revision: mvcc.revision }, id, ttl });
}

/**
 * Deletes a lease and its attached keys, in order and in one revision. Refuses a revoke from an earlier term: a leader that was
 * stuck while another took over would revoke leases that were renewed since (etcd issue 15247).
 *
 * @throws StatusError `leader-changed`, `lease-not-found`
 */
export function* revokeLease(
  leases: LeaseTable,
  mvcc: Mvcc,
  { id }: LeaseRevokeRequest,
  isOfEarlierTerm: boolean,
): Steps<LeaseRevokeResponse> {
  if (isOfEarlierTerm) throw refusal('leader-changed');
  if (!leases.has(id)) throw refusal('lease-not-found');
  const txn = mvcc.begin();
  const deleteKey = (key: Uint8Array): void => void txn.deleteKey(key);
  for (let from: Uint8Array | undefined = noBytes; ; yield) {
    from = leases.detachBatch(id, { from, maxKeys: mvcc.pace.rows }, deleteKey);
    if (from === undefined) break;
    txn.publishPart();
  }
  leases.revoke(id);
  txn.end();
  return LeaseRevokeResponse.create({ header: { revision: txn.revision } });
}

/**
 * Refuses a checkpoint from an earlier term: the next leader has acknowledged renewals without knowing of it.
 *
 * @throws StatusError `leader-changed`
 */
export function checkpointLeases(leases: LeaseTable, body: Uint8Array, isStale: boolean): void {
  if (isStale) throw refusal('leader-changed');
  leases.checkpoint(decodeCheckpoint(body));
}

const noBytes = new Uint8Array(0);
