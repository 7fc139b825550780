import { ConclaveError, type Feed, type KeyValue, type Namespace, type RequestOptions } from '@conclave/sdk';
import { nearest, withoutLogin } from '@conclave/sdk/internal';
import { namePart, type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import { toLine } from '../../core/failure-reason.ts';
import { compareAndSwap } from '../../core/journal/compare-and-swap.ts';
import { fieldChanges, objectIn } from '../../core/journal/edit-summary.ts';
import { type ChangeSource, undoWrites } from '../../core/journal/history.ts';
import { type Authorship, authorshipIn, authorshipRules, type Recording } from '../../core/journal/journal.ts';
import { parseJson } from '../../core/json-text.ts';
import { etcdStore, type Snapshot, type Writes } from '../../core/key-store.ts';
import { type Listing, type ListQuery, type Problem, readableParts, readListing, watchListing } from '../../core/listings/listing.ts';
import { filterRules, type NameFilter, Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator } from '../../core/operator.ts';
import { aRevision, assertValue, type CallOptions, OptionTable, rule } from '../../core/options.ts';
import { presenceKeysOf, presenceRootOf, warnOfRecord } from '../../core/presence/presence.ts';
import { givenInstance, overrideIn } from '../../services/instance.ts';
import {
  aLayout,
  assertText,
  homeOf,
  overridesOf,
  ownLayout,
  type ServiceLayout,
  servicesRoot,
  toServiceName,
} from '../../services/layout.ts';
import { overrideRecordIn } from '../../services/records.ts';
import {
  type Absences,
  absencesIn,
  type ForgetOptions,
  forget,
  forgetTable,
  type Listed,
  noteDrains,
  withoutRecords,
} from '../core/absence.ts';
import { type OverrideInfo, placeOf, type ServiceInfo, ServiceLister } from './service-list.ts';

export interface ServiceList extends Listing, Absences {
  /** Sorted by name. A service is listed while it has a key, or is named in `layouts`. Those that have died or stopped are in `absent`. */
  readonly services: readonly ServiceInfo[];
}

/** Answer about one service. */
export interface ServiceDetails extends ServiceInfo, Listing, Absences {}

export interface ServiceListOptions extends NameFilter {
  /** Layouts of the services that do not use Conclave's own, by name: `{ cart: goEndpoints }`. Default: none. */
  readonly layouts?: Readonly<Record<string, ServiceLayout>> | undefined;
}

export interface ServiceOptions {
  /** Format of the service's entries. Default: Conclave's own format. */
  readonly layout?: ServiceLayout | undefined;
}

export interface OverrideOptions extends ServiceOptions, ChangeOptions {
  /** Changes the override only if it still has this `revision`, or with 0 if there is none. Default: no condition. */
  readonly ifRevision?: RevisionLike | undefined;
}

/** Change of an override: a field with its new value, where undefined removes the field. Without a field, it removes all. */
type Edit = { readonly action: string; readonly field?: 'state' | 'weight'; readonly value?: string | number | undefined };

const listRules = {
  ...filterRules,
  layouts: rule('an object such as { cart: goEndpoints }', (value) => typeof value === 'object' && !(Symbol.iterator in Object(value))),
};

const tables = {
  list: new OperationTable<ServiceListOptions & CallOptions>('services.list', listRules),
  watch: new OptionTable<ServiceListOptions>('services.watch', listRules),
  get: new OperationTable<ServiceOptions & CallOptions>('services.get', { layout: aLayout }),
  watchOne: new OptionTable<ServiceOptions>('services.watchOne', { layout: aLayout }),
  override: new OperationTable<OverrideOptions>('a change of an instance', { layout: aLayout, ifRevision: aRevision, ...authorshipRules }),
};

/**
 * Services with their instances, and the overrides of operators. An override belongs to an id, so it outlasts restarts.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * await using instance = await register(client, 'cart', { address: '10.0.0.7:8080', drainMs: 0 });
 * const { services } = operations(client, { by: 'ada' });
 * await services.weight('cart', instance.id, 0.1);
 * await services.drain('cart', instance.id, { reason: 'slow disk' });
 * for (const { id, whyNoCalls } of (await services.get('cart')).instances) console.log(id, whyNoCalls?.message);
 * await services.restore('cart', instance.id);
 * for (const { name, available } of (await services.list()).services) console.log(name, available); // cart 1
 * services.watch().subscribe((list) => console.log(list.services.length)).unsubscribe();
 * services.watchOne('cart').subscribe(({ available }) => console.log(available)).unsubscribe();
 * ```
 */
export class ServiceOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns the services with their instances.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, …
   */
  async list(options: ServiceListOptions & CallOptions = {}): Promise<ServiceList> {
    const checked = tables.list.check(options);
    return await readListing(this.#operator.client, queryOfAll(checked), checked);
  }

  /**
   * Returns one service with its instances.
   *
   * @throws ConclaveError `invalid-argument` if the store does not know the service, `unavailable`, `deadline-exceeded`, …
   */
  async get(service: string, options: ServiceOptions & CallOptions = {}): Promise<ServiceDetails> {
    const checked = tables.get.check(options);
    const { client } = this.#operator;
    const found = await readListing(client, queryOfOne(service, checked), checked);
    if (found.instances.length + found.unusedOverrides.length + found.problems.length > 0 || found.absent !== undefined) return found;
    throw await unknownService(client, found.name, checked);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: ServiceListOptions = {}): Feed<ServiceList> {
    if (typeof options === 'string') throw invalidArgument('watch takes a filter: use watchOne for one service');
    return watchListing(this.#operator.client, queryOfAll(tables.watch.check(options)));
  }

  /** Emits the result of `get`, and again after each change. A service without keys is empty. */
  watchOne(service: string, options: ServiceOptions = {}): Feed<ServiceDetails> {
    return watchListing(this.#operator.client, queryOfOne(service, tables.watchOne.check(options)));
  }

  /**
   * Sets an instance to `draining`, so that callers start no new calls, until it is restored.
   *
   * @throws ConclaveError `invalid-argument` for an unknown service or id, `conflict`, `permission-denied`, …
   */
  async drain(service: string, id: string, options: OverrideOptions = {}): Promise<Changed> {
    const changed = await this.#change({ service, id }, { action: 'drain', field: 'state', value: 'draining' }, options);
    await this.#noteIfDrained(service, tables.override.check(options)).catch((err: unknown) => {
      const message = `an instance of ${JSON.stringify(service)} was drained, but the service may count as dead if all are killed: repeat the drain`;
      warnOfRecord(this.#operator.client, err, message);
    });
    return changed;
  }

  /**
   * Removes the whole override of an id, so that the instance's own state and weight apply again.
   *
   * @throws ConclaveError `invalid-argument` for an unknown service or id, `conflict`, `permission-denied`, …
   */
  restore(service: string, id: string, options: OverrideOptions = {}): Promise<Changed> {
    return this.#change({ service, id }, { action: 'restore' }, options);
  }

  /**
   * Overrides the weight of an instance with a number of 0 or more. With null, its own weight applies again.
   *
   * @throws ConclaveError `invalid-argument`, also for an unknown service or id, `conflict`, `permission-denied`, …
   */
  async weight(service: string, id: string, weight: number | null, options: OverrideOptions = {}): Promise<Changed> {
    if (weight === undefined) throw invalidArgument('weight must be a number of 0 or more, or null for that of the instance');
    if (weight !== null) givenInstance({ address: 'any', weight });
    return await this.#change({ service, id }, { action: 'weight', field: 'weight', value: weight ?? undefined }, options);
  }

  /**
   * Forgets a service that is gone for good, with its overrides. Cannot be undone. Writes nothing for a name that is not in `absent`.
   * An instance that starts later is remembered again.
   *
   * @throws ConclaveError `conflict` while it has an instance, `permission-denied`, …
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const { services } = operations(client, { by: 'ada' });
   * for (const { name, state } of (await services.list()).absent ?? []) if (state === 'stopped') await services.forget(name);
   * ```
   */
  async forget(service: string, options: ForgetOptions = {}): Promise<Changed> {
    const checked = forgetTable.check(options);
    const name = toServiceName(service);
    const keys = { processes: ownLayout.prefix(name), leftovers: overridesOf(name) };
    return await forget(this.#operator, { kind: 'service', name, ...keys }, checked);
  }

  async #noteIfDrained(service: string, { layout, deadlineMs, signal }: OverrideOptions): Promise<void> {
    const { client } = this.#operator;
    const { name, instances } = await readListing(client, queryOfOne(service, { layout }), { deadlineMs, signal });
    if (instances.length === 0 || instances.some(({ state }) => state !== 'draining')) return;
    const drains = drainsIn(instances.map(({ override }) => override));
    await noteDrains(client, presenceKeysOf('service', name), drains, { deadlineMs, signal });
  }

  async #change(instance: { readonly service: string; readonly id: string }, edit: Edit, given: OverrideOptions): Promise<Changed> {
    const options = tables.override.check(given);
    const { layout = ownLayout, ifRevision } = options;
    const { client, by } = this.#operator;
    const { id } = instance;
    const service = toServiceName(instance.service);
    assertText(id, 'the id of an instance');
    const authorship = authorshipIn(options, by);
    const expected = ifRevision === undefined ? undefined : toRevision(ifRevision, 'ifRevision', 0n);
    const key = overridesOf(service) + id;
    let isKnown = true;
    const plan = ({ keys }: Snapshot): Writes => {
      isKnown = keys.size > 0;
      if (!isKnown) return new Map();
      const stored = keys.get(key);
      if (expected !== undefined && expected !== (stored?.modRevision ?? 0n)) {
        const message = `the override of ${withoutLogin(id)} in ${service} is no longer the one that was read, so nothing was written: read it again`;
        throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
      }
      const value = edited(stored?.value, edit, { ...authorship, at: new Date(client.runtime.wall()).toISOString() });
      return new Map(value === stored?.value ? [] : [[key, value]]);
    };
    const record = { ...recordingOf(client, service), action: edit.action, ...authorship };
    const swap = { subject: `an override of ${service}`, targets: [key, layout.prefix(service) + id], guarded: [key], record, plan };
    const revision = await compareAndSwap(etcdStore(client), swap, options);
    if (isKnown) return { revision: `${revision}` };
    return await this.#change({ service, id: await storedId(client, { service, id, layout }, options) }, edit, options);
  }
}

/** Changes of overrides, for `ops.changes`. */
export const overrideChanges: ChangeSource = {
  kind: 'override',
  scopes: ['services/'],
  prefixes: [servicesRoot],
  locate(key) {
    const place = placeOf(key);
    if (place?.path.startsWith('overrides/') !== true) return undefined;
    return { scope: scopeOf(place.service), subject: place.service, name: withoutLogin(place.path.slice('overrides/'.length)) };
  },
  secrets: async () => hasLogin,
  summarize: ({ old, value }) => fieldChanges(objectIn(old), objectIn(value)),
  canUndo: () => true,
  async undo(client, undo) {
    const { subject, edits, revision, by, reason } = undo;
    for (const { name, old } of edits) {
      if (old === null || fieldsIn(old) !== undefined) continue;
      const message = `nothing was written, because the override of ${name} was invalid before revision ${revision}: restore the instance instead`;
      throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied' });
    }
    const record = { ...recordingOf(client, subject), action: 'undo', undoes: revision, by, reason };
    const plan = (now: Snapshot): Writes => undoWrites(now, undo);
    return await compareAndSwap(
      etcdStore(client),
      { subject: `an override of ${subject}`, targets: edits.map(({ key }) => key), record, plan },
      undo,
    );
  },
};

function scopeOf(service: string): string {
  return `services/${namePart(service)}`;
}

function recordingOf(client: Namespace, service: string): Omit<Recording, 'action'> {
  return { client, scope: scopeOf(service), isSecret: hasLogin };
}

/** Returns whether an override has an address with a user or a password. */
function hasLogin(_key: string, value: string): boolean {
  const address = fieldsIn(value)?.['address'];
  return typeof address === 'string' && withoutLogin(address) !== address;
}

/** Returns all fields of an override, including those of later releases, or undefined if it is invalid. */
function fieldsIn(text: string): Readonly<Record<string, unknown>> | undefined {
  try {
    const fields = parseJson(text) as Record<string, unknown>;
    overrideIn(fields);
    // Throws for nesting that cannot be written again.
    JSON.stringify(fields);
    return fields;
  } catch {
    // An invalid override has no effect, and lists report it.
    return undefined;
  }
}

/** Returns the text of an override after an edit, or undefined if it overrides nothing. Replaces an invalid override. */
function edited(text: string | undefined, { field, value }: Edit, note: Authorship & { readonly at: string }): string | undefined {
  if (field === undefined) return undefined;
  const fields = fieldsIn(text ?? '') ?? {};
  const { values, notes } = overrideRecordIn(fields);
  const isSameNote = (notes[field]?.by ?? undefined) === note.by && (notes[field]?.reason ?? undefined) === note.reason;
  if (values[field] === value && (value === undefined || isSameNote)) return text;
  // Callers reject an override that has only fields which they do not know.
  if (value === undefined && Object.keys(values).length === 1) return undefined;
  return JSON.stringify({
    ...fields,
    [field]: value,
    notes: { ...Object(fields['notes']), [field]: value === undefined ? undefined : note },
  });
}

function queryOfAll(options: ServiceListOptions): ListQuery<Omit<ServiceList, keyof Listing>> {
  const selection = new Selection(options, 'a service');
  const given = Object.entries(options.layouts ?? {});
  for (const [name, layout] of given) assertValue(`layouts.${toServiceName(name)}`, layout, aLayout);
  const layouts = given.filter(([name]) => selection.has(name));
  const lister = new ServiceLister(new Map(layouts));
  return {
    subject: 'the services',
    prefixes: [...selection.below(servicesRoot, presenceRootOf('service')), ...layouts.map(([name, layout]) => layout.prefix(name))],
    build(kvs, problems) {
      const services = lister.list(withoutRecords(kvs), problems);
      return { services, ...absencesOf(services, kvs, problems) };
    },
  };
}

function queryOfOne(service: string, { layout = ownLayout }: ServiceOptions): ListQuery<ServiceInfo & Absences> {
  const name = toServiceName(service);
  const lister = new ServiceLister(new Map([[name, layout]]));
  const own = layout === ownLayout ? [homeOf(name)] : [layout.prefix(name), overridesOf(name)];
  return {
    subject: `the instances of ${name}`,
    prefixes: [...own, `${presenceRootOf('service')}${namePart(name)}/`],
    build(kvs, problems) {
      const service = lister.list(withoutRecords(kvs), problems).find((one) => one.name === name) as ServiceInfo;
      return { ...service, ...absencesOf([service], kvs, problems) };
    },
  };
}

/** The revision of an absence covers all overrides, also the damaged ones that no service lists, because `forget` deletes them too. */
function absencesOf(services: readonly ServiceInfo[], kvs: readonly KeyValue[], problems: Problem[]): Absences {
  const absences = absencesIn(kvs, services.flatMap(listedOf), problems);
  if (absences.absent === undefined) return absences;
  const latest = new Map(absences.absent.map(({ name, revision }) => [overridesOf(name), BigInt(revision)]));
  for (const { key, modRevision } of kvs) {
    const start = /^.*?\/overrides\//.exec(key.slice(servicesRoot.length))?.[0];
    if (modRevision > (latest.get(servicesRoot + start) ?? modRevision)) latest.set(servicesRoot + start, modRevision);
  }
  return { ...absences, absent: absences.absent.map((one) => ({ ...one, revision: `${latest.get(overridesOf(one.name))}` })) };
}

function listedOf({ name, instances, unusedOverrides }: ServiceInfo): Listed[] {
  if (instances.length + unusedOverrides.length === 0) return [];
  const hasProcess = instances.some(({ own }) => own.state !== 'draining');
  const isLeased = instances.some(({ hasLease }) => hasLease);
  return [{ name, hasProcess: () => hasProcess, isMortal: isLeased, drains: drainsIn(unusedOverrides) }];
}

function drainsIn(overrides: readonly (OverrideInfo | null)[]): string[] {
  return overrides.flatMap((override) => (override?.values.state === 'draining' ? [override.revision] : []));
}

/** Returns the id that lists show as `id`, because it contains a login. @throws ConclaveError `invalid-argument` if there is none */
async function storedId(
  client: Namespace,
  { service, id, layout }: { readonly service: string; readonly id: string; readonly layout: ServiceLayout },
  options: RequestOptions,
): Promise<string> {
  const ids = new Set<string>();
  for (const start of [layout.prefix(service), overridesOf(service)])
    for (const key of await keysBelow(client, start, options)) ids.add(key.slice(start.length));
  const [found, other] = [...ids].filter((one) => one !== id && withoutLogin(one) === id);
  if (found !== undefined && other === undefined) return found;
  if (ids.size === 0) throw await unknownService(client, service, options);
  const known = [...ids].map(withoutLogin);
  const hint = hintFor(id, known, 'ids');
  throw unknownNameError(`${service} has no instance ${JSON.stringify(withoutLogin(id))}, so nothing was written: ${hint}`, {
    suggestion: nearest(id, known),
  });
}

async function unknownService(client: Namespace, service: string, options: RequestOptions): Promise<ConclaveError> {
  const names = new Set((await keysBelow(client, servicesRoot, options)).flatMap((key) => placeOf(key)?.service ?? []));
  names.delete(service);
  const hint = names.size === 0 ? '' : `; ${hintFor(service, [...names], 'services')}`;
  return unknownNameError(
    `the service ${JSON.stringify(service)} has no instance, or has another layout and needs the option layout${hint}`,
    {
      suggestion: nearest(service, names),
      options: ['layout'],
    },
  );
}

function hintFor(name: string, known: readonly string[], plural: string): string {
  const quoted = (one: string): string => JSON.stringify(toLine(one));
  const meant = nearest(name, known);
  if (meant !== undefined) return `did you mean ${quoted(meant)}?`;
  return `known ${plural} are ${known.slice(0, 5).map(quoted).join(', ')}${known.length > 5 ? ` and ${known.length - 5} more` : ''}`;
}

/** Returns the keys that the user may read. */
async function keysBelow(client: Namespace, start: string, { deadlineMs, signal }: RequestOptions): Promise<readonly string[]> {
  const keys: string[] = [];
  for (const target of (await readableParts(client, [start], { deadlineMs, signal })).targets)
    for await (const { key } of client.scan(target, { keysOnly: true, deadlineMs, signal })) keys.push(key);
  return keys;
}
