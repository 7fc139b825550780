import { BlockList } from 'node:net';
import { isDeepStrictEqual } from 'node:util';
import { isAnyArrayBuffer, isBoxedPrimitive, isDate, isKeyObject, isMap, isNativeError, isRegExp, isSet } from 'node:util/types';
import type { Feed, Namespace } from '@conclave/sdk';
import type { LiveValue } from '@conclave/sdk/internal';

const depthMax = 100;
const snapshots = new WeakMap<object, unknown>();
/** Results of `readersOf`, because settings can have many instances of a class with a long source. */
const classReaders = new WeakMap<object, readonly (Reader | undefined)[]>();
/** Kinds whose hidden state `isDeepStrictEqual` compares. */
const comparableKinds = [ArrayBuffer.isView, isAnyArrayBuffer, isBoxedPrimitive, isKeyObject, isNativeError, isRegExp];
/** Finds the private fields in the source of a class, and the WeakMaps in which compilers keep them. */
const privateField = /\.(#[\p{ID_Continue}$]+)|(?<![\w$])([\w$]*)\.set\(this,|private\w*\(this,\s*([\w$]*)/giu;
const privateMethod = /(?<!\.)(#[\p{ID_Continue}$]+)\([^()]*\)\s*\{/gu;
/** Matches a getter or method that only returns such a field, in a source without spaces and semicolons. */
const fieldReader =
  /^[^(]*\(\)\{return(?:this\.(#[\p{ID_Continue}$]+)|([\w$]+)\.get\(this\)|\w*private\w*get\(this,([\w$]+)(?:,"f")?\))\}$/giu;

/** Emits a part of a value when it changes. Compares snapshots, so a subscriber may modify what it gets. */
export function selectFrom<T, Part>(
  live: LiveValue<T>,
  client: Pick<Namespace, 'feed'>,
  pick: (value: T, again: () => void) => Part,
): Feed<Part> {
  const read = (value: T, again: () => void): Part => {
    const part = pick(value, again);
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

type Reader = () => unknown;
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

/** Returns the fields of an instance, or a unique symbol if some may be hidden. */
function instanceStateOf(value: object, copy: Copy): unknown {
  const privateFields: unknown[] = [];
  for (let prototype = Object.getPrototypeOf(value); !isRoot(prototype); prototype = Object.getPrototypeOf(prototype)) {
    for (const read of classReaders.getOrInsertComputed(prototype, readersOf)) {
      if (read === undefined) return Symbol();
      privateFields.push(copy(read.call(value)));
    }
  }
  return privateFields.length + Object.keys(value).length === 0 ? Symbol() : [fieldsOf(value, copy), privateFields];
}

/** Returns a reader for each private field of a class, and undefined for state that cannot be read. */
function readersOf(prototype: object): readonly (Reader | undefined)[] {
  const source = Object.hasOwn(prototype, 'constructor') ? String(prototype.constructor) : '';
  if (source.includes('[native code]')) return [undefined];
  const methods = namesIn(source, privateMethod);
  const fields = [...new Set(namesIn(source, privateField))].filter((name) => !methods.includes(name));
  return fields.map((name) => readerOf(prototype, name));
}

/** Returns a getter or method that only returns a private field. Any other may have effects, or mask the value. */
function readerOf(prototype: object, field: string): Reader | undefined {
  return Reflect.ownKeys(prototype)
    .map((name) => Object.getOwnPropertyDescriptor(prototype, name))
    .map((member) => member?.get ?? member?.value)
    .find((read) => typeof read === 'function' && namesIn(String(read).replaceAll(/[\s;]/g, ''), fieldReader).includes(field));
}

/** Returns the name that each match has captured, in whichever group. */
function namesIn(source: string, pattern: RegExp): string[] {
  return [...source.matchAll(pattern)].map((match) => match.slice(1).join(''));
}
