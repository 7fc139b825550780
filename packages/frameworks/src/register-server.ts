import { Server } from 'node:net';
import type { Registration } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { handedOut, KnownOptions, resultOf, waitUntil } from '@conclave/sdk/internal';
import { invalidArgument } from './errors.ts';
import { LifeCycle, type ServerRegistration, type ShutdownOptions } from './life-cycle.ts';
import type { NodeServer } from './requests.ts';

const serverOptions = new KnownOptions<RegisterServerOptions>(
  'registerServer',
  {
    host: true,
    address: true,
    id: true,
    state: true,
    weight: true,
    zone: true,
    tags: true,
    version: true,
    metadata: true,
    health: true,
    session: true,
    ttlSeconds: true,
    layout: true,
    timeoutMs: true,
    lazy: true,
    drainMs: true,
    shutdownTimeoutMs: true,
    streamTimeoutMs: true,
    handleSignals: true,
    onClose: true,
  },
  ['fixed', 'signal'],
);

/** Options of {@link registerServer}. */
export interface RegisterServerOptions extends ServerRegistration, ShutdownOptions {
  /** Called when requests and jobs have finished, and before the client closes. Close your database here. */
  readonly onClose?: (() => unknown) | undefined;
}

/** Server that is registered as an instance of a service. Created by {@link registerServer}. */
export interface RegisteredServer extends AsyncDisposable {
  /** Entry of the instance, for its state and for changes. Its `id` is the address, unless you have set one. */
  readonly registration: Registration;
  /** Aborts when the shutdown begins. End loops and long responses with it. */
  readonly signal: AbortSignal;
  /** Shuts down as SIGTERM does, but does not exit. Idempotent. Rejects with the error of `onClose`. */
  readonly close: () => Promise<void>;
}

/** A server that does not listen by then was most likely never told to. */
const listenMs = 10_000;

/**
 * Registers a server as an instance of a service, under its real address, once it listens. On SIGTERM or SIGINT the instance
 * drains, the server finishes its requests, the client finishes its jobs and closes, and the process exits with 0.
 *
 * @throws ConclaveError `invalid-argument`, and the errors of `register`; the error of the server if it cannot listen. Server and
 * client then stay open
 * @example
 * ```ts
 * import { createServer } from 'node:http';
 *
 * const server = createServer((request, response) => response.end('hello')).listen(0, '127.0.0.1');
 * const { registration, close } = await registerServer(client, 'cart', server, { drainMs: 100 });
 * console.log(registration.state); // up
 * await close();
 * ```
 */
export async function registerServer(
  client: Client,
  service: string,
  server: NodeServer,
  options: RegisterServerOptions = {},
): Promise<RegisteredServer> {
  if (typeof client?.drain !== 'function')
    throw invalidArgument(
      'the first argument must be the client returned by connect. For a namespace, use the option namespace of connect',
    );
  if (!(server instanceof Server))
    throw invalidArgument('the third argument must be the server, not the application: pass the result of app.listen() or of serve()');
  const { drainMs, shutdownTimeoutMs, streamTimeoutMs, handleSignals, onClose, ...registering } = serverOptions.check(options) ?? {};
  if (onClose !== undefined && typeof onClose !== 'function') throw invalidArgument('onClose must be a function');
  const life = new LifeCycle(client, service, { drainMs, shutdownTimeoutMs, streamTimeoutMs, handleSignals });
  let closed: Promise<void> | undefined;
  const close = (): Promise<void> => {
    closed ??= life
      .drain()
      .then(() => life.cleanUp(async () => void (await resultOf(await onClose?.(), () => [client.context.closed]))))
      .finally(() => life.close());
    return closed;
  };
  try {
    life.serve(server);
    await listening(client, server);
    life.onSignals(close);
    const registration = await life.register(server, registering);
    return handedOut({ registration, signal: life.signal, close, [Symbol.asyncDispose]: close });
  } catch (error) {
    life.cancel();
    throw error;
  }
}

function listening(client: Client, server: NodeServer): Promise<void> {
  return waitUntil<void>(
    client,
    { deadlineMs: listenMs },
    (resolve, reject) => {
      if (server.listening) resolve();
      server.once('listening', resolve).once('error', reject);
      return () => server.off('listening', resolve).off('error', reject);
    },
    () => {
      throw invalidArgument('the server does not listen: call listen() before you await registerServer');
    },
  );
}
