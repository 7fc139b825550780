import type { BodyResult, ConclaveError, Feed, InvalidEntry, Namespace, TypedBody } from '@conclave/sdk';
import { LiveValue, notGenerator, resultOf, withoutLogin } from '@conclave/sdk/internal';
import type { StartOptions } from '../core/arguments.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import type { Health } from '../core/health-checker.ts';
import type { ProcessInfo } from '../core/identity.ts';
import { Lifetime } from '../core/lifetime.ts';
import { closedSignalOf } from '../core/offline.ts';
import { anything, OptionTable, shared } from '../core/options.ts';
import { Attempt } from './attempt.ts';
import { type AddressCheck, Balancer } from './balancer.ts';
import type { Instance } from './instance.ts';
import { InstanceView, type InstanceViewInit, type ListedInstance } from './instance-view.ts';
import { outcomeOf } from './outcome.ts';
import { type Called, CalledInstance, type Picked, PickedInstance } from './picked.ts';
import type { Backend, Balance } from './pool.ts';
import type { ServiceIssue, WhyNoCalls } from './records.ts';
import { aSelector, type Canary, CanaryShare, type Selector } from './selection.ts';

/** Options of `discover` that decide which instance gets a call. */
export interface BalanceOptions {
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
  /** Instances that get calls. Default: all. */
  readonly select?: Selector | undefined;
  /** Sends a share of the calls to some of the selected instances, and the rest to the others. Default: none. */
  readonly canary?: Canary | undefined;
}

export interface PickOptions {
  /** Calls with the same key go to the same instance, from every process, as long as it is registered and works. */
  readonly key?: string | undefined;
  /**
   * Narrows the instances for this call, within the `select` of `discover`. Keep a predicate in a constant: a new function has to
   * be asked about every instance. Default: all.
   */
  readonly select?: Selector | undefined;
}

export interface CallOptions extends PickOptions {
  /**
   * Passed on to the call. A timeout, as with `AbortSignal.timeout`, counts against the instance; any other abort does not. With
   * node-fetch, pass the signal here, because its errors do not say what caused an abort.
   */
  readonly signal?: AbortSignal | undefined;
}

/** State of a {@link Discovery}. */
export interface DiscoveryState {
  /** True while the instances are up to date with the store. Otherwise they are the last known ones. */
  readonly isSynced: boolean;
  /** Invalid keys, and instances for which a predicate of `discover` has failed. */
  readonly issues: readonly ServiceIssue[];
}

/** Instance with the reason why it gets no calls from one caller. */
export interface ExplainedInstance extends Instance {
  /** Null if the instance gets calls. */
  readonly whyNoCalls: WhyNoCalls | null;
  readonly isCanary: boolean;
  /** Process that has registered the instance; null if the entry does not name it. */
  readonly process: ProcessInfo | null;
  /** Time of the registration, by the clock of the instance. */
  readonly since: string | null;
  /** Null without a health check. */
  readonly health: Health | null;
}

export const pickTable: OptionTable<PickOptions> = new OptionTable<PickOptions>('pick', { key: anything, select: aSelector });
const callTable = new OptionTable<CallOptions>('call', { key: anything, select: aSelector, signal: shared.signal });
const explainTable = new OptionTable<Pick<PickOptions, 'select'>>('explain', { select: aSelector });
/** Number of instances that the error `no-instance` names. */
const reasonsMax = 5;
const neverAborted = new AbortController().signal;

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
 * for (const { id, whyNoCalls } of cart.explain()) console.log(id, whyNoCalls?.message ?? 'gets calls');
 * cart.status().subscribe(({ isSynced, issues }) => console.log(isSynced, issues.length)); // true 0
 * await cart.close();
 * ```
 */
export class Discovery implements AsyncDisposable {
  /** The name of the service. */
  readonly service: string;
  readonly #client: Namespace;
  readonly #balancer: Balancer;
  readonly #instances = new LiveValue<readonly Instance[]>([]);
  readonly #state = new LiveValue<DiscoveryState>({ isSynced: false, issues: [] });
  readonly #life: Lifetime;
  #view: InstanceView | undefined;

  /** @internal */
  constructor(client: Namespace, service: string, options: BalanceOptions) {
    const { balance = 'round-robin', zone, keysWithinZone = false, slowStartMs = 0, select, canary } = options;
    const { runtime } = client;
    this.#client = client;
    this.service = service;
    this.#life = new Lifetime(`the discovery of ${service}`, () => this.#shutDown());
    const rules = {
      runtime,
      balance,
      zone,
      keysWithinZone,
      slowStartMs,
      canary: canary && new CanaryShare(runtime, service, canary.share),
    };
    this.#balancer = new Balancer({ ...rules, service, select, selectCanary: canary?.select });
  }

  /** All registered instances ordered by id, including those that cannot be called or are not selected. */
  get instances(): readonly Instance[] {
    return this.#instances.value;
  }

  /** Current value of {@link Discovery.status}. */
  get state(): DiscoveryState {
    this.#view?.checkAge();
    return this.#state.value;
  }

  /** Returns the current {@link Discovery.state}, followed by each change. Completes when this object or the client is closed. */
  status(): Feed<DiscoveryState> {
    return this.#state.feed(this.#client, () => this.state);
  }

  /**
   * Returns the current {@link Discovery.instances}, followed by each new list. A slow loop gets only the latest. Completes when
   * this object or the client is closed.
   */
  changes(): Feed<readonly Instance[]> {
    return this.#instances.feed(this.#client, (instances) => instances, Object.is);
  }

  /**
   * Returns all instances, each with the reason why it gets no calls from this caller now.
   *
   * @throws ConclaveError `invalid-argument`
   */
  explain(options: Pick<PickOptions, 'select'> = {}): readonly ExplainedInstance[] {
    const { select } = explainTable.check(options);
    const now = this.#client.runtime.monotonic();
    const pool = this.#balancer.pool(select, undefined, now);
    return this.#backends().map((backend) => {
      const { instance, record } = backend;
      const whyNoCalls = pool.whyNoCalls(backend, now) ?? this.#balancer.whyUnfit(backend);
      return { ...instance, whyNoCalls, isCanary: backend.isCanary, process: record.process, since: record.since, health: record.health };
    });
  }

  /** Returns the keys that are left out because they are invalid. Each of them also causes a warning. */
  invalid(): readonly InvalidEntry[] {
    return this.#view?.invalid ?? [];
  }

  /**
   * Chooses an instance for a call that you make yourself.
   *
   * @throws ConclaveError `no-instance`; the message lists the registered instances and why none of them can be called
   */
  pick(options: PickOptions = {}): Picked {
    const backend = this.#pick(pickTable.check(options));
    return new PickedInstance(backend.instance, (error) => this.#recordOutcome(backend, error));
  }

  /**
   * Calls an instance: `fn` makes one request to the given address. If the connection to that instance cannot be made, and `fn` has
   * sent no HTTP or gRPC request, it runs again with the next instance. All other errors are thrown, because only the caller knows
   * whether the request may be repeated.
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
  call<Returned>(fn: TypedBody<Called, Returned>, options?: CallOptions): Promise<BodyResult<Returned>>;
  call<Result>(fn: (called: Called) => Result | Promise<Result>, options?: CallOptions): Promise<Result>;
  async call<Result>(fn: (called: Called) => Result | Promise<Result>, options: CallOptions = {}): Promise<Result> {
    if (typeof fn !== 'function') throw invalidArgument('call needs a function that makes the request');
    return await this.callExcluding(undefined, notGenerator(fn), callTable.check(options));
  }

  /** @internal Same as `call`, without the instances that are unfit. */
  async callExcluding<Result>(
    unfit: AddressCheck | undefined,
    fn: (called: Called) => Result | Promise<Result>,
    options: CallOptions = {},
  ): Promise<Result> {
    const { key, select, signal = neverAborted } = options;
    signal.throwIfAborted();
    const tried = new Set<string>();
    for (let backend = this.#pick(options, unfit); ;) {
      const { instance } = backend;
      const attempt = new Attempt();
      try {
        const called = new CalledInstance(instance, signal);
        // An Observable sends its request only when `resultOf` subscribes to it.
        const result = (await attempt.run(async () => resultOf(await fn(called), () => [closedSignalOf(this.#client)]))) as Result;
        this.#recordOutcome(backend, undefined);
        return result;
      } catch (error) {
        this.#recordOutcome(backend, error ?? new Error('the call failed with nothing'), signal);
        if (signal.aborted || !(await attempt.isRepeatable(error, instance.address))) throw error;
        tried.add(instance.id);
        const now = this.#client.runtime.monotonic();
        const next = this.#balancer.pool(select, unfit, now).pickAgain(key, tried);
        if (next === undefined) throw error;
        next.inFlight++;
        backend = next;
      } finally {
        attempt.end();
      }
    }
  }

  /**
   * Whether the instances have come from the store or the cache. Only a lazy start resolves before that.
   *
   * @hidden
   */
  get isLoaded(): boolean {
    return this.#view === undefined || this.#view.isKnown || this.instances.length > 0;
  }

  /** Stops following the service. */
  close(): Promise<void> {
    return this.#life.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal */
  async open(source: Pick<InstanceViewInit, 'layout' | 'cache'>, start: StartOptions): Promise<void> {
    this.#view = new InstanceView({
      ...source,
      client: this.#client,
      service: this.service,
      onChange: (changes, instances) => this.#follow(changes, instances),
      onSynced: (isSynced) => this.#setState(isSynced),
      onEnd: () => void this.close(),
    });
    await this.#view.open(start);
  }

  /** @internal Takes the instances of the option `fixed`. */
  useFixed(listed: readonly ListedInstance[], signal: AbortSignal | undefined): void {
    if (signal?.aborted === true) throw recipeError('cancelled', `reading the instances of ${this.service} was cancelled`, signal.reason);
    this.#life.closeOnCancel(signal);
    const instances = listed.map(({ instance }) => instance);
    this.#follow(new Map(listed.map((one) => [one.instance.id, one])), instances);
    this.#setState(true);
  }

  /** @internal Returns the instances for an adapter that balances by itself. */
  candidates(unfit: AddressCheck): readonly { readonly instance: Instance; readonly isCanary: boolean }[] {
    const pool = this.#balancer.pool(undefined, unfit, this.#client.runtime.monotonic());
    return this.#backends().filter((backend) => pool.has(backend));
  }

  /** @internal Returns an error that lists the registered instances and why none of them can be called. */
  noInstanceError(unfit: AddressCheck | undefined, select?: Selector): ConclaveError {
    const { instances } = this;
    const invalid = this.invalid();
    const now = this.#client.runtime.monotonic();
    const pool = this.#balancer.pool(select, unfit, now);
    const whyOf = ({ id }: Instance): WhyNoCalls | null => pool.whyNoCalls(this.#balancer.backend(id), now);
    // In a large service, the few selected instances matter most.
    const isOther = (instance: Instance): boolean => whyOf(instance)?.cause === 'not-selected';
    const selected = firstOf(instances, (instance) => !isOther(instance), reasonsMax);
    const shown = [...selected, ...firstOf(instances, isOther, reasonsMax - selected.length)];
    const reasons = shown.map((instance) => `${withoutLogin(instance.id)} ${whyOf(instance)?.message}`);
    if (instances.length > reasonsMax) reasons.push(`and ${instances.length - reasonsMax} more`);
    if (reasons.length === 0) reasons.push(this.#view?.isKnown === false ? 'the store has not been reachable yet' : 'none is registered');
    if (invalid.length > 0) reasons.push(`${invalid.length} cannot be read, such as ${withoutLogin(invalid[0]?.key ?? '')}`);
    return recipeError('no-instance', `no instance of ${this.service} can be called: ${reasons.join(', ')}`);
  }

  #backends(): readonly Backend[] {
    return this.instances.map(({ id }) => this.#balancer.backend(id));
  }

  #follow(changes: ReadonlyMap<string, ListedInstance | undefined>, instances: readonly Instance[] | undefined): void {
    this.#balancer.follow(changes);
    if (instances !== undefined) this.#instances.set(instances);
    this.#setState(this.state.isSynced);
  }

  #setState(isSynced: boolean): void {
    const invalid = this.invalid().map(({ error }): ServiceIssue => ({ code: 'invalid-value', message: withoutLogin(error.message) }));
    this.#state.set({ isSynced, issues: [...invalid, ...this.#balancer.issues] });
  }

  async #shutDown(): Promise<void> {
    this.#setState(false);
    this.#state.end();
    this.#instances.end();
    await this.#view?.close();
  }

  #pick({ key, select }: PickOptions, unfit?: AddressCheck): Backend {
    const now = this.#client.runtime.monotonic();
    const backend = this.#balancer.pool(select, unfit, now).pick(key, now);
    if (backend === undefined) throw this.noInstanceError(unfit, select);
    backend.inFlight++;
    return backend;
  }

  #recordOutcome(backend: Backend, error: unknown, signal?: AbortSignal): void {
    const ejectedMs = this.#balancer.recordOutcome(backend, outcomeOf(error, signal));
    if (ejectedMs === undefined) return;
    const { service } = this;
    const instance = withoutLogin(backend.instance.id);
    // The first ejection outlasts the entry of a crashed instance.
    const code = backend.ejections > 1 ? { code: 'CONCLAVE_INSTANCE_FAILS' } : {};
    this.#client.runtime.log.warn(
      { ...code, err: error, service, instance, ejectedMs },
      `the instance ${instance} of ${service} fails repeatedly and gets no calls for a while: check its health and its address`,
    );
  }
}

function firstOf(instances: readonly Instance[], test: (instance: Instance) => boolean, count: number): readonly Instance[] {
  const found: Instance[] = [];
  for (const instance of instances) {
    if (found.length === count) break;
    if (test(instance)) found.push(instance);
  }
  return found;
}
