import { once, setMaxListeners } from 'node:events';
import { hostname } from 'node:os';
import type { Dashboard } from '@conclave/dashboard';
import {
  type Config,
  type Discovery,
  type FixedTurnOptions,
  type FlagDefaults,
  type Flags,
  type Leadership,
  type LeadOptions,
  type Lock,
  type LockBody,
  type LockName,
  type LockOptions,
  lead,
  lock,
  type Registration,
  type Schedule,
  type ScheduleBody,
  type ScheduleInterval,
  type ScheduleOptions,
  schedule,
} from '@conclave/recipes';
import type { RateLimit, RateLimitOptions, WorkQueue, WorkQueueOptions } from '@conclave/recipes/kit';
import type { BodyResult, Client, ClientState, JsonValue, TypedBody } from '@conclave/sdk';
import { handedOut, KnownOptions, notGenerator } from '@conclave/sdk/internal';
import { invalidArgument } from './errors.ts';
import { FailedStart } from './failed-start.ts';
import type { LifeCycle } from './life-cycle.ts';
import type { ConclaveOptions } from './options.ts';
import type { NodeServer } from './requests.ts';

const healthOptions = new KnownOptions<HealthCheckOptions>('health', { requireStore: true });
// The recipes would check these names too late: a job or an election waits for the application's start, and a decorator for a call.
export const lockOptions: KnownOptions<LockOptions & FixedTurnOptions> = new KnownOptions('lock', {
  ttlSeconds: true,
  lease: true,
  session: true,
  timeoutMs: true,
  signal: true,
  fixed: true,
});
const scheduleOptions = new KnownOptions<ScheduleOptions>('schedule', {
  timezone: true,
  missed: true,
  overlap: true,
  retries: true,
  maxRetryDelayMs: true,
  maxAttempts: true,
  retryDelayMs: true,
  timeLimitMs: true,
  fixed: true,
  signal: true,
  lazy: true,
  ttlSeconds: true,
});
const queueOptions = new KnownOptions<WorkQueueOptions>('queue', { maxItems: true, fixed: true });
export const leadOptions: KnownOptions<Omit<LeadOptions, 'signal' | 'fixed'>> = new KnownOptions('lead', {
  ttlSeconds: true,
  value: true,
  health: true,
  onError: true,
  session: true,
});

/** Options of {@link Conclave.health}. */
export interface HealthCheckOptions {
  /** Also counts the service as down while it cannot follow the store. An outage then takes all instances out of traffic. Default: false. */
  readonly requireStore?: boolean | undefined;
}

/** Result of {@link Conclave.health}. */
export interface ConclaveHealth {
  readonly status: 'up' | 'down';
  /** State of the client. */
  readonly store: ClientState;
  /** Trouble, if there is any. It names no address, because health routes are often public. */
  readonly message?: string;
}

interface Parts {
  readonly options: ConclaveOptions;
  /** Undefined with `fixed`, like the life cycle. */
  readonly client: Client | undefined;
  readonly life: LifeCycle | undefined;
  readonly settings: Config<unknown> | undefined;
  readonly flags: Flags | undefined;
  readonly services: ReadonlyMap<string, Discovery>;
  readonly dashboard: Dashboard<never> | undefined;
}

/**
 * Conclave within an application: its client, settings, flags and services, and its jobs. NestJS injects it by this class, and
 * Fastify has it as `fastify.conclave`.
 *
 * @example
 * ```ts
 * import conclavePlugin from '@conclave/frameworks/fastify';
 * import Fastify from 'fastify';
 *
 * const app = Fastify();
 * await app.register(conclavePlugin, { name: 'cart', url: '127.0.0.1:2379', discover: ['stock'] });
 * const { conclave } = app;
 * await conclave.schedule('report', '0 3 * * *', () => console.log('nightly report'));
 * conclave.lead('mailer', ({ token }) => console.log(`leads with ${token}`));
 * await app.ready();
 * await (await conclave.queue('mails')).add({ to: 'ada@example.com' });
 * (await conclave.rateLimit('mail', { limit: 100, perMs: 1_000 })).tryTake();
 * await conclave.lock('accounts/42', () => conclave.client.put('balances/42', '100'));
 * console.log(conclave.health().status, conclave.service('stock').instances.length); // up 0
 * await app.close();
 * ```
 */
export class Conclave<Settings = unknown, Declared = FlagDefaults> {
  /** Aborts when the shutdown begins. End loops and long responses with it. */
  readonly signal: AbortSignal;
  readonly #parts: Parts;
  /** Functions that start jobs once the application is ready. Undefined from then on. */
  #waiting: (() => unknown)[] | undefined = [];
  /** Functions that started jobs before the server listened. They run again if a failed start is retried successfully. */
  #repeatable: (() => unknown)[] | undefined = [];
  /** Aborts when the start fails. */
  #working = controllerForMany();
  /** Unfinished calls of `lock` that were made after a failure of the start. */
  #locksAtStart = 0;
  #registration: Registration | undefined;
  /** @internal Undefined with `fixed`. */
  readonly failedStart: FailedStart | undefined;

  /** @internal */
  constructor(parts: Parts) {
    this.#parts = parts;
    this.signal = parts.life?.signal ?? new AbortController().signal;
    this.failedStart =
      parts.client &&
      new FailedStart(parts.client, {
        pause: () => this.#working.abort(),
        resume: () => this.#resume(),
        isLocking: () => this.#locksAtStart > 0,
        giveUp: () => void this.close(),
      });
    setMaxListeners(0, this.signal);
    this.signal.addEventListener('abort', () => this.failedStart?.end());
  }

  /** @throws ConclaveError `invalid-argument` with the option `fixed` */
  get client(): Client {
    return (
      this.#parts.client ??
      this.#parts.options.client ??
      missing('a test with fixed values has no client: use the methods lock, queue and rateLimit of Conclave, or set the option client')
    );
  }

  /** @throws ConclaveError `invalid-argument` without the option `settings` */
  get settings(): Config<Settings> {
    return (this.#parts.settings as Config<Settings> | undefined) ?? missing('this service has no settings: set the option settings');
  }

  /** @throws ConclaveError `invalid-argument` without the option `flags` */
  get flags(): Flags<Declared> {
    return (this.#parts.flags as Flags<Declared> | undefined) ?? missing('this service has no flags: set the option flags');
  }

  /** Entry of this instance; undefined until the server listens. */
  get registration(): Registration | undefined {
    return this.#registration;
  }

  /**
   * Returns the instances of another service.
   *
   * @throws ConclaveError `invalid-argument` unless the option `discover` lists it
   */
  service(name: string): Discovery {
    return this.#parts.services.get(name) ?? missing(`the service "${name}" is not discovered: add it to the option discover`);
  }

  /** Runs `body` under a lock, as `lock` of the recipes does. */
  lock<Returned>(name: LockName, body: TypedBody<Lock, Returned>, options?: LockOptions): Promise<BodyResult<Returned>>;
  lock<Result>(name: LockName, body: LockBody<Result>, options?: LockOptions): Promise<Result>;
  lock<Result>(name: LockName, body: LockBody<Result>, options: LockOptions = {}): Promise<Result> {
    // JavaScript callers may pass the options first, as the recipe allows.
    if (typeof options === 'function' && typeof body !== 'function') return this.lock(name, options as LockBody<Result>, body);
    const { client } = this.#parts;
    const call = client === undefined ? fixedLock(name, body, options) : lock(client, name, body, options);
    if (!this.#working.signal.aborted) return call;
    this.#locksAtStart++;
    return call.finally(() => this.#locksAtStart--);
  }

  /** Returns a queue, as `queue` of the kit does. With `fixed` it is in memory. */
  async queue<T = JsonValue>(name: string, options: WorkQueueOptions = {}): Promise<WorkQueue<T>> {
    const { client } = this.#parts;
    const kit = await inRealTime(client, import('@conclave/recipes/kit'));
    return await kit.queue<T>(client, name, client === undefined ? { ...queueOptions.check(options), fixed: true } : options);
  }

  /** Opens a rate limit, as `rateLimit` of the kit does. With `fixed` it always has room. */
  async rateLimit(name: string, options: RateLimitOptions): Promise<RateLimit> {
    const { client } = this.#parts;
    const kit = await inRealTime(client, import('@conclave/recipes/kit'));
    return await kit.rateLimit(client, name, client === undefined ? { ...options, fixed: options?.fixed || true } : options);
  }

  /**
   * Runs `body` at the times of a cron pattern or an interval, once in the fleet, as `schedule` of the recipes does. Begins when the
   * application is ready.
   */
  async schedule(name: string, pattern: string | ScheduleInterval, body: ScheduleBody, options: ScheduleOptions = {}): Promise<void> {
    if (typeof options === 'function' && typeof body !== 'function') return await this.schedule(name, pattern, options, body);
    const { client } = this.#parts;
    // Without a store, the job is only checked.
    const checked = scheduleOptions.check(options);
    const open = (): Promise<Schedule> => schedule(client, name, pattern, body, client === undefined ? { ...checked, fixed: [] } : checked);
    const start = async (signal: AbortSignal): Promise<void> => {
      const opened = await open();
      if (signal.aborted) await opened.close();
      else if (this.#repeatable !== undefined) signal.addEventListener('abort', () => void opened.close());
    };
    let started: Promise<void> | undefined;
    await this.#whenReady(() => {
      const next = start.bind(undefined, this.#working.signal);
      // After a failed start of the application, the earlier schedule may still be opening, and hold the name.
      started = started?.then(next, next) ?? next();
      return started;
    });
  }

  /**
   * Calls `body` whenever this process is elected, from the time when the application is ready. The process stays the leader after
   * `body` has returned, until `leadership.signal` aborts. If `body` throws, it warns, resigns, and campaigns again after 5 s.
   * The option `onError` replaces that warning. With `health`, the process leads only while that check passes.
   */
  lead(name: string, body: (leadership: Leadership) => unknown, options: Omit<LeadOptions, 'signal' | 'fixed'> = {}): void {
    if (typeof name !== 'string' || name === '' || typeof body !== 'function')
      throw invalidArgument('lead needs the name of an election, and then the function to run');
    notGenerator(body);
    const health = leadOptions.check(options)?.health ?? undefined;
    if (health !== undefined && typeof (typeof health === 'object' ? health.check : health) !== 'function')
      throw invalidArgument(`the health check of the election "${name}" must be a function, which looks at the leader's work`);
    const { client } = this.#parts;
    if (client !== undefined) this.#whenReady(() => void this.#keepLeading(client, name, body, options));
  }

  /** Returns whether this instance should get traffic, for a readiness probe. Makes no request. */
  health(options?: HealthCheckOptions): ConclaveHealth {
    const { requireStore = false } = healthOptions.check(options) ?? {};
    const { client, settings, flags, services } = this.#parts;
    const store = client?.state.state ?? 'ready';
    if (this.signal.aborted) return { status: 'down', store, message: 'the service is shutting down' };
    if (store === 'closed') return { status: 'down', store, message: 'the client is closed' };
    const parts = [settings, flags, ...services.values()].filter((part) => part !== undefined);
    if (!parts.every(({ isLoaded }) => isLoaded))
      return { status: 'down', store, message: 'settings, flags or instances are not loaded yet' };
    const isSynced = parts.every(({ state }) => state.isSynced);
    if (client === undefined || (isSynced && (store === 'ready' || store === 'degraded'))) return { status: 'up', store };
    const message = 'the store cannot be followed, so settings, flags and instances are the last known ones';
    return { status: requireStore ? 'down' : 'up', store, message };
  }

  /** @internal */
  get life(): LifeCycle | undefined {
    return this.#parts.life;
  }

  /** @internal Logs the details that the caller of a route does not get. */
  refused(err: Error): void {
    const message = `the service ${this.#parts.options.name} has answered a request with 503: remove the cause, or handle the error in the route`;
    this.#parts.client?.runtime.log.warn({ code: 'CONCLAVE_REQUEST_REFUSED', err }, message);
  }

  /** @internal Returns the handler of the dashboard with its path, if there is one. */
  get route(): { readonly path: string; readonly listener: Dashboard['listener'] } | undefined {
    const { dashboard, options } = this.#parts;
    return dashboard && options.dashboard ? { path: options.dashboard.path, listener: dashboard.listener } : undefined;
  }

  /** @internal Called when the application is ready. @param close - ends the application after a signal */
  async start(close: () => Promise<unknown>): Promise<void> {
    this.failedStart?.ready();
    const hasFailed = this.#working.signal.aborted;
    if (hasFailed) this.#working = controllerForMany();
    const starts = (hasFailed ? this.#repeatable : this.#waiting) ?? [];
    this.#waiting = undefined;
    try {
      await Promise.all(starts.map(async (start) => await start()));
    } catch (error) {
      await this.close();
      throw error;
    }
    this.life?.onSignals(close);
  }

  /**
   * @internal Called when the server listens. A framework cannot fail at this point, so trouble with the store causes warnings.
   * @param application - of Fastify or Express
   */
  async listening(server: NodeServer, application: object): Promise<void> {
    const { life, client, options } = this.#parts;
    this.failedStart?.listens();
    for (const one of [...furtherServersOf(application), server]) life?.serve(one);
    if (options.register === false) return;
    try {
      this.#registration = await life?.register(server, { lazy: true, ...options.register });
    } catch (err) {
      client?.runtime.log.error(
        { code: 'CONCLAVE_NOT_REGISTERED', err },
        `the service ${options.name} is not registered, and gets no calls`,
      );
    }
  }

  /** @internal */
  async close(): Promise<void> {
    const { life, settings, flags, services } = this.#parts;
    await life?.drain();
    // Writes the cache files before the process exits.
    await Promise.allSettled([settings, flags, ...services.values()].map(async (part) => await part?.close()));
    await life?.close();
  }

  #resume(): void {
    const starts = this.#repeatable ?? [];
    this.#repeatable = undefined;
    if (!this.#working.signal.aborted) return;
    this.#working = controllerForMany();
    Promise.all(starts.map(async (start) => await start())).catch((err: unknown) => {
      const message = `a job of ${this.#parts.options.name} could not begin again after a failed start: restart the process`;
      this.#parts.client?.runtime.log.error({ code: 'CONCLAVE_JOB_NOT_RUN', err }, message);
    });
  }

  #whenReady(start: () => unknown): unknown {
    this.#repeatable?.push(start);
    return this.#waiting === undefined ? start() : this.#waiting.push(start);
  }

  async #keepLeading(client: Client, name: string, body: (leadership: Leadership) => unknown, options: LeadOptions): Promise<void> {
    const stop = new AbortController();
    for (const one of [this.signal, this.#working.signal])
      if (one.aborted) stop.abort();
      else one.addEventListener('abort', () => stop.abort(), { signal: stop.signal });
    const { signal } = stop;
    const term = async (leadership: Leadership): Promise<void> => {
      await leadership.resultOf(body(leadership));
      if (!leadership.signal.aborted) await once(leadership.signal, 'abort');
    };
    const warn = (err: unknown, predicate: string): void =>
      client.runtime.log.error(
        { code: 'CONCLAVE_LEADER_FAILED', err, election: name },
        `leading "${name}" has failed, and this process ${predicate}`,
      );
    const onError = options?.onError ?? ((err: unknown): void => warn(err, 'campaigns again in 5 s'));
    if (signal.aborted || client.state.state === 'closed') return;
    await lead(client, name, term, { value: `${hostname()}, pid ${process.pid}`, ...options, onError, signal }).catch((err: unknown) =>
      warn(err, 'has left the election: remove the cause, and restart it'),
    );
  }
}

/** For `localhost`, Fastify listens with a further server for each address. It cuts their requests when its main server has closed. */
function furtherServersOf(application: object | null): readonly NodeServer[] {
  if (application === null) return [];
  const key = Object.getOwnPropertySymbols(application).find(({ description }) => description === 'fastify.serverBindings');
  return key === undefined
    ? furtherServersOf(Object.getPrototypeOf(application) as object | null)
    : (Reflect.get(application, key) as NodeServer[]);
}

/** Keeps the virtual time of a test cluster still until `work` has settled. */
export function inRealTime<T>(client: Client | undefined, work: Promise<T>): Promise<T> {
  client?.runtime.holdTime?.(work);
  return work;
}

async function fixedLock<Result>(name: LockName, body: LockBody<Result>, options: LockOptions): Promise<Result> {
  return await lock(undefined, name, body, { ...lockOptions.check(options), fixed: true });
}

function controllerForMany(): AbortController {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  return controller;
}

function missing(message: string): never {
  throw invalidArgument(message);
}

handedOut(Conclave.prototype);
