import { type ConclaveError, KnownOptions, type Namespace } from '@conclave/sdk';
import { type ChannelOptions, experimental, Metadata, type ServiceConfig, status } from '@grpc/grpc-js';
import { assertClient, rejectUnknownOptions } from './core/arguments.ts';
import { invalidArgument } from './core/errors.ts';
import { type DiscoverOptions, type Discovery, discover } from './services/discover.ts';
import { registerZonesPolicy, type Zones, zonesAttribute, zonesPolicy } from './services/grpc-zones.ts';
import type { Instance } from './services/instance.ts';

export interface ResolverOptions extends Pick<DiscoverOptions, 'zone' | 'layout'> {
  /**
   * Scheme of the targets that name services, as in `etcd:///cart`. Clients of different stores need different schemes. Default:
   * `etcd`, as in Go.
   */
  readonly scheme?: string | undefined;
}

const resolverOptions = new KnownOptions<ResolverOptions>('registerResolver', { zone: true, layout: true, scheme: true });

type Listener = experimental.ResolverListener;

/** Round robin, without endpoints that mostly fail. By default, gRPC would send every call to the first endpoint. */
const inTurn: ServiceConfig = {
  loadBalancingConfig: [{ outlier_detection: { child_policy: [{ round_robin: {} }], failure_percentage_ejection: {} } }],
  methodConfig: [],
};

/**
 * Lets grpc-js find the instances of services in the store. A channel to `etcd:///cart` spreads its calls over the instances of
 * `cart` that are `up`, and follows changes. Applies to all channels that the process creates afterwards.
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
  rejectUnknownOptions(resolverOptions, options);
  const { scheme = 'etcd', zone, layout } = options;
  if (!/^[a-z][a-z\d+.-]*$/i.test(scheme))
    throw invalidArgument(`scheme must be a name such as etcd, without colon and slashes, not ${scheme}`);
  class Bound extends ServiceResolver {
    constructor({ path }: experimental.GrpcUri, listener: Listener, channel: ChannelOptions) {
      const open = (): Promise<Discovery> => discover(client, path, { layout, deadlineMs: Number.POSITIVE_INFINITY });
      super({ open, runtime: client.runtime, zone }, listener, channel);
    }
  }
  registerZonesPolicy();
  experimental.registerResolver(scheme, Bound);
}

interface ResolverInit {
  open(): Promise<Discovery>;
  readonly runtime: Namespace['runtime'];
  readonly zone: string | undefined;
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
    if (init.zone !== undefined) this.#serviceConfig = experimental.statusOrFromValue(byZones(own ? serviceConfigIn(own) : inTurn));
    else this.#serviceConfig = own === undefined ? experimental.statusOrFromValue(inTurn) : null;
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
      discovery.changes().subscribe((instances) => {
        if (this.#use === use) this.#tell(discovery, instances);
      });
    } catch (error) {
      if (this.#use !== use) return;
      // gRPC tries again after a while.
      this.#use = undefined;
      this.#refuse(error as ConclaveError);
    }
  }

  #tell(discovery: Discovery, instances: readonly Instance[]): void {
    const leftOut = discovery.leftOutBy(unfitForGrpc);
    const called = instances.filter(({ id, state, weight }) => state === 'up' && weight > 0 && !leftOut.has(id));
    const isNear = ({ zone }: Instance): boolean => zone !== undefined && zone === this.#init.zone;
    const near = called.filter(isNear);
    const ordered = [...near, ...called.filter((instance) => !isNear(instance))];
    this.#report(
      experimental.statusOrFromValue(ordered.map(({ address }) => ({ addresses: [toSubchannelAddress(address)] }))),
      near.length,
    );
    // Without an error, calls would wait until their deadline and not report the reason.
    if (called.length === 0) this.#refuse(discovery.nobody(unfitForGrpc));
  }

  #refuse({ message: details }: ConclaveError): void {
    this.#report(experimental.statusOrFromError({ code: status.UNAVAILABLE, details, metadata: new Metadata() }), 0);
  }

  #report(endpoints: Parameters<Listener>[0], nearCount: number): void {
    const zones: Zones = { runtime: this.#init.runtime, nearCount };
    this.#listener(endpoints, { [zonesAttribute]: zones }, this.#serviceConfig, '');
  }
}

/** Applies the load balancing of a service config to the caller's zone, and separately to the other zones. */
function byZones(config: ServiceConfig): ServiceConfig {
  return { ...config, loadBalancingConfig: [{ [zonesPolicy]: { child_policy: config.loadBalancingConfig } }] };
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

function unfitForGrpc({ address }: Instance): string | undefined {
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
