import { BlockList } from 'node:net';
import { isDeepStrictEqual } from 'node:util';
import { isAnyArrayBuffer, isBoxedPrimitive, isDate, isKeyObject, isMap, isNativeError, isRegExp, isSet } from 'node:util/types';
import type { Feed, LiveValue, Namespace } from '@conclave/sdk';

const depthMax = 100;
const snapshots = new WeakMap<object, unknown>();
/** Kinds whose hidden state `isDeepStrictEqual` compares. */
const comparableKinds = [ArrayBuffer.isView, isAnyArrayBuffer, isBoxedPrimitive, isKeyObject, isNativeError, isRegExp];
/** Matches the source of a native class, or of one that keeps fields in a WeakMap, as compilers do with private fields. */
const hiddenState = /\[native code\]|\.set\(this,|private\w*\(this,/i;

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
 * An object whose state cannot be read equals only itself, so that no change is missed.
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

type Copy = (part: unknown) => unknown;

function copyOf(value: object, copy: Copy): unknown {
  if (Array.isArray(value)) return value.map(copy);
  if (isMap(value)) return new Map([...value].map(([key, part]) => [copy(key), copy(part)]));
  if (isSet(value)) return new Set([...value].map(copy));
  if (isDate(value)) return new Date(value);
  if (comparableKinds.some((isKind) => isKind(value))) return value;
  const prototype = Object.getPrototypeOf(value);
  if (isRoot(prototype)) return fieldsOf(value, copy);
  try {
    return [prototype.constructor, builtInStateOf(value) ?? instanceStateOf(value, copy)];
  } catch {
    // A getter has thrown, so the state is unknown.
    return Symbol();
  }
}

function isRoot(prototype: object | null): boolean {
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function fieldsOf(value: object, copy: Copy): object {
  const fields = {};
  for (const name of Reflect.ownKeys(value)) {
    const { get, enumerable = false } = Object.getOwnPropertyDescriptor(value, name) ?? {};
    const read = (): unknown => copy(Reflect.get(value, name));
    // A getter may throw, or have effects, so only a comparison calls it.
    Object.defineProperty(fields, name, get === undefined ? { value: read(), enumerable: true } : { get: read, enumerable });
  }
  return fields;
}

/** Returns undefined for other classes. Their `toString` and `toJSON` may leave state out, as those of a secret do. */
function builtInStateOf(value: object): unknown {
  const tag = String(Reflect.get(value, Symbol.toStringTag));
  if (/^(Temporal\.\w+|URL|URLSearchParams|Intl\.Locale)$/.test(tag)) return (value as URL).toString();
  if (tag.startsWith('Intl.')) return (value as Intl.Collator).resolvedOptions();
  if (tag === 'Headers') return [...(value as Iterable<unknown>)];
  return value instanceof BlockList ? [...value.rules] : undefined;
}

/** Returns the fields of an instance, or a unique symbol if some may be hidden. A private field is read by the getter of its name. */
function instanceStateOf(value: object, copy: Copy): unknown {
  const privateFields: unknown[] = [];
  for (let prototype = Object.getPrototypeOf(value); !isRoot(prototype); prototype = Object.getPrototypeOf(prototype)) {
    const source = Object.hasOwn(prototype, 'constructor') ? String(prototype.constructor) : '';
    if (hiddenState.test(source)) return Symbol();
    for (const name of new Set(source.match(/(?<=\.#)[\p{ID_Continue}$]+/gu))) {
      const get = Object.getOwnPropertyDescriptor(prototype, name)?.get;
      if (get === undefined || !String(get).replaceAll(/[\s;]/g, '').endsWith(`(){returnthis.#${name}}`)) return Symbol();
      privateFields.push(copy(get.call(value)));
    }
  }
  return privateFields.length + Object.keys(value).length === 0 ? Symbol() : [fieldsOf(value, copy), privateFields];
}
