import { getEventListeners } from 'node:events';
import { Lease as LeaseService } from '@conclave/protocol';
import { type Runtime, randomLeaseId, typeOf } from '@conclave/wire';
import { type CopyOptions, type Procedure, procedure, type RequestOptions } from '../call/procedure.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Engine } from '../connection/engine.ts';
import { cancelled, invalidArgument, isConclaveError } from '../errors/conclave-error.ts';
import { settledLater } from '../errors/settled-later.ts';
import { withJsonForm } from '../json-form.ts';
import { KnownOptions, requestOptions } from '../known-options.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import { assertTtl, type Integer, toId, toText } from '../kv/text.ts';
import { onAbort } from '../timing/abort.ts';
import { Gate } from '../timing/gate.ts';
import { waitUntil } from '../timing/wait-until.ts';
import { IdleLeases } from './idle-leases.ts';
import { type Instant, now } from './instant.ts';
import { type Granted, Lease, type LeaseHolder, type LeaseKind, type LeaseState } from './lease.ts';
import { LeaseKeeper } from './lease-keeper.ts';
import { renewOnce } from './manual-renewal.ts';
import { PendingRevocations } from './pending-revocations.ts';
import { SharedLeases } from './shared-leases.ts';
import { ShutdownHooks } from './shutdown-hooks.ts';

const concurrentCallsMax = 64;

export interface GrantOptions extends RequestOptions {
  /**
   * Time after which the lease expires without a renewal, in seconds, from 1 to 9,000,000,000. Servers raise values below their
   * minimum (etcd: 2).
   */
  readonly ttlSeconds: number;
  /**
   * Whether the client renews the lease. With false, the lease expires unless you call {@link Lease.renew}. Its `signal` still
   * aborts before that, but without a warning, and it keeps no process alive. Default: true.
   */
  readonly keepAlive?: boolean | undefined;
}

const grantOptions = new KnownOptions<GrantOptions>('lease.grant', { deadlineMs: true, signal: true, ttlSeconds: true, keepAlive: true });
const timeToLiveOptions = new KnownOptions<RequestOptions & { readonly keys?: unknown }>('lease.timeToLive', {
  deadlineMs: true,
  signal: true,
  keys: true,
});
const renewOptions = requestOptions('lease.renew');
const revokeOptions = requestOptions('lease.revoke');
const listOptions = requestOptions('lease.list');

/** State of a lease on the server. */
export interface LeaseInfo {
  readonly id: bigint;
  /** Remaining time, in seconds. */
  readonly ttlSeconds: number;
  readonly grantedTtlSeconds: number;
  /** Attached keys, if requested; in a namespace, only the keys of that namespace. */
  readonly keys: readonly string[];
}

/** Grants, renews and revokes the leases of all namespaces of a client. */
export class LeaseRegistry implements LeaseHolder {
  readonly shutdownHooks: ShutdownHooks;
  readonly idle: IdleLeases;
  /** Leases of keys with a long `ttlSeconds`. */
  readonly expiring: SharedLeases;
  readonly pendingRevocations: PendingRevocations;
  /** Limits the concurrent requests of sessions, of which a client may have thousands. */
  readonly gate: Gate = new Gate(concurrentCallsMax);
  readonly #engine: Engine;
  readonly #keeper: LeaseKeeper;
  /** Held leases with `keepAlive: false`. */
  readonly #manual = new Set<Lease>();

  constructor(engine: Engine) {
    this.#engine = engine;
    this.shutdownHooks = new ShutdownHooks(engine);
    this.pendingRevocations = new PendingRevocations(this, concurrentCallsMax);
    this.#keeper = new LeaseKeeper(engine);
    this.expiring = new SharedLeases(this);
    this.idle = new IdleLeases(engine, this.#keeper, async (wanted) => new Lease(engine.runtime, this, await this.grantUnkept(wanted, {})));
    engine.attach(this);
    engine.restoreDetector.subscribe(() => {
      for (const lease of this.#manual) void this.#checkAfterRestore(lease);
    });
  }

  /** Gives up the manual leases here. The server keeps them until they expire. */
  close(): void {
    for (const lease of this.#manual) lease.end('lost', 'the client was closed');
  }

  get engine(): Engine {
    return this.#engine;
  }

  get isClosed(): boolean {
    return this.#engine.isClosed;
  }

  async grant(options: GrantOptions): Promise<Lease> {
    const { ttlSeconds, signal, deadlineMs } = grantOptions.check(options) ?? {};
    assertTtl(ttlSeconds);
    const keepAlive = options.keepAlive ?? true;
    if (typeof keepAlive !== 'boolean') throw invalidArgument(`keepAlive must be true or false, not ${typeOf(keepAlive)}`);
    const kind = keepAlive ? 'kept' : 'manual';
    if (signal === undefined || signal === null) return await this.#grant(ttlSeconds, kind, { deadlineMs });
    if (signal.aborted) throw cancelled('the grant', signal);
    // Does not cancel the request: a cancelled grant could still reach the server, and do so after the revocation. Instead, the
    // lease is revoked once it is granted.
    const granted = this.#grant(ttlSeconds, kind, { deadlineMs });
    return await waitUntil<Lease>(
      this.#engine,
      { signal },
      (resolve, reject) => void granted.then(resolve, reject),
      () => {
        granted.then((lease) => lease.revoke()).catch(ignore);
        throw cancelled('the grant', signal, 'unknown');
      },
    );
  }

  async #grant(ttlSeconds: number, kind: LeaseKind, options: RequestOptions): Promise<Lease> {
    const granted = await this.grantUnkept(ttlSeconds, options);
    return this.#hold(granted, kind);
  }

  /**
   * Grants a lease without renewing it. The copy of a slow grant has another id, and the later lease is revoked. With
   * the same id, a late copy could bring back a lease that has ended.
   */
  grantUnkept(ttlSeconds: number, options: RequestOptions): Promise<Granted> {
    const engine = this.#engine;
    return settledLater((resolve, reject) => {
      const deadline = engine.deadlineOf(options.deadlineMs);
      let pending = 0;
      let isGranted = false;
      const send = (rest: CopyOptions): void => {
        pending++;
        const onGranted = (granted: Granted): void => {
          if (isGranted) this.#revokeInBackground(granted.id);
          else if (rest.endpoint !== undefined) engine.writeHedging.reward();
          isGranted = true;
          resolve(granted);
        };
        this.#grantId(ttlSeconds, rest, sendCopy).then(onGranted, (error: unknown) => --pending === 0 && reject(error));
      };
      const sendCopy = (endpoint: Endpoint): void => {
        if (!isGranted) send({ signal: options.signal, deadlineMs: Math.max(0, deadline - engine.runtime.monotonic()), endpoint });
      };
      send(options);
    });
  }

  async #grantId(ttlSeconds: number, options: CopyOptions, sendCopy: GrantAttempt['sendCopy']): Promise<Granted> {
    const attempt = new GrantAttempt(this.#engine.runtime, sendCopy);
    const id = randomLeaseId(this.#engine.runtime);
    this.#engine.balancer.usesLeases = true;
    try {
      const ttl = await new Promise<number>((resolve, reject) => {
        // Leaves the stack of an error to `grantUnkept`, which knows the caller.
        this.#engine.start(grantProcedure, { ttl: ttlSeconds, id }, attempt, options, resolve, reject);
      });
      return { id, ttlSeconds: ttl, provenAt: attempt.lastSentAt };
    } catch (error) {
      // The id is random. If it exists, an earlier attempt of this grant succeeded and its response was lost. If it exists on the
      // first attempt, it belongs to another client.
      if (!isConclaveError(error, 'lease-exists')) this.#abandon(id, attempt);
      else if (attempt.sendings > 1) return await this.#adopt(id, attempt.firstSentAt, options);
      throw error;
    }
  }

  async grantById(id: bigint, ttlSeconds: number): Promise<void> {
    try {
      await this.#request(grantProcedure, { ttl: ttlSeconds, id }, new GrantAttempt(this.#engine.runtime, ignore), undefined);
    } catch (error) {
      if (!isConclaveError(error, 'lease-exists')) throw error;
    }
  }

  async renewById(id: bigint, ttlSeconds: number): Promise<boolean> {
    const provenAt = now(this.#engine.runtime);
    // Servers raise a shorter time, and the answer brings the real one.
    const lease = new Lease(this.#engine.runtime, this, { id, ttlSeconds: Math.max(2, ttlSeconds), provenAt }, 'manual');
    try {
      await renewOnce(this.#engine, lease, undefined);
      return lease.state === 'held';
    } catch (error) {
      if (isConclaveError(error, 'lease-lost')) return false;
      throw error;
    } finally {
      lease.end('lost', 'it was renewed only once');
    }
  }

  /** Takes over a lease that another process has renewed so far. Returns undefined if it no longer exists. */
  async takeOver(id: bigint, options: RequestOptions | undefined): Promise<Lease | undefined> {
    const sentAt = now(this.#engine.runtime);
    const info = await this.#request(timeToLiveProcedure, { id }, noKeys, options);
    if (info === undefined) return undefined;
    // The server rounds the remaining time down to whole seconds. Count as if the last renewal had been sent that much earlier.
    const goneMs = (info.grantedTtlSeconds - info.ttlSeconds) * 1_000;
    const provenAt = { monotonic: sentAt.monotonic - goneMs, boot: sentAt.boot - goneMs };
    return this.#hold({ id, ttlSeconds: info.grantedTtlSeconds, provenAt }, 'taken-over');
  }

  /**
   * Keeps the keys of a lost lease in the store for three more renewals, so that its session can move them to the next lease.
   *
   * @returns a function that stops the renewals
   */
  prolong(lost: Lease): () => void {
    let firstAt: number | undefined;
    const stop = this.#keeper.rescue(lost, (renewed) => {
      // The session does not ask for its next lease before the reconnect sequence has ended.
      if (renewed === undefined || this.#engine.balancer.reconnect.isUnderWay) return;
      firstAt ??= renewed.provenAt.monotonic;
      // Stops renewing after half a TTL, so that the lock keys of a stuck session do not block others for ever.
      if (renewed.provenAt.monotonic - firstAt > (renewed.ttlSeconds * 1_000) / 2) stop();
    });
    return stop;
  }

  async regain(lost: Lease, signal: AbortSignal): Promise<Lease | undefined> {
    const engine = this.#engine;
    let lease = lost;
    while (lease.isOverdue && !signal.aborted) {
      const renewed = await waitUntil<Omit<Granted, 'id'> | undefined>(
        engine,
        { signal },
        (resolve) => this.#keeper.rescue(lost, resolve),
        () => undefined,
      );
      if (renewed === undefined) break;
      lease = this.#hold({ id: lost.id, ...renewed }, 'kept');
      const reconnected = (resolve: () => void): (() => void) => {
        const stops = [onAbort(lease.signal, resolve), engine.balancer.reconnect.wait(resolve)];
        return () => {
          for (const stop of stops) stop();
        };
      };
      await waitUntil<void>(engine, { signal }, reconnected, ignore);
      if (lease.state === 'held' && !signal.aborted) return lease;
    }
    if (signal.aborted && (lease.isOverdue || lease.state === 'held') && !engine.isClosed) lease.revoke().catch(ignore);
    return undefined;
  }

  async renew(lease: Lease, options: RequestOptions | undefined): Promise<void> {
    await renewOnce(this.#engine, lease, renewOptions.check(options));
  }

  async revoke(lease: Lease, options: RequestOptions | undefined): Promise<void> {
    revokeOptions.check(options);
    // The lease now belongs to another process, which must not lose it.
    if (lease.state === 'handed-over') return;
    lease.end('revoked', 'it was revoked');
    await this.revokeId(lease.id, options);
  }

  async revokeId(id: bigint, options: RequestOptions | undefined): Promise<void> {
    try {
      await this.#request(revokeProcedure, { id }, undefined, options);
    } catch (error) {
      if (!isConclaveError(error, 'lease-not-found')) throw error;
    }
  }

  async exists(id: bigint, options: RequestOptions): Promise<boolean> {
    return (await this.#request(timeToLiveProcedure, { id }, noKeys, options)) !== undefined;
  }

  onEnd(lease: Lease, state: Exclude<LeaseState, 'held'>, reason: string): void {
    this.#keeper.forget(lease);
    this.#manual.delete(lease);
    if (state !== 'lost' || lease.isIdle || lease.isManual || this.#engine.isClosed) return;
    this.#engine.meter?.metrics.leaseLost();
    const fields = { lease: lease.id.toString(16), reason };
    // Sessions and locks listen to the signal, and report the loss in their own way.
    const isUnnoticed = getEventListeners(lease.signal, 'abort').length === 0;
    const err = `lease ${fields.lease}: ${reason}. Its keys are deleted; use a session to have them written again`;
    this.#engine.runtime.log.warn(isUnnoticed ? { code: 'CONCLAVE_LEASE_LOST', err, ...fields } : fields, 'a lease was lost');
  }

  #hold(granted: Granted, kind: LeaseKind): Lease {
    const lease = new Lease(this.#engine.runtime, this, granted, kind);
    if (this.#engine.isClosed) lease.end('lost', 'the client was closed');
    else if (lease.isManual) this.#manual.add(lease);
    else this.#keeper.keep(lease);
    return lease;
  }

  /** Ends a manual lease unless the restored store has it. A renewal would tell too, but only the program may send one. */
  async #checkAfterRestore(lease: Lease): Promise<void> {
    try {
      if (!(await this.gate.pass(() => this.exists(lease.id, {})))) lease.end('lost', 'the server no longer has it');
    } catch (error) {
      lease.end('lost', 'the store was restored, and did not tell whether it still has the lease', error);
    }
  }

  async #adopt(id: bigint, provenAt: Instant, options: RequestOptions): Promise<Granted> {
    try {
      const info = await this.#request(timeToLiveProcedure, { id }, noKeys, options);
      return { id, ttlSeconds: info?.grantedTtlSeconds ?? 0, provenAt };
    } catch (error) {
      this.#revokeInBackground(id);
      throw error;
    }
  }

  /**
   * Revokes a lease after its grant has failed, because the server may have granted it. It would otherwise exist until its TTL is
   * over.
   */
  #abandon(id: bigint, attempt: GrantAttempt): void {
    if (attempt.sendings > 0) this.#revokeInBackground(id);
  }

  #revokeInBackground(id: bigint): void {
    this.#engine.start(revokeProcedure, { id }, undefined, undefined, ignore, ignore);
  }

  #request<Request, Response, Context, Result>(
    procedure: Procedure<Request, Response, Context, Result>,
    request: Request,
    context: Context,
    options: RequestOptions | undefined,
  ): Promise<Result> {
    return settledLater((resolve, reject) => {
      this.#engine.start(procedure, request, context, options, resolve, reject);
    });
  }
}

/** Grants and revokes leases. Available as `client.lease`. */
export class LeaseClient {
  readonly #registry: LeaseRegistry;
  readonly #prefix: KeyPrefix;

  /** @internal */
  constructor(registry: LeaseRegistry, prefix: KeyPrefix) {
    this.#registry = registry;
    this.#prefix = prefix;
  }

  /** @internal */
  get expiring(): SharedLeases {
    return this.#registry.expiring;
  }

  /** @internal Gives the engine to code that has only a `Namespace`. */
  get engine(): Engine {
    return this.#registry.engine;
  }

  /**
   * Grants a lease, and renews it until it is revoked or lost, or the client closes. With `keepAlive: false`, it is not renewed.
   *
   * The client chooses the id. The server therefore recognises a retry after a lost response, and the client can revoke a lease
   * after cancelling its grant.
   *
   * @throws ConclaveError `lease-ttl-too-large`, `no-space`, `unavailable`, `deadline-exceeded`, `cancelled`
   * @example
   * ```ts
   * const lease = await client.lease.grant({ ttlSeconds: 10 });
   * lease.signal.addEventListener('abort', () => console.error(lease.signal.reason));
   * ```
   */
  grant(options: GrantOptions): Promise<Lease> {
    return this.#registry.grant(options);
  }

  /**
   * Revokes any lease by its id. The server deletes its keys at one revision. Does not fail if the lease does not exist.
   *
   * @example
   * ```ts
   * for (const id of await client.lease.list()) await client.lease.revoke(id); // also those of other clients
   * ```
   */
  async revoke(id: Integer, options?: RequestOptions): Promise<void> {
    await this.#registry.revokeId(toId(id, 'id'), revokeOptions.check(options));
  }

  /**
   * Grants a lease with a given id, unless it exists. Nothing renews it. For packages built on this client.
   *
   * @hidden
   * @example
   * ```ts
   * await client.lease.grantById(42n, 10);
   * ```
   */
  grantById(id: bigint, ttlSeconds: number): Promise<void> {
    return this.#registry.grantById(id, ttlSeconds);
  }

  /**
   * Renews any lease once. Returns false if it has ended, or if the answer took longer than it lasts. For packages built on this client.
   *
   * @param ttlSeconds - time with which it was granted
   * @hidden
   * @example
   * ```ts
   * console.log(await client.lease.renewById(lease.id, 10)); // true
   * ```
   */
  renewById(id: bigint, ttlSeconds: number): Promise<boolean> {
    return this.#registry.renewById(id, ttlSeconds);
  }

  /**
   * Repeats a failed revocation in the background, until the store answers or the client closes. Keeps no process alive. No other
   * process may be able to take the lease over. For packages built on this client.
   *
   * @hidden
   * @example
   * ```ts
   * await lease.revoke().catch(() => client.lease.revokeLater(lease));
   * ```
   */
  revokeLater(lease: Lease): void {
    this.#registry.pendingRevocations.add(lease.id);
  }

  /**
   * Returns the state of a lease on the server, or undefined if the lease does not exist.
   *
   * @example
   * ```ts
   * const info = await client.lease.timeToLive(lease.id, { keys: true });
   * console.log(info?.ttlSeconds, info?.keys);
   * ```
   */
  timeToLive(id: Integer, options?: RequestOptions & { readonly keys?: boolean | undefined }): Promise<LeaseInfo | undefined> {
    return settledLater((resolve, reject) => {
      const request = { id: toId(id, 'id'), keys: timeToLiveOptions.check(options)?.keys };
      this.#registry.engine.start(timeToLiveProcedure, request, this.#prefix, options, resolve, reject);
    });
  }

  /**
   * Registers a callback that releases something other processes wait for, such as a lock. The client calls `giveBack` when it is
   * about to close. It remains usable until the function returned by `beforeClose` is called, for up to 2 s. Also call that
   * function when there is nothing left to release.
   *
   * @hidden
   * @example
   * ```ts
   * await client.put('claims/7', 'ours', { lease });
   * const left = client.lease.beforeClose(() => {
   *   void client.delete('claims/7').finally(left);
   * });
   * ```
   */
  beforeClose(giveBack: () => void): () => void {
    return this.#registry.shutdownHooks.add(giveBack);
  }

  /**
   * Returns a new object for a lease that was lost because its renewals got no answer, if the store still has it. Its keys are then
   * still in place, which saves a fleet all writes after an outage. Waits until the store answers. Returns undefined for any other
   * lease. An aborted signal revokes the lease. For packages built on this client.
   *
   * The lease must carry no lock, and no other key that was given up with it: such a key would stay.
   *
   * @hidden
   * @example
   * ```ts
   * const { signal } = new AbortController();
   * const next = (await client.lease.regain(lease, signal)) ?? (await client.lease.grant({ ttlSeconds: 10, signal }));
   * await next.revoke();
   * ```
   */
  regain(lost: Lease, signal: AbortSignal): Promise<Lease | undefined> {
    return this.#registry.regain(lost, signal);
  }

  /**
   * Stops renewing a lease that this client has granted, and keeps it for {@link takeIdle}. It keeps no process alive, and expires
   * unless it is taken in time. Returns false, and changes nothing, if 64 leases are idle, if the TTL is above 60 s, or if the lease
   * is not held, belongs to a session, or was given to a put by its id. For packages built on this client.
   *
   * The lease must have no keys, and every request that attaches one must have been answered: a late one would take effect under
   * the next user of the lease. Do not use the lease afterwards.
   *
   * @hidden
   * @example
   * ```ts
   * const spare = client.lease.takeIdle(10) ?? (await client.lease.grant({ ttlSeconds: 10 }));
   * await client.put('claims/7', 'ours', { lease: spare });
   * await client.delete('claims/7');
   * if (!client.lease.putIdle(spare)) await spare.revoke();
   * ```
   */
  putIdle(lease: Lease): boolean {
    return this.#registry.idle.put(lease);
  }

  /**
   * Returns a lease of {@link putIdle} with this TTL and renews it again, or undefined if there is none. Does not ask the store,
   * so a write may still find that someone has revoked the lease.
   *
   * @param keepsSpare - whether the client grants a spare lease ahead, if such calls come only now and then. Default: false.
   * @hidden
   * @example
   * ```ts
   * const spare = client.lease.takeIdle(10) ?? (await client.lease.grant({ ttlSeconds: 10 }));
   * await spare.revoke();
   * ```
   */
  takeIdle(ttlSeconds: number, keepsSpare?: boolean): Lease | undefined {
    return this.#registry.idle.take(ttlSeconds, keepsSpare === true);
  }

  /**
   * Returns whether a lease was given to {@link putIdle}, and not taken since.
   *
   * @hidden
   * @example
   * ```ts
   * console.log(client.lease.isIdle(lease)); // false
   * ```
   */
  isIdle(lease: Lease): boolean {
    return lease.isIdle;
  }

  /**
   * Lists the ids of all leases in the store.
   *
   * @example
   * ```ts
   * const ids = await client.lease.list();
   * console.log(ids.includes(lease.id)); // true
   * ```
   */
  list(options?: RequestOptions): Promise<readonly bigint[]> {
    return settledLater((resolve, reject) => {
      this.#registry.engine.start(listProcedure, {}, undefined, listOptions.check(options), resolve, reject);
    });
  }
}

/**
 * Records when the attempts of a grant were sent. A successful response belongs to the last attempt. A lease that exists already
 * may be as old as the first.
 */
class GrantAttempt {
  readonly sendCopy: (endpoint: Endpoint) => void;
  readonly #runtime: Runtime;
  #firstSentAt: Instant | undefined;
  #lastSentAt: Instant | undefined;
  #sendings = 0;

  constructor(runtime: Runtime, sendCopy: GrantAttempt['sendCopy']) {
    this.sendCopy = sendCopy;
    this.#runtime = runtime;
  }

  get sendings(): number {
    return this.#sendings;
  }

  get firstSentAt(): Instant {
    return this.#firstSentAt ?? now(this.#runtime);
  }

  get lastSentAt(): Instant {
    return this.#lastSentAt ?? now(this.#runtime);
  }

  onSend(): void {
    this.#sendings++;
    this.#lastSentAt = now(this.#runtime);
    this.#firstSentAt ??= this.#lastSentAt;
  }
}

const grantProcedure = procedure(LeaseService.methods.leaseGrant, {
  // Retries use the same id, so the server recognises them.
  isRepeatable: true,
  onSend: (attempt: GrantAttempt) => attempt.onSend(),
  sendCopy: (attempt, endpoint) => attempt.sendCopy(endpoint),
  result: (response) => response.ttl,
});

const revokeProcedure = procedure(LeaseService.methods.leaseRevoke, {
  // Ids are never reused, so revoking a lease twice is harmless.
  isRepeatable: true,
  result: () => undefined,
});

const timeToLiveProcedure = procedure(LeaseService.methods.leaseTimeToLive, {
  isRepeatable: true,
  result: ({ id, ttl, grantedTtl, keys }, prefix: KeyPrefix | undefined) => {
    if (ttl < 0) return undefined;
    const own = keys.filter((key) => prefix?.covers(key) === true);
    const names = own.map((key) => toText(prefix?.strip(key) ?? key));
    return withJsonForm({ id, ttlSeconds: ttl, grantedTtlSeconds: grantedTtl, keys: names });
  },
});

const listProcedure = procedure(LeaseService.methods.leaseLeases, {
  isRepeatable: true,
  result: ({ leases }) => withJsonForm(leases.map(({ id }) => id)),
});

const noKeys = undefined;

function ignore(): void {}
