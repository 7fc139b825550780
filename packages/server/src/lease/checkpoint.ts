/**
 * Request of the entry `leaseCheckpoint`. Its instants are on the lease clock: milliseconds that only leaders count, each from the
 * last value in the log. So the clock never runs ahead of real time, and stands still without a leader.
 *
 * Layout, big endian: u64 `clockMs`, u64 `appliedIndex`, then for each lease an i64 id and a u64 `endsAtMs`.
 */
export interface Checkpoint {
  readonly clockMs: number;
  /** Index that the leader had applied. A lease that was granted later is another one, even if it has the same id. */
  readonly appliedIndex: number;
  /** `endsAtMs` is the earliest instant at which the lease may end; 0 clears its checkpoint. */
  readonly leases: readonly { readonly id: bigint; readonly endsAtMs: number }[];
}

const pairBytes = 16;

export function encodeCheckpoint({ clockMs, appliedIndex, leases }: Checkpoint): Uint8Array {
  const view = new DataView(new ArrayBuffer(pairBytes * (1 + leases.length)));
  view.setBigUint64(0, BigInt(clockMs));
  view.setBigUint64(8, BigInt(appliedIndex));
  for (const [at, { id, endsAtMs }] of leases.entries()) {
    view.setBigInt64(pairBytes * (at + 1), id);
    view.setBigUint64(pairBytes * (at + 1) + 8, BigInt(endsAtMs));
  }
  return new Uint8Array(view.buffer);
}

export function decodeCheckpoint(bytes: Uint8Array): Checkpoint {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const leases = [];
  for (let at = pairBytes; at < bytes.length; at += pairBytes) {
    leases.push({ id: view.getBigInt64(at), endsAtMs: Number(view.getBigUint64(at + 8)) });
  }
  return { clockMs: Number(view.getBigUint64(0)), appliedIndex: Number(view.getBigUint64(8)), leases };
}
