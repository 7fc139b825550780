import { KnownOptions, type Namespace } from '@conclave/sdk';
import { rejectUnknownOptions } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import type { Instance } from './instance.ts';
import { hashOf, uniformOf } from './key-hash.ts';
import { reasonOf } from './records.ts';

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

const filterOptions = new KnownOptions<InstanceFilter>('select', { tags: true, version: true });
const canaryOptions = new KnownOptions<Canary>('canary', { select: true, share: true });

export function assertSelector(given: Selector, name = 'select'): void {
  if (typeof given === 'function') return;
  if (Object.prototype.toString.call(given) !== '[object Object]')
    throw invalidArgument(`${name} must be a function, or an object such as { tags: ['gpu'] } or { version: '1.4.2' }`);
  rejectUnknownOptions(filterOptions, given);
  const { tags, version } = given;
  if (!isTexts(tags)) throw invalidArgument(`${name}.tags must be text or a list of texts`);
  if (!isTexts(version) || (typeof version === 'object' && version.length === 0))
    throw invalidArgument(`${name}.version must be text or a list of texts that is not empty: use a function for a range of versions`);
}

function isTexts(given: unknown): boolean {
  return given === undefined || typeof given === 'string' || (Array.isArray(given) && given.every((one) => typeof one === 'string'));
}

export function assertSelection({
  select,
  canary,
}: {
  readonly select?: Selector | undefined;
  readonly canary?: Canary | undefined;
}): void {
  if (select !== undefined) assertSelector(select);
  if (canary === undefined) return;
  rejectUnknownOptions(canaryOptions, canary);
  assertSelector(canary?.select, 'canary.select');
  if (typeof canary.share !== 'function') toShare(canary.share);
}

function toShare(given: unknown): number {
  if (typeof given === 'number' && given >= 0 && given <= 1) return given;
  const shown = typeof given === 'number' ? given : `a value of type ${typeof given}`;
  throw invalidArgument(`canary.share must be a number from 0 to 1, such as 0.05 for 5 %, not ${shown}`);
}

/** Returns the test of a valid selector. Later changes of a filter do not affect it. */
export function matcherOf(selector: Selector): (instance: Instance) => Match {
  if (typeof selector === 'function') return (instance) => ask(selector, instance);
  const [tags, versions] = [[selector.tags ?? []].flat(), [selector.version ?? []].flat()];
  return (instance) =>
    tags.every((tag) => instance.tags.includes(tag)) && (versions.length === 0 || versions.some((one) => one === instance.version));
}

function ask(predicate: (instance: Instance) => unknown, instance: Instance): Match {
  try {
    const answer = predicate(instance);
    if (typeof (answer as Partial<Promise<unknown>> | undefined)?.then !== 'function') return Boolean(answer);
    // The promise itself is reported.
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
      this.#last = toShare(given());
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
