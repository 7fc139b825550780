import { isDate, isMap, isSet } from 'node:util/types';
import { invalidArgument } from '../../core/errors.ts';
import { isPlain } from './setting.ts';

/** Makes copies of one value. */
interface Copier {
  /** Number of values within it. */
  readonly size: number;
  copy(isLazy: boolean): unknown;
}

/** Size above which a field is not copied for a reader who may want another one. */
const lazyAbove = 128;

const copiers = new WeakMap<object, Copier | undefined>();

const setGuards = guardsOf(['add', 'delete', 'clear']);
const mapGuards = guardsOf(['set', 'getOrInsert', 'getOrInsertComputed', 'delete', 'clear']);
const dateGuards = guardsOf(Object.getOwnPropertyNames(Date.prototype).filter((name) => name.startsWith('set')));

/**
 * Returns a copy of settings, so that no reader can change those of another. Copies plain objects, arrays and Dates. All copies share one
 * read-only copy of each Set and Map, and the other instances themselves. The original must not change after the first call.
 *
 * @param isLazy - leaves large fields until they are read
 */
export function copyOf<T>(value: T, isLazy: boolean): T {
  if (typeof value !== 'object' || value === null) return value;
  if (!copiers.has(value)) copiers.set(value, copierOf(value, []));
  return (copiers.get(value)?.copy(isLazy) ?? value) as T;
}

/**
 * Prepares the copying of a value. Returns undefined for one that is shared.
 *
 * @param above - objects that contain the value. A circular reference leads to the original
 */
function copierOf(value: unknown, above: readonly unknown[]): Copier | undefined {
  if (typeof value !== 'object' || value === null || above.includes(value)) return undefined;
  const within = [...above, value];
  if (isPlain(value)) return objectCopier(value, within);
  if (isOfSubclass(value)) return undefined;
  if (isDate(value)) return { size: 1, copy: () => new Date(value) };
  if (Array.isArray(value)) return listCopier(value, within);
  if (!isSet(value) && !isMap(value)) return undefined;
  const shared = readOnlyCopy(value, new Map());
  return { size: 1, copy: () => shared };
}

/** An instance of a subclass has a further prototype. The value must not be a plain object. */
function isOfSubclass(value: object): boolean {
  return Object.getPrototypeOf(Object.getPrototypeOf(Object.getPrototypeOf(value))) !== null;
}

/**
 * Returns a deep copy that cannot be changed. The original stays as it is, because the user may own it.
 *
 * @param copies - by their originals, for circular references
 */
function readOnlyCopy(value: unknown, copies: Map<unknown, object>): unknown {
  if (typeof value !== 'object' || value === null || (!isPlain(value) && isOfSubclass(value))) return value;
  if (copies.has(value)) return copies.get(value);
  const inner = (part: unknown): unknown => readOnlyCopy(part, copies);
  const begin = <Copy extends object>(blank: Copy, guards: PropertyDescriptorMap = {}): Copy => {
    copies.set(value, blank);
    return Object.defineProperties(blank, guards);
  };
  if (isDate(value)) begin(new Date(value), dateGuards);
  else if (isSet(value)) {
    const copy = begin(new Set(), setGuards);
    for (const item of value) Set.prototype.add.call(copy, inner(item));
  } else if (isMap(value)) {
    const copy = begin(new Map(), mapGuards);
    for (const [key, item] of value) Map.prototype.set.call(copy, inner(key), inner(item));
  } else if (Array.isArray(value)) {
    const copy = begin<unknown[]>([]);
    for (const item of value) copy.push(inner(item));
  } else if (isPlain(value)) {
    const copy = begin(Object.create(Object.getPrototypeOf(value)));
    for (const [name, field] of Object.entries(Object.getOwnPropertyDescriptors(value)))
      Object.defineProperty(copy, name, 'value' in field ? { ...field, value: inner(field.value) } : field);
  } else return value;
  return Object.freeze(copies.get(value));
}

/** Returns methods that throw. As hidden fields, they leave an object equal to others of its class, which a subclass would not. */
function guardsOf(names: readonly string[]): PropertyDescriptorMap {
  const guardOf = (name: string) => (): never => {
    throw invalidArgument(
      `${name} cannot change a Set or Map of the settings, which all readers share: change a copy from structuredClone`,
    );
  };
  return Object.fromEntries(names.map((name) => [name, { value: guardOf(name) }]));
}

function listCopier(items: readonly unknown[], above: readonly unknown[]): Copier {
  const parts = partsOf(items.entries(), above);
  return {
    size: items.length + sizeOf(parts),
    copy(isLazy) {
      const copy = items.slice();
      for (const { name, copier } of parts) copy[name] = copier.copy(isLazy);
      return copy;
    },
  };
}

function objectCopier(value: Record<string, unknown>, above: readonly unknown[]): Copier {
  const entries = Object.entries(Object.getOwnPropertyDescriptors(value));
  const parts = partsOf(
    entries.map(([name, field]) => [name, field.value]),
    above,
  );
  const small = parts.filter(({ copier }) => copier.size <= lazyAbove);
  const large = new Map(parts.filter(({ copier }) => copier.size > lazyAbove).map(({ name, copier }) => [name, lazyField(copier)]));
  // Fields keep their order, so those from the first large one on are added one by one.
  const firstLarge = entries.findIndex(([name]) => large.has(name));
  const late = (firstLarge < 0 ? [] : entries.slice(firstLarge)).map(
    ([name, field]) => [name, large.get(name) ?? unlocked(field)] as const,
  );
  const blankOfAll = blankOf(value, []);
  const blankOfEarly = late.length === 0 ? blankOfAll : blankOf(value, Object.keys(Object.fromEntries(late)));
  return {
    size: entries.length + sizeOf(parts),
    copy(isLazy) {
      const copy = isLazy ? blankOfEarly() : blankOfAll();
      if (isLazy) for (const [name, field] of late) Object.defineProperty(copy, name, field);
      for (const { name, copier } of isLazy ? small : parts) copy[name] = copier.copy(isLazy);
      return copy;
    },
  };
}

/** Returns a function that makes shallow copies without some fields. Turning a field into an accessor would be much slower than adding one. */
function blankOf(value: object, omitted: readonly string[]): () => Record<string, unknown> {
  const prototype = Object.getPrototypeOf(value);
  const fields = Object.getOwnPropertyDescriptors(value);
  for (const name of omitted) delete fields[name];
  for (const field of Object.values(fields)) unlocked(field);
  const create = (): Record<string, unknown> => Object.create(prototype, fields);
  if (prototype === null || !Object.values(fields).every((field) => 'value' in field && field.enumerable === true)) return create;
  const model = { ...create() };
  // An assignment to a name such as `__proto__` would not make a field.
  if (Object.keys(model).some((name) => name in Object.prototype)) return () => ({ ...model });
  // On Node 26, this is four times as fast as a spread that sees objects of many shapes.
  return () => Object.assign({}, model);
}

/** Changes a descriptor so that the copy of a frozen object is not frozen, and returns it. */
function unlocked(field: PropertyDescriptor): PropertyDescriptor {
  return Object.assign(field, { configurable: true }, 'value' in field && { writable: true });
}

/** Returns accessors that copy a field when it is first read. They stay in place, because the reader may have frozen its copy. */
function lazyField(copier: Copier): PropertyDescriptor {
  const values = new WeakMap<object, unknown>();
  return {
    enumerable: true,
    configurable: true,
    get(this: object) {
      if (!values.has(this)) values.set(this, copier.copy(true));
      return values.get(this);
    },
    set(this: object, value: unknown) {
      values.set(this, value);
    },
  };
}

function partsOf<Name>(entries: Iterable<[Name, unknown]>, above: readonly unknown[]): readonly { name: Name; copier: Copier }[] {
  return [...entries].flatMap(([name, value]) => {
    const copier = copierOf(value, above);
    return copier === undefined ? [] : [{ name, copier }];
  });
}

function sizeOf(parts: readonly { readonly copier: Copier }[]): number {
  return parts.reduce((sum, { copier }) => sum + copier.size, 0);
}
