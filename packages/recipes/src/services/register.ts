import { isConclaveError, type Namespace, type Session } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { assertClient } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { assertKeptAsJson } from '../core/json-text.ts';
import { offlineClient } from '../core/offline.ts';
import { anything, OptionTable, requestOf, rule, shared, startRules } from '../core/options.ts';
import { assertReachable } from './address.ts';
import { assertCheckable, type HealthCheck, type HealthOptions, toHealthSettings } from './health-check.ts';
import { givenInstance, type InstanceValues, valueRules } from './instance.ts';
import { assertText, ownLayout, type ServiceLayout, toServiceName } from './layout.ts';
import { Registration } from './registration.ts';

export interface RegisterOptions extends InstanceValues {
  /**
   * Id that identifies the instance over restarts. A process that starts again takes over its old entry, and settings made by an
   * operator remain. Default: the address.
   */
  readonly id?: string | undefined;
  /**
   * Check that runs in this process. The instance is `starting` until it has passed, and `down` while it fails. `register` does
   * not wait for it. Default: none.
   */
  readonly health?: HealthCheck | HealthOptions | undefined;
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
  readonly timeoutMs?: number | undefined;
  /** Cancels the start. Later it makes the instance drain and leave, as {@link Registration.close} does, unless it has timed out. */
  readonly signal?: AbortSignal | undefined;
}

const registerTable = new OptionTable<RegisterOptions>('register', {
  ...valueRules,
  id: anything,
  health: anything,
  session: shared.session,
  ttlSeconds: shared.ttlSeconds,
  drainMs: shared.timeoutMs,
  layout: rule('a ServiceLayout, such as goEndpoints', (value) =>
    ['prefix', 'write'].every((name) => typeof Object(value)[name] === 'function'),
  ),
  fixed: anything,
  ...startRules,
});

const drainMsDefault = 1_000;

/**
 * Registers an instance of a service. The entry exists as long as the process runs, is restored after an outage of the store, and
 * is removed within `ttlSeconds` after a crash.
 * `client.close()` drains and removes it, whereas `client.drain()` leaves it registered. With `lazy`, or after the start, a missing
 * permission causes a warning and retries.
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

async function openRegistration(client: Namespace | undefined, service: string, given: RegisterOptions): Promise<Registration> {
  const name = toServiceName(service);
  const options = registerTable.check(given);
  // For the metadata, null is a value.
  const values = givenInstance(given && (given.metadata === null ? { ...options, metadata: null } : options));
  const {
    id = values.address,
    ttlSeconds,
    fixed = false,
    drainMs = fixed ? 0 : drainMsDefault,
    layout = ownLayout,
    lazy,
    signal,
  } = options;
  const timeoutMs = requestOf(options).deadlineMs;
  if (client !== undefined || !fixed) assertClient(client);
  assertKeptAsJson(options.metadata, 'the metadata of an instance');
  assertText(id, 'the id of an instance');
  if (options.session !== undefined && ttlSeconds !== undefined) throw invalidArgument('ttlSeconds cannot be combined with session');
  const health = options.health === undefined ? undefined : toHealthSettings(options.health);
  assertCheckable(health, values.address);
  if (!fixed) assertReachable(values.address);
  // Rejects properties that the layout cannot store before anything is sent.
  layout.write({ ...values, state: values.state ?? 'up', service: name, id });
  try {
    signal?.throwIfAborted();
    const namespace = client ?? (await offlineClient());
    const startedAt = namespace.runtime.monotonic();
    const own = { deadlineMs: timeoutMs, signal, ttlSeconds, lazy, regains: true };
    const session = fixed ? undefined : (options.session ?? (await namespace.session(own)));
    const ownsSession = options.session === undefined;
    const init = { client: namespace, service: name, id, session, ownsSession, drainMs, layout, values, health, signal };
    const registration = new Registration(init);
    const leftMs = timeoutMs && Math.max(1, startedAt + timeoutMs - namespace.runtime.monotonic());
    await registration.begin({ deadlineMs: leftMs, signal }, lazy === true);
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
