import { AsyncLocalStorage } from 'node:async_hooks';
import { type RegisterOptions, type Registration, register } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { numberOrType, sharedByCopies, sleep, within } from '@conclave/sdk/internal';
import { addressOf, betterHost } from './address.ts';
import { invalidArgument } from './errors.ts';
import { healthFor } from './health-path.ts';
import { type Limits, type NodeServer, Requests } from './requests.ts';
import { stopOnSignals } from './signals.ts';

/** Options for the end of a service. */
export interface ShutdownOptions {
  /** Time for which the server still answers after the shutdown has begun, so that callers notice, in milliseconds. Default: 1000. */
  readonly drainMs?: number | undefined;
  /**
   * Time that requests and jobs get to finish, in milliseconds. After that they are cut short, with a warning and the exit code 1.
   * Default: 25,000, because Kubernetes kills a process after 30 s.
   */
  readonly shutdownTimeoutMs?: number | undefined;
  /**
   * Time from the start of the shutdown for which it waits for event streams, in milliseconds. They are then cut with a warning. Keep it
   * well below 10 s under Docker, which kills a process after that. Default and upper limit: 1 s less than `shutdownTimeoutMs`.
   */
  readonly streamTimeoutMs?: number | undefined;
  /** Shuts down and exits on SIGTERM and SIGINT. With false, your program does that. Default: true. */
  readonly handleSignals?: boolean | undefined;
}

/** Options of `register`, for a server whose address is known only once it listens. */
export interface ServerRegistration extends Omit<RegisterOptions, 'address' | 'drainMs' | 'fixed' | 'signal'> {
  /**
   * Name or IP address under which callers reach this machine. Default: the address on which the server listens. If that is
   * `0.0.0.0` or `::`, an address of the machine, preferably in the network of the store.
   */
  readonly host?: string | undefined;
  /** Whole address, if callers reach the server under another port, or a URL. Default: `host` and the port of the server. */
  readonly address?: string | undefined;
}

/** Time after `shutdownTimeoutMs` for the program's own cleanup, and for the release of locks. */
const cleanUpMs = 4_000;
/** Time before the end of `shutdownTimeoutMs` at which event streams are cut, so that their handlers can end. At most a tenth of it. */
const streamMarginMs = 1_000;
const dayMs = 86_400_000;

/** Part of a life cycle that the others see. Those of another copy of this package cannot read its private fields. */
interface Peer {
  readonly client: Client;
  served(): Promise<unknown> | undefined;
}

/** Life cycles that are not closed. Several can share a client, such as a public server and one for operators. */
const open = sharedByCopies('life-cycles', new Map<LifeCycle, Peer>());

/** Registers a service when its server listens, and ends it in an order that loses no request and no job. All adapters use it. */
export class LifeCycle {
  readonly #client: Client;
  readonly #name: string;
  readonly #drainMs: number;
  readonly #timeoutMs: number;
  readonly #streamTimeoutMs: number;
  readonly #handlesSignals: boolean;
  readonly #stopping = new AbortController();
  #ignoreSignals: (() => void) | undefined;
  readonly #servers: Requests[] = [];
  #registration: Promise<Registration> | undefined;
  /** Resolves when the server has stopped, with a description of the requests that were cut short. */
  #served: Promise<string | undefined> | undefined;
  #drain: Promise<void> | undefined;
  #isCutShort = false;
  /** End of the time for the drain, on the monotonic clock. Undefined unless the drain is running. */
  #drainEndsAt: number | undefined;
  readonly #ended = Promise.withResolvers<void>();
  readonly #inCleanup = new AsyncLocalStorage<true>();
  #hasWarnedOfClient = false;

  constructor(client: Client, name: string, options: ShutdownOptions) {
    const { drainMs = 1_000, shutdownTimeoutMs = 25_000, handleSignals = true } = options;
    const streamTimeoutMs = options.streamTimeoutMs ?? shutdownTimeoutMs;
    if (!(typeof shutdownTimeoutMs === 'number' && shutdownTimeoutMs > 0 && shutdownTimeoutMs <= dayMs))
      throw invalidArgument(`shutdownTimeoutMs must be a number above 0, and at most a day, not ${numberOrType(shutdownTimeoutMs)}`);
    if (!(typeof drainMs === 'number' && drainMs >= 0 && drainMs < shutdownTimeoutMs))
      throw invalidArgument(`drainMs must be 0 or more, and below shutdownTimeoutMs (${shutdownTimeoutMs}), not ${numberOrType(drainMs)}`);
    if (!(typeof streamTimeoutMs === 'number' && streamTimeoutMs >= 0 && streamTimeoutMs <= shutdownTimeoutMs))
      throw invalidArgument(
        `streamTimeoutMs must be from 0 to shutdownTimeoutMs (${shutdownTimeoutMs}), not ${numberOrType(streamTimeoutMs)}`,
      );
    if (typeof handleSignals !== 'boolean') throw invalidArgument(`handleSignals must be true or false, not ${String(handleSignals)}`);
    this.#client = client;
    this.#name = name;
    this.#drainMs = drainMs;
    this.#timeoutMs = shutdownTimeoutMs;
    this.#streamTimeoutMs = Math.min(streamTimeoutMs, shutdownTimeoutMs - Math.min(streamMarginMs, shutdownTimeoutMs / 10));
    this.#handlesSignals = handleSignals;
    open.set(this, { client, served: () => this.#served });
  }

  /** Aborts when the shutdown begins. */
  get signal(): AbortSignal {
    return this.#stopping.signal;
  }

  /** @param close - ends the application, and calls `drain` and `close` on its way */
  onSignals(close: () => Promise<unknown>): void {
    if (!this.#handlesSignals) return;
    const warn = (predicate: string, err?: unknown): false => {
      this.#client.runtime.log.error({ code: 'CONCLAVE_SHUTDOWN_FAILED', err }, `the service ${this.#name} ${predicate}`);
      return false;
    };
    this.#ignoreSignals ??= stopOnSignals({
      limitMs: this.#timeoutMs + cleanUpMs,
      stop: () =>
        close().then(
          () => !this.#isCutShort,
          (err: unknown) => warn('has failed to shut down: correct its cleanup', err),
        ),
      onHeldUp: () =>
        this.#client.runtime.log.warn(
          { code: 'CONCLAVE_EXIT_DELAYED' },
          `the service ${this.#name} has shut down, but waits for another listener of the signal: let that listener call process.exit()`,
        ),
      onStuck: () => warn('exits before its cleanup has ended: find the hook that hangs, or raise shutdownTimeoutMs'),
    });
  }

  /** Makes the shutdown wait for the requests of a server. Servers stop one after the other, in the order of these calls. */
  serve(server: NodeServer): void {
    this.#servers.push(new Requests(server, this.#client.runtime, () => this.#checkClient()));
  }

  #checkClient(): void {
    if (!this.#client.context.closed.aborted || this.#hasWarnedOfClient || !open.has(this)) return;
    this.#hasWarnedOfClient = true;
    const message =
      `the service ${this.#name} answers requests although its client is closed, so its settings and flags are frozen and its jobs ` +
      'do not run: declare the client with const instead of await using, and let the shutdown close it';
    this.#client.runtime.log.error({ code: 'CONCLAVE_CLIENT_CLOSED' }, message);
  }

  /** Registers a server that listens. Once the shutdown has begun, the registration is not stored. */
  async register(server: NodeServer, { host, address, ...options }: ServerRegistration): Promise<Registration> {
    assertRegistration({ host, address });
    const endpoints = this.#client.state.endpoints.map((endpoint) => endpoint.address);
    if (this.signal.aborted) this.#registration = register(undefined, this.#name, { address: 'nowhere', state: 'draining', fixed: true });
    else {
      const own = address ?? addressOf(server.address(), { host, endpoints });
      const health = healthFor(server, options.health, own);
      this.#registration = register(this.#client, this.#name, { ...options, drainMs: this.#drainMs, address: own, health });
      if (address === undefined && host === undefined) void this.#checkRoute(server, own, endpoints);
    }
    return await this.#registration;
  }

  async #checkRoute(server: NodeServer, own: string, endpoints: readonly string[]): Promise<void> {
    const better = await betterHost(server.address(), { host: undefined, endpoints });
    if (better === undefined) return;
    const message =
      `the service ${this.#name} registers the address ${own}, but reaches the store from ${better}: ` +
      'set the option host (register.host in NestJS and Fastify) to the address that callers can reach';
    this.#client.runtime.log.warn({ code: 'CONCLAVE_ADDRESS_GUESSED' }, message);
  }

  /** Runs the health check to verify the settings of a trial. Passes while the server does not listen yet, or is shutting down. */
  async verify(signal: AbortSignal): Promise<void> {
    // The caller of `register` has got its error.
    const registration = await this.#registration?.catch(() => undefined);
    const failure = await registration?.checkNow(signal);
    if (failure && !this.signal.aborted) throw new Error(`the health check fails: ${failure}`);
  }

  /** Leaves the service, and finishes its requests and jobs within the time limit. Idempotent, and never rejects. */
  drain(): Promise<void> {
    this.#drain ??= this.#drainNow().finally(() => (this.#drainEndsAt = undefined));
    return this.#drain;
  }

  /** Runs the cleanup of the program. If that disposes of the client, it does not wait for the shutdown, of which it is a part. */
  cleanUp<Result>(cleanup: () => Result): Result {
    return this.#inCleanup.run(true, cleanup);
  }

  /** Drains, and closes the client unless another server still uses it. */
  async close(): Promise<void> {
    await this.drain();
    this.cancel();
    for (const requests of this.#servers) requests.cutSoon();
    if (this.#peers.length === 0) await this.#client.close();
  }

  /** Stops listening for signals, and leaves server and client as they are. */
  cancel(): void {
    open.delete(this);
    this.#ignoreSignals?.();
    this.#client.context.disposalWaits.delete(this.#delayDisposal);
    this.#ended.resolve();
  }

  readonly #delayDisposal = (): Promise<void> | undefined => {
    if (this.#inCleanup.getStore()) return undefined;
    const { runtime } = this.#client;
    // A disposal after the drain may come from a hook of the framework, which the shutdown waits for in turn.
    const drainLeftMs = this.#drainEndsAt === undefined ? 0 : this.#drainEndsAt - runtime.monotonic();
    return within(runtime, drainLeftMs + cleanUpMs, this.#ended.promise);
  };

  get #peers(): readonly Peer[] {
    return [...open.values()].filter((other) => other.client === this.#client);
  }

  async #drainNow(): Promise<void> {
    const client = this.#client;
    const { runtime } = client;
    const endsAt = runtime.monotonic() + this.#timeoutMs;
    this.#drainEndsAt = endsAt;
    client.context.disposalWaits.add(this.#delayDisposal);
    let timer: { cancel(): void } | undefined;
    const timeUp = new Promise<void>((resolve) => (timer = runtime.timer(this.#timeoutMs, resolve)));
    // Jobs stop at once. Requests may still take locks, so the wait comes after them.
    const letDrain = client.context.addWork(`the requests of ${this.#name}`, () => undefined);
    const streamsEndAt = runtime.monotonic() + this.#streamTimeoutMs;
    let unanswered = this.#servers.length;
    const onAnswered = (): void => {
      if (--unanswered === 0) letDrain?.();
    };
    this.#served = this.#stopServing({ timeUp, streamsEndAt, onAnswered });
    // Waits until the other servers of the client have begun to drain, and until `#drain` is set for the listeners of `signal`.
    await Promise.resolve();
    this.#stopping.abort();
    const peers = this.#peers;
    const isLast = peers.every((peer) => peer.served() !== undefined);
    if (isLast) void client.drain();
    const unfinished = [await this.#served];
    letDrain?.();
    timer?.cancel();
    if (isLast) {
      await Promise.all(peers.flatMap((peer) => peer.served() ?? []));
      await client.drain({ timeoutMs: Math.max(1, endsAt - runtime.monotonic()) }).catch((error: Error) => unfinished.push(error.message));
    }
    const err = unfinished.filter((text) => text !== undefined).join('; ');
    if (err === '') return;
    this.#isCutShort = true;
    const message = `the service ${this.#name} cuts its work short after ${this.#timeoutMs} ms: end it sooner, or raise shutdownTimeoutMs`;
    runtime.log.error({ code: 'CONCLAVE_SHUTDOWN_TIMEOUT', err }, message);
    // Aborts the jobs, so that another process repeats them. After the program's cleanup they would count as failed.
    if (isLast) await client.close();
  }

  async #stopServing(limits: Limits): Promise<string | undefined> {
    if (this.#servers.length === 0) return undefined;
    for (const requests of this.#servers) requests.endConnections();
    // The caller of `register` has got its error.
    const left = this.#registration?.then((registration) => registration[Symbol.asyncDispose]()).catch(() => undefined);
    // A load balancer needs this time too, also if the service is not registered or the store is down.
    const noticed = sleep(this.#client.runtime, this.#drainMs);
    await Promise.race([Promise.all([left, noticed]), limits.timeUp]);
    const cut: (string | undefined)[] = [];
    for (const requests of this.#servers) cut.push(await requests.finish(limits));
    return cut.find((text) => text !== undefined);
  }
}

/** Checks the options that `register` does not know. */
export function assertRegistration({ host, address }: ServerRegistration): void {
  if (host === undefined) return;
  if (address !== undefined) throw invalidArgument('host cannot be combined with address, which contains it');
  if (typeof host !== 'string' || host === '' || /[/\s]|^([^:]*|\[.*\]):\d+$/.test(host))
    throw invalidArgument(`host must be a name or an IP address without a port, not "${String(host)}": for a port or a URL, use address`);
}
