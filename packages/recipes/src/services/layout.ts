import type { JsonValue } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { namePart, toName } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import { parseJson } from '../core/json-text.ts';
import { prefixNeed, type RecipeNeeds } from '../core/key-needs.ts';
import { type Rule, rule } from '../core/options.ts';
import { presenceRootOf } from '../core/presence/presence.ts';
import type { InstanceState, InstanceValues } from './instance.ts';
import type { InstanceDetails } from './records.ts';

/** Instance in the form that a layout writes. */
export interface RegisteredInstance extends InstanceValues {
  readonly service: string;
  readonly id: string;
  readonly state: InstanceState;
}

/**
 * Format of service instances in the store. Implement it for services that already have a format of their own.
 *
 * @example
 * ```ts
 * // Stores only the address, while the instance is up.
 * const plain: ServiceLayout = {
 *   prefix: (service) => `${service}/`,
 *   write: ({ address, state }) => (state === 'up' ? address : undefined),
 *   read: (value) => ({ address: value }),
 * };
 * await using instance = await register(client, 'cart', { address: '10.0.0.7:8080', layout: plain });
 * console.log((await client.get('cart/10.0.0.7:8080'))?.value); // 10.0.0.7:8080
 * ```
 * @example
 * ```ts
 * // The layout above is that of go-zero. This one has the HTTP endpoints of kratos.
 * const kratos: ServiceLayout = {
 *   prefix: (service) => `/microservices/${service}/`,
 *   write: ({ id, service: name, version = '', metadata = {}, address, state }) =>
 *     state === 'up' ? JSON.stringify({ id, name, version, metadata, endpoints: [`http://${address}`] }) : undefined,
 *   read: (value) => {
 *     const { version, metadata, endpoints } = JSON.parse(value);
 *     return { address: new URL(endpoints[0]).host, version, metadata };
 *   },
 * };
 * await using instance = await register(client, 'orders', { address: '10.0.0.7:8000', layout: kratos, drainMs: 0 });
 * await using orders = await discover(client, 'orders', { layout: kratos });
 * console.log(orders.pick().address); // 10.0.0.7:8000
 * ```
 */
export interface ServiceLayout {
  /** Returns the prefix of a service's keys. The id of each instance is appended. */
  prefix(service: string): string;
  /**
   * Returns the value for an instance's key, or undefined to have no key in this state. A format with room for the `details` can
   * store them, and return them from `read` beside the values.
   */
  write(instance: RegisteredInstance, details?: InstanceDetails): string | undefined;
  /** Parses a value. If it throws, the instance is left out and reported. */
  read(value: string, id: string): InstanceValues;
}

export function toServiceName(given: string): string {
  const name = toName(given, 'a service');
  assertText(name, 'the name of a service');
  return name;
}

export const aLayout: Rule = rule(
  'a layout with the functions prefix, write and read, such as goEndpoints',
  (value) => typeof Object(value).prefix === 'function' && typeof Object(value).read === 'function',
);

/** Validates text for a part of a key. */
export function assertText(given: unknown, what: string): asserts given is string {
  if (typeof given !== 'string' || given === '') throw invalidArgument(`${what} must be non-empty text`);
  if (!given.isWellFormed()) throw invalidArgument(`${what} contains half a character: the text was cut in the middle of a character`);
}

/** Prefix of all services. Ends with the version of the format. */
export const servicesRoot = 'conclave/services/1/';

/** Returns the prefix of all keys that Conclave keeps for a service. */
export function homeOf(service: string): string {
  // Escaped, so that the keys of a service `a/b` are not below those of a service `a`.
  return `${servicesRoot}${namePart(service)}/`;
}

export function overridesOf(service: string): string {
  return `${homeOf(service)}overrides/`;
}

/** Returns why a key within the home of a service has no effect, if its folder resembles that of the instances or of the overrides. */
export function misplacedBecause(path: string): string | undefined {
  const [folder = ''] = path.split('/');
  const meant = nearest(folder, ['instances', 'overrides']);
  return meant && `a service has no keys below ${folder}/: did you mean ${meant}/?`;
}

export const ownLayout: ServiceLayout = {
  prefix: (service) => `${homeOf(service)}instances/`,
  write: ({ address, state, weight, zone, tags, version, metadata }, details) =>
    JSON.stringify({ address, state, weight, zone, tags, version, metadata, ...details }),
  read: (value) => parseJson(value) as InstanceValues,
};

/**
 * Layout of `naming/endpoints`, the package of etcd's Go client that resolves `etcd:///cart` in gRPC. The values are identical,
 * so that Go and Node find each other. It stores an address and metadata, and only for instances that are `up`.
 *
 * As in Go, all keys below `cart/` belong to `cart`, so choose names that do not nest.
 * It rejects `weight`, `zone`, `tags` and `version`. Callers cannot see an instance drain, so if a whole service stops, they keep its
 * instances for 30 s.
 *
 * @example
 * ```ts
 * await using instance = await register(client, 'cart', { address: '10.0.0.7:8080', layout: goEndpoints });
 * console.log((await client.get('cart/10.0.0.7:8080'))?.value); // {"Op":0,"Addr":"10.0.0.7:8080","Metadata":null}
 * ```
 */
export const goEndpoints: ServiceLayout = {
  prefix: (service) => `${service}/`,
  write: ({ address, state, metadata = null, weight, zone, tags, version }) => {
    const unsupported = Object.entries({ weight, zone, tags, version }).find(([, value]) => value !== undefined);
    if (unsupported !== undefined) throw invalidArgument(`Go's endpoints have no field for ${unsupported[0]}: put it into the metadata`);
    // Converts values such as dates to their JSON form.
    const plain: JsonValue = JSON.parse(JSON.stringify(metadata));
    return state === 'up' ? `{"Op":0,"Addr":${goJson(address)},"Metadata":${goJson(plain)}}` : undefined;
  },
  read: (value) => {
    const { Addr: address, Metadata: metadata } = JSON.parse(value);
    return { address, metadata: metadata ?? undefined };
  },
};

/** Writes JSON like Go's `encoding/json`: names in byte order, and characters with a meaning in HTML escaped. */
function goJson(value: JsonValue): string {
  if (Array.isArray(value)) return `[${value.map(goJson).join()}]`;
  if (typeof value === 'object' && value !== null) {
    const members = Object.entries(value).sort(([one], [other]) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
    return `{${members.map(([name, member]) => `${goJson(name)}:${goJson(member)}`).join()}}`;
  }
  return JSON.stringify(value).replaceAll(/[<>&\u2028\u2029]/g, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** A service finds all others, and registers only itself. Overrides belong to operators. */
export const serviceNeeds: RecipeNeeds = ({ service }) => [
  prefixNeed(servicesRoot, 'read'),
  prefixNeed(presenceRootOf('service'), 'read'),
  prefixNeed(ownLayout.prefix(service)),
  prefixNeed(`${presenceRootOf('service')}${namePart(service)}/`),
];
