/** Plugin for Fastify 4 and 5. */

import { errorMonitor } from 'node:events';
import type { FlagDefaults, FlagReader } from '@conclave/recipes';
import type { Logger } from '@conclave/sdk';
import type { FastifyInstance, FastifyPluginAsync, FastifyReply, FastifyRequest } from 'fastify';
import fastifyPlugin from 'fastify-plugin';
import type { Conclave } from './conclave.ts';
import { isBusy } from './errors.ts';
import type { FailedStart } from './failed-start.ts';
import { openConclave } from './open-conclave.ts';
import type { ConclaveOptions } from './options.ts';

/** Type of `fastify.conclave.settings.value`. Extend it with `declare module '@conclave/frameworks/fastify'`. */
// biome-ignore lint/suspicious/noEmptyInterface: applications add the members
export interface Settings {}

/**
 * Type of the option `flags.defaults`, which gives `request.flags` and `fastify.conclave.flags` their names and types. Extend it with
 * `declare module '@conclave/frameworks/fastify'`, like {@link Settings}.
 */
// biome-ignore lint/suspicious/noEmptyInterface: applications add the members
export interface DeclaredFlags {}

type Declared = keyof DeclaredFlags extends never ? FlagDefaults : Pick<DeclaredFlags, keyof DeclaredFlags>;

declare module 'fastify' {
  interface FastifyInstance {
    readonly conclave: Conclave<Settings, Declared>;
  }
  interface FastifyRequest {
    /** Flags as they were when this request first read them. They do not change while it runs. */
    readonly flags: FlagReader<Declared>;
  }
}

async function plugin(fastify: FastifyInstance, given: ConclaveOptions): Promise<void> {
  // Fastify passes its own options of `register` on.
  const {
    prefix: _prefix,
    logLevel: _level,
    logSerializers: _serializers,
    ...options
  } = given as ConclaveOptions & Record<'prefix' | 'logLevel' | 'logSerializers', unknown>;
  const conclave = await openConclave({ ...options, drainMs: options.drainMs ?? drainMsOfCli() }, loggerOf(fastify));
  fastify.addHook('onClose', () => conclave.close());
  fastify.decorate('conclave', conclave as Conclave<Settings>);

  // A WeakMap of requests would cost more than the flags that they read.
  const snapshot = Symbol('snapshot of the flags');
  if (options.flags !== undefined)
    fastify.decorateRequest('flags', {
      getter(this: FastifyRequest & { [snapshot]?: FlagReader }) {
        this[snapshot] ??= conclave.flags.snapshot();
        return this[snapshot];
      },
    });

  const { route } = conclave;
  if (route !== undefined) fastify.all(route.path, route.listener);

  const root = drainBeforeClose(fastify, conclave);
  if (conclave.failedStart !== undefined) followStart(root, conclave.failedStart);
  fastify.addHook('onError', (_request, reply, error, done) => {
    if (isBusy(error)) refuseIfUnhandled(reply, error, conclave);
    done();
  });
  fastify.addHook('onReady', () => conclave.start(() => root.close()));
  fastify.addHook('onListen', () => conclave.listening(fastify.server, fastify));
}

/** Fastify answers with 503 from the moment that `close` is called, before any hook. Callers must have left by then. */
function drainBeforeClose(fastify: FastifyInstance, conclave: Conclave): FastifyInstance {
  let root = fastify;
  while (!Object.hasOwn(root, 'close')) root = Object.getPrototypeOf(root) as FastifyInstance;
  const close = root.close.bind(root) as (done?: () => void) => Promise<undefined> | undefined;
  const drainAndClose = async (done?: () => void): Promise<undefined> => {
    await conclave.life?.drain();
    return await close(done);
  };
  return Object.assign(root, { close: drainAndClose });
}

/** Fastify has no hook for a start that fails, in a plugin, in a hook or at the port. */
function followStart(root: FastifyInstance, start: FailedStart): void {
  const register = root.register as (...args: unknown[]) => unknown;
  function registerAndFollow(this: FastifyInstance, ...args: unknown[]): unknown {
    start.attempt();
    const result = register.apply(this, args);
    this.after(((error: Error | null, done: (error: Error | null) => void) => {
      if (error) start.fail();
      done(error);
    }) as never);
    return result;
  }
  Object.assign(root, { register: registerAndFollow });

  // `ready` may have been called before this plugin was loaded, so a wrapper would come too late.
  const key = Object.getOwnPropertySymbols(root).find(({ description }) => description === 'fastify.state');
  const state = Object(key && Reflect.get(root, key)) as { readyResolver?: { promise: Promise<unknown> }; readyPromise?: Promise<unknown> };
  start.probe = () => void (state.readyResolver?.promise ?? state.readyPromise)?.catch(() => start.failForGood());

  const { server } = root;
  const listen = server.listen.bind(server) as (...args: unknown[]) => unknown;
  server.on(errorMonitor as never, () => server.listening || start.fail());
  server.listen = ((...args: unknown[]): unknown => {
    start.attempt();
    try {
      return listen(...args);
    } catch (error) {
      start.fail();
      throw error;
    }
  }) as typeof server.listen;
}

/** Replaces the error only when Fastify's default handler sends it. A handler of the plugin would displace the application's own. */
function refuseIfUnhandled(reply: FastifyReply, error: Error, conclave: Conclave): void {
  const send = reply.send.bind(reply);
  reply.send = ((payload?: unknown) => {
    if (payload !== error || reply.statusCode !== 500) return send(payload);
    conclave.refused(error);
    reply.code(503);
    return send(Object.assign(new Error('Service Unavailable'), { statusCode: 503 }));
  }) as typeof reply.send;
}

/** `fastify start` ends the process 500 ms after a signal, unless it is told otherwise. Returns a time that fits into that. */
function drainMsOfCli(): number | undefined {
  if (!/(\.bin[\\/]fastify|fastify-cli[\\/]cli\.js)$/.test(process.argv[1] ?? '')) return undefined;
  // The command has removed its arguments from `process.argv`.
  const words = (process.report.getReport() as { header: { commandLine: string[] } }).header.commandLine;
  const mayHaveDelay = words.some((word) => /^(-[gc]|--close-grace-delay|--config)/.test(word));
  return mayHaveDelay || process.env['FASTIFY_CLOSE_GRACE_DELAY'] !== undefined ? undefined : 100;
}

/** Returns undefined if the application logs nothing, which is Fastify's default, so that warnings still reach the process. */
function loggerOf({ log }: FastifyInstance): Logger | undefined {
  if (log.level === undefined || log.level === 'silent') return undefined;
  const child = log.child({ plugin: 'conclave' });
  const debug = child.debug.bind(child);
  return { debug, info: debug, warn: child.warn.bind(child), error: child.error.bind(child) };
}

/**
 * Connects, and adds `fastify.conclave` and `request.flags`. The service registers when it listens. On SIGTERM it drains, finishes
 * its requests and jobs, runs the hooks `onClose`, and exits with 0.
 *
 * @example
 * ```ts
 * import conclave from '@conclave/frameworks/fastify';
 * import Fastify from 'fastify';
 *
 * const app = Fastify();
 * await app.register(conclave, { name: 'cart', url: '127.0.0.1:2379', flags: 'shop' });
 * app.get('/checkout', (request) => (request.flags.boolean('new-checkout', false) ? 'new' : 'old'));
 * console.log((await app.inject('/checkout')).body); // old
 * await app.close();
 * ```
 */
const conclavePlugin: FastifyPluginAsync<ConclaveOptions<Declared>> = fastifyPlugin(plugin, {
  name: 'conclave',
  fastify: '^4.23.0 || ^5.0.0',
});

export default conclavePlugin;
