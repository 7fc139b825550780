import type { Namespace } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { assertClient, type StartOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { offlineClient } from '../core/offline.ts';
import { anything, OptionTable, requestOf, rule, shared, startRules } from '../core/options.ts';
import { type BalanceOptions, Discovery } from './discovery.ts';
import { givenInstance, type InstanceValues } from './instance.ts';
import { type ListedInstance, toListedInstance } from './instance-view.ts';
import { aLayout, ownLayout, type ServiceLayout, toServiceName } from './layout.ts';
import { instanceRecordIn } from './records.ts';
import { aCanary, aSelector } from './selection.ts';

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
}

const discoverTable = new OptionTable<DiscoverOptions>('discover', {
  balance: rule('round-robin or least-in-flight', (value) => value === 'round-robin' || value === 'least-in-flight'),
  zone: anything,
  keysWithinZone: anything,
  slowStartMs: shared.timeoutMs,
  cache: anything,
  layout: aLayout,
  fixed: anything,
  select: aSelector,
  canary: aCanary,
  ...startRules,
});

/**
 * Finds the instances of a service and follows changes. Resolves when the store has answered, or with a `cache` once the store
 * seems to be down.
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

async function openDiscovery(client: Namespace | undefined, service: string, given: DiscoverOptions): Promise<Discovery> {
  const options = discoverTable.check(given);
  const name = toServiceName(service);
  const { fixed, layout = ownLayout, cache, lazy, signal } = options;
  const timeoutMs = requestOf(options).deadlineMs;
  if (client !== undefined || fixed === undefined) assertClient(client);
  const discovery = new Discovery(client ?? (await offlineClient()), name, options);
  try {
    if (fixed === undefined) await discovery.open({ layout, cache }, { timeoutMs, lazy, signal });
    else discovery.useFixed(fixed.map(toFixed), signal);
    return discovery;
  } catch (error) {
    await discovery.close();
    throw withCaller(error);
  }
}

function toFixed(given: FixedInstance): ListedInstance {
  const values = givenInstance(given);
  return toListedInstance(given.id ?? values.address, { record: instanceRecordIn(values), lease: undefined }, { isStale: false });
}
