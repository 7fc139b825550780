import { AsyncLocalStorage } from 'node:async_hooks';
import type { Leadership, LeadOptions, Lock, LockName, LockOptions, ScheduleInterval, ScheduleOptions } from '@conclave/recipes';
import { notGenerator, sharedByCopies } from '@conclave/sdk/internal';
import { Inject } from '@nestjs/common';
import { Conclave, leadOptions, lockOptions } from '../conclave.ts';
import { invalidArgument } from '../errors.ts';

type Method = (...args: unknown[]) => unknown;

/** Background work that a decorator has declared. */
export interface Duty {
  /** Decorator as it is written, for messages. */
  readonly title: string;
  readonly key: string | symbol;
  /** Job or election, such as `the job "report"`. */
  readonly subject: string;
  start(conclave: Conclave, instance: object): unknown;
}

/** Duties by the prototype that declares them. */
const duties = sharedByCopies('nestjs-duties', new WeakMap<object, Duty[]>());
const injected = Symbol('conclave');
const heldLock = sharedByCopies('nestjs-lock', new AsyncLocalStorage<Lock>());

/**
 * Runs an async method of a provider or controller under a lock. Calls wait for their turn, also within one process. If the method
 * resolves with an Observable, the lock is held until that ends, and the caller gets its last value.
 *
 * @param name - name of the lock, several names, or a function that gets the arguments of the call and returns them
 * @example
 * ```ts
 * class Accounts {
 *   @Locked((id: string) => `accounts/${id}`, { timeoutMs: 5_000 })
 *   async withdraw(id: string, amount: number): Promise<void> {
 *     console.log(`takes ${amount} from ${id}`);
 *   }
 * }
 * ```
 */
export function Locked(
  name: LockName | ((...args: never[]) => LockName),
  options?: LockOptions,
): <Async extends (...args: never[]) => Promise<unknown>>(
  prototype: object,
  key: string | symbol,
  descriptor: TypedPropertyDescriptor<Async>,
) => void {
  lockOptions.check(options);
  return (prototype, key, descriptor) => {
    const title = titleOf('Locked', prototype, key, descriptor);
    const method = descriptor.value as unknown as Method;
    // Injection reaches instances of every scope, which a search at the start would not.
    Inject(Conclave)(prototype, injected);
    async function locked(this: { readonly [injected]?: Conclave } | undefined, ...args: unknown[]): Promise<unknown> {
      const conclave = this?.[injected];
      if (conclave === undefined)
        throw invalidArgument(`${title} needs an instance that Nest has created: list the class as a provider, instead of calling new`);
      const names = typeof name === 'function' ? name(...(args as never[])) : name;
      // Subscribes within `run`, so that `currentLock` also works in an Observable.
      return await conclave.lock(names, (held) => heldLock.run(held, () => held.resultOf(method.apply(this, args))), options);
    }
    // Decorators below this one, such as that of a route, have stored their metadata on the function.
    for (const one of Reflect.getOwnMetadataKeys(method)) Reflect.defineMetadata(one, Reflect.getOwnMetadata(one, method), locked);
    descriptor.value = Object.defineProperty(locked, 'name', { value: method.name }) as never;
  };
}

/**
 * Returns the lock of the innermost method with {@link Locked} that is running, for its `token` and its `signal`.
 *
 * @throws ConclaveError `invalid-argument` outside of such a method
 * @example
 * ```ts
 * class Reports {
 *   @Locked('reports')
 *   async write(): Promise<void> {
 *     console.log(`writes with the token ${currentLock().token}`);
 *   }
 * }
 * ```
 */
export function currentLock(): Lock {
  const held = heldLock.getStore();
  if (held === undefined) throw invalidArgument('currentLock() works only while a method with @Locked is running');
  return held;
}

/**
 * Runs a method at the times of a cron pattern or an interval, once in the fleet. It gets the arguments of the body of `schedule`.
 *
 * @example
 * ```ts
 * import type { Lock } from '@conclave/recipes';
 *
 * class Reports {
 *   @Scheduled('nightly-report', '0 3 * * *', { timezone: 'Europe/Berlin', retries: 2 })
 *   async write(held: Lock, dueAt: Date): Promise<void> {
 *     console.log(`report for ${dueAt.toISOString()}, with the token ${held.token}`);
 *   }
 * }
 * ```
 */
export function Scheduled(name: string, pattern: string | ScheduleInterval, options?: ScheduleOptions): MethodDecorator {
  if (typeof pattern !== 'string' && !('intervalMs' in Object(pattern)))
    throw invalidArgument(
      "@Scheduled needs a name and a pattern, such as @Scheduled('report', '0 3 * * *') or @Scheduled('sync', { intervalMs: 60_000 })",
    );
  return duty('Scheduled', `the job "${name}"`, (conclave, method) => conclave.schedule(name, pattern, method, options));
}

/**
 * Calls a method whenever this process is elected, as {@link Conclave.lead} does. Its work must end when `leadership.signal` aborts.
 * The check of the option `health` gets the instance as `this`.
 *
 * @example
 * ```ts
 * import { setInterval } from 'node:timers/promises';
 * import type { Leadership } from '@conclave/recipes';
 *
 * class Mailer {
 *   @WhileLeading('mailer')
 *   async poll({ signal }: Leadership): Promise<void> {
 *     for await (const _ of setInterval(1_000, undefined, { signal })) console.log('looks for mail');
 *   }
 * }
 * ```
 */
export function WhileLeading(name: string, options?: Omit<LeadOptions, 'signal' | 'fixed'>): MethodDecorator {
  leadOptions.check(options);
  return duty('WhileLeading', `the election "${name}"`, (conclave, method, instance) =>
    conclave.lead(name, (leadership: Leadership) => method(leadership), { ...options, health: boundTo(instance, options?.health) }),
  );
}

function boundTo(instance: object, health: LeadOptions['health']): LeadOptions['health'] {
  if (typeof health === 'function') return health.bind(instance);
  return typeof health?.check === 'function' ? { ...health, check: health.check.bind(instance) } : health;
}

/** Returns the duties of an instance or a prototype. An override inherits those of its method, unless it declares its own. */
export function dutiesOf(object: object | null): readonly Duty[] {
  if (object === null) return [];
  const own = duties.get(object) ?? [];
  const inherited = dutiesOf(Object.getPrototypeOf(object) as object | null);
  return [...own, ...inherited.filter(({ key }) => !own.some((one) => one.key === key))];
}

function duty(
  decorator: string,
  subject: string,
  start: (conclave: Conclave, method: Method, instance: object) => unknown,
): MethodDecorator {
  return (prototype, key, descriptor) => {
    const declared: Duty = {
      title: titleOf(decorator, prototype, key, descriptor),
      key,
      subject,
      // The method is looked up at each call, because other decorators may have replaced it.
      start: (conclave, instance) =>
        start(conclave, (...args) => Reflect.apply(Reflect.get(instance, key) as Method, instance, args), instance),
    };
    duties.getOrInsert(prototype, []).push(declared);
  };
}

function titleOf(decorator: string, prototype: object, key: string | symbol, descriptor: PropertyDescriptor | undefined): string {
  if (typeof prototype === 'function' || typeof descriptor?.value !== 'function')
    throw invalidArgument(`@${decorator} belongs on a method that is not static, and needs experimentalDecorators in tsconfig.json`);
  notGenerator(descriptor.value);
  return `@${decorator} on ${prototype.constructor.name}.${String(key)}`;
}
