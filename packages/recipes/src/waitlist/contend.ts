import {
  type ConclaveError,
  Gate,
  get,
  isConclaveError,
  type KeyValue,
  key,
  type Lease,
  type ListOperation,
  list,
  type Namespace,
  prefix,
  put,
  retry,
  type Session,
  type Value,
  waitUntil,
  withCaller,
} from '@conclave/sdk';
import { toName } from '../core/arguments.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { fixedLease, offlineClient } from '../core/offline.ts';
import { inSpan } from '../core/spans.ts';
import { askerOf, logWaiting, warnOfStray, withHolder } from './holder.ts';
import { lockKind } from './kind.ts';
import { guardFailed, isTransient, leave, type Place, writeTo } from './place.ts';
import { checked, Scope, type Target } from './scope.ts';
import { claim, claimToken, disclaim, isClaimed } from './shared-lease.ts';

/** Options for every contender. */
export interface ContendOptions {
  /**
   * Time after which the place is freed if the process stops, in whole seconds, from 1 to 9,000,000,000. A short time allows a
   * fast takeover after a crash, a long one tolerates long pauses of the process. Servers raise values below their minimum (etcd:
   * 2). Cannot be combined with `lease`. Default: 10.
   */
  readonly ttlSeconds?: number | undefined;
  /**
   * Uses this lease instead of a new one. This saves two round trips, and the place ends together with everything else under the
   * lease. A lease can have only one place in a queue: a second attempt with the same name rejects with `lease-in-use`. If the
   * lease belongs to a session that was taken over from another process, a place that it had there continues with the same token.
   * Default: a new lease, which is revoked at the end.
   */
  readonly lease?: Lease | undefined;
  /**
   * Uses the present lease of this session, as `lease` does. Waits while the session has none. Cannot be combined with `lease` or
   * `ttlSeconds`. Default: none.
   */
  readonly session?: Session | undefined;
  /** Stops waiting when aborted. The call then leaves the queue and rejects with `cancelled`. Default: none. */
  readonly signal?: AbortSignal | undefined;
  /** Maximum time to wait for the place, in milliseconds, 0 or more. Default: no limit. */
  readonly timeoutMs?: number | undefined;
}

/** Kept out of {@link ContendOptions}, so that those can also be passed to `once`, whose `fixed` is a result. */
export interface FixedTurnOptions {
  /**
   * For tests: the store is not used, and the client may be `undefined`. With `true` the caller has its turn at once. With `taken`
   * it never has, and a call that would wait rejects as after `timeoutMs`. Default: false.
   */
  readonly fixed?: boolean | 'taken' | undefined;
}

export const contendNames = { ttlSeconds: true, lease: true, session: true, fixed: true, signal: true, timeoutMs: true } as const;

const ttlSecondsDefault = 10;
/**
 * Maximum time for which a contender that gives up waits until its key is removed. Otherwise the key is removed later, at the
 * latest when its lease expires.
 */
const leaveMsMax = 1_000;
/** Time after which the next contender in the queue logs which holder it waits for. A crashed holder is gone by then. */
const quietMs = 1_000 * ttlSecondsDefault;

/** Maximum number of concurrent calls by the contenders of one client. */
const callsMax = 64;
const gates = new WeakMap<Namespace, Gate>();

/** Place at the head of its queue, with the revision at which it was there. */
export interface Won {
  readonly place: Place;
  /** Undefined if the place is not in a store. */
  readonly revision: bigint | undefined;
}

/** Target whose client is missing with the option `fixed`. */
type Wanted = Omit<Target, 'client'> & { readonly client: Namespace | undefined };

/**
 * Queues under `<name>/` and waits until no older contender is left. Each contender has one key, which is named after its lease
 * and ordered by create revision. This is the layout of etcd's own Go packages, so `etcdctl lock`, `etcdctl elect` and all
 * clients built on those packages contend for the same place.
 */
export async function contend(wanted: Wanted, value: Value | undefined, options: ContendOptions & FixedTurnOptions): Promise<Won> {
  const contender = await attempt(wanted, options, (named, scope) => enter(named, value, options, scope, false));
  if (contender === undefined)
    throw recipeError(wanted.kind.timeout, `could not get ${wanted.kind.noun} ${wanted.name}: it is fixed as taken`);
  return contender;
}

/** Takes the place only if it has no holder and no other contender. */
export async function contendOnce(wanted: Wanted, options: Omit<ContendOptions, 'timeoutMs'>): Promise<Won | undefined> {
  return await attempt(wanted, { ...options, timeoutMs: undefined }, (named, scope) => enter(named, undefined, options, scope, true));
}

/** Returns a place that is not in a store and has no other contenders. */
export async function fixedPlace({ kind, name: given }: Wanted, token: bigint): Promise<Place> {
  const name = toName(given, kind.contest);
  return { client: await offlineClient(), kind, name, key: `${name}/0`, lease: fixedLease(), ownsLease: true, token };
}

async function attempt(
  wanted: Wanted,
  options: ContendOptions & FixedTurnOptions,
  run: (named: Target, scope: Scope) => Promise<Won | undefined>,
): Promise<Won | undefined> {
  if (isFixed(options)) {
    const place = await fixedPlace(wanted, 1n);
    return options.fixed === 'taken' ? undefined : { place, revision: undefined };
  }
  const named = checked(wanted as Target);
  // JavaScript code may pass null for a missing option.
  const timeoutMs = options.timeoutMs ?? undefined;
  if (options.lease && typeof options.lease.assertHeld !== 'function')
    throw invalidArgument('lease must be a Lease returned by client.lease.grant, or the lease of a session');
  if (options.session && typeof options.session.hold !== 'function')
    throw invalidArgument('session must be a Session returned by client.session');
  if (timeoutMs !== undefined && !(timeoutMs >= 0)) throw invalidArgument(`timeoutMs must be 0 or more, not ${timeoutMs}`);
  const scope = new Scope(named, options.signal ?? undefined, timeoutMs);
  scope.endBeforeClient();
  const { client, kind, name } = named;
  const startedAt = client.runtime.monotonic();
  let code = 'error';
  try {
    const won = await inSpan(client, `${kind.noun} wait`, { 'conclave.name': name }, () => run(named, scope));
    code = won === undefined ? 'taken' : 'ok';
    return won;
  } catch (error) {
    if (isConclaveError(error)) code = error.code;
    // The stack of such an error usually starts in a timer or a connection, so the caller is added.
    throw withCaller(error);
  } finally {
    scope.close();
    if (kind === lockKind) client.context?.metrics?.lockWaited?.(name, code, (client.runtime.monotonic() - startedAt) / 1_000);
  }
}

export function isFixed({ fixed }: FixedTurnOptions): boolean {
  if (fixed && fixed !== true && fixed !== 'taken') throw invalidArgument(`fixed must be true, false or "taken", not ${String(fixed)}`);
  return Boolean(fixed);
}

/** Returns the lease of a session, once it has one. @throws ConclaveError `session-closed`, `lease-handed-over` */
async function leaseOf(session: Session, scope: Scope): Promise<Lease> {
  const hasNone = (): boolean => session.state.state === 'connecting' || session.state.state === 'lost';
  while (hasNone()) {
    await scope.wait((resolve) => {
      const status = session.status().subscribe(() => hasNone() || resolve());
      return () => status.unsubscribe();
    });
  }
  return session.lease;
}

/** @param given - value of a candidate; undefined for a lock */
async function enter(
  target: Target,
  given: Value | undefined,
  options: ContendOptions,
  scope: Scope,
  once: boolean,
): Promise<Won | undefined> {
  const { client, kind, name } = target;
  const value = given ?? askerOf(client);
  const { session } = options;
  if (session && (options.lease || options.ttlSeconds !== undefined))
    throw invalidArgument('session cannot be combined with lease or ttlSeconds');
  // A single attempt does not wait for a lease.
  const shared = session ? (once ? session.lease : await leaseOf(session, scope)) : (options.lease ?? undefined);
  if (shared !== undefined && options.ttlSeconds !== undefined) throw invalidArgument('ttlSeconds cannot be combined with lease');
  const ttlSeconds = options.ttlSeconds ?? ttlSecondsDefault;
  const grant = (signal: AbortSignal): Promise<Lease> => client.lease.grant({ ttlSeconds, signal });
  // A single attempt does not wait for an unavailable server either.
  const lease = shared ?? (await (once ? gateOf(client).pass(() => scope.run(grant), scope.signal) : persist(client, scope, grant)));
  const own = `${name}/${lease.id.toString(16)}`;
  const ownsLease = shared === undefined;
  if (!ownsLease && !claim(lease, client, name)) throw leaseInUse(lease, name);
  let place: Place = { ...target, key: own, lease, ownsLease, token: 0n };
  let sent: Promise<Entry | undefined> = Promise.resolve(undefined);
  try {
    scope.endWith(lease);
    const entry = await persist(client, scope, (_, isRepeat) => {
      // Not cancelled when the scope ends: a cancelled request could still reach the server, after the removal of the key.
      const entering = once ? enterIfEmpty(place, value, isRepeat) : enqueue(place, value, isRepeat);
      sent = entering;
      return scope.race(entering);
    });
    if (entry === undefined) {
      // The result is known, even if the key remains until its lease ends.
      if (ownsLease) await leaveSoon(place, sent);
      else disclaim(place);
      return undefined;
    }
    if (!ownsLease && !claimToken(lease, entry.token)) throw leaseInUse(lease, name);
    place = { ...place, token: entry.token };
    const revision = await waitForTurn(place, entry, scope);
    return { place, revision };
  } catch (error) {
    // Read while the contender leaves, because both wait for the same server.
    const complete = isConclaveError(error, kind.timeout) ? withHolder(error, place) : error;
    if (ownsLease || !isConclaveError(error, 'lease-in-use')) await leaveSoon(place, sent);
    if (!ownsLease) disclaim(place);
    throw await complete;
  }
}

interface Entry {
  readonly token: bigint;
  readonly revision: bigint;
  /** Older contenders at that revision, the nearest first, up to one more than the rule needs; undefined if they are not known. */
  readonly ahead: readonly KeyValue[] | undefined;
}

/**
 * Writes the contender's key, or finds the key written by an earlier attempt. The transaction can be retried after a lost
 * response, because the key contains the id of the lease.
 */
async function enqueue(place: Place, value: Value, isRepeat: boolean): Promise<Entry> {
  const { client, kind, name, key: own, lease } = place;
  // Not `keysOnly`, with which etcd 3.7 may leave out the lease.
  const newest = list(prefix(`${name}/`), { sort: { by: 'createRevision', order: 'descend' }, limit: kind.rule.aheadMax + 2 });
  const result = await client
    .txn()
    .if(...lease.guards, key(own).missing())
    .then(put(own, value, { lease }), newest)
    .else(get(own))
    .commit();
  const { revision } = result;
  if (result.succeeded) return { token: revision, revision, ahead: result[1].kvs.filter((other) => other.key !== own) };
  const [existing] = result;
  if (existing === undefined) throw guardFailed(lease);
  // A lease that was taken over still has the places of its previous process. Within this process, `claim` prevents two calls
  // from using the same place.
  if (!(isRepeat || lease.isTakenOver)) throw leaseInUse(lease, name);
  const token = existing.createRevision;
  // If the key is deleted in the meantime, the waiting or holding caller notices it.
  if (!isSame(existing.valueBytes, value)) await writeTo({ ...place, token }, put(own, value, { lease }));
  return { token, revision, ahead: undefined };
}

function isSame(stored: Uint8Array, value: Value): boolean {
  return Buffer.compare(stored, typeof value === 'object' ? value : Buffer.from(String(value))) === 0;
}

function leaseInUse(lease: Lease, name: string): ConclaveError {
  return recipeError('lease-in-use', `lease ${lease.id.toString(16)} already has a place under ${name}/`);
}

async function enterIfEmpty(place: Place, value: Value, isRepeat: boolean): Promise<Entry | undefined> {
  const { client, name, key: own, lease, onlyIf } = place;
  const nobody = key(prefix(`${name}/`)).missing();
  const result = await client
    .txn()
    .if(...lease.guards, nobody, ...(onlyIf === undefined ? [] : [onlyIf]))
    .then(put(own, value, { lease }))
    .else(oldestUnder(name))
    .commit();
  const { revision } = result;
  if (result.succeeded) return { token: revision, revision, ahead: [] };
  const oldest = result.responses[0].kvs[0];
  if (oldest === undefined && onlyIf !== undefined) return undefined;
  if (oldest === undefined) throw guardFailed(lease);
  warnOfStray(place, [oldest]);
  if (!(isRepeat || lease.isTakenOver) || oldest.key !== own) return undefined;
  const token = oldest.createRevision;
  if (!isSame(oldest.valueBytes, value)) await writeTo({ ...place, token }, put(own, value, { lease }));
  return { token, revision, ahead: [] };
}

/**
 * Waits until the rule gives the place its turn. Watches the places that the rule waits for, and its own key, so that it stops when
 * its place is gone. The turn counts only if the own key is read in the same transaction: between two reads, the lease could end
 * and another contender could have its turn.
 */
async function waitForTurn(place: Place, entry: Entry, scope: Scope): Promise<bigint> {
  const { client, kind, name, key: own, token } = place;
  const older = list(prefix(`${name}/`), {
    maxCreateRevision: token - 1n,
    sort: { by: 'createRevision', order: 'descend' },
    limit: kind.rule.aheadMax + 1,
  });
  for (let { ahead, revision } = entry; ; ahead = undefined) {
    if (ahead === undefined) {
      const result = await persist(client, scope, (signal) => client.txn().then(get(own), older).commit({ signal }));
      if (!result.succeeded) throw new Error('a transaction without conditions took its other branch');
      if (result[0]?.createRevision !== token) throw recipeError(kind.lost, `the place in the queue for ${kind.noun} ${name} is gone`);
      ahead = result[1].kvs;
      revision = result.revision;
    }
    warnOfStray(place, ahead);
    const blockers = kind.rule.blockers(ahead.slice(0, kind.rule.aheadMax)).map((kv) => kv.key);
    const [next] = blockers;
    if (next === undefined) return revision;
    // Only the next contender logs this, so there is one line for each lock regardless of the number of waiters.
    const isNext = ahead.length === blockers.length;
    const reminder = isNext ? client.runtime.timer(quietMs, () => logWaiting(place, next), { background: true }) : undefined;
    try {
      await untilOneIsGone(place, scope, blockers, revision + 1n);
    } finally {
      reminder?.cancel();
    }
  }
}

async function untilOneIsGone(
  { client, key: own }: Place,
  scope: Scope,
  blockers: readonly string[],
  startRevision: bigint,
): Promise<void> {
  await scope.wait((resolve, reject) => {
    const onError = (error: unknown): void => {
      // The changes to watch for are compacted, or the store was restored. The next read shows the current state.
      if (isConclaveError(error, 'compacted')) resolve();
      else reject(error);
    };
    // A closed client completes its watches. The next read reports that as well, even if the lease belongs to another client.
    const subscriptions = [...blockers, own].map((target) =>
      client
        .watch(target, { startRevision, ignore: 'put', endOnNewCluster: true })
        .subscribe({ next: () => resolve(), error: onError, complete: resolve }),
    );
    return () => {
      for (const subscription of subscriptions) subscription.unsubscribe();
    };
  });
}

function oldestUnder(name: string): ListOperation {
  return list(prefix(`${name}/`), { sort: { by: 'createRevision', order: 'ascend' }, limit: 1 });
}

function gateOf(client: Namespace): Gate {
  const gate = gates.get(client) ?? new Gate(callsMax);
  gates.set(client, gate);
  return gate;
}

/** Retries a call until it succeeds or the scope ends. The scope ends with the lease at the latest. */
function persist<Result>(
  client: Namespace,
  scope: Scope,
  call: (signal: AbortSignal, isRepeat: boolean) => Promise<Result>,
): Promise<Result> {
  const gate = gateOf(client);
  return scope.run((signal) => retry(client, { signal }, (_, attempt) => gate.pass(() => call(signal, attempt > 0), signal), isTransient));
}

/**
 * Leaves the queue. Waits for a moment, so that a rejected caller finds no key left behind if the server answers. Revoking a
 * lease of its own deletes the key, whether it was written or not. On a shared lease the key must be looked up, once it is
 * certain that it will not be written later.
 */
async function leaveSoon(place: Place, sent: Promise<Entry | undefined>): Promise<void> {
  const { client } = place;
  const left = leaveWith(place, sent).catch((error: unknown) => {
    client.runtime.log.warn({ err: error, key: place.key }, 'a place in a queue could not be released; it is freed when its lease expires');
  });
  await waitUntil<void>(
    client,
    { deadlineMs: leaveMsMax },
    (resolve) => void left.then(resolve),
    () => undefined,
  );
}

async function leaveWith(place: Place, sent: Promise<Entry | undefined>): Promise<void> {
  if (place.ownsLease || place.token !== 0n) return await leave(place);
  const [answer] = await Promise.allSettled([sent]);
  if (answer.status === 'fulfilled') {
    if (answer.value !== undefined) await leaveUnclaimed(place, answer.value.token);
    return;
  }
  // The write was rejected. If the key exists, it belongs to an earlier place of the same lease.
  if (!isTransient(answer.reason)) return;
  const own = await readUntilAnswered(place);
  if (own !== undefined) await leaveUnclaimed(place, own.createRevision);
}

async function leaveUnclaimed(place: Place, token: bigint): Promise<void> {
  if (!isClaimed(place.lease, token)) await leave({ ...place, token });
}

/**
 * Reads the contender's key. Retries until there is an answer or the lease ends, because the owner of the lease may renew it, and
 * the key with it, for any length of time.
 */
async function readUntilAnswered(place: Place): Promise<KeyValue | undefined> {
  const { client, key: own, lease } = place;
  const scope = new Scope(place);
  try {
    scope.endWith(lease);
    return await persist(client, scope, (signal) => client.get(own, { signal }));
  } finally {
    scope.close();
  }
}
