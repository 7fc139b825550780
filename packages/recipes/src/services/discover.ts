import { KnownOptions, type Namespace, withCaller } from '@conclave/sdk';
import { assertClient, assertStart, rejectUnknownOptions, type StartOptions, startNames } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { type BalanceOptions, Discovery } from './discovery.ts';
import { givenInstance, type InstanceValues } from './instance.ts';
import { ownLayout, type ServiceLayout, toServiceName } from './layout.ts';
import { instanceRecordIn } from './records.ts';
import { type Listed, toListed } from './roster.ts';
import { assertSelection } from './selection.ts';

/** Instance for the option `fixed`. */
export interface FixedInstance extends InstanceValues {
  /** Default: the address. */
  readonly id?: string | undefined;
}

export interface DiscoverOptions extends BalanceOptions, StartOptions {
  /**
   * File for the last good state, which allows a process to start while the store is down. Use a separate file for each service.
   * Default: none.
   */
  readonly cache?: string | undefined;
  /** Format of the entries in the store. Default: Conclave's own format. */
  readonly layout?: ServiceLayout | undefined;
  /** Instances for tests. The store and the cache are then not used, and the client may be `undefined`. Default: none. */
  readonly fixed?: readonly FixedInstance[] | undefined;
  /** @deprecated Use `timeoutMs`. */
  readonly deadlineMs?: number | undefined;
}

const discoverOptions = new KnownOptions<DiscoverOptions>('discover', {
  balance: true,
  zone: true,
  keysWithinZone: true,
  slowStartMs: true,
  cache: true,
  layout: true,
  fixed: true,
  select: true,
  canary: true,
  ...startNames,
  deadlineMs: true,
});

/**
 * Finds the instances of a service and follows changes. Resolves when the store has answered, or with a `cache` after a tenth of
 * a second at the latest.
 *
 * @throws ConclaveError `deadline-exceeded` when the store does not answer in time and there is no last good state,
 * `cancelled`, `permission-denied`, `invalid-argument`, …
 * @example
 * ```ts
 * const cart = await discover(client, 'cart', { balance: 'least-in-flight', zone: 'eu-1' });
 * console.log(cart.instances.length);
 * ```
 */
export function discover(client: Namespace | undefined, service: string, options: DiscoverOptions = {}): Promise<Discovery> {
  return quietAtClose(openDiscovery(client, service, options));
}

async function openDiscovery(client: Namespace | undefined, service: string, options: DiscoverOptions): Promise<Discovery> {
  rejectUnknownOptions(discoverOptions, options);
  const name = toServiceName(service);
  const { fixed, layout = ownLayout, balance, slowStartMs = 0, cache, lazy, signal, deadlineMs, timeoutMs = deadlineMs } = options;
  assertStart({ timeoutMs: options.timeoutMs, signal });
  assertSelection(options);
  if (balance !== undefined && balance !== 'round-robin' && balance !== 'least-in-flight')
    throw invalidArgument(`balance must be round-robin or least-in-flight, not ${balance}`);
  if (!(slowStartMs >= 0)) throw invalidArgument(`slowStartMs must be 0 or more, not ${slowStartMs}`);
  if (client !== undefined || fixed === undefined) assertClient(client);
  const discovery = new Discovery(client ?? (await offlineClient()), name, options);
  try {
    if (fixed === undefined) await discovery.open({ layout, cache }, { timeoutMs, lazy, signal });
    else discovery.fix(fixed.map(toFixed), signal);
    return discovery;
  } catch (error) {
    await discovery.close();
    throw withCaller(error);
  }
}

function toFixed(given: FixedInstance): Listed {
  const values = givenInstance(given);
  return toListed(given.id ?? values.address, { record: instanceRecordIn(values), run: undefined }, { isStale: false });
}
