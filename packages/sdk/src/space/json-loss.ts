import { types } from 'node:util';
import { isError } from '@conclave/wire';
import { isObservable } from '../rx/body.ts';

interface Loss {
  /** Path from the value to the part, such as `.to[0]`; empty for the value itself. */
  readonly path: string;
  /** Description of the part, such as `a Set`. */
  readonly kind: string;
}

/**
 * Checks that JSON keeps a value which `JSON.stringify` has accepted. For packages built on this client.
 *
 * @hidden
 * @throws TypeError that names the part which would be lost
 * @example
 * ```ts
 * checkJson({ to: ['ada'] });
 * ```
 */
export function checkJson(value: unknown): void {
  const loss = lossIn(value);
  if (loss === undefined) return;
  const cure = loss.kind === 'a Promise' ? 'await it first' : 'convert it to an array, a plain object, text or null, or leave it out';
  const place = loss.path === '' ? 'is' : `has, at ${loss.path.replace(/^\./, '')},`;
  throw new TypeError(`it ${place} ${loss.kind}, which JSON cannot hold: ${cure}`);
}

/** @param isConverted - set for the result of `toJSON`, whose own `toJSON` is not called */
function lossIn(given: unknown, isConverted = false): Loss | undefined {
  if (types.isDate(given)) return Number.isNaN(given.getTime()) ? lost('an invalid Date') : undefined;
  if (typeof given === 'number') return Number.isFinite(given) ? undefined : lost(`${given}`);
  if (typeof given === 'function' || typeof given === 'symbol') return lost(`a ${typeof given}`);
  if (typeof given !== 'object' || given === null) return undefined;
  if (types.isBoxedPrimitive(given)) return lossIn(given.valueOf());
  const fields = given as Record<string, unknown>;
  if (typeof fields['toJSON'] === 'function' && !isConverted)
    return Buffer.isBuffer(given) ? undefined : lossIn(fields['toJSON'](''), true);
  if (Array.isArray(given)) {
    for (const [at, element] of given.entries()) {
      const loss = lossIn(element);
      if (loss !== undefined) return { ...loss, path: `[${at}]${loss.path}` };
    }
    return undefined;
  }
  if (isObservable(given)) return lost('an Observable');
  const names = Object.keys(given);
  const tag = Object.prototype.toString.call(given).slice('[object '.length, -1);
  // Built-in objects keep their content in slots that JSON does not see.
  const isBuiltIn = isError(given) || types.isMap(given) || types.isSet(given) || types.isPromise(given) || ArrayBuffer.isView(given);
  if (isBuiltIn || (tag !== 'Object' && names.length === 0)) return lost(`${/^[AEIO]/.test(tag) ? 'an' : 'a'} ${tag}`);
  const isInstance = Object.getPrototypeOf(Object.getPrototypeOf(given) ?? Object.prototype) !== null;
  if (isInstance && names.every((name) => typeof fields[name] === 'function') && hasPrivateState(given))
    return lost('an instance with only private fields');
  for (const name of names) {
    // A function in an instance is one of its methods. A `toJSON` may have copied those, or itself, into its result.
    const loss = (isInstance || isConverted) && typeof fields[name] === 'function' ? undefined : lossIn(fields[name]);
    if (loss !== undefined) return { ...loss, path: `.${name}${loss.path}` };
  }
  return undefined;
}

/** Returns whether a class of the instance uses a private name, or has a getter that reads a WeakMap or a symbol. */
function hasPrivateState(instance: object): boolean {
  const prototype = Object.getPrototypeOf(instance);
  if (Object.getPrototypeOf(prototype) === null) return false;
  const readsHidden = ({ get }: PropertyDescriptor): boolean => /(?:\.get|private\w*)\(this\b|this\[/i.test(String(get));
  const hasGetter = Object.values(Object.getOwnPropertyDescriptors(prototype)).some(readsHidden);
  return hasGetter || /this\.#[\p{ID_Start}_$]/u.test(String(prototype.constructor)) || hasPrivateState(prototype);
}

function lost(kind: string): Loss {
  return { path: '', kind };
}
