import type { ConclaveError, Namespace } from '@conclave/sdk';
import { type ChannelOptions, experimental, Metadata, type ServiceConfig, type StatusObject, status } from '@grpc/grpc-js';
import { assertClient } from './core/arguments.ts';
import { invalidArgument } from './core/errors.ts';
import { anything, OptionTable, rule } from './core/options.ts';
import { type DiscoverOptions, discover } from './services/discover.ts';
import type { Discovery } from './services/discovery.ts';
import { registerSidesPolicy, type Sides, sidesAttribute, sidesPolicy } from './services/grpc-sides.ts';
import type { Instance } from './services/instance.ts';
import { aLayout } from './services/layout.ts';
import { aCanary, aSelector, CanaryShare } from './services/selection.ts';

export interface ResolverOptions extends Pick<DiscoverOptions, 'zone' | 'layout' | 'select' | 'canary'> {
  /** Name of the metadata, such as `x-user`, whose value is the key that keeps calls on one side of the `canary`. Default: none. */
  readonly canaryKey?: string | undefined;
  /**
   * Scheme of the targets that name services, as in `etcd:///cart`. Clients of different stores need different schemes. Default:
   * `etcd`, as in Go.
   */
  readonly scheme?: string | undefined;
}

const resolverTable = new OptionTable<ResolverOptions>('registerResolver', {
  zone: anything,
  layout: aLayout,
  select: aSelector,
  canary: aCanary,
  canaryKey: rule('the name of metadata, such as x-user', (value) => typeof value === 'string' && /^[\w.-]+$/.test(value)),
  scheme: rule('a name such as etcd, without colon and slashes', (value) => /^[a-z][a-z\d+.-]*$/i.test(String(value))),
});

type Listener = experimental.ResolverListener;

/** Round robin, without endpoints that mostly fail. By default, gRPC would send every call to the first endpoint. */
const roundRobin: ServiceConfig = {
  loadBalancingConfig: [{ outlier_detection: { child_policy: [{ round_robin: {} }], failure_percentage_ejection: {} } }],
  methodConfig: [],
};

/**
 * Lets grpc-js find the instances of services in the store. A channel to `etcd:///cart` spreads its calls over the instances of
 * `cart` that are `up`, and follows changes. Applies to all channels that the process creates afterwards.
 *
 * A channel uses round robin, and avoids instances on which most calls fail. It skips instances with a weight of 0, and otherwise ignores
 * weights. To balance differently, give it its own `grpc.service_config`. With `zone`, it falls back to other zones when it cannot connect
 * within its own, or when calls there keep failing. `select` and `canary` apply to all services of a resolver: for different rules,
 * register another one with its own `scheme`.
 *
 * @example
 * ```ts
 * import { registerResolver } from '@conclave/recipes/grpc-js';
 * import { Client as CartClient, credentials } from '@grpc/grpc-js';
 *
 * registerResolver(client, { zone: 'eu-1' });
 * const cart = new CartClient('etcd:///cart', credentials.createInsecure()); // or any generated client
 * cart.close();
 * ```
 */
export function registerResolver(client: Namespace, options: ResolverOptions = {}): void {
  assertClient(client);
  const { scheme = 'etcd', zone, layout, select, canary, canaryKey } = resolverTable.check(options);
  if (canaryKey !== undefined && canary === undefined) throw invalidArgument('canaryKey needs the option canary');
  class BoundResolver extends ServiceResolver {
    constructor({ path }: experimental.GrpcUri, listener: Listener, channel: ChannelOptions) {
      const { runtime } = client;
      const open = (): Promise<Discovery> => discover(client, path, { layout, select, canary, timeoutMs: Number.POSITIVE_INFINITY });
      const split = canary && new CanaryShare(runtime, path, canary.share).split();
      const isForCanary = split && ((metadata: Metadata) => split(canaryKey && metadata.get(canaryKey)[0]?.toString()));
      super({ open, runtime, zone, isForCanary }, listener, channel);
    }
  }
  registerSidesPolicy();
  experimental.registerResolver(scheme, BoundResolver);
}

interface ResolverInit {
  open(): Promise<Discovery>;
  readonly runtime: Namespace['runtime'];
  readonly zone: string | undefined;
  readonly isForCanary: Sides['prefersSecond'];
}

/** Follows one service for one channel while the channel is in use. */
class ServiceResolver implements experimental.Resolver {
  readonly #init: ResolverInit;
  readonly #listener: Listener;
  /** Null if the service config of the channel applies as it is. */
  readonly #serviceConfig: Parameters<Listener>[2];
  /** Identifies the current period of use. A channel can become idle and be used again. */
  #use: object | undefined;
  #discovery: Discovery | undefined;

  constructor(init: ResolverInit, listener: Listener, channel: ChannelOptions) {
    this.#init = init;
    this.#listener = listener;
    const own = channel['grpc.service_config'];
    const divisions = [init.zone, init.isForCanary].filter((one) => one !== undefined);
    const isOwn = own !== undefined && divisions.length === 0;
    this.#serviceConfig = isOwn ? null : experimental.statusOrFromValue(divisions.reduce(bySides, own ? serviceConfigIn(own) : roundRobin));
  }

  /** Returns the name that the certificates of the instances must contain, unless the channel sets another one. */
  static getDefaultAuthority({ path }: experimental.GrpcUri): string {
    // gRPC puts this name into a URL, where not every name is a valid host.
    return /^[\w.~-]+(?::\d+)?$/.test(path) ? path : path.replaceAll(/[^\w.~-]/g, '-');
  }

  /** Called when the channel comes into use and after a failed attempt. Later changes are pushed to the channel. */
  updateResolution(): void {
    if (this.#use === undefined) void this.#follow();
  }

  destroy(): void {
    void this.#discovery?.close();
    this.#discovery = undefined;
    this.#use = undefined;
  }

  async #follow(): Promise<void> {
    const use = {};
    this.#use = use;
    try {
      const discovery = await this.#init.open();
      if (this.#use !== use) return await discovery.close();
      this.#discovery = discovery;
      discovery.changes().subscribe(() => {
        if (this.#use === use) this.#publish(discovery);
      });
    } catch (error) {
      if (this.#use !== use) return;
      // gRPC tries again after a while.
      this.#use = undefined;
      this.#refuse(error as ConclaveError);
    }
  }

  #publish(discovery: Discovery): void {
    const called = discovery.candidates(unfitForGrpc);
    const sideOf = (isCanary: boolean): Instance[] => called.filter((one) => one.isCanary === isCanary).map(({ instance }) => instance);
    const usual = sideOf(false);
    const canaries = sideOf(true);
    if (usual.length > 0) this.#report(usual, canaries);
    else this.#report(canaries, []);
    // Without an error, calls would wait until their deadline and not report the reason.
    if (called.length === 0) this.#refuse(discovery.noInstanceError(unfitForGrpc));
  }

  #refuse({ message: details }: ConclaveError): void {
    this.#report([], [], { code: status.UNAVAILABLE, details, metadata: new Metadata() });
  }

  #report(usual: readonly Instance[], canaries: readonly Instance[], error?: StatusObject): void {
    const { runtime, isForCanary } = this.#init;
    const first = this.#byZones(usual);
    const second = this.#byZones(canaries);
    const sides: Sides =
      isForCanary === undefined
        ? first.sides
        : { runtime, firstCount: usual.length, prefersSecond: isForCanary, inner: [first.sides, second.sides] };
    const endpoints = [...first.ordered, ...second.ordered].map(({ address }) => ({ addresses: [toSubchannelAddress(address)] }));
    const result =
      error === undefined ? experimental.statusOrFromValue(endpoints) : experimental.statusOrFromError<typeof endpoints>(error);
    this.#listener(result, { [sidesAttribute]: sides }, this.#serviceConfig, '');
  }

  /** Puts the instances of the caller's zone first. If it has none, all others count as near. */
  #byZones(instances: readonly Instance[]): { readonly ordered: readonly Instance[]; readonly sides: Sides } {
    const isNear = ({ zone }: Instance): boolean => zone !== undefined && zone === this.#init.zone;
    const near = instances.filter(isNear);
    const sides = { runtime: this.#init.runtime, firstCount: near.length || instances.length };
    return { ordered: [...near, ...instances.filter((instance) => !isNear(instance))], sides };
  }
}

/** Applies the load balancing of a service config to each of two sides. */
function bySides(config: ServiceConfig): ServiceConfig {
  return { ...config, loadBalancingConfig: [{ [sidesPolicy]: { child_policy: config.loadBalancingConfig } }] };
}

/** Parses the service config of a channel, which gRPC has already validated. */
function serviceConfigIn(json: string): ServiceConfig {
  const { loadBalancingConfig = [], methodConfig = [], ...rest } = JSON.parse(json) as Partial<ServiceConfig>;
  const methods = methodConfig.map((method) =>
    typeof method.timeout === 'string'
      ? { ...method, timeout: experimental.parseDuration(method.timeout) ?? { seconds: 0, nanos: 0 } }
      : method,
  );
  return { ...rest, loadBalancingConfig, methodConfig: methods };
}

const urlScheme = /^[a-z][a-z\d+.-]*:\/\//i;

function unfitForGrpc(address: string): string | undefined {
  const hasPath = !address.startsWith('unix:') && /^[^/?#]*\/+[^/?#]/.test(address.replace(urlScheme, ''));
  return hasPath ? 'is registered with a path, which gRPC cannot use' : undefined;
}

/** Converts an address of an instance, which may also be a URL. */
function toSubchannelAddress(address: string): experimental.SubchannelAddress {
  if (address.startsWith('unix:')) return { path: address.replace(/^unix:(?:\/\/)?/, '') };
  const portDefault = /^http:\/\//i.test(address) ? 80 : 443;
  const authority = address.replace(urlScheme, '').replace(/[/?#].*$/, '');
  const { host, port = portDefault } = experimental.splitHostPort(authority) ?? { host: address };
  return { host, port };
}
