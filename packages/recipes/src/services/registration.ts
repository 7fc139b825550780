import { hash } from 'node:crypto';
import { ConclaveError, type Feed, isConclaveError, isRetryable, type Namespace, type RequestOptions, type Session } from '@conclave/sdk';
import { LiveValue, Overdue, onAbort, sleep, withCaller, withoutLogin } from '@conclave/sdk/internal';
import { beforeClose } from '../core/closing.ts';
import { type Health, HealthChecker } from '../core/health-checker.ts';
import { processOf } from '../core/identity.ts';
import { assertKeptAsJson } from '../core/json-text.ts';
import { Lifetime } from '../core/lifetime.ts';
import { type CallOptions, callRules, OptionTable, requestOf } from '../core/options.ts';
import { lendToMarks } from '../core/presence/leased-presence.ts';
import { type OwnInstance, ownInstances } from '../core/presence/own-instances.ts';
import { Presence, presenceKeysOf } from '../core/presence/presence.ts';
import { isTimeout } from '../core/time.ts';
import { assertReachable } from './address.ts';
import { assertCheckable, checkAt, type HealthSettings, lastingFailure } from './health-check.ts';
import { HeldEntry } from './held-entry.ts';
import { givenInstance, type InstanceState, type InstanceValues, valueRules } from './instance.ts';
import type { ServiceLayout } from './layout.ts';
import { describeHealth, type InstanceDetails, type ServiceIssue } from './records.ts';

const changesTable = new OptionTable<Partial<InstanceValues>>('update', valueRules);
const updateTable = new OptionTable<CallOptions>('update', callRules);
/** Time limit for announcing that the instance is draining. A process that shuts down has little time. */
const drainDeadlineMs = 2_000;
const stateByHealth = { pending: 'starting', passing: 'up', failing: 'down' } as const;

interface RegistrationInit {
  readonly client: Namespace;
  readonly service: string;
  readonly id: string;
  /** Undefined if the entry is not in a store. */
  readonly session: Session | undefined;
  readonly ownsSession: boolean;
  readonly drainMs: number;
  readonly layout: ServiceLayout;
  readonly values: InstanceValues;
  readonly health: HealthSettings | undefined;
  readonly signal: AbortSignal | undefined;
}

/** State of a {@link Registration}. */
export interface RegistrationStatus {
  /** Value of {@link Registration.state}. */
  readonly state: InstanceState;
  /** Null without a health check. */
  readonly health: Health | null;
  /** True while the process has its entry in the store, or the layout has no entry for its state. */
  readonly isSynced: boolean;
  /** Problems that keep calls from the instance. */
  readonly issues: readonly ServiceIssue[];
}

/**
 * Registered instance, until it is closed. Created by {@link register}.
 *
 * @example
 * ```ts
 * const instance = await register(client, 'cart', { address: '10.0.0.7:8080', state: 'starting' });
 * await instance.update({ state: 'up', weight: 2 });
 * instance.status().subscribe(({ state, isSynced }) => console.log(state, isSynced)); // up true
 * await instance.drain(); // no new calls from now on
 * await instance.close();
 * ```
 */
export class Registration implements AsyncDisposable {
  /** Id that identifies the instance over restarts. */
  readonly id: string;
  readonly #init: RegistrationInit;
  readonly #entry: HeldEntry;
  readonly #presence: Presence;
  readonly #endLending: (() => Promise<void>) | undefined;
  readonly #checker: HealthChecker | undefined;
  readonly #origin: InstanceDetails | undefined;
  readonly #status: LiveValue<RegistrationStatus>;
  readonly #unhealthy: Overdue;
  /** Its signal is aborted when the instance begins to leave. */
  readonly #life = new Lifetime('the registration', () => this.#leave());
  /** Values that the program has declared. */
  #values: InstanceValues;
  #hasStarted = false;
  #isClientClosed = false;
  #drain: Promise<void> | undefined;

  /** @internal */
  constructor(init: RegistrationInit) {
    const { client, service, id, session, layout, values, health, signal } = init;
    const { runtime } = client;
    this.#init = init;
    this.id = id;
    this.#values = values;
    const process = processOf(client);
    this.#origin = process && { ...process, since: new Date(runtime.wall()).toISOString() };
    this.#checker = health && new HealthChecker(runtime, health, () => this.#onHealth());
    this.#unhealthy = new Overdue(runtime, () => this.#warnOfHealth());
    this.#entry = new HeldEntry({
      client,
      key: `${layout.prefix(service)}${id}`,
      session,
      signal: this.#life.signal,
      value: () => this.#write(this.#values),
      addressIn: (value) => layout.read(value, id).address,
      warn: (fields, predicate) => this.#warn(fields, predicate),
      onChange: () => this.#publish(),
    });
    // The successor of a session gets the same tag. The id itself may contain a password.
    this.#presence = new Presence(client, presenceKeysOf('service', service), {
      tag: hash('sha256', withoutLogin(id), 'hex').slice(0, 8),
    });
    if (session !== undefined) this.#life.defer(this.#presence.follow(session));
    this.#endLending = session !== undefined && init.ownsSession ? lendToMarks(client, session) : undefined;
    this.#status = new LiveValue(this.#statusNow());
    const own: OwnInstance = { status: () => this.#status.value, checkNow: (cancel) => this.checkNow(cancel) };
    ownInstances(client).add(own);
    this.#life.defer(() => void ownInstances(client).delete(own));
    // Leaving can fail, so the client and the signal call `asyncDispose`, which turns the error into a warning.
    const onClientClose = (): void => {
      this.#isClientClosed = true;
      void this[Symbol.asyncDispose]();
    };
    const onSignal = (): void => {
      if (!this.#life.isClosing && !(this.#hasStarted && isTimeout(signal?.reason))) void this[Symbol.asyncDispose]();
    };
    this.#life.defer(beforeClose(client, onClientClose));
    if (signal?.aborted === true) onSignal();
    else if (signal !== undefined) this.#life.defer(onAbort(signal, onSignal));
  }

  /**
   * State that the instance declares. While that is `up` and the health check does not pass, it is `starting` or `down`. An
   * operator can override it for callers.
   */
  get state(): InstanceState {
    return this.#stateOf(this.#values);
  }

  /** Returns the current {@link RegistrationStatus}, followed by each change. Completes when the instance has left. */
  status(): Feed<RegistrationStatus> {
    return this.#status.feed(this.#init.client, (status) => status);
  }

  /**
   * Changes the given properties, and waits until the entry is written. If the store is unreachable, the call rejects and the
   * entry is written later. `undefined` restores the default of a property. A new address has to pass the health check. An instance
   * that is closing stays `draining`.
   *
   * @throws ConclaveError `invalid-argument`, `deadline-exceeded`, `session-closed` or `hold-released` after the instance has
   * left, …
   */
  async update(changes: Partial<InstanceValues>, options: CallOptions = {}): Promise<void> {
    changesTable.check(changes);
    const request = requestOf(updateTable.check(options));
    const values = givenInstance({ ...this.#values, ...changes });
    assertKeptAsJson(changes?.metadata, 'the metadata of an instance');
    // Rejects properties that the layout cannot store.
    this.#write(values);
    assertCheckable(this.#init.health, values.address);
    if (this.#init.session !== undefined) assertReachable(values.address);
    if (values.address !== this.#values.address && !this.#life.signal.aborted) this.#startChecks(values.address);
    // An instance that reports its own state must not return to traffic while it leaves.
    this.#values = this.#life.signal.aborted ? { ...values, state: 'draining' } : values;
    if (this.state !== 'draining') this.#drain = undefined;
    this.#recordPresence();
    const placed = this.#entry.place(request);
    this.#publish();
    try {
      await placed;
    } catch (error) {
      throw withCaller(error);
    }
  }

  /**
   * Sets the state to `draining` and waits for `drainMs`. From then on, callers start no new calls. The instance stays registered
   * until it is closed, or set to `up` with {@link Registration.update}.
   *
   * @throws ConclaveError `deadline-exceeded`, … when the state could not be written
   */
  drain(): Promise<void> {
    this.#drain ??= this.#drainNow().catch((error: unknown) => {
      this.#drain = undefined;
      throw withCaller(error);
    });
    return this.#drain;
  }

  /**
   * Drains and leaves the service. Idempotent. If the call rejects, the entry is removed when its lease expires.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   */
  close(): Promise<void> {
    return this.#life.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.close();
    } catch (err) {
      // The entry is removed when its lease expires. Leaving a scope must not fail because of it.
      const isLasting = !isRetryable(err) && !this.#isClientClosed;
      this.#warn(
        isLasting ? { code: 'CONCLAVE_STILL_REGISTERED', err } : { err },
        'could not leave, and stays listed until its lease ends: check the permissions of the user',
      );
    }
  }

  /**
   * Runs the health check now, for a trial of settings. Resolves with the reason if it fails `failureThreshold` times in a row,
   * and otherwise with null. A failure does not count while the instance starts or drains. The state of the instance stays as it is.
   *
   * @hidden
   * @example
   * ```ts
   * const instance = await register(client, 'cart', { address: '10.0.0.7:8080', health: () => true });
   * console.log(await instance.checkNow(new AbortController().signal)); // null
   * ```
   */
  async checkNow(signal: AbortSignal): Promise<string | null> {
    const { client, health } = this.#init;
    const isLeaving = (): boolean => this.state === 'draining' || this.#life.signal.aborted;
    if (health === undefined || isLeaving()) return null;
    const failure = await lastingFailure(client, health, { address: this.#values.address, signal });
    return this.state === 'starting' || isLeaving() ? null : failure;
  }

  /** @internal Writes the first entry. With `isLazy`, problems cause warnings. Otherwise the instance leaves, and the call rejects. */
  async begin(options: RequestOptions, isLazy: boolean): Promise<void> {
    this.#entry.isAwaited = !isLazy;
    this.#recordPresence();
    try {
      const placed = this.#entry.place(options);
      if (isLazy) placed.catch(() => undefined);
      else await placed;
      this.#entry.isAwaited = false;
      this.#hasStarted = true;
      if (!this.#life.signal.aborted) this.#startChecks(this.#values.address);
      this.#publish();
    } catch (cause) {
      void this[Symbol.asyncDispose]();
      if (!this.#isClientClosed) throw cause;
      const message = `the client was closed while registering for ${this.#init.service}`;
      throw new ConclaveError({ code: 'client-closed', message, outcome: 'unknown', cause });
    }
  }

  /** A drain counts as a clean stop, because many processes exit after it without closing. */
  #recordPresence(): void {
    if (this.state === 'draining' || this.#life.signal.aborted) void this.#presence.stop();
    else this.#presence.start();
  }

  #stateOf({ state = 'up' }: InstanceValues): InstanceState {
    return state === 'up' ? stateByHealth[this.#checker?.health.state ?? 'passing'] : state;
  }

  /** The field `state` has the effective state, because callers read no other. */
  #write(values: InstanceValues): string | undefined {
    const { service, id, layout } = this.#init;
    const state = this.#stateOf(values);
    const setBy = state === (values.state ?? 'up') ? undefined : 'health';
    return layout.write({ ...values, state, service, id }, { ...this.#origin, health: this.#checker?.health, setBy });
  }

  #startChecks(address: string): void {
    const { health } = this.#init;
    if (health !== undefined) this.#checker?.start(checkAt(health, address));
  }

  #onHealth(): void {
    this.#entry.place({}).catch((err: unknown) => {
      // After a temporary error the entry keeps trying, and warns if that lasts.
      if (isRetryable(err) || isConclaveError(err, 'deadline-exceeded') || this.#life.signal.aborted) return;
      this.#warn(
        { code: 'CONCLAVE_NOT_REGISTERED', err },
        'cannot write the result of its health check, so callers see an old state: check the permissions of the user, and the layout',
      );
    });
    this.#publish();
  }

  get #isUnhealthy(): boolean {
    return this.state !== (this.#values.state ?? 'up') && !this.#life.signal.aborted;
  }

  #publish(): void {
    this.#unhealthy.set(this.#isUnhealthy);
    this.#status.set(this.#statusNow());
  }

  #statusNow(): RegistrationStatus {
    const { problem } = this.#entry;
    const health = this.#checker?.health ?? null;
    const issues: ServiceIssue[] = [];
    if (problem !== undefined) issues.push({ code: 'not-registered', message: problem });
    if (health?.reason) issues.push({ code: 'unhealthy', message: describeHealth(health) });
    return { state: this.state, health, isSynced: problem === undefined, issues };
  }

  #warnOfHealth(): void {
    this.#warn(
      { code: 'CONCLAVE_INSTANCE_UNHEALTHY', err: this.#checker?.health.reason ?? undefined },
      'has got no calls for 30 s or more, because its health check does not pass: remove the cause, or correct the check',
    );
  }

  /** @param predicate - rest of a sentence that begins with the instance */
  #warn(fields: object, predicate: string): void {
    const { client, service } = this.#init;
    const instance = withoutLogin(this.id);
    client.runtime.log.warn({ ...fields, service, instance }, `the instance ${instance} of ${service} ${predicate}`);
  }

  async #drainNow(): Promise<void> {
    const { client, drainMs } = this.#init;
    const wasCalled = this.state === 'up' && !this.#entry.isTaken;
    if (this.state !== 'draining') await this.update({ state: 'draining' }, { deadlineMs: drainDeadlineMs });
    if (wasCalled) await sleep(client.runtime, drainMs);
  }

  async #leave(): Promise<void> {
    const { session, ownsSession } = this.#init;
    this.#recordPresence();
    this.#checker?.stop();
    this.#unhealthy.set(false);
    try {
      // If its entry was never in place, callers do not know the instance.
      if (this.state === 'up' && this.#entry.hasBegun) await this.drain();
      else await this.#drain;
    } catch (err) {
      this.#warn({ err }, 'leaves without draining, because its state could not be written');
    }
    try {
      await this.#endLending?.();
      if (ownsSession) await session?.close();
      else await this.#entry.release();
    } finally {
      this.#status.set({ ...this.#statusNow(), isSynced: false });
      this.#status.end();
    }
  }
}
