import { isConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { reportPrefixes, reportsIn } from '../../config/reports/report.ts';
import {
  isAuthorKey,
  type LayerAddress,
  locate,
  namesIn,
  placeOf,
  prefixBelow,
  prefixesAround,
  root,
  storedLayers,
  subjectOf,
} from '../../config/storage/layout.ts';
import { markIn, secretRoot } from '../../config/storage/secrets.ts';
import type { StoredLayer } from '../../config/values/setting.ts';
import { assertName } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { type Listing, type ListQuery, type Problem, readListing } from '../../core/listings/listing.ts';
import { anything, OptionTable } from '../../core/options.ts';

/** Layer in the store. A text is the name of a service in the environment `default`. */
export type SettingsTarget = string | SettingsNames;

export interface SettingsNames {
  /** Default: `instance` if an instance is named, and otherwise `service`. Names that the layer does not have are ignored. */
  readonly layer?: StoredLayer | undefined;
  /** Default: `default`. */
  readonly environment?: string | undefined;
  readonly service?: string | undefined;
  readonly instance?: string | undefined;
  /** The `subject` of a change, such as `service/prod/cart`, instead of the other fields. */
  readonly subject?: string | undefined;
}

/** Service that has settings in the store, or has reported. */
export interface ConfiguredService {
  readonly environment: string;
  readonly service: string;
  /** Number of settings in its own layer. */
  readonly settings: number;
  /** Instances that have settings or report. */
  readonly instances: readonly string[];
  /** Whether its latest report has a JSON Schema, so that changes are checked. */
  readonly hasSchema: boolean;
  /** Number of its processes that report. */
  readonly processes: number;
  /** Number of those that refuse a setting in the store. */
  readonly refusing: number;
}

export interface ConfiguredServices extends Listing {
  /** Sorted by environment and name. A service that neither reports nor has settings of its own is unknown to the store. */
  readonly services: readonly ConfiguredService[];
  /** Each with the number of settings in its own layer. */
  readonly environments: readonly { readonly environment: string; readonly settings: number }[];
  /** Number of settings in the layer `shared`. */
  readonly sharedSettings: number;
}

export type Directory = Omit<ConfiguredServices, keyof Listing>;

const targetTable = new OptionTable<SettingsNames>('the target', {
  layer: anything,
  environment: anything,
  service: anything,
  instance: anything,
  subject: anything,
});

export function toPlace(target: SettingsTarget): LayerAddress {
  if (typeof target === 'string') return toPlace({ service: target });
  if (typeof target !== 'object' || target === null)
    throw invalidArgument(
      "the first argument must be the name of a service, or an object such as { service: 'cart', environment: 'prod' }",
    );
  // The result is not used: with `instance: null` left out, a change for one instance would go to the whole service.
  targetTable.check(target);
  const { subject, environment = 'default', service, instance, layer = instance === undefined ? 'service' : 'instance' } = target;
  if (subject !== undefined) {
    const place = locate(`${root}${subject}/`)?.place;
    if (place !== undefined && subjectOf(place) === subject && Object.keys(target).length === 1) return place;
    throw invalidArgument(
      `subject must stand alone, and be that of a change of settings, such as service/prod/cart, not ${String(subject)}`,
    );
  }
  const count = storedLayers.indexOf(layer);
  if (count < 0) throw invalidArgument(`layer must be shared, environment, service or instance, not ${String(layer)}`);
  if (count >= 2 && service === undefined) throw invalidArgument("name a service, or pass layer: 'shared' or layer: 'environment'");
  const names = [environment, service, instance].slice(0, count) as string[];
  for (const [at, name] of names.entries()) assertName(name, storedLayers[at + 1] as string);
  return placeOf(names);
}

/** Prefix of the keys of all versions of the format. */
const allVersions = root.replace(/\d+\/$/, '');

export const directoryQuery: ListQuery<Directory> = {
  subject: 'the settings',
  prefixes: [...prefixesAround(placeOf([])), ...reportPrefixes(placeOf([])), allVersions],
  build(kvs, problems) {
    // The last prefix only serves to find stray keys, so the user needs no permission for it.
    const denied = problems.findIndex(({ key }) => key === allVersions);
    if (denied >= 0) problems.splice(denied, 1);
    for (const { key } of kvs) {
      const fault = faultOf(key);
      if (fault !== undefined) problems.push({ code: 'invalid-value', key, message: `${fault}: correct or delete the key` });
    }
    return directoryOf(kvs, problems);
  },
};

/** Explains why a key has no effect. Reports are checked when they are parsed. */
function faultOf(key: string): string | undefined {
  if (!key.startsWith(root))
    return /^\d+\//.test(key.slice(allVersions.length)) ? undefined : `no service reads a key that does not begin with ${root}`;
  const rest = locate(key)?.rest;
  if (rest !== undefined)
    return isAuthorKey(key) || /^[^./]+(?:\.[^./]+)*$/.test(rest) ? undefined : 'the key does not end with a path such as http.timeoutMs';
  if (key.startsWith(secretRoot)) return markIn(key) ? undefined : 'the mark of a secret needs an environment, a service and a path';
  if (reportPrefixes(placeOf([])).some((start) => key.startsWith(start))) return undefined;
  const [layer = ''] = key.slice(root.length).split('/');
  if (storedLayers.includes(layer as StoredLayer)) return 'the key lacks the names of its layer or its path, so no service reads it';
  const meant = nearest(layer, storedLayers);
  return `no service reads a layer ${JSON.stringify(layer)}${meant === undefined ? '' : ` (did you mean ${JSON.stringify(meant)}?)`}`;
}

export function directoryOf(kvs: readonly KeyValue[], problems: Problem[]): Directory {
  const environments = new Map<string, number>();
  const services = new Map<string, { -readonly [Name in keyof ConfiguredService]: ConfiguredService[Name] }>();
  const instances = new Map<unknown, Set<string>>();
  const add = ([environment = '', service = '', instance]: readonly (string | null)[]) => {
    const id = JSON.stringify([environment, service]);
    const empty = { settings: 0, instances: [], hasSchema: false, processes: 0, refusing: 0 };
    const entry = services.getOrInsert(id, { environment: environment as string, service: service as string, ...empty });
    environments.getOrInsert(entry.environment, 0);
    if (typeof instance === 'string') instances.getOrInsert(entry, new Set()).add(instance);
    return entry;
  };
  let sharedSettings = 0;
  for (const { key } of kvs) {
    const names = locate(key)?.place.names;
    const count = isAuthorKey(key) ? 0 : 1;
    if (names === undefined) continue;
    if (names.length >= 2) add(names).settings += names.length === 2 ? count : 0;
    else if (names[0] === undefined) sharedSettings += count;
    else environments.set(names[0], (environments.get(names[0]) ?? 0) + count);
  }
  for (const { names, versions, processes } of reportsIn(kvs, problems)) {
    const refusing = processes.filter(({ refusals }) => refusals.length > 0).length;
    Object.assign(add(names), { hasSchema: Boolean(versions[0]?.schema), processes: processes.length, refusing });
    for (const { instance } of processes) add([...names, instance]);
  }
  const compare = (one: string, other: string): number => (one === other ? 0 : one < other ? -1 : 1);
  return {
    services: [...services.values()]
      .map((entry) => ({ ...entry, instances: [...(instances.get(entry) ?? [])].sort() }))
      .sort((one, other) => compare(one.environment, other.environment) || compare(one.service, other.service)),
    environments: [...environments]
      .sort(([one], [other]) => compare(one, other))
      .map(([environment, settings]) => ({ environment, settings })),
    sharedSettings,
  };
}

export function isKnown({ services, environments }: Directory, { names: [environment, service, instance] }: LayerAddress): boolean {
  if (service === undefined) return environment === undefined || environments.some((one) => one.environment === environment);
  const entry = services.find((one) => one.environment === environment && one.service === service);
  return entry !== undefined && (instance === undefined || entry.instances.includes(instance));
}

function lacksEnvironment(target: SettingsTarget): boolean {
  return typeof target === 'string' || (target.environment ?? target.subject) === undefined;
}

/** Rejects a change that falls to the environment `default`, if the service is only known to read another. */
export async function assertDefaultIsRead(client: Namespace, target: SettingsTarget, options: RequestOptions): Promise<void> {
  const [, service] = toPlace(target).names;
  if (service === undefined || !lacksEnvironment(target)) return;
  const start = prefixBelow('schema', []);
  const { kvs } = await client.list(prefix(start), { ...options, keysOnly: true }).catch((error: unknown) => {
    if (!isConclaveError(error, 'permission-denied')) throw error;
    return { kvs: [] };
  });
  const reported = kvs.map(({ key }) => namesIn(key.slice(start.length).split('/').slice(0, 2)) ?? []);
  const environments = new Set(reported.filter((names) => names[1] === service).map(([environment]) => environment));
  const hasDefault = environments.delete('default');
  if (environments.size === 0) return;
  if (hasDefault) {
    const { services } = await readListing(client, directoryQuery, options);
    const running = services.filter((one) => one.service === service && one.processes > 0);
    if (running.length === 0 || running.some(({ environment }) => environment === 'default')) return;
  }
  const others = [...environments].map((one) => JSON.stringify(one)).join(', ');
  const cause = `${JSON.stringify(service)} has reported in ${others}, and no process reports in "default"`;
  throw invalidArgument(`${cause}: name one with the option environment`, { options: ['environment'] });
}

/** Purpose of a target. A `pipeline` writes the settings of a service before its first deploy. */
export type TargetUse = 'read' | 'write' | 'pipeline';

/** Reason why a target is probably not what the caller meant. */
interface Mistake {
  readonly message: string;
  /** Known name or target that resembles the given one. Missing if the name is known, but ambiguous. */
  readonly suggestion?: string | SettingsNames;
}

/**
 * Explains why the names of an unknown layer are probably a mistake. Returns undefined if they resemble no others: the store does
 * not know a service before its first setting or report.
 */
export function mistakeIn({ services, environments }: Directory, target: SettingsTarget, use: TargetUse): Mistake | undefined {
  const [environment = '', service, instance] = toPlace(target).names;
  const suggest = (noun: string, name: string, known: readonly string[]): Mistake | undefined => {
    const candidates = known.filter((one) => use !== 'pipeline' || !areSiblings(one, name));
    const meant = known.includes(name) ? undefined : nearest(name, candidates);
    if (meant === undefined) return undefined;
    return { message: `the store knows no ${noun} ${JSON.stringify(name)}: did you mean ${JSON.stringify(meant)}?`, suggestion: meant };
  };
  const namesakes = services.filter((one) => one.service === service);
  const entry = namesakes.find((one) => one.environment === environment);
  // The instances of a service are known only if it reports.
  if (entry !== undefined)
    return instance === undefined || entry.processes === 0 ? undefined : suggest('instance', instance, entry.instances);
  if (namesakes.length > 0 && lacksEnvironment(target))
    return {
      message: `the store knows ${JSON.stringify(service)} only in ${namesakes.map((one) => JSON.stringify(one.environment)).join(', ')}: name one with the option environment`,
    };
  const meant = service === undefined || namesakes.length > 0 ? undefined : targetIn(service, { services, environments }, use !== 'read');
  if (meant !== undefined)
    return {
      message: `the store knows no service ${JSON.stringify(service)}: did you mean the target ${JSON.stringify(meant)}?`,
      suggestion: meant,
    };
  const ofEnvironment = suggest(
    'environment',
    environment,
    environments.map((one) => one.environment),
  );
  return (
    ofEnvironment ??
    (service === undefined
      ? undefined
      : suggest(
          'service',
          service,
          services.map((one) => one.service),
        ))
  );
}

/** Returns whether two names differ by whole words, as `cart` and `cart-worker` do, or by a short label, as `cart-eu` and `cart-us` do. */
function areSiblings(one: string, other: string): boolean {
  const wordsOf = (name: string): readonly string[] =>
    name.split(/[-_.]|(?<=[a-z])(?=[A-Z\d])/).flatMap((word) => word.toLowerCase() || []);
  const left = wordsOf(one);
  const right = wordsOf(other);
  const isLabel = (word = ''): boolean => /^(?:..?|\d+)$/.test(word);
  const areLabels = (word: string, next = ''): boolean =>
    isLabel(word) && isLabel(next) && (/^\d+$/.test(word) || word !== `${next[1]}${next[0]}`);
  const hasNoTypo = left.every((word, at) => word === (right[at] ?? word) || areLabels(word, right[at]));
  return hasNoTypo && left.some((word, at) => word === right[at]) && left.join('') !== right.join('');
}

/** Returns the target that the name of an unknown service spells out, such as `prod/cart` or the subject of a change. */
function targetIn(
  name: string,
  { services, environments }: Omit<Directory, 'sharedSettings'>,
  isWrite: boolean,
): SettingsNames | undefined {
  const parts = name.replace(root, '').split('/').filter(Boolean);
  const [first = '', second] = parts;
  const isEnvironment = (part: string): boolean => environments.some(({ environment }) => environment === part);
  const place = locate(`${root}${parts.join('/')}/`)?.place;
  if (place !== undefined) return { subject: subjectOf(place) };
  if (second === undefined) return isEnvironment(first) ? { layer: 'environment', environment: first } : undefined;
  // The name of a service may have a slash, so a question about one that has no settings yet is answered.
  if (!isWrite && !parts.some((part) => isEnvironment(part) || services.some(({ service }) => service === part))) return undefined;
  const known = services.find(({ service }) => service === first);
  if (known !== undefined && !isEnvironment(first))
    return isEnvironment(second)
      ? { environment: second, service: first }
      : { environment: known.environment, service: first, instance: second };
  return { environment: first, service: second, instance: parts[2] };
}
