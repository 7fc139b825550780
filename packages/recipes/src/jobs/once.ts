import { isConclaveError, type KeyValue, KnownOptions, type Lease, type Namespace, put } from '@conclave/sdk';
import { assertClient, namePart, optionsAndBody, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { later } from '../core/time.ts';
import { type Lock, type LockOptions, lock, underFixedLock } from '../lock/lock.ts';
import { retryWhileHeld, writeUnder } from './under-lock.ts';

export interface OnceOptions extends Omit<LockOptions, 'lease' | 'session' | 'fixed'> {
  /**
   * Minimum time for which a finished run is remembered, in whole seconds. After that, the same name runs again. `Infinity`
   * remembers it for good, as a migration needs. Default: one day.
   */
  readonly keepSeconds?: number | undefined;
  /**
   * Result for tests. The store is then not used, and the client may be `undefined`. The body runs if `ran` is true. Default:
   * none.
   */
  readonly fixed?: OnceResult | undefined;
}

/** The result of {@link once}. */
export interface OnceResult {
  /** Whether the body ran in this process. */
  readonly ran: boolean;
  /** Fencing token of the run that finished, in this process or another. */
  readonly token: bigint;
}

type OnceBody = (held: Lock) => unknown;

const onceOptions = new KnownOptions<OnceOptions>('once', {
  keepSeconds: true,
  fixed: true,
  ttlSeconds: true,
  signal: true,
  timeoutMs: true,
});
const daySeconds = 24 * 3_600;
/** Half of the longest lease, which is 285 years. Runs that are kept longer have no lease. */
const keepSecondsMax = 4_500_000_000;

/**
 * Runs `body` in only one of the processes that call `once` with the same name. All callers wait until it has finished. If it
 * fails, or its process stops, the next caller runs it again with a higher token. The body must therefore tolerate a restart.
 *
 * @throws the error of `body`; ConclaveError `lock-lost` when the end of the run could not be recorded, so that another process
 * may run it again, `lock-timeout`, `cancelled`
 * @example
 * ```ts
 * const { ran } = await once(client, 'migrations/42', async (held) => {
 *   console.log(`adds the column, with the token ${held.token}`);
 * }, { keepSeconds: Infinity });
 * ```
 */
export function once(client: Namespace | undefined, name: string, body: OnceBody, options?: OnceOptions): Promise<OnceResult>;
export function once(client: Namespace | undefined, name: string, options: OnceOptions | undefined, body: OnceBody): Promise<OnceResult>;
export function once(
  client: Namespace | undefined,
  given: string,
  ...rest: readonly (OnceOptions | OnceBody | undefined)[]
): Promise<OnceResult> {
  return quietAtClose(runOnce(client, given, rest));
}

async function runOnce(
  client: Namespace | undefined,
  given: string,
  rest: readonly (OnceOptions | OnceBody | undefined)[],
): Promise<OnceResult> {
  const { options = {}, body } = optionsAndBody<OnceOptions, OnceBody>(onceOptions, rest);
  const { keepSeconds = daySeconds, fixed, ...lockOptions } = options;
  const name = toName(given, 'once');
  if (body === undefined) throw invalidArgument('once needs a function to run');
  if (!(Number.isInteger(keepSeconds) || keepSeconds === Number.POSITIVE_INFINITY) || keepSeconds < 1)
    throw invalidArgument(`keepSeconds must be an integer of 1 or more, or Infinity, not ${keepSeconds}`);
  if (fixed !== undefined) {
    if (fixed.ran) await underFixedLock(name, fixed.token, body);
    return fixed;
  }
  assertClient(client);

  const done = `conclave/once/done/${namePart(name)}`;
  // A late caller need not queue. Errors of the store are reported by the calls below.
  const before = await client.get(done).catch(() => undefined);
  if (before !== undefined) return elsewhere(before);
  return lock(client, `conclave/once/queue/${namePart(name)}`, lockOptions, async (held) => {
    const ended = await retryWhileHeld(client, held, (within) => client.get(done, within));
    if (ended !== undefined) return elsewhere(ended);
    await body(held);
    const { token } = held;
    const record = async (): Promise<void> => {
      const lease = keepSeconds > keepSecondsMax ? undefined : await retryWhileHeld(client, held, () => keptFor(client, keepSeconds));
      await writeUnder(client, held, put(done, JSON.stringify({ format: 1, token: `${token}` }), { lease }));
    };
    await record().catch((error: unknown) => {
      if (!isConclaveError(error, 'lease-not-found')) throw error;
      // The shared lease was revoked by hand, or is missing after a restore.
      leases.get(client)?.delete(keepSeconds);
      return record();
    });
    return { ran: true, token };
  });
}

function elsewhere({ value, modRevision }: KeyValue): OnceResult {
  // Also accepts a value that an operator wrote manually to mark the run as finished.
  const token = /"token":\s*"?(\d+)/.exec(value)?.[1];
  return { ran: false, token: token === undefined ? modRevision : BigInt(token) };
}

/** Leases for finished runs, by duration. Many runs share one. */
const leases = new WeakMap<Namespace, Map<number, { readonly lease: Promise<Lease>; readonly since: number }>>();

/**
 * Returns a lease that lasts at least `seconds` from now, even if this process ends. The lease is used for new runs during that
 * time, and revoked later, because it would otherwise be renewed as long as the process runs.
 */
async function keptFor(client: Namespace, seconds: number): Promise<Lease> {
  const { runtime } = client;
  const byTime = leases.get(client) ?? new Map();
  leases.set(client, byTime);
  const known = byTime.get(seconds);
  if (known !== undefined && runtime.monotonic() - known.since < seconds * 1_000) {
    const lease = await known.lease;
    if (lease.state === 'held') return lease;
  }
  // The client renews a lease after a third of its TTL, so at least 4/3 of `seconds` are left.
  const lease = client.lease.grant({ ttlSeconds: 2 * seconds });
  byTime.set(seconds, { lease, since: runtime.monotonic() });
  lease.then(
    (granted) => {
      const cancel = later(runtime, 2 * seconds * 1_000, () => void granted.revoke().catch(() => undefined), { background: true });
      granted.signal.addEventListener('abort', cancel);
    },
    () => byTime.delete(seconds),
  );
  return await lease;
}
