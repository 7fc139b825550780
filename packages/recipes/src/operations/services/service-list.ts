import type { JsonValue, KeyValue } from '@conclave/sdk';
import { withoutLogin } from '@conclave/sdk/internal';
import { nameOfPart, namePart } from '../../core/arguments.ts';
import type { Health } from '../../core/health-checker.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import { type Problem, parseRecord } from '../../core/listings/listing.ts';
import { type InstanceState, type InstanceValues, misspeltIn, toInstance } from '../../services/instance.ts';
import { misplacedBecause, ownLayout, type ServiceLayout, servicesRoot } from '../../services/layout.ts';
import {
  type InstanceRecord,
  instanceRecordIn,
  type OverrideNote,
  type OverrideRecord,
  overrideRecordIn,
  type WhyNoCalls,
  whyNoCallsOf,
} from '../../services/records.ts';

/** Values that an operator has set for an instance. */
export interface OverrideInfo {
  /** Id of the instance. */
  readonly id: string;
  /** Revision of its last change, for `ifRevision`. */
  readonly revision: string;
  /** Overridden fields only. */
  readonly values: Partial<InstanceValues>;
  /** Author, reason and time of the overridden state and weight; null for a field that was written with another client. */
  readonly notes: { readonly state: OverrideNote | null; readonly weight: OverrideNote | null };
}

/** Instance with the values that its callers see. The user and password of a URL are left out of `id` and `address`. */
export interface InstanceInfo {
  readonly id: string;
  readonly address: string;
  readonly state: InstanceState;
  /** Source of `state`. Details are in `health` and `override`. */
  readonly setBy: 'instance' | 'health' | 'operator';
  readonly weight: number;
  readonly zone: string | null;
  readonly tags: readonly string[];
  readonly version: string | null;
  readonly metadata: JsonValue;
  /** Null if the instance gets calls. A caller may have reasons of its own, which `Discovery.explain` gives. */
  readonly whyNoCalls: WhyNoCalls | null;
  /** State and weight without the override. */
  readonly own: { readonly state: InstanceState; readonly weight: number };
  readonly override: OverrideInfo | null;
  /** Null without a health check. */
  readonly health: Health | null;
  readonly process: ProcessInfo | null;
  /** Time of the registration, by the clock of the instance. */
  readonly since: string | null;
  /** False for an entry that was written by hand, which stays until it is deleted. */
  readonly hasLease: boolean;
}

export interface ServiceInfo {
  readonly name: string;
  /** Number of instances that get calls. With 0, callers fail with `no-instance`. */
  readonly available: number;
  /** Sorted by id. */
  readonly instances: readonly InstanceInfo[];
  /** Overrides for ids that are not registered. They apply when such an instance comes. */
  readonly unusedOverrides: readonly OverrideInfo[];
}

interface Found {
  readonly instances: Map<string, { readonly record: InstanceRecord; readonly hasLease: boolean }>;
  readonly overrides: Map<string, OverrideRecord & { readonly revision: string }>;
}

/** Splits a key below {@link servicesRoot}. Returns undefined if it names no service. */
export function placeOf(key: string): { readonly service: string; readonly path: string } | undefined {
  const [, part, path = ''] = (key.startsWith(servicesRoot) && /^([^/]+)\/(.*)$/s.exec(key.slice(servicesRoot.length))) || [];
  const service = part && nameOfPart(part);
  return service !== undefined && namePart(service) === part ? { service, path } : undefined;
}

/** Builds lists of services from their keys. Parses each key once. */
export class ServiceLister {
  readonly #layouts: ReadonlyMap<string, ServiceLayout>;
  readonly #parsed = new WeakMap<KeyValue, { readonly record: unknown; readonly problems: readonly Problem[] }>();

  /** @param layouts - by service, for those that do not have Conclave's own */
  constructor(layouts: ReadonlyMap<string, ServiceLayout>) {
    this.#layouts = layouts;
  }

  list(kvs: readonly KeyValue[], problems: Problem[]): ServiceInfo[] {
    const services = new Map<string, Found>();
    const of = (name: string): Found => services.getOrInsertComputed(name, () => ({ instances: new Map(), overrides: new Map() }));
    const others = [...this.#layouts].map(([name, layout]) => ({ found: of(name), layout, start: layout.prefix(name) }));
    const add = (found: Found, kv: KeyValue, id: string, layout: ServiceLayout): void => {
      const record = this.#once(kv, problems, (own) => readInstance(kv, id, layout, own));
      if (record !== undefined) found.instances.set(id, { record, hasLease: kv.lease !== 0n });
    };
    for (const kv of kvs) {
      const { key } = kv;
      const { service, path = '' } = placeOf(key) ?? {};
      const owners = others.filter(({ start }) => key.startsWith(start));
      if (service !== undefined && path.startsWith('overrides/')) {
        const { overrides } = of(service);
        const record = this.#once(kv, problems, (own) => parseRecord(kv, own, (json) => checked(kv, json, overrideRecordIn(json), own)));
        if (record !== undefined) overrides.set(path.slice('overrides/'.length), { ...record, revision: `${kv.modRevision}` });
      } else if (owners.length > 0) {
        for (const { found, layout, start } of owners) add(found, kv, key.slice(start.length), layout);
      } else if (service !== undefined && path.startsWith('instances/')) {
        if (!this.#layouts.has(service)) add(of(service), kv, path.slice('instances/'.length), ownLayout);
      } else {
        const reason = service === undefined ? 'it names no service, in which / and % are written as %2F and %25' : misplacedBecause(path);
        if (reason !== undefined) problems.push(invalid(kv, `the key has no effect, because ${reason}`));
      }
    }
    problems.sort((one, other) => compare(one.key, other.key));
    return sorted(services).map(([name, found]) => toService(name, found));
  }

  #once<Result>(kv: KeyValue, problems: Problem[], read: (problems: Problem[]) => Result): Result {
    const parsed = this.#parsed.getOrInsertComputed(kv, () => {
      const own: Problem[] = [];
      return { record: read(own), problems: own.map((problem) => ({ ...problem, key: withoutLogin(problem.key) })) };
    });
    for (const problem of parsed.problems) problems.push(problem);
    return parsed.record as Result;
  }
}

function readInstance(kv: KeyValue, id: string, layout: ServiceLayout, problems: Problem[]): InstanceRecord | undefined {
  const read = (given: unknown): InstanceRecord => checked(kv, given, instanceRecordIn(given), problems);
  if (layout === ownLayout) return parseRecord(kv, problems, read);
  return parseRecord(kv, problems, read, (text) => layout.read(text, id));
}

/** Reports the flaws of a record that callers use all the same, and makes its values plain data. */
function checked<Stored extends { readonly values: Partial<InstanceValues> }>(
  kv: KeyValue,
  given: unknown,
  record: Stored,
  problems: Problem[],
): Stored {
  for (const [name, meant] of misspeltIn(given as object))
    problems.push(invalid(kv, `the field ${JSON.stringify(name)} has no effect: did you mean "${meant}"?`));
  const { address } = record.values;
  const values = { ...record.values, address: address && withoutLogin(address) };
  return { ...record, values: JSON.parse(JSON.stringify(values)) };
}

function invalid({ key }: KeyValue, message: string): Problem {
  return { code: 'invalid-value', key: withoutLogin(key), message };
}

function toService(name: string, found: Found): ServiceInfo {
  const instances = sorted(found.instances).map(([id, { record, hasLease }]): InstanceInfo => {
    const override = found.overrides.get(id);
    const { values, health, process, since } = record;
    const { address, state, weight, zone, tags, version, metadata } = toInstance(id, { ...values, ...override?.values }, false);
    return {
      id: withoutLogin(id),
      address,
      state,
      setBy: override?.values.state !== undefined ? 'operator' : record.isSetByHealth ? 'health' : 'instance',
      weight,
      zone: zone ?? null,
      tags,
      version: version ?? null,
      metadata: metadata ?? null,
      whyNoCalls: whyNoCallsOf(record, override),
      own: { state: values.state ?? 'up', weight: values.weight ?? 1 },
      override: override === undefined ? null : { id: withoutLogin(id), ...override },
      health,
      process,
      since,
      hasLease,
    };
  });
  const unused = sorted(found.overrides).filter(([id]) => !found.instances.has(id));
  return {
    name,
    available: instances.filter(({ whyNoCalls }) => whyNoCalls === null).length,
    instances,
    unusedOverrides: unused.map(([id, override]) => ({ id: withoutLogin(id), ...override })),
  };
}

function sorted<Value>(map: ReadonlyMap<string, Value>): [string, Value][] {
  return [...map].sort((one, other) => compare(one[0], other[0]));
}

function compare(one: string, other: string): number {
  return one < other ? -1 : one > other ? 1 : 0;
}
