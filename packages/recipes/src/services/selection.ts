import type { Namespace } from '@conclave/sdk';
import { reasonOf } from '../core/failure-reason.ts';
import { assertValue, notNull, OptionTable, type Rule, required, rule } from '../core/options.ts';
import type { Instance } from './instance.ts';
import { hashOf, uniformOf } from './key-hash.ts';

/** Conditions that an instance must all meet. */
export interface InstanceFilter {
  /** Tag that the instance must have, or several that it must all have. Default: any. */
  readonly tags?: string | readonly string[] | undefined;
  /** Exact version of the instance, or several of which it must have one. Default: any. */
  readonly version?: string | readonly string[] | undefined;
}

/**
 * Selects instances by a filter or a predicate. A predicate is asked once for each instance, and again when that has changed, so
 * it must depend on nothing else. If it throws, the instance does not match, and the client warns.
 */
export type Selector = InstanceFilter | ((instance: Instance) => boolean);

/** Instances that get a fixed share of the calls. While one side has no working instance, the other side gets all calls. */
export interface Canary {
  readonly select: Selector;
  /**
   * Share of the calls, or of their keys, from 0 to 1. A function is asked at each pick, so that a setting can move the share. If
   * it throws or returns anything else, the last valid share applies, at first 0, and the client warns.
   */
  readonly share: number | (() => number);
}

/** Result of a selector for one instance: whether it matches, or the reason why the predicate has failed. */
export type Match = boolean | string;

/** Decides whether a call goes to the canary. */
export type Split = (key: string | undefined) => boolean;

const isTexts = (value: unknown): boolean => [value].flat().every((one) => typeof one === 'string');
const aShare = rule('a number from 0 to 1, such as 0.05 for 5 %', (value) => typeof value === 'number' && value >= 0 && value <= 1);

const filterTable = OptionTable.nested<InstanceFilter>('select', {
  tags: notNull(rule('text or a list of texts', isTexts)),
  version: notNull(
    rule(
      'text or a list of texts that is not empty (use a function for a range of versions)',
      (value) => isTexts(value) && [value].flat().length > 0,
    ),
  ),
});

/** Also throws for an invalid field of a filter. */
export const aSelector: Rule = rule("a function, or an object such as { tags: ['gpu'] } or { version: '1.4.2' }", (value) => {
  if (typeof value === 'function') return true;
  if (Object.prototype.toString.call(value) !== '[object Object]') return false;
  filterTable.check(value as InstanceFilter);
  return true;
});

const canaryTable = OptionTable.nested<Canary>('canary', {
  select: required(aSelector),
  share: required(rule(aShare.expected, (value) => typeof value === 'function' || aShare.accepts(value))),
});

/** Also throws for an invalid field. */
export const aCanary: Rule = rule('an object with select and share', (value) => {
  if (typeof value !== 'object') return false;
  canaryTable.check(value as Canary);
  return true;
});

/** Returns the test of a valid selector. Later changes of a filter do not affect it. */
export function matcherOf(selector: Selector): (instance: Instance) => Match {
  if (typeof selector === 'function') return (instance) => ask(selector, instance);
  const tags = [selector.tags ?? []].flat();
  const versions = [selector.version ?? []].flat();
  return (instance) =>
    tags.every((tag) => instance.tags.includes(tag)) && (versions.length === 0 || versions.some((one) => one === instance.version));
}

function ask(predicate: (instance: Instance) => unknown, instance: Instance): Match {
  try {
    const answer = predicate(instance);
    if (typeof (answer as Partial<Promise<unknown>> | undefined)?.then !== 'function') return Boolean(answer);
    // The warning about the promise is enough, so its rejection is ignored.
    Promise.resolve(answer).catch(() => undefined);
    return 'it returned a promise, and must not be async';
  } catch (error) {
    return reasonOf(error);
  }
}

/** Share of a service's calls that its canary gets. */
export class CanaryShare {
  readonly #runtime: Namespace['runtime'];
  readonly #service: string;
  readonly #given: Canary['share'];
  /** Gives the canaries of different services different keys. */
  readonly #salt: number;
  #last = 0;
  #hasFailed = false;

  constructor(runtime: Namespace['runtime'], service: string, given: Canary['share']) {
    this.#runtime = runtime;
    this.#service = service;
    this.#given = given;
    this.#salt = hashOf(`canary of ${service}`);
  }

  get value(): number {
    const given = this.#given;
    if (typeof given === 'number') return given;
    try {
      const share = given();
      assertValue('canary.share', share, aShare);
      this.#last = share;
      this.#hasFailed = false;
    } catch (error) {
      if (!this.#hasFailed)
        this.#runtime.log.warn(
          { code: 'CONCLAVE_SELECTION_FAILED', err: reasonOf(error), service: this.#service },
          `the canary of ${this.#service} keeps its last share, because the function canary.share fails: make it return a number from 0 to 1`,
        );
      this.#hasFailed = true;
    }
    return this.#last;
  }

  /** Each key has a fixed place between 0 and 1, so a higher share only adds keys. Calls without a key take turns. */
  split(): Split {
    let credit = this.#runtime.random();
    return (key) => {
      if (key !== undefined) return uniformOf(hashOf(`${key}`), this.#salt) < this.value;
      credit += this.value;
      if (credit < 1) return false;
      credit--;
      return true;
    };
  }
}
