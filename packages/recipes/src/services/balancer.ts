import { Backoff, withoutLogin } from '@conclave/sdk/internal';
import type { Instance } from './instance.ts';
import type { ListedInstance } from './instance-view.ts';
import { hashOf } from './key-hash.ts';
import type { CallOutcome } from './outcome.ts';
import { type Backend, Pool, type PoolRules, whyNotSelected } from './pool.ts';
import type { ServiceIssue, WhyNoCalls } from './records.ts';
import { type Match, matcherOf, type Selector } from './selection.ts';

/** Number of consecutive failures that eject an instance. If the instance was ejected before, a single failure is enough. */
export const failuresMax = 3;
/** Duration of the first ejection, in milliseconds. Longer than a crashed instance stays registered. */
export const ejectMs = 30_000;
const ejectMsMax = 300_000;
/** Time for which a failing instance in another zone is no alternative to those in the caller's zone. */
const failingMs = 5_000;
/** Number of different filters whose pools are kept. */
const filtersMax = 100;
/** Extra entries that the log of changes may have before it is compacted, so that a small service compacts it rarely. */
const logSlack = 100;

/** Returns why an adapter cannot call an address, as the rest of a sentence that begins with the instance, or undefined if it can. */
export type AddressCheck = (address: string) => string | undefined;

export interface BalancerInit extends PoolRules {
  readonly service: string;
  readonly select: Selector | undefined;
  readonly selectCanary: Selector | undefined;
}

/** Pools of one adapter, or of direct calls. */
interface Pools {
  readonly all: Pool;
  readonly byFilter: Map<string, Pool>;
  readonly byPredicate: WeakMap<object, Pool>;
  readonly whyUnfit: (backend: Backend) => WhyNoCalls | null;
}

type Matcher = (instance: Instance) => Match;

/** Keeps the backends of a service and their pools, from the entries in the store and the results of earlier calls in this process. */
export class Balancer {
  readonly #init: BalancerInit;
  readonly #selects: Matcher | undefined;
  readonly #selectsCanary: Matcher | undefined;
  readonly #byId = new Map<string, Backend>();
  readonly #pools = new Map<AddressCheck | undefined, Pools>();
  /** Failures of the predicates `select` and `canary.select`. */
  readonly #issues = new Map<string, ServiceIssue>();
  /** Backends that were added, changed or removed. Each pool applies the new entries at its next pick. */
  #log: Backend[] = [];
  /** Times until which no further backend may be ejected, unless the backends change. The key is true for the caller's zone. */
  readonly #noEjectionUntil = new Map<boolean, number>();

  constructor(init: BalancerInit) {
    this.#init = init;
    this.#selects = init.select && this.#warningMatcher(init.select);
    this.#selectsCanary = init.selectCanary && this.#warningMatcher(init.selectCanary);
  }

  /** @param id - of a listed instance */
  backend(id: string): Backend {
    return this.#byId.get(id) as Backend;
  }

  get issues(): readonly ServiceIssue[] {
    return [...this.#issues.values()];
  }

  /** Applies changes of the instances, in which undefined removes one. The instances of the first list get no slow start. */
  follow(changes: ReadonlyMap<string, ListedInstance | undefined>): void {
    const upSince = this.#byId.size === 0 ? Number.NEGATIVE_INFINITY : this.#init.runtime.monotonic();
    for (const [id, listed] of changes) {
      const before = this.#byId.get(id);
      this.#issues.delete(id);
      const backend = listed && this.#toBackend(listed, before, upSince);
      if (backend === undefined) this.#byId.delete(id);
      else this.#byId.set(id, backend);
      if (before !== undefined && before !== backend) {
        before.isGone = true;
        this.#logChange(before);
      }
      if (backend !== undefined) this.#logChange(backend);
    }
    this.#noEjectionUntil.clear();
  }

  /** Returns the pool for a call. */
  pool(select: Selector | undefined, unfit: AddressCheck | undefined, now: number): Pool {
    const pools = this.#pools.get(unfit) ?? this.#addPools(unfit);
    const pool = select === undefined ? pools.all : this.#selectedIn(pools, select);
    pool.update(this.#log, now);
    return pool;
  }

  /** Returns why one of the adapters that were used cannot call a backend, or null. */
  whyUnfit(backend: Backend): WhyNoCalls | null {
    return [...this.#pools.values()].map(({ whyUnfit }) => whyUnfit(backend)).find((why) => why !== null) ?? null;
  }

  /** Records the end of a call. If it ejects the instance, returns the duration in milliseconds. */
  recordOutcome(backend: Backend, outcome: CallOutcome): number | undefined {
    backend.inFlight--;
    if (outcome === 'unknown') return undefined;
    if (outcome === 'succeeded') {
      if (backend.failures >= failuresMax && backend.ejections === 0) this.#endOutage(backend);
      backend.failures = 0;
      backend.ejections = 0;
      return undefined;
    }
    const now = this.#init.runtime.monotonic();
    const wasFailing = isFailing(backend, now);
    backend.failures++;
    backend.failedAt = now;
    // The other zones may have just lost their last working instance.
    if (this.#init.zone !== undefined && !wasFailing && isFailing(backend, now)) this.#noEjectionUntil.clear();
    if (backend.ejectedUntil > now || backend.failures < (backend.ejections > 0 ? 1 : failuresMax) || !this.#mayEject(backend, now))
      return undefined;
    const ms = Backoff.ceilingMs(ejectMs, ejectMsMax, backend.ejections);
    backend.ejections++;
    backend.ejectedUntil = now + ms;
    this.#logChange(backend);
    return ms;
  }

  /**
   * Called when an instance recovers that only the limit had kept from being ejected. In the caller's zone it would now get all calls, so
   * the others there return too. A single failure ejects them again.
   */
  #endOutage({ instance }: Backend): void {
    const { zone, runtime } = this.#init;
    if (zone === undefined || instance.zone !== zone) return;
    const now = runtime.monotonic();
    const all = [...this.#byId.values()];
    const near = all.filter((one) => one.instance.zone === zone);
    if (near.length === all.length) return;
    for (const one of near.filter(({ ejectedUntil }) => ejectedUntil > now)) {
      one.ejectedUntil = now;
      this.#logChange(one);
    }
    this.#noEjectionUntil.clear();
  }

  #logChange(backend: Backend): void {
    if (this.#log.push(backend) > 2 * this.#byId.size + logSlack) this.#log = [...this.#byId.values()];
  }

  /**
   * Ejects at most half of the instances, and never the last one: a problem that affects all of them is not their fault. While another
   * zone works, the caller's zone is exempt, because one failing instance that stays there would get all calls.
   */
  #mayEject(backend: Backend, now: number): boolean {
    const { zone } = this.#init;
    const isNear = ({ instance }: Backend): boolean => zone !== undefined && instance.zone === zone;
    if (now < (this.#noEjectionUntil.get(isNear(backend)) ?? now)) return false;
    const callable = [...this.#byId.values()].filter(({ whyNoCalls }) => whyNoCalls === null);
    const ejected = callable.filter(({ ejectedUntil }) => ejectedUntil > now);
    if (ejected.length < ejectionsMax(callable)) return true;
    const far = callable.filter((one) => !isNear(one));
    if (far.some((one) => one.ejectedUntil <= now && !isFailing(one, now))) {
      if (isNear(backend) || ejected.filter((one) => !isNear(one)).length < ejectionsMax(far)) return true;
    } else {
      // The other zones fail too, so the limit applies to all again. An instance that was ejected before this outage returns last.
      const near = ejected.filter(isNear).sort((one, other) => other.failedAt - one.failedAt);
      for (const one of near.slice(0, ejected.length - ejectionsMax(callable))) {
        one.ejectedUntil = now;
        one.ejections = 0;
        this.#logChange(one);
      }
    }
    this.#noEjectionUntil.set(
      isNear(backend),
      ejected.reduce((first, { ejectedUntil }) => Math.min(first, ejectedUntil), now + failingMs),
    );
    return false;
  }

  #toBackend(listed: ListedInstance, before: Backend | undefined, upSince: number): Backend {
    const { instance, lease } = listed;
    // An instance that was restarted or has moved starts with a clean record.
    const isSame = before !== undefined && before.instance.address === instance.address && before.lease === lease;
    const backend = isSame ? before : newBackend(listed);
    // An instance from the cache has no lease. It is not new, and gets no slow start.
    if (before !== undefined && before.lease === undefined) backend.upSince = Number.NEGATIVE_INFINITY;
    else if (!isSame || before.instance.state !== 'up') backend.upSince = upSince;
    const selected = this.#selects?.(instance) ?? true;
    const canary = selected === true && (this.#selectsCanary?.(instance) ?? false);
    backend.instance = instance;
    backend.record = listed.record;
    backend.weight = instance.weight;
    backend.whyNoCalls = listed.whyNoCalls ?? whyNotSelected(selected);
    backend.isCanary = canary === true;
    const failure = [selected, canary].find((match) => typeof match === 'string');
    if (failure !== undefined) {
      const message = `a predicate has failed for the instance ${withoutLogin(instance.id)}: ${failure}`;
      this.#issues.set(instance.id, { code: 'selection-failed', message });
    }
    return backend;
  }

  #addPools(unfit: AddressCheck | undefined): Pools {
    const known = new WeakMap<Backend, WhyNoCalls | null>();
    const whyUnfit = (backend: Backend): WhyNoCalls | null => {
      if (unfit !== undefined && !known.has(backend)) known.set(backend, this.#checkAddress(backend.instance, unfit));
      return known.get(backend) ?? null;
    };
    const pools: Pools = { all: new Pool(this.#init, whyUnfit), byFilter: new Map(), byPredicate: new WeakMap(), whyUnfit };
    this.#pools.set(unfit, pools);
    return pools;
  }

  #checkAddress({ id, address }: Instance, unfit: AddressCheck): WhyNoCalls | null {
    const message = unfit(address);
    if (message === undefined) return null;
    const { runtime, service } = this.#init;
    const instance = withoutLogin(id);
    runtime.log.warn(
      { code: 'CONCLAVE_INSTANCE_LEFT_OUT', service, instance },
      `the instance ${instance} of ${service} is left out, because it ${message}: register it with another address`,
    );
    return { cause: 'unfit', message };
  }

  #selectedIn({ byFilter, byPredicate, whyUnfit }: Pools, select: Selector): Pool {
    const text = typeof select === 'function' ? undefined : JSON.stringify([select.tags, select.version]);
    const known = text === undefined ? byPredicate.get(select) : byFilter.get(text);
    if (known !== undefined) return known;
    const selects = this.#warningMatcher(select);
    const pool = new Pool(this.#init, (backend) => whyNotSelected(selects(backend.instance)) ?? whyUnfit(backend));
    if (text === undefined) byPredicate.set(select, pool);
    else byFilter.set(text, pool);
    if (byFilter.size > filtersMax) byFilter.delete(byFilter.keys().next().value as string);
    return pool;
  }

  /** Returns the test of a selector. It warns of a failure, unless the last one had the same reason. */
  #warningMatcher(selector: Selector): Matcher {
    const { runtime, service } = this.#init;
    const matches = matcherOf(selector);
    let last: string | undefined;
    return (instance) => {
      const match = matches(instance);
      if (typeof match !== 'string' || match === last) return match;
      last = match;
      runtime.log.warn(
        { code: 'CONCLAVE_SELECTION_FAILED', err: match, service, instance: withoutLogin(instance.id) },
        `a predicate fails for instances of ${service}, which therefore do not match: make it return true or false for every instance`,
      );
      return match;
    };
  }
}

function isFailing({ failures, failedAt }: Backend, now: number): boolean {
  return failures >= failuresMax && now - failedAt < failingMs;
}

function ejectionsMax({ length }: readonly Backend[]): number {
  return Math.min(Math.ceil(length / 2), length - 1);
}

function newBackend({ instance, record, lease }: ListedInstance): Backend {
  return {
    id: instance.id,
    lease,
    hash: hashOf(instance.id),
    instance,
    record,
    weight: instance.weight,
    whyNoCalls: null,
    isCanary: false,
    isGone: false,
    upSince: Number.NEGATIVE_INFINITY,
    inFlight: 0,
    failures: 0,
    failedAt: Number.NEGATIVE_INFINITY,
    ejections: 0,
    ejectedUntil: Number.NEGATIVE_INFINITY,
  };
}
