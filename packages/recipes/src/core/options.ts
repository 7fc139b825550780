import type { RequestOptions } from '@conclave/sdk';
import { KnownOptions, typeOf } from '@conclave/sdk/internal';
import { invalidArgument } from './errors.ts';

/** Describes the values that an option or an argument may have. */
export interface Rule {
  /** Completes the sentence "timeoutMs must be …". */
  readonly expected: string;
  accepts(value: unknown): boolean;
  /** Converts another form of a value, before it is checked. */
  convert?(value: unknown): unknown;
  /** Set if `null` does not count as left out. */
  readonly refusesNull?: boolean;
}

export function rule(expected: string, accepts: (value: unknown) => boolean): Rule {
  return { expected, accepts };
}

export function wholeNumber(min: number, max?: number): Rule {
  const expected = max === undefined ? `a whole number of ${min} or more` : `a whole number from ${min} to ${max}`;
  return rule(expected, (value) => Number.isSafeInteger(value) && isWithin(value, min, max));
}

/** Accepts fractions too, and Infinity if there is no `max`. */
function numberFrom(min: number, max?: number): Rule {
  const expected = max === undefined ? `a number of ${min} or more` : `a number from ${min} to ${max}`;
  return rule(expected, (value) => isWithin(value, min, max));
}

function isWithin(value: unknown, min: number, max = Number.POSITIVE_INFINITY): boolean {
  return typeof value === 'number' && value >= min && value <= max;
}

export function oneOf(...values: readonly (string | number | boolean)[]): Rule {
  const shown = values.map(describe);
  const expected = shown.length === 1 ? `${shown[0]}` : `${shown.slice(0, -1).join(', ')} or ${shown.at(-1)}`;
  return rule(expected, (value) => values.includes(value as string));
}

export function either(one: Rule, other: Rule): Rule {
  return rule(`${one.expected}, or ${other.expected}`, (value) => one.accepts(value) || other.accepts(value));
}

/** Marks an option that must be given. */
export function required(inner: Rule): Rule & { readonly isRequired: true } {
  return { ...inner, isRequired: true };
}

/** Refuses `null` for an option such as `ifRevision`, where leaving it out would affect more than the caller meant. */
export function notNull(inner: Rule): Rule {
  return { ...inner, refusesNull: true };
}

/** Lets `false` count as left out, because JavaScript code may write `signal: isStoppable && signal`. */
export function orFalse(inner: Rule): Rule {
  return { ...inner, convert: (value) => (value === false ? undefined : value) };
}

export const aBoolean: Rule = oneOf(true, false);
export const aFunction: Rule = rule('a function', (value) => typeof value === 'function');
export const aPositiveNumber: Rule = rule('a number above 0', (value) => typeof value === 'number' && value > 0);
/** Accepts every value. For an option that the recipe checks itself, or that no release has checked. */
export const anything: Rule = rule('anything', () => true);

/** For a revision on which a change depends. Its form is checked by `toRevision`. */
export const aRevision: Rule = notNull(rule('a revision, as returned by a change or a list', () => true));

const yearMs = 366 * 24 * 3_600_000;
/** Longest lease that etcd grants. */
const ttlSecondsMax = 9_000_000_000;

/** Rules of the options that mean the same in every recipe. `all-recipes/shared-options.slow.test.ts` checks that they do. */
export const shared: Readonly<
  Record<
    'timeoutMs' | 'deadlineMs' | 'timeLimitMs' | 'ttlSeconds' | 'signal' | 'lazy' | 'session' | 'retries' | 'maxAttempts' | 'retryDelayMs',
    Rule
  >
> = {
  timeoutMs: { ...numberFrom(0), convert: numberInText },
  deadlineMs: numberFrom(0),
  timeLimitMs: aPositiveNumber,
  ttlSeconds: wholeNumber(1, ttlSecondsMax),
  signal: orFalse(rule('an AbortSignal', (value) => typeof (value as Partial<AbortSignal>).aborted === 'boolean')),
  lazy: aBoolean,
  session: rule('a Session returned by client.session', (value) => typeof (value as { hold?: unknown }).hold === 'function'),
  retries: wholeNumber(0),
  maxAttempts: rule('a whole number of 1 or more, or Infinity', (value) => isWithin(value, 1) && Math.floor(value as number) === value),
  retryDelayMs: rule('a number of milliseconds from 0 to a year', (value) => isWithin(value, 0, yearMs)),
};

/** Reads a number that came from an environment variable. */
function numberInText(value: unknown): unknown {
  const isNumber = typeof value === 'string' && value.trim() !== '' && !Number.isNaN(Number(value));
  return isNumber ? Number(value) : value;
}

/** Throws `invalid-argument` unless a value follows its rule. @param name - begins the message, such as `the amount` */
export function assertValue(name: string, value: unknown, { expected, accepts }: Rule): void {
  if (value === undefined || value === null || !accepts(value))
    throw invalidArgument(`${name} must be ${expected}, not ${Array.isArray(value) ? describeList(value, accepts) : describe(value)}`);
}

/** Names the first entry for which a rule refuses a list. */
function describeList(list: readonly unknown[], accepts: Rule['accepts']): string {
  const at = list.findIndex((entry) => !accepts([entry]));
  if (at < 0) return list.length === 0 ? 'an empty list' : `a list of ${list.length} entries`;
  const entry = list[at];
  const needsQuotes = (typeof entry === 'number' || typeof entry === 'boolean') && accepts([`${entry}`]);
  return `a list with ${describe(entry)}${needsQuotes ? ': put that entry in quotes' : ''}`;
}

/** Longer strings are not quoted in errors. */
const quotedLengthMax = 40;

/** Describes a refused value: a short one as it is, and an object by its type. */
export function describe(value: unknown): string {
  if (typeof value === 'string') return value.length <= quotedLengthMax ? JSON.stringify(value) : `a string of ${value.length} characters`;
  if (typeof value === 'bigint') return `${value}n`;
  if (typeof value === 'function') return 'a function';
  if (typeof value === 'object' && value !== null) return Array.isArray(value) ? 'an array' : typeOf(value);
  return String(value);
}

/** A rule for each option of a function. */
export type Rules<Options> = { readonly [Name in keyof Options]-?: Rule };

/** Checks the options of one function. */
export class OptionTable<Options extends object> {
  readonly #functionName: string;
  readonly #known: KnownOptions<object>;
  readonly #rules: readonly (readonly [name: string, rule: Rule])[];
  #namePrefix = '';

  constructor(functionName: string, rules: Rules<Options>) {
    this.#functionName = functionName;
    this.#rules = Object.entries(rules);
    const names = Object.fromEntries(this.#rules.map(([name]) => [name, true]));
    this.#known = new KnownOptions<object>(functionName, names);
  }

  /** Creates the table of an option that has options of its own. Errors name them like `health.intervalMs`. */
  static nested<Options extends object>(option: string, rules: Rules<Options>): OptionTable<Options> {
    const table = new OptionTable(option, rules);
    table.#namePrefix = `${option}.`;
    return table;
  }

  /**
   * Returns the options to work with: those that were given, or a copy if a value was converted. `null` counts as left out.
   *
   * @throws ConclaveError `invalid-argument`
   */
  check(given: Options | undefined): Options {
    if (typeof (given ?? {}) !== 'object')
      throw invalidArgument(`the options of ${this.#functionName} must be an object, not ${describe(given)}`);
    const options = this.#known.check(given) ?? ({} as Options);
    const values = options as Record<string, unknown>;
    let copy: Record<string, unknown> | undefined;
    for (const [name, rule] of this.#rules) {
      const original = values[name];
      if (original === undefined && !('isRequired' in rule)) continue;
      if (original === null && rule.refusesNull === true) assertValue(this.#namePrefix + name, original, rule);
      const value = (rule.convert === undefined ? original : rule.convert(original)) ?? undefined;
      if (value !== undefined || 'isRequired' in rule) assertValue(this.#namePrefix + name, value, rule);
      if (Object.is(value, original)) continue;
      copy ??= this.#copyOf(values);
      copy[name] = value;
    }
    return (copy ?? options) as Options;
  }

  /** Also copies known options that are inherited. Kept out of `check`, where its closure would allocate memory in every call. */
  #copyOf(values: Record<string, unknown>): Record<string, unknown> {
    return { ...values, ...Object.fromEntries(this.#rules.map(([name]) => [name, values[name]])) };
  }
}

/** Rules of the recipes that follow the store. */
export const startRules: Pick<typeof shared, 'timeoutMs' | 'signal' | 'lazy'> = {
  timeoutMs: shared.timeoutMs,
  signal: shared.signal,
  lazy: shared.lazy,
};

/** Limits of a call of a recipe. */
export interface CallOptions {
  readonly timeoutMs?: number | undefined;
  /** The SDK's name for `timeoutMs`. */
  readonly deadlineMs?: number | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** Default of `timeoutMs` for calls that repeat their requests until the store answers. */
export const callTimeoutMs = 30_000;

export const callRules: Rules<CallOptions> = { timeoutMs: shared.timeoutMs, deadlineMs: shared.deadlineMs, signal: shared.signal };

/**
 * Returns the limits of a call as those of its requests. A `timeoutMs` of 0 means not to wait for other processes, so the store still
 * has the usual time to answer.
 */
export function requestOf({ timeoutMs, deadlineMs, signal }: CallOptions, defaultMs?: number): RequestOptions {
  const givenMs = timeoutMs === 0 ? undefined : timeoutMs;
  return { deadlineMs: givenMs ?? deadlineMs ?? defaultMs, signal };
}
