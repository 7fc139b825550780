import { nearest } from './nearest.ts';
import { tagOf, typeOf } from './type-of.ts';

type Names<Options> = { readonly [Name in keyof Options]-?: true };

/** Tags of built-in objects whose content is in no field, so that they would count as empty options. */
const notOptions = /^(Date|Temporal\.\w+|(Weak)?(Map|Set)|Promise|RegExp|URL\w*|\w*Array\w*|Number|BigInt|String|Boolean)$/;

const handedOutMark = Symbol.for('conclave.handed-out');

/**
 * Marks an object that a program gets from Conclave, or the prototype of such objects. Passed as options, it counts as its `signal`.
 *
 * @hidden
 */
export function handedOut<Subject extends { readonly signal: AbortSignal }>(subject: Subject): Subject {
  return Object.defineProperty(subject, handedOutMark, { value: true });
}

/** Returns whether {@link handedOut} has marked an object. @hidden */
export function isHandedOut(subject: object): boolean {
  return Reflect.get(subject, handedOutMark) === true;
}

/**
 * The known options of a function. Refuses misspelt ones, which JavaScript ignores, as do types that were widened.
 *
 * @hidden
 * @example
 * const known = new KnownOptions<{ readonly ttlSeconds?: number }>('openPool', { ttlSeconds: true });
 * console.log(known.check({ ttlSeconds: 5, ttl: undefined }).ttlSeconds); // 5
 */
export class KnownOptions<Options extends object> {
  readonly names: Names<Options>;
  readonly #functionName: string;
  readonly #accepted: ReadonlySet<string>;

  /**
   * @param functionName as callers write it.
   * @param hidden options that only Conclave's own packages pass. No message suggests them.
   */
  constructor(functionName: string, names: Names<Options>, hidden: readonly string[] = []) {
    this.names = names;
    this.#functionName = functionName;
    this.#accepted = new Set([...Object.keys(names), ...hidden]);
  }

  /** Returns the options to work with. Throws if one is unknown, unless its value is `undefined`. */
  check<Given extends Options | undefined>(options: Given): Given {
    // JavaScript callers may pass anything, such as a number meant as a time to live.
    if (typeof options !== 'object' && options !== undefined) throw this.#notOptions(options);
    let unknown: string[] | undefined;
    let isEmpty = true;
    // Avoids `Object.keys`, which would create an array for every valid call.
    for (const name in options) {
      isEmpty = false;
      if (this.#accepted.has(name)) continue;
      // Its other fields only look like options, as the `id` of a queue's item does.
      if (isHandedOut(options)) return this.check({ signal: Reflect.get(options, 'signal') } as Given);
      if (Reflect.get(options, name) === undefined) continue;
      unknown ??= [];
      unknown.push(name);
    }
    if (unknown !== undefined) throw this.refusal(unknown.map((name) => this.#explain(name)).join('; '));
    if (isEmpty && options && options.constructor !== Object && notOptions.test(tagOf(options))) throw this.#notOptions(options);
    return options;
  }

  protected refusal(message: string): Error {
    return new TypeError(message);
  }

  #notOptions(given: unknown): Error {
    return this.refusal(`${this.#functionName} takes an options object, not ${typeOf(given)}`);
  }

  #explain(name: string): string {
    const names = Object.keys(this.names);
    const meant = nearest(name, names);
    const hint = meant === undefined ? `known options are ${names.join(', ')}` : `did you mean "${meant}"?`;
    return `${this.#functionName} has no option "${name}": ${hint}`;
  }
}
