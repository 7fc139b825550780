import { setImmediate as nextTurn } from 'node:timers/promises';
import type { FlagDefaults } from '@conclave/recipes';
import type { Logger as ConclaveLogger } from '@conclave/sdk';
import { KnownOptions } from '@conclave/sdk/internal';
import {
  type ArgumentsHost,
  Catch,
  type DynamicModule,
  type ExceptionFilter,
  type FactoryProvider,
  Logger,
  type ModuleMetadata,
  ServiceUnavailableException,
} from '@nestjs/common';
import { ApplicationConfig, BaseExceptionFilter, DiscoveryModule, DiscoveryService, HttpAdapterHost, ModulesContainer } from '@nestjs/core';
import { Conclave, type ConclaveHealth, type HealthCheckOptions } from '../conclave.ts';
import { invalidArgument, isBusy } from '../errors.ts';
import { openConclave } from '../open-conclave.ts';
import { type ConclaveOptions, type FixedValues, servicesOf } from '../options.ts';
import type { NodeServer } from '../requests.ts';
import { dutiesOf } from './decorators.ts';
import { followStart } from './follow-start.ts';
import { checkMethods } from './idle-methods.ts';
import { tokens } from './injection.ts';

const asyncOptions = new KnownOptions<ConclaveAsyncOptions>('forRootAsync', {
  imports: true,
  inject: true,
  useFactory: true,
  discover: true,
});

/** Options of {@link ConclaveModule.forRootAsync}. */
export interface ConclaveAsyncOptions {
  readonly imports?: ModuleMetadata['imports'];
  readonly inject?: FactoryProvider['inject'];
  readonly useFactory: (...injected: never[]) => ConclaveOptions | Promise<ConclaveOptions>;
  /** Services for `InjectService`, which Nest must know before it calls the factory. The factory may add their options. */
  readonly discover?: readonly string[] | undefined;
}

const optionsToken = 'the options of ConclaveModule';

/**
 * Global module that connects, and provides client, settings, flags and services. The service registers when it listens. On SIGTERM
 * it drains, finishes its requests and jobs before any shutdown hook runs, and exits with 0.
 *
 * @example
 * ```ts
 * import { Module } from '@nestjs/common';
 *
 * @Module({ imports: [ConclaveModule.forRoot({ name: 'cart', url: '127.0.0.1:2379', flags: 'shop' })] })
 * class AppModule {}
 *
 * const useFactory = () => ({ name: 'cart', url: process.env['STORE_URL'] });
 * @Module({ imports: [ConclaveModule.forRootAsync({ useFactory, discover: ['stock'] })] })
 * class OtherModule {}
 * ```
 */
// biome-ignore lint/complexity/noStaticOnlyClass: a module of Nest is a class
export class ConclaveModule {
  static forRoot<Declared extends FlagDefaults = FlagDefaults>(options: ConclaveOptions<Declared>): DynamicModule;
  static forRoot(options: ConclaveOptions): DynamicModule {
    const root = ConclaveModule.forRootAsync({ useFactory: () => options, discover: Object.keys(servicesOf(options?.discover)) });
    // Without these providers, a class that injects one fails at the start.
    const absent: unknown[] = (['settings', 'flags'] as const).filter((name) => options?.[name] === undefined).map((name) => tokens[name]);
    const providers = (root.providers as FactoryProvider[]).filter(({ provide }) => !absent.includes(provide));
    return { ...root, providers, exports: (root.exports ?? []).filter((token) => !absent.includes(token)) };
  }

  static forRootAsync(given: ConclaveAsyncOptions): DynamicModule {
    const { imports = [], inject = [], useFactory, discover = [] } = asyncOptions.check(given) ?? {};
    for (const [name, list] of Object.entries({ imports, discover }))
      if (!Array.isArray(list)) throw invalidArgument(`the option ${name} of forRootAsync must be a list`);
    if (typeof useFactory !== 'function') throw invalidArgument('forRootAsync needs useFactory, a function that returns the options');
    const open = (options: ConclaveOptions | undefined, fixed: FixedValues | false): Promise<Conclave> => {
      const services = { ...servicesOf(discover), ...servicesOf(options?.discover) };
      return openConclave({ ...(options as ConclaveOptions), discover: services, ...(fixed && { fixed }) }, nestLogger());
    };
    const part = (provide: string, get: (conclave: Conclave) => object): FactoryProvider => ({
      provide,
      inject: [Conclave],
      useFactory: (conclave: Conclave) => orFailOnUse(() => get(conclave)),
    });
    const exported: FactoryProvider[] = [
      { provide: Conclave, inject: [optionsToken, tokens.fixed], useFactory: open },
      { provide: ConclaveHealthIndicator, inject: [Conclave], useFactory: (conclave: Conclave) => new ConclaveHealthIndicator(conclave) },
      part(tokens.client, (conclave) => conclave.client),
      part(tokens.settings, (conclave) => conclave.settings),
      part(tokens.flags, (conclave) => conclave.flags),
      ...discover.map((name) => part(tokens.service(name), (conclave) => conclave.service(name))),
    ];
    const hooks: FactoryProvider = {
      provide: Hooks,
      inject: [Conclave, DiscoveryService, HttpAdapterHost, ModulesContainer, ApplicationConfig],
      useFactory: (...injected: [Conclave, DiscoveryService, HttpAdapterHost, ModulesContainer, ApplicationConfig]) => {
        const [conclave, discovery, http, modules, config] = injected;
        if (conclave.failedStart !== undefined) followStart(modules, conclave.failedStart);
        // Nest asks the first global filter last, so those of the application win.
        config.getGlobalFilters().unshift(busyFilter(conclave, http));
        return new Hooks(conclave, { discovery, http, modules });
      },
    };
    return {
      module: ConclaveModule,
      global: true,
      imports: [DiscoveryModule, ...imports],
      providers: [{ provide: optionsToken, inject, useFactory }, { provide: tokens.fixed, useValue: false }, hooks, ...exported],
      exports: exported.map(({ provide }) => provide),
    };
  }
}

/**
 * Health indicator for `@nestjs/terminus`, with the result of {@link Conclave.health}.
 *
 * @example
 * ```ts
 * import type { HealthCheckService } from '@nestjs/terminus';
 *
 * function check(health: HealthCheckService, conclave: ConclaveHealthIndicator) {
 *   return health.check([() => conclave.isHealthy('conclave')]);
 * }
 * ```
 */
export class ConclaveHealthIndicator {
  readonly #conclave: Conclave;

  /** @internal */
  constructor(conclave: Conclave) {
    this.#conclave = conclave;
  }

  isHealthy<Key extends string = 'conclave'>(key: Key = 'conclave' as Key, options?: HealthCheckOptions): Record<Key, ConclaveHealth> {
    return { [key]: this.#conclave.health(options) } as Record<Key, ConclaveHealth>;
  }
}

/** Connects the hooks of Nest to the life cycle. */
class Hooks {
  readonly #conclave: Conclave;
  readonly #discovery: DiscoveryService;
  readonly #http: HttpAdapterHost;
  readonly #modules: ModulesContainer;
  /** Set when Nest begins its shutdown. Resolves when that has closed the client. */
  #closedByNest: PromiseWithResolvers<void> | undefined;
  #isAttached = false;

  constructor(
    conclave: Conclave,
    { discovery, http, modules }: { discovery: DiscoveryService; http: HttpAdapterHost; modules: ModulesContainer },
  ) {
    this.#modules = modules;
    this.#conclave = conclave;
    this.#discovery = discovery;
    this.#http = http;
  }

  onModuleInit(): void {
    const { route } = this.#conclave;
    if (route !== undefined) this.#http.httpAdapter?.all(route.path, route.listener);
  }

  async onApplicationBootstrap(): Promise<void> {
    // Nest repeats all hooks when the program tries a failed start again.
    if (!this.#isAttached) await this.#attach();
    this.#isAttached = true;
    await this.#conclave.start(() => this.#closeAfterSignal());
  }

  async #attach(): Promise<void> {
    const conclave = this.#conclave;
    const http = this.#http;
    // From NestJS 12 on, an application with a server has one hook that runs before all others.
    const isHooked = Boolean(http.httpAdapter) && this.#drainBefore(http.httpAdapter, 'beforeClose');
    const instances = this.#instances();
    const copies = checkMethods(this.#modules, conclave.life === undefined ? nestLogger() : conclave.client.runtime.log);
    for (const instance of instances) {
      if (!isHooked && instance !== this) this.#drainBefore(instance, 'onModuleDestroy');
      for (const duty of dutiesOf(instance)) if (!copies.has(instance)) await duty.start(conclave, instance);
    }
    http.listen$.subscribe(
      () => void conclave.listening(http.httpAdapter.getHttpServer() as NodeServer, http.httpAdapter.getInstance<object>()),
    );
  }

  async onModuleDestroy(): Promise<void> {
    this.#closedByNest ??= Promise.withResolvers();
    await this.#conclave.life?.drain();
  }

  async onApplicationShutdown(): Promise<void> {
    await this.#conclave.close();
    this.#closedByNest?.resolve();
  }

  /** With `enableShutdownHooks`, Nest shuts down too, and its hooks may use the client. */
  async #closeAfterSignal(): Promise<void> {
    await Promise.all([this.#conclave.life?.drain(), nextTurn()]);
    await (this.#closedByNest?.promise ?? this.#conclave.close());
  }

  /** Nest destroys global modules last, when others have closed what requests and jobs need. So their hooks wait for the drain. */
  #drainBefore(instance: object, hook: string): boolean {
    const original: unknown = hook in instance ? Reflect.get(instance, hook) : undefined;
    if (typeof original !== 'function' || this.#conclave.life === undefined) return false;
    return Reflect.set(instance, hook, async (...args: unknown[]): Promise<unknown> => {
      await this.onModuleDestroy();
      return await original.apply(instance, args);
    });
  }

  /** Returns the providers and controllers that live as long as the application. */
  #instances(): ReadonlySet<object> {
    const instances = new Set<object>();
    for (const wrapper of [...this.#discovery.getProviders(), ...this.#discovery.getControllers()]) {
      const isSingleton = wrapper.isDependencyTreeStatic() && !wrapper.isTransient;
      const lasting: unknown[] = isSingleton
        ? [wrapper.instance]
        : wrapper.getStaticTransientInstances().map((transient) => transient?.instance);
      for (const instance of lasting) if (typeof instance === 'object' && instance !== null) instances.add(instance);
    }
    return instances;
  }
}

/** Answers 503 to an HTTP request that has failed because a lock or the store was busy. */
function busyFilter(conclave: Conclave, http: HttpAdapterHost): ExceptionFilter {
  class BusyFilter {
    catch(error: Error, host: ArgumentsHost): void {
      // Other transports use their default if a filter returns nothing.
      if (host.getType() !== 'http') return;
      conclave.refused(error);
      new BaseExceptionFilter(http.httpAdapter).catch(new ServiceUnavailableException(), host);
    }
  }
  Catch(Object.defineProperty(class Busy {}, Symbol.hasInstance, { value: isBusy }))(BusyFilter);
  return new BusyFilter();
}

/** Nest creates every provider at the start. A part that the options leave out may fail only when the application uses it. */
function orFailOnUse(get: () => object): object {
  try {
    return get();
  } catch {
    // Nest and its packages probe every provider for these.
    const isProbe = (key: string | symbol): boolean => typeof key === 'symbol' || key in {} || /^(then$|_|on[A-Z]|before[A-Z])/.test(key);
    return new Proxy({}, { get: (target, key) => (isProbe(key) ? Reflect.get(target, key) : get()) });
  }
}

/** Passes on errors, and warnings with a code. Nest prints all levels by default, and a short outage that heals prints nothing. */
function nestLogger(): ConclaveLogger {
  const logger = new Logger('Conclave');
  const textOf = ({ code, err }: { readonly code?: unknown; readonly err?: unknown }, message: string): string =>
    `${typeof code === 'string' ? `[${code}] ` : ''}${message}${err === undefined ? '' : ` (${String(Object(err).message ?? err)})`}`;
  return {
    debug() {},
    info() {},
    warn: (fields, message) => ('code' in fields && fields.code !== undefined ? logger.warn(textOf(fields, message)) : undefined),
    error: (fields, message) => logger.error(textOf(fields, message)),
  };
}
