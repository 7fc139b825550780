import {
  type ConclaveError,
  type Feed,
  type FeedSink,
  type InvalidEntry,
  type JsonValue,
  KnownOptions,
  type Namespace,
  withCaller,
} from '@conclave/sdk';
import { assertClient, rejectUnknownOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { withoutLogin } from './address.ts';
import { type Balance, Balancer, type Member } from './balancer.ts';
import { givenInstance, type Instance, type InstanceState, type InstanceValues, toInstance } from './instance.ts';
import { ownLayout, type ServiceLayout, toServiceName } from './layout.ts';
import { outcomeOf, wasNeverSent } from './outcome.ts';
import { type Listed, Roster } from './roster.ts';

interface FixedInstance extends InstanceValues {
  /** Default: the address. */
  readonly id?: string | undefined;
}

export interface DiscoverOptions {
  /**
   * How calls without a key are spread: `round-robin`, or `least-in-flight`, which takes the less busy of two random instances.
   * Both respect weights. Default: `round-robin`.
   */
  readonly balance?: Balance | undefined;
  /** Zone of the caller. Calls without a key prefer instances in this zone, as long as one of them works. Default: no preference. */
  readonly zone?: string | undefined;
  /**
   * Whether calls with a key also prefer the caller's `zone`. Callers in different zones then send the same key to different
   * instances. Default: false.
   */
  readonly keysWithinZone?: boolean | undefined;
  /** Time in which a new instance ramps up from a tenth of its share to all of it, in milliseconds. Default: 0. */
  readonly slowStartMs?: number | undefined;
  /**
   * File for the last good state, which allows a process to start while the store is down. Use a separate file for each service.
   * Default: none.
   */
  readonly cache?: string | undefined;
  /** Format of the entries in the store. Default: Conclave's own format. */
  readonly layout?: ServiceLayout | undefined;
  /** Instances for tests. The store and the cache are then not used, and the client may be `undefined`. Default: none. */
  readonly fixed?: readonly FixedInstance[] | undefined;
  /** Returns at once with the instances that are known. Others follow when the store is reachable. Default: false. */
  readonly lazy?: boolean | undefined;
  /** Maximum time to wait for the store, in milliseconds. Default: the `deadlineMs` of the client. */
  readonly deadlineMs?: number | undefined;
}

const discoverOptions = new KnownOptions<DiscoverOptions>('discover', {
  balance: true,
  zone: true,
  keysWithinZone: true,
  slowStartMs: true,
  cache: true,
  layout: true,
  fixed: true,
  lazy: true,
  deadlineMs: true,
});

export interface PickOptions {
  /** Calls with the same key go to the same instance, from every process, as long as it is registered and works. */
  readonly key?: string | undefined;
}

export interface CallOptions extends PickOptions {
  /** Passed on to the call. A timeout, as with `AbortSignal.timeout`, counts against the instance; any other abort does not. */
  readonly signal?: AbortSignal | undefined;
}

/** Returns why an adapter cannot call an instance, as the rest of a sentence that begins with its id, or undefined if it can. */
export type Unfit = (instance: Instance) => string | undefined;

const pickOptions = new KnownOptions<PickOptions>('pick', { key: true });
const callOptions = new KnownOptions<CallOptions>('call', { key: true, signal: true });

/** Copy of an instance for one call. A class, because spreading an object takes twenty times as long. */
class Chosen implements Instance {
  readonly id: string;
  readonly address: string;
  readonly state: InstanceState;
  readonly weight: number;
  readonly zone: string | undefined;
  readonly tags: readonly string[];
  readonly version: string | undefined;
  readonly metadata: JsonValue | undefined;
  readonly isStale: boolean;

  constructor({ id, address, state, weight, zone, tags, version, metadata, isStale }: Instance) {
    this.id = id;
    this.address = address;
    this.state = state;
    this.weight = weight;
    this.zone = zone;
    this.tags = tags;
    this.version = version;
    this.metadata = metadata;
    this.isStale = isStale;
  }
}

/** Instance that was picked for a call. */
class Picked extends Chosen {
  #settle: ((error: unknown) => void) | undefined;

  constructor(instance: Instance, settle: (error: unknown) => void) {
    super(instance);
    this.#settle = settle;
  }

  /**
   * Reports the end of the call, with its error if it failed. The balancer needs this to know how busy the instance is and
   * whether it works.
   */
  done(error?: unknown): void {
    this.#settle?.(error);
    this.#settle = undefined;
  }
}

/** Instance that is being called, with the signal of the caller. */
class Called extends Chosen {
  readonly signal: AbortSignal;

  constructor(instance: Instance, signal: AbortSignal) {
    super(instance);
    this.signal = signal;
  }
}

/**
 * Instances of a service, with a load balancer. Created by {@link discover}.
 *
 * Remains usable after it or its client was closed: the instances then stay as they were.
 *
 * @example
 * ```ts
 * await using instance = await register(client, 'cart', { address: '10.0.0.7:8080' });
 * await using cart = await discover(client, 'cart');
 * console.log(await cart.call(async ({ address }) => address)); // 10.0.0.7:8080
 *
 * const picked = cart.pick({ key: 'user 7' }); // to make the call yourself
 * picked.done();
 *
 * cart.changes().subscribe((instances) => console.log(instances.length)); // 1
 * for (const { key, error } of cart.invalid()) console.log(key, error.message);
 * await cart.close();
 * ```
 */
export class Discovery implements AsyncDisposable {
  /** The name of the service. */
  readonly service: string;
  readonly #client: Namespace;
  readonly #balancer: Balancer;
  readonly #sinks = new Set<FeedSink<readonly Instance[]>>();
  /** Ids of the current instances that adapters cannot call. */
  readonly #unfit = new Map<Unfit, ReadonlySet<string>>();
  #roster: Roster | undefined;
  #instances: readonly Instance[] = [];
  #told = '[]';
  #isEnded = false;

  /** @internal */
  constructor(client: Namespace, service: string, options: DiscoverOptions) {
    const { balance = 'round-robin', zone, keysWithinZone = false, slowStartMs = 0 } = options;
    this.#client = client;
    this.service = service;
    this.#balancer = new Balancer({ runtime: client.runtime, balance, zone, keysWithinZone, slowStartMs });
  }

  /** All registered instances ordered by id, including those that cannot be called. */
  get instances(): readonly Instance[] {
    return this.#instances;
  }

  /**
   * Returns the current {@link Discovery.instances}, followed by each new list. Completes when this object or the client is
   * closed.
   */
  changes(): Feed<readonly Instance[]> {
    return this.#client.feed((sink) => {
      this.#sinks.add(sink);
      sink.next(this.#instances);
      if (this.#isEnded) sink.complete();
      return { cancel: () => void this.#sinks.delete(sink), pause() {}, resume() {} };
    });
  }

  /** Returns the keys that are left out because they are invalid. Each of them also causes a warning. */
  invalid(): readonly InvalidEntry[] {
    return this.#roster?.invalid ?? [];
  }

  /**
   * Chooses an instance for a call that you make yourself.
   *
   * @throws ConclaveError `no-instance`; the message lists the registered instances and why none of them can be called
   */
  pick(options: PickOptions = {}): Picked {
    rejectUnknownOptions(pickOptions, options);
    const member = this.#pick(options.key);
    return new Picked(member.instance, (error) => this.#settle(member, error));
  }

  /**
   * Calls an instance: `fn` makes one request to the given address. If the request was certainly not sent, for example because
   * the connection was refused, the next instance gets it. All other errors are thrown, because only the caller knows whether the
   * request may be repeated.
   *
   * An instance that fails three times in a row gets no calls for a while. Errors caused by the caller do not count: a `status`
   * of 4xx, gRPC's INVALID_ARGUMENT, NOT_FOUND and similar codes.
   *
   * @throws the error of `fn`; ConclaveError `no-instance`
   * @example
   * ```ts
   * const cart = await discover(undefined, 'cart', { fixed: [{ address: '10.0.0.7:8080' }] });
   * const path = await cart.call(async ({ address }) => `http://${address}/items`, { key: 'user 7' });
   * console.log(path); // http://10.0.0.7:8080/items
   * ```
   */
  async call<Result>(fn: (called: Called) => Result | Promise<Result>, options: CallOptions = {}): Promise<Result> {
    if (typeof fn !== 'function') throw invalidArgument('call needs a function that makes the request');
    rejectUnknownOptions(callOptions, options);
    return await this.callUnless(undefined, fn, options);
  }

  /** @internal Same as `call`, without the instances that are unfit. */
  async callUnless<Result>(
    unfit: Unfit | undefined,
    fn: (called: Called) => Result | Promise<Result>,
    options: CallOptions = {},
  ): Promise<Result> {
    const { key, signal = neverAborted } = options;
    signal.throwIfAborted();
    const tried = new Set<string>();
    for (let member = this.#pick(key, unfit); ; ) {
      const { instance } = member;
      try {
        const result = await fn(new Called(instance, signal));
        this.#settle(member, undefined);
        return result;
      } catch (error) {
        this.#settle(member, error ?? new Error('the call failed with nothing'), signal);
        if (signal.aborted || !wasNeverSent(error, instance.address)) throw error;
        for (const id of [instance.id, ...(unfit === undefined ? [] : this.leftOutBy(unfit))]) tried.add(id);
        const next = this.#balancer.pick(key, tried);
        if (next === undefined) throw error;
        next.inFlight++;
        member = next;
      }
    }
  }

  /** Stops following the service. */
  async close(): Promise<void> {
    this.#end();
    await this.#roster?.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal */
  async open(layout: ServiceLayout, { cache, lazy, deadlineMs }: DiscoverOptions): Promise<void> {
    this.#roster = new Roster({
      client: this.#client,
      service: this.service,
      layout,
      cache,
      onChange: (listed) => this.follow(listed),
      onEnd: () => this.#end(),
    });
    await this.#roster.open({ timeoutMs: deadlineMs, lazy });
  }

  /** @internal */
  follow(listed: readonly Listed[]): void {
    this.#balancer.follow(listed);
    const instances = listed.map(({ instance }) => instance);
    const told = JSON.stringify(instances);
    if (told === this.#told) return;
    this.#told = told;
    this.#instances = instances;
    this.#unfit.clear();
    for (const sink of [...this.#sinks]) sink.next(instances);
  }

  /** @internal Returns the ids of the instances that are unfit. Warns of them once for each list of instances. */
  leftOutBy(unfit: Unfit): ReadonlySet<string> {
    const known = this.#unfit.get(unfit);
    if (known !== undefined) return known;
    const ids = new Set<string>();
    for (const instance of this.#instances) {
      const reason = unfit(instance);
      if (reason === undefined) continue;
      ids.add(instance.id);
      const id = withoutLogin(instance.id);
      this.#client.runtime.log.warn(
        { code: 'CONCLAVE_INSTANCE_LEFT_OUT', service: this.service, instance: id },
        `the instance ${id} of ${this.service} is left out, because it ${reason}: register it with another address`,
      );
    }
    this.#unfit.set(unfit, ids);
    return ids;
  }

  /** @internal Returns an error that lists the registered instances and why none of them can be called. */
  nobody(unfit?: Unfit): ConclaveError {
    const { service } = this;
    const invalid = this.invalid();
    const reasons = this.#instances
      .slice(0, reasonsMax)
      .map((one) => `${withoutLogin(one.id)} ${one.state === 'up' ? (unfit?.(one) ?? `has the weight ${one.weight}`) : `is ${one.state}`}`);
    if (this.#instances.length > reasonsMax) reasons.push(`and ${this.#instances.length - reasonsMax} more`);
    if (reasons.length === 0) reasons.push(this.#roster?.isKnown === false ? 'the store has not been reachable yet' : 'none is registered');
    if (invalid.length > 0) reasons.push(`${invalid.length} cannot be read, such as ${invalid[0]?.key}`);
    return recipeError('no-instance', `no instance of ${service} can be called: ${reasons.join(', ')}`);
  }

  #end(): void {
    this.#isEnded = true;
    for (const sink of [...this.#sinks]) sink.complete();
  }

  #pick(key: string | undefined, unfit?: Unfit): Member {
    const except = unfit === undefined ? undefined : this.leftOutBy(unfit);
    const member = this.#balancer.pick(key, except?.size === 0 ? undefined : except);
    if (member === undefined) throw this.nobody(unfit);
    member.inFlight++;
    return member;
  }

  #settle(member: Member, error: unknown, signal?: AbortSignal): void {
    const isGivenUp = signal?.aborted === true && signal.reason?.name !== 'TimeoutError';
    const ejectedMs = this.#balancer.settle(member, isGivenUp ? 'unknown' : outcomeOf(error));
    if (ejectedMs === undefined) return;
    const { service } = this;
    const instance = withoutLogin(member.instance.id);
    // The first ejection outlasts the entry of a crashed instance.
    const code = member.ejections > 1 ? { code: 'CONCLAVE_INSTANCE_FAILS' } : {};
    this.#client.runtime.log.warn(
      { ...code, err: error, service, instance, ejectedMs },
      `the instance ${instance} of ${service} fails repeatedly and gets no calls for a while: check its health and its address`,
    );
  }
}

const reasonsMax = 5;
const neverAborted = new AbortController().signal;

/**
 * Finds the instances of a service and follows changes. Resolves when the store has answered, or with a `cache` after a tenth of
 * a second at the latest.
 *
 * @throws ConclaveError `deadline-exceeded` when the store does not answer in time and there is no last good state,
 * `permission-denied`, `invalid-argument`, …
 * @example
 * ```ts
 * const cart = await discover(client, 'cart', { balance: 'least-in-flight', zone: 'eu-1' });
 * console.log(cart.instances.length);
 * ```
 */
export function discover(client: Namespace | undefined, service: string, options: DiscoverOptions = {}): Promise<Discovery> {
  return quietAtClose(openDiscovery(client, service, options));
}

async function openDiscovery(client: Namespace | undefined, service: string, options: DiscoverOptions): Promise<Discovery> {
  rejectUnknownOptions(discoverOptions, options);
  const name = toServiceName(service);
  const { fixed, layout = ownLayout, balance, slowStartMs = 0 } = options;
  if (balance !== undefined && balance !== 'round-robin' && balance !== 'least-in-flight')
    throw invalidArgument(`balance must be round-robin or least-in-flight, not ${balance}`);
  if (!(slowStartMs >= 0)) throw invalidArgument(`slowStartMs must be 0 or more, not ${slowStartMs}`);
  if (client !== undefined || fixed === undefined) assertClient(client);
  const discovery = new Discovery(client ?? (await offlineClient()), name, options);
  try {
    if (fixed === undefined) await discovery.open(layout, options);
    else discovery.follow(fixed.map(toListed));
    return discovery;
  } catch (error) {
    await discovery.close();
    throw withCaller(error);
  }
}

function toListed(given: FixedInstance): Listed {
  const values = givenInstance(given);
  return { instance: toInstance(given.id ?? values.address, values, false), run: undefined };
}
