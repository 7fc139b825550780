import type { JsonValue } from '@conclave/sdk';
import { nearest, typeOf } from '@conclave/sdk/internal';
import { invalidArgument } from '../core/errors.ts';
import { anything, type Rules } from '../core/options.ts';

/**
 * State of an instance. Only instances that are `up` get calls. A `draining` instance finishes its current calls and then leaves.
 */
export type InstanceState = 'starting' | 'up' | 'draining' | 'down';

/** Properties that an instance declares about itself. */
export interface InstanceValues {
  /** Address for callers: `host:port`, or any other form that the callers understand. */
  readonly address: string;
  /** Default: `up`. */
  readonly state?: InstanceState | undefined;
  /** Share of the calls, relative to other instances. With 0, the instance gets none. Default: 1. */
  readonly weight?: number | undefined;
  /** Zone of the instance. Callers prefer instances in their own zone. */
  readonly zone?: string | undefined;
  readonly tags?: readonly string[] | undefined;
  readonly version?: string | undefined;
  /** Any further information for callers. */
  readonly metadata?: JsonValue | undefined;
}

/** Instance of a service, as seen by its callers. */
export interface Instance extends InstanceValues {
  /** Id that stays the same over restarts. */
  readonly id: string;
  readonly state: InstanceState;
  readonly weight: number;
  readonly tags: readonly string[];
  /**
   * Whether the entry is missing in the store, but its removal is not confirmed yet, because the store was unreachable or lost
   * most instances at once.
   */
  readonly isStale: boolean;
}

/** Names the values of an instance for a table of options. {@link givenInstance} checks them. */
export const valueRules: Rules<InstanceValues> = {
  address: anything,
  state: anything,
  weight: anything,
  zone: anything,
  tags: anything,
  version: anything,
  metadata: anything,
};

interface Field {
  readonly form: string;
  fits(value: unknown): boolean;
}

const states: readonly unknown[] = ['starting', 'up', 'draining', 'down'] satisfies InstanceState[];
const text: Field = { form: 'text', fits: (value) => typeof value === 'string' };

const fields: { readonly [Name in keyof InstanceValues]-?: Field } = {
  address: { form: 'non-empty text', fits: (value) => typeof value === 'string' && value !== '' },
  state: { form: 'starting, up, draining or down', fits: (value) => states.includes(value) },
  weight: { form: 'a number of 0 or more', fits: (value) => typeof value === 'number' && value >= 0 && value < Number.POSITIVE_INFINITY },
  zone: text,
  tags: { form: 'a list of strings', fits: (value) => Array.isArray(value) && value.every((tag) => typeof tag === 'string') },
  version: text,
  metadata: { form: 'a value that can be stored as JSON', fits: isJson },
};

/** Further fields of entries and overrides. Looking for a similar name is too slow to do it for each of them. */
const otherNames: ReadonlySet<string> = new Set(['application', 'applicationVersion', 'host', 'pid', 'since', 'health', 'setBy', 'notes']);

/** Returns the known fields of `given`. Ignores others, which a later format may add. Throws for a field of the wrong type. */
function valuesIn(given: unknown): Partial<InstanceValues> {
  if (typeof given !== 'object' || given === null || Array.isArray(given)) throw new TypeError('an instance is an object with an address');
  const values: Record<string, unknown> = {};
  for (const [name, { form, fits }] of Object.entries(fields)) {
    const value = (given as Readonly<Record<string, unknown>>)[name];
    if (value === undefined) continue;
    if (!fits(value)) throw new TypeError(`${name} must be ${form}, not ${shown(value)}`);
    values[name] = value;
  }
  return values;
}

/**
 * Returns the fields that an operator overrides. Rejects an object with only unknown fields, because a misspelt name would have
 * no effect.
 */
export function overrideIn(given: unknown): Partial<InstanceValues> {
  const values = valuesIn(given);
  const [name] = Object.keys(given as object);
  if (name === undefined || Object.keys(values).length > 0) return values;
  throw new TypeError(`an instance has no ${name}: it has ${Object.keys(fields).join(', ')}`);
}

/** Returns the unknown fields that resemble a missing one, each with the name of that field. */
export function misspeltIn(given: object): readonly (readonly [name: string, meant: string])[] {
  return Object.keys(given).flatMap((name) => {
    const meant = Object.hasOwn(fields, name) || otherNames.has(name) ? undefined : nearest(name, Object.keys(fields));
    return meant === undefined || meant in given || Math.abs(meant.length - name.length) > 1 ? [] : [[name, meant] as const];
  });
}

/** Returns the fields of a complete instance, which must have an address. */
export function instanceIn(given: unknown): InstanceValues {
  const { address, ...rest } = valuesIn(given);
  if (address === undefined) throw new TypeError('an instance needs an address');
  return { address, ...rest };
}

/** Same as `instanceIn`, for values passed by the program. */
export function givenInstance(given: unknown): InstanceValues {
  try {
    return instanceIn(given);
  } catch (error) {
    throw invalidArgument((error as Error).message);
  }
}

export function toInstance(id: string, values: InstanceValues, isStale: boolean): Instance {
  const { address, state = 'up', weight = 1, zone, tags = [], version, metadata } = values;
  return { id, address, state, weight, zone, tags, version, metadata, isStale };
}

function isJson(value: unknown): boolean {
  try {
    return JSON.stringify(value) !== undefined;
  } catch {
    // The value contains a circular reference or a bigint.
    return false;
  }
}

function shown(value: unknown): string {
  // Quoted, to distinguish text from numbers.
  if (typeof value === 'string') return JSON.stringify(value);
  if (typeof value === 'number' || typeof value === 'boolean' || value === null) return `${value}`;
  return typeOf(value);
}
