import type { Lease, Namespace } from '@conclave/sdk';
import { type Rule, rule } from '../core/options.ts';
import { later } from '../core/time.ts';

export const keepSecondsRule: Rule = rule(
  'a whole number of 1 or more, or Infinity',
  (value) => value === Number.POSITIVE_INFINITY || (Number.isInteger(value) && (value as number) >= 1),
);

/** Half of the longest lease, which is 285 years. Runs that are kept longer have no lease. */
const keepSecondsMax = 4_500_000_000;

/** Leases for finished runs, by duration. Many runs share one. */
const leases = new WeakMap<Namespace, Map<number, { readonly lease: Promise<Lease>; readonly since: number; uses: number }>>();
/** Limits the keys on one lease. For each write of a user other than root, etcd checks the permission for every key of the lease. */
const usesMax = 256;

/** Makes the next call of {@link keptFor} grant a new lease. Called when the store no longer has the shared one. */
export function forgetKeptLease(client: Namespace, seconds: number): void {
  leases.get(client)?.delete(seconds);
}

/**
 * Returns a lease that lasts at least `seconds` from now, even if this process ends. The lease is used for new runs during that
 * time, and revoked later, because it would otherwise be renewed as long as the process runs. Returns undefined if no lease can
 * last that long.
 */
export async function keptFor(client: Namespace, seconds: number): Promise<Lease | undefined> {
  if (seconds > keepSecondsMax) return undefined;
  const { runtime } = client;
  const byTime = leases.getOrInsert(client, new Map());
  const known = byTime.get(seconds);
  if (known !== undefined && runtime.monotonic() - known.since < seconds * 1_000 && known.uses++ < usesMax) {
    const lease = await known.lease;
    if (lease.state === 'held') return lease;
  }
  // The client renews a lease after a third of its TTL, so at least 4/3 of `seconds` are left.
  const lease = client.lease.grant({ ttlSeconds: 2 * seconds });
  byTime.set(seconds, { lease, since: runtime.monotonic(), uses: 1 });
  lease.then(
    (granted) => {
      const cancel = later(runtime, 2 * seconds * 1_000, () => void granted.revoke().catch(() => undefined), { background: true });
      granted.signal.addEventListener('abort', cancel);
    },
    () => byTime.delete(seconds),
  );
  return await lease;
}
