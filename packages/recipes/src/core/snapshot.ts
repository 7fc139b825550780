import { isDeepStrictEqual } from 'node:util';
import { isDate, isMap, isSet } from 'node:util/types';
import type { Feed, LiveValue, Namespace } from '@conclave/sdk';

const depthMax = 100;
const snapshots = new WeakMap<object, unknown>();

/** Emits a part of a value when it changes. Compares snapshots, so a subscriber may modify what it gets. */
export function selectFrom<T, Part>(live: LiveValue<T>, client: Pick<Namespace, 'feed'>, pick: (value: T) => Part): Feed<Part> {
  const read = (value: T): Part => {
    const part = pick(value);
    snapshotOf(part);
    return part;
  };
  return live.feed(client, read, (one, other) => isDeepStrictEqual(snapshotOf(one), snapshotOf(other)));
}

/**
 * Returns the content that a value had when it was first passed, for comparisons. Some drivers modify the settings that they get.
 * Instances of the user's classes are not copied, because they may be large or have private state.
 */
export function snapshotOf(value: unknown, depthLeft: number = depthMax): unknown {
  if (typeof value !== 'object' || value === null || depthLeft === 0) return value;
  if (!snapshots.has(value)) {
    // Ends a circular reference.
    snapshots.set(value, value);
    snapshots.set(
      value,
      copyOf(value, (part) => snapshotOf(part, depthLeft - 1)),
    );
  }
  return snapshots.get(value);
}

function copyOf(value: object, copy: (part: unknown) => unknown): unknown {
  if (Array.isArray(value)) return value.map(copy);
  if (isMap(value)) return new Map([...value].map(([key, part]) => [key, copy(part)]));
  if (isSet(value)) return new Set([...value].map(copy));
  if (isDate(value)) return new Date(value);
  if (value instanceof URL) return new URL(value);
  const prototype = Object.getPrototypeOf(value);
  if (prototype !== null && Object.getPrototypeOf(prototype) !== null) return value;
  // A getter may throw, or have effects.
  const hasGetter = Object.values(Object.getOwnPropertyDescriptors(value)).some(({ get }) => get !== undefined);
  return hasGetter ? value : Object.fromEntries(Reflect.ownKeys(value).map((name) => [name, copy(Reflect.get(value, name))]));
}
