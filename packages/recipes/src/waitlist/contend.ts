import { ConclaveError, isConclaveError, type Namespace, type Value } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { toName } from '../core/arguments.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { fixedLease, offlineClient } from '../core/offline.ts';
import { assertValue, callTimeoutMs, shared } from '../core/options.ts';
import { inSpan } from '../core/spans.ts';
import { type Acquired, Acquisition } from './acquisition.ts';
import { aLease, type ContendOptions, type FixedTurnOptions, ttlSecondsDefault } from './contend-options.ts';
import { withHolder } from './holder.ts';
import { electionKind } from './kind.ts';
import { refuseNested } from './nesting.ts';
import { enterOwned } from './owned-lease.ts';
import { OwnerCall } from './owner-call.ts';
import { OwnerClaim } from './owner-entry.ts';
import { Scope } from './scope.ts';
import { enterShared, leaseOf } from './shared-lease.ts';
import { checkTarget, type Target, timeoutError } from './target.ts';
import { type Waiter, waiterOf } from './waiter.ts';

/** Target as the caller gave it. With the option `fixed`, the client may be missing. */
export type GivenTarget = Omit<Target, 'client'> & { readonly client: Namespace | undefined };

/** Options that the table of the recipe has checked. */
type Options = ContendOptions & FixedTurnOptions & { readonly owner?: string; readonly token?: bigint | undefined };

/**
 * Queues under `<name>/` and waits until no older contender is left. Each contender has one key, which is named after its lease
 * and ordered by create revision. This is the layout of etcd's own Go packages, so `etcdctl lock`, `etcdctl elect` and all
 * clients built on those packages contend for the same place.
 */
export async function contend(given: GivenTarget, value: Value | undefined, options: Options): Promise<Acquired> {
  const { client, kind, name, queues } = given;
  const { owner, token } = options;
  if (kind.excludesItself) refuseNested(client, queues ?? [toName(name, kind.subject)]);
  const mayWait = options.timeoutMs !== 0;
  const acquired = await inScope(given, options, mayWait ? options.timeoutMs : callTimeoutMs, (target, scope) => {
    const acquisition = new Acquisition(target, value, scope, mayWait);
    return mayWait || token !== undefined ? enter(acquisition, options) : takeIfFree(acquisition, target, options);
  });
  if (acquired !== undefined) return acquired;
  if (token === undefined) throw recipeError(kind.timeout, `could not get ${kind.noun} ${name}: it is fixed as taken`);
  const advice = 'others may have had it since, so stop the work, or begin again without the token';
  throw recipeError(kind.lost, `the owner ${owner} does not hold ${kind.noun} ${name} with the token ${token}: ${advice}`);
}

/** Acquires only if that needs no wait for other contenders. Otherwise resolves with undefined. */
export function tryContend(
  given: GivenTarget,
  value: Value | undefined,
  options: Omit<Options, 'timeoutMs'>,
): Promise<Acquired | undefined> {
  return inScope(given, options, undefined, (target, scope) => enter(new Acquisition(target, value, scope, false), options));
}

/** Returns a waiter that is not in a store and has no other contenders. */
export async function fixedWaiter({ kind, name, queues }: GivenTarget, token: bigint): Promise<Waiter> {
  const target = { client: await offlineClient(), kind, name: toName(name, kind.subject), queues };
  return { ...waiterOf(target, fixedLease(), true), token };
}

/** Chooses the kind of lease. Resolves with undefined if the call may not wait and the name is taken. */
async function enter(call: Acquisition, { session, lease, ttlSeconds, owner, token }: Options): Promise<Acquired | undefined> {
  if (owner !== undefined) return await new OwnerCall(call, new OwnerClaim(call.target, owner, token), ttlSeconds as number).run();
  if (session && (lease || ttlSeconds !== undefined)) throw invalidArgument('session cannot be combined with lease or ttlSeconds');
  if (lease !== undefined && ttlSeconds !== undefined) throw invalidArgument('ttlSeconds cannot be combined with lease');
  // A call that may not wait does not wait for the lease of a session either.
  const given = session ? (call.mayWait ? await leaseOf(session, call.scope) : session.lease) : lease;
  // A lease that was taken over from another process may have its key in the queue already.
  if (!call.mayWait && call.target.rule !== undefined && given?.isTakenOver !== true && (await call.isFull())) return undefined;
  return await (given === undefined ? enterOwned(call, ttlSeconds ?? ttlSecondsDefault) : enterShared(call, given));
}

/** Waits for the store and for the lease of a session, but not for other contenders. */
async function takeIfFree(acquisition: Acquisition, target: Target, options: Options): Promise<Acquired> {
  if (options.session !== undefined) await leaseOf(options.session, acquisition.scope);
  const acquired = await enter(acquisition, options);
  if (acquired !== undefined) return acquired;
  throw await withHolder(timeoutError(target, 0), target, target.queues ?? [target.name]);
}

/** Calls `acquire` in a scope and a span, and reports the wait to the metrics. With the option `fixed`, skips all of that. */
async function inScope(
  given: GivenTarget,
  { fixed, signal, lease, session, token }: Options,
  timeoutMs: number | undefined,
  acquire: (target: Target, scope: Scope) => Promise<Acquired | undefined>,
): Promise<Acquired | undefined> {
  if (fixed) {
    const waiter = await fixedWaiter(given, token ?? 1n);
    return fixed === 'taken' ? undefined : { waiter, revision: undefined };
  }
  const target = checkTarget(given as Target);
  if (lease !== undefined) assertValue('lease', lease, aLease);
  if (session !== undefined) assertValue('session', session, shared.session);
  const scope = new Scope(target, signal, timeoutMs);
  scope.endBeforeClient();
  const { client, kind, name } = target;
  const { startedAt } = scope;
  const endWait = given.hasBody === true ? scope.holdDrain() : undefined;
  let code = 'error';
  try {
    const acquired = await inSpan(client.context, `${kind.noun} wait`, { 'conclave.name': name }, () => acquire(target, scope));
    code = acquired === undefined ? 'taken' : 'ok';
    return acquired && { waiter: acquired.waiter, revision: acquired.revision, endWait };
  } catch (error) {
    if (isConclaveError(error)) code = error.code;
    // The stack of such an error usually starts in a timer or a connection, so the caller is added.
    throw withCaller(isConclaveError(error, kind.timeout) ? withLastFailure(error, client, startedAt) : error);
  } finally {
    scope.close();
    if (code !== 'ok') endWait?.();
    if (kind !== electionKind) client.context.metrics?.lockWaited?.(name, code, (client.runtime.monotonic() - startedAt) / 1_000);
  }
}

/** Adds the store's last error to a timeout that cannot name a holder. */
function withLastFailure(timeout: ConclaveError, client: Namespace, since: number): ConclaveError {
  const { code, message, outcome, details } = timeout;
  const cause = client.context.failureSince(since);
  if (cause === undefined || details?.['holder'] !== undefined) return timeout;
  return new ConclaveError({ code, outcome, details, cause, message: `${message}; the last error was: ${cause.message}` });
}
