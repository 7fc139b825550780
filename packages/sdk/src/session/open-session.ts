import { randomId } from '@conclave/wire';
import type { BaseNamespace } from '../base-namespace.ts';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument, isConclaveError } from '../errors/conclave-error.ts';
import { KnownOptions } from '../known-options.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import type { KeyValue } from '../kv/key-value.ts';
import { get } from '../kv/operation.ts';
import { assertTtl } from '../kv/text.ts';
import type { Lease } from '../lease/lease.ts';
import type { LeaseRegistry } from '../lease/lease-client.ts';
import { Session } from './session.ts';
import { SessionKeeper } from './session-keeper.ts';
import { expired, type SessionMark } from './session-mark.ts';
import { type OpenedToken, readToken, type SessionToken } from './session-token.ts';

const sessionOptions = new KnownOptions<SessionOptions>('session', {
  deadlineMs: true,
  signal: true,
  ttlSeconds: true,
  lazy: true,
  regains: true,
  from: true,
});

/** `deadlineMs` and `signal` apply to opening the session only. */
export interface SessionOptions extends RequestOptions {
  /**
   * TTL of the lease in whole seconds, from 1 to 9,000,000,000: the time after which the keys of a crashed process are deleted. A
   * short TTL reports crashes sooner, a long one tolerates longer pauses. Servers raise values that are too short (etcd: below
   * 2). Default: 10. Not with `from`.
   */
  readonly ttlSeconds?: number | undefined;
  /** Whether to return before the session has a lease. Default: false. Not with `from`. */
  readonly lazy?: boolean | undefined;
  /** Token of a session to take over from another process. Default: a new session. */
  readonly from?: SessionToken | undefined;
  /**
   * Whether a lease that ran out during an outage is used again if the store still has it. The lease must carry no lock. For
   * packages built on this client. Default: false.
   *
   * @hidden
   */
  readonly regains?: boolean | undefined;
}

const ttlSecondsDefault = 10;
/** Below the limit of operations in a transaction (etcd: 128). */
const keysAtOnce = 100;
/** Timeout for returning a session that could not be taken over. */
const giveBackMs = 1_000;

/** Parts of the client that sessions use. */
export interface SessionSource {
  readonly engine: Engine;
  readonly leases: LeaseRegistry;
}

export async function openSession(
  { engine, leases }: SessionSource,
  namespace: BaseNamespace,
  prefix: KeyPrefix,
  given: SessionOptions | undefined,
): Promise<Session> {
  const options = sessionOptions.check(given) ?? {};
  const from = options.from ?? undefined;
  const { lazy, ttlSeconds = from === undefined ? ttlSecondsDefault : from.ttlSeconds } = options;
  assertTtl(ttlSeconds);
  if (from !== undefined && (options.ttlSeconds !== undefined || lazy === true))
    throw invalidArgument('the options ttlSeconds and lazy cannot be used with from');
  const limit = new TimeLimit(engine, options);
  const owner = randomId(engine.runtime);
  const keeper = new SessionKeeper({ engine, namespace, prefix, leases, ttlSeconds, owner, regains: options.regains === true });
  const session = new Session(keeper);
  try {
    if (from !== undefined) await takeOver(keeper, session, from, limit);
    else {
      keeper.start(undefined);
      if (lazy !== true) await keeper.untilLive(limit.rest());
    }
    return session;
  } catch (error) {
    await session[Symbol.asyncDispose]();
    throw error;
  }
}

async function takeOver(keeper: SessionKeeper, session: Session, from: SessionToken, limit: TimeLimit): Promise<void> {
  const { leases, owner } = keeper;
  const token = readToken(from);
  const mark = keeper.markOf(token.lease);
  let lease: Lease | undefined;
  try {
    await limit.retry((rest) => mark.claim(token.claim, owner, rest));
    lease = await limit.retry((rest) => leases.takeOver(token.lease, rest));
    if (lease === undefined) throw expired(token.lease);
    await inherit(keeper, session, token, limit);
    keeper.start(lease);
    await keeper.untilLive(limit.rest());
  } catch (error) {
    // Ends the lease and the session here before the offer is renewed, so that never two processes hold it.
    lease?.end('handed-over', 'its session could not be taken over');
    void session[Symbol.asyncDispose]();
    if (!isConclaveError(error, 'session-claimed') && !isConclaveError(error, 'session-expired')) await giveBack(keeper, mark, token.claim);
    throw error;
  }
}

/** Holds the keys of the token with their present values. */
async function inherit({ namespace }: SessionKeeper, session: Session, token: OpenedToken, limit: TimeLimit): Promise<void> {
  for (let at = 0; at < token.keys.length; at += keysAtOnce) {
    const keys = token.keys.slice(at, at + keysAtOnce);
    const read = (rest: RequestOptions): Promise<readonly unknown[]> =>
      namespace
        .txn()
        .then(...keys.map((key) => get(key)))
        .commit(rest);
    for (const kv of (await limit.retry(read)) as readonly (KeyValue | undefined)[]) {
      if (kv?.lease === token.lease) session.inherit(kv.keyBytes, kv.valueBytes);
    }
  }
}

/** Renews the offer with the same claim, so that the token can be used again. */
async function giveBack(keeper: SessionKeeper, mark: SessionMark, claim: string): Promise<void> {
  const { engine, owner } = keeper;
  try {
    await new TimeLimit(engine, { deadlineMs: giveBackMs }).retry((rest) => mark.offer(owner, claim, rest));
  } catch (err) {
    engine.runtime.log.warn({ err }, 'a session that could not be taken over was not returned; it will expire');
  }
}
