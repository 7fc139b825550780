import cluster from 'node:cluster';
import {
  ConclaveError,
  type HeldKey,
  isConclaveError,
  isRetryable,
  KnownOptions,
  key as keyOf,
  type Namespace,
  onAbort,
  put,
  type RequestOptions,
  type Session,
  withCaller,
} from '@conclave/sdk';
import { assertClient, rejectUnknownOptions } from '../core/arguments.ts';
import { beforeClose, quietAtClose } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { Overdue } from '../core/overdue.ts';
import { pause } from '../core/time.ts';
import { isLoopback, unreachableBecause, withoutLogin } from './address.ts';
import { givenInstance, type InstanceState, type InstanceValues } from './instance.ts';
import { assertText, ownLayout, type ServiceLayout, toServiceName } from './layout.ts';

export interface RegisterOptions extends InstanceValues {
  /**
   * Id that identifies the instance over restarts. A process that starts again takes over its old entry, and settings made by an
   * operator remain. Default: the address.
   */
  readonly id?: string | undefined;
  /** Uses this session instead of a new one, which saves a lease. It must belong to the same client or namespace. */
  readonly session?: Session | undefined;
  /**
   * Time for which the entry remains after a crash of the process, in whole seconds. Cannot be combined with `session`. Default:
   * 10.
   */
  readonly ttlSeconds?: number | undefined;
  /** Time for which the instance is `draining` before it leaves, in milliseconds, so that all callers notice. Default: 1000. */
  readonly drainMs?: number | undefined;
  /** Format of the entry in the store. Default: Conclave's own format. */
  readonly layout?: ServiceLayout | undefined;
  /** For tests: registers without a store and drains at once. The client may then be `undefined`. Default: false. */
  readonly fixed?: boolean | undefined;
  /** Returns at once. The entry is written when the store is reachable. Default: false. */
  readonly lazy?: boolean | undefined;
  /** Maximum time to wait until the entry is written, in milliseconds. Default: the `deadlineMs` of the client. */
  readonly deadlineMs?: number | undefined;
  /** Makes the instance drain and leave when aborted, as {@link Registration.close} does. */
  readonly signal?: AbortSignal | undefined;
}

const registerOptions = new KnownOptions<RegisterOptions>('register', {
  address: true,
  state: true,
  weight: true,
  zone: true,
  tags: true,
  version: true,
  metadata: true,
  id: true,
  session: true,
  ttlSeconds: true,
  drainMs: true,
  layout: true,
  fixed: true,
  lazy: true,
  deadlineMs: true,
  signal: true,
});
const instanceValues = new KnownOptions<InstanceValues>('update', {
  address: true,
  state: true,
  weight: true,
  zone: true,
  tags: true,
  version: true,
  metadata: true,
});

const drainMsDefault = 1_000;
/** Time limit for announcing that the instance is draining. A process that shuts down has little time. */
const drainDeadlineMs = 2_000;
/** Pauses between attempts to take over the entry of an earlier run. */
const takeOverMsMin = 50;
const takeOverMsMax = 2_000;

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
  readonly signal: AbortSignal | undefined;
}

/**
 * Registered instance, until it is closed. Created by {@link register}.
 *
 * @example
 * ```ts
 * const instance = await register(client, 'cart', { address: '10.0.0.7:8080', state: 'starting' });
 * await instance.update({ state: 'up', weight: 2 });
 * await instance.drain(); // no new calls from now on
 * await instance.close();
 * ```
 */
export class Registration implements AsyncDisposable {
  /** Id that identifies the instance over restarts. */
  readonly id: string;
  readonly #init: RegistrationInit;
  readonly #key: string;
  /** Tells a closing client, which waits for it, that the instance has left. */
  readonly #letClose: () => void;
  readonly #stopListening: (() => void) | undefined;
  readonly #overdue: Overdue;
  /** Aborted when the instance begins to leave. */
  readonly #life = new AbortController();
  #values: InstanceValues;
  #held: HeldKey | undefined;
  /** Set once the entry was in place. If another process has the key later, it started later. */
  #hasBegun = false;
  #isTakingOver = false;
  /** Set while `register` waits for the entry, and reports problems itself. */
  #isAwaited = false;
  #isClientClosed = false;
  #removal: Promise<void> | undefined;
  #drain: Promise<void> | undefined;
  #close: Promise<void> | undefined;

  /** @internal */
  constructor(init: RegistrationInit) {
    const { client, service, id, layout, values, signal } = init;
    this.#init = init;
    this.id = id;
    this.#key = `${layout.prefix(service)}${id}`;
    this.#values = values;
    const leave = (): void => void this[Symbol.asyncDispose]();
    this.#overdue = new Overdue(client.runtime, () => this.#onOverdue());
    this.#checkAddress();
    this.#letClose = beforeClose(client, () => {
      this.#isClientClosed = true;
      leave();
    });
    if (signal?.aborted === true) leave();
    else this.#stopListening = signal && onAbort(signal, leave);
  }

  /** State that the instance declares. An operator can override it for callers. */
  get state(): InstanceState {
    return this.#values.state ?? 'up';
  }

  /**
   * Changes the given properties, and waits until the entry is written. If the store is unreachable, the call rejects and the
   * entry is written later. `undefined` restores the default of a property.
   *
   * @throws ConclaveError `invalid-argument`, `deadline-exceeded`, `session-closed` or `hold-released` after the instance has
   * left, …
   */
  async update(changes: Partial<InstanceValues>, options: RequestOptions = {}): Promise<void> {
    rejectUnknownOptions(instanceValues, changes);
    const values = givenInstance({ ...this.#values, ...changes });
    // Rejects properties that the layout cannot store.
    this.#write(values);
    this.#values = values;
    if (changes?.address !== undefined) this.#checkAddress();
    if (this.state !== 'draining') this.#drain = undefined;
    try {
      await this.#place(options);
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
    this.#close ??= this.#leave();
    return this.#close;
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

  /** @internal Writes the first entry. With `isLazy`, problems cause warnings. Otherwise the instance leaves, and the call rejects. */
  async begin(options: RequestOptions, isLazy: boolean): Promise<void> {
    if (isLazy) {
      this.#place(options).catch(() => undefined);
      return;
    }
    this.#isAwaited = true;
    try {
      await this.#place(options);
      this.#isAwaited = false;
    } catch (cause) {
      void this[Symbol.asyncDispose]();
      if (!this.#isClientClosed) throw cause;
      const message = `the client was closed while registering for ${this.#init.service}`;
      throw new ConclaveError({ code: 'client-closed', message, outcome: 'unknown', cause });
    }
  }

  async #place(options: RequestOptions): Promise<void> {
    // A key cannot be held again while it is being released. Errors of the release are reported to its own caller.
    await this.#removal?.catch(() => undefined);
    const value = this.#write(this.#values);
    const held = this.#held;
    const { session } = this.#init;
    if (session === undefined) {
      this.#hasBegun = true;
    } else if (value === undefined) {
      this.#held = undefined;
      this.#overdue.set(false);
      this.#removal = held?.release();
      await this.#removal;
    } else if (held === undefined) {
      const begun = this.#hold(session, value);
      await this.#orTaken(begun, begun.placed(options));
    } else {
      await this.#orTaken(held, held.update(value, options));
    }
  }

  /**
   * Also resolves when a process that started later has the entry. If that process leaves, this one takes the entry back with its
   * new value.
   */
  #orTaken(held: HeldKey, placed: Promise<void>): Promise<void> {
    return new Promise((resolve, reject) => {
      const status = held.status().subscribe(({ state }) => {
        if (state === 'taken' && this.#hasBegun) resolve();
      });
      placed.then(resolve, reject).finally(() => status.unsubscribe());
    });
  }

  #write(values: InstanceValues): string | undefined {
    const { service, id, layout } = this.#init;
    return layout.write({ ...values, state: values.state ?? 'up', service, id });
  }

  #hold(session: Session, value: string): HeldKey {
    const held = session.hold(this.#key, value);
    this.#held = held;
    held.status().subscribe((status) => {
      if (status.state === 'held') this.#hasBegun = true;
      else if (status.state === 'taken' && !this.#hasBegun) void this.#takeOver(session, held);
      if (this.#held !== held || this.#life.signal.aborted) return;
      this.#overdue.set(status.state !== 'held');
      if (status.state === 'failed' && !this.#isAwaited) this.#warnOfRefusal(status.error);
    });
    return held;
  }

  #onOverdue(): void {
    const [held, { session }] = [this.#held, this.#init];
    if (held === undefined || session === undefined || session.state.state === 'handed-over') return;
    const status = held.state;
    const code = 'CONCLAVE_NOT_REGISTERED';
    if (status.state === 'failed') {
      // The permission may have been granted since. Another failure warns again.
      held.update(held.valueBytes).catch(() => undefined);
    } else if (status.state === 'taken') {
      // Workers behind one port share their entry.
      if (this.#addressIn(status.kv.value) !== this.#addressIn(held.value))
        this.#warn({ code }, 'gets no calls, because a process with another address has the same id: give each instance its own id');
      else if (isLoopback(this.#values.address) && !cluster.isWorker)
        this.#warn(
          { code },
          'shares its id and its loopback address with another process, so callers see one instance: register the host name or IP ' +
            'address of each machine, or give each instance its own id',
        );
    } else if (status.state === 'released') {
      this.#warn({ code }, 'is not registered, because its session was closed: close the instance too, or register it again');
    } else {
      // Without a lease, the signal of the session has the reason.
      const err: unknown = session.signal.reason?.cause;
      this.#warn({ code, err }, 'has not been registered for 30 s or more: check that the store is reachable and accepts writes');
    }
  }

  #addressIn(value: string): string | undefined {
    try {
      return this.#init.layout.read(value, this.id).address;
    } catch {
      // Callers cannot read this entry either.
      return undefined;
    }
  }

  #checkAddress(): void {
    const { address } = this.#values;
    const reason = this.#init.session === undefined ? undefined : unreachableBecause(address);
    if (reason === undefined) return;
    this.#warn(
      { code: 'CONCLAVE_UNREACHABLE_ADDRESS' },
      `has the address ${withoutLogin(address)}, which other machines cannot call, because ${reason}: register the host name or IP ` +
        'address under which callers reach this machine, with the port of the server',
    );
  }

  #warnOfRefusal(err: unknown): void {
    this.#warn(
      { code: 'CONCLAVE_NOT_REGISTERED', err },
      'cannot write its entry, so callers miss it or see old values: check the permissions of the user',
    );
  }

  /** @param predicate - rest of a sentence that begins with the instance */
  #warn(fields: object, predicate: string): void {
    const { client, service } = this.#init;
    const instance = withoutLogin(this.id);
    client.runtime.log.warn({ ...fields, service, instance }, `the instance ${instance} of ${service} ${predicate}`);
  }

  /**
   * Overwrites the entry of an earlier run. If several processes have the same id, such as the workers behind one port, the last
   * one that started has the entry, and the others wait until it is gone.
   */
  async #takeOver(session: Session, held: HeldKey): Promise<void> {
    if (this.#isTakingOver) return;
    this.#isTakingOver = true;
    const { client } = this.#init;
    for (
      let waitMs = takeOverMsMin;
      held.state.state === 'taken' && !this.#hasBegun && !this.#life.signal.aborted;
      waitMs = Math.min(2 * waitMs, takeOverMsMax)
    ) {
      try {
        const { guard, lease } = session;
        const isUnchanged = keyOf(this.#key).modRevision.equals(held.state.kv.modRevision);
        await client
          .txn()
          .if(guard, isUnchanged)
          .then(put(this.#key, held.valueBytes, { lease }))
          .commit();
      } catch (err) {
        // A session without a lease will get a new one.
        if (!isRetryable(err) && session.slackMs > 0) this.#warnOfRefusal(err);
      }
      // The session will soon notice that it has the key.
      await pause(client, waitMs, this.#life.signal);
    }
    this.#isTakingOver = false;
  }

  get #isTaken(): boolean {
    return this.#hasBegun && this.#held?.state.state === 'taken';
  }

  async #drainNow(): Promise<void> {
    const { client, drainMs } = this.#init;
    const wasCalled = this.state === 'up' && !this.#isTaken;
    if (this.state !== 'draining') await this.update({ state: 'draining' }, { deadlineMs: drainDeadlineMs });
    if (wasCalled) await new Promise<void>((resolve) => void client.runtime.timer(drainMs, resolve));
  }

  async #leave(): Promise<void> {
    const { session, ownsSession } = this.#init;
    this.#life.abort();
    this.#stopListening?.();
    this.#overdue.set(false);
    try {
      // If its entry was never in place, callers do not know the instance.
      if (this.state === 'up' && this.#hasBegun) await this.drain();
      else await this.#drain;
    } catch (err) {
      this.#warn({ err }, 'leaves without draining, because its state could not be written');
    }
    try {
      if (ownsSession) await session?.close();
      else await this.#held?.release();
    } finally {
      this.#letClose();
    }
  }
}

/**
 * Registers an instance of a service. The entry exists as long as the process runs, is restored after an outage of the store, and
 * is removed within `ttlSeconds` after a crash.
 *
 * @throws ConclaveError `invalid-argument`; `deadline-exceeded` when the entry is not written in time, in which case the instance
 * is not registered; `cancelled`, `permission-denied`, …
 * @example
 * ```ts
 * const instance = await register(client, 'cart', { address: '10.0.0.7:8080', zone: 'eu-1', signal: shutdown.signal });
 * await instance.update({ weight: 2 });
 * ```
 */
export function register(client: Namespace | undefined, service: string, options: RegisterOptions): Promise<Registration> {
  return quietAtClose(openRegistration(client, service, options));
}

async function openRegistration(client: Namespace | undefined, service: string, options: RegisterOptions): Promise<Registration> {
  const name = toServiceName(service);
  rejectUnknownOptions(registerOptions, options);
  const values = givenInstance(options);
  const {
    id = values.address,
    session: given,
    ttlSeconds,
    fixed = false,
    drainMs = fixed ? 0 : drainMsDefault,
    layout = ownLayout,
    lazy,
    deadlineMs,
    signal,
  } = options;
  if (client !== undefined || !fixed) assertClient(client);
  assertText(id, 'the id of an instance');
  if (!(drainMs >= 0)) throw invalidArgument(`drainMs must be 0 or more, not ${drainMs}`);
  if (given !== undefined && ttlSeconds !== undefined) throw invalidArgument('ttlSeconds cannot be combined with session');
  // Rejects properties that the layout cannot store before anything is sent.
  layout.write({ ...values, state: values.state ?? 'up', service: name, id });
  const patience = { deadlineMs, signal };
  try {
    signal?.throwIfAborted();
    const namespace = client ?? (await offlineClient());
    const session = fixed ? undefined : (given ?? (await namespace.session({ ...patience, ttlSeconds, lazy })));
    const ownsSession = given === undefined;
    const init = { client: namespace, service: name, id, session, ownsSession, drainMs, layout, values, signal };
    const registration = new Registration(init);
    await registration.begin(patience, lazy === true);
    return registration;
  } catch (error) {
    if (signal?.aborted === true)
      throw withCaller(recipeError('cancelled', `registering for ${name} was cancelled`, signal.reason, 'unknown'));
    throw withCaller(causeOf(error));
  }
}

/** Returns the error that ended the session or kept it from starting, if that says more. */
function causeOf(error: unknown): unknown {
  const cause = isConclaveError(error) ? error.cause : undefined;
  return isConclaveError(cause, 'client-closed') || isConclaveError(cause, 'no-space') ? cause : error;
}
