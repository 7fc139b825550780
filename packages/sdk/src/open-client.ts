import {
  type GrpcImplementation,
  loggingRuntime,
  numberOrType,
  systemRuntime,
  type Timer,
  type Transport,
  timerMaxMs,
} from '@conclave/wire';
import type { TlsProblem } from '@conclave/wire/certificates';
import type { GrpcTransportOptions, TlsOptions } from '@conclave/wire/grpc-client';
import { assertObservers } from './call/observers.ts';
import { checkNestedOptions, connectOptions } from './call-options.ts';
import { Client, coreOf } from './client.ts';
import { assertIdentity } from './client-context.ts';
import { ConnectObserver } from './connect-observer.ts';
import type { ConnectOptions } from './connect-options.ts';
import { assertNamespace, isConnectUrl, optionsOfUrl, trimAddress } from './connect-url.ts';
import { describeEndpoints } from './connection/balancer.ts';
import { Engine } from './connection/engine.ts';
import { clampKeepalive } from './connection/liveness.ts';
import { withCountedTimers } from './counted-timers.ts';
import { EndpointSync } from './discovery/endpoint-sync.ts';
import { type Endpoints, parseEndpoints } from './discovery/parse-endpoints.ts';
import { SrvDiscovery } from './discovery/srv-discovery.ts';
import { ConclaveError, cancelled, invalidArgument } from './errors/conclave-error.ts';
import { KeyPrefix } from './kv/key-range.ts';
import { assertAtLeast, assertText, ownBytes, toBytes } from './kv/text.ts';
import { notIdentified } from './login/token.ts';
import { Meter } from './metrics/meter.ts';
import { waitUntil } from './timing/wait-until.ts';

const deadlineMsDefault = 5_000;
/** Timeout of `connect` without `deadlineMs`, while a healthy member is slow to check the password. */
const slowLoginMs = 60_000;
/** Time between checks whether that member still works. */
const slowLoginCheckMs = 500;
/** Time for which `connect` keeps waiting after that member last proved healthy. Overload causes elections and long silences. */
const slowLoginGraceMs = 15_000;
const syncFloorMs = 1_000;
/** Time to wait for the cluster IDs of the other endpoints once one endpoint is ready. */
const clusterReplyMs = 100;

/** Implements `connect`. Lives in its own file so that importing the package does not load the client. */
export async function openClient(where: string | ConnectOptions | undefined, more: ConnectOptions | undefined): Promise<Client> {
  const options = optionsOf(where, connectOptions.check(more) ?? {});
  const source = sourceOf(options);
  const credentials = options.credentials ?? undefined;
  if (credentials !== undefined && typeof credentials !== 'object')
    throw invalidArgument(`credentials must be { username, password } or { token }, not a ${typeof credentials}`);
  checkNestedOptions(options);
  if (credentials !== undefined && 'username' in credentials && credentials.username === '')
    throw invalidArgument('credentials.username is empty');
  // A numeric password would be encoded as an empty string.
  if (credentials !== undefined && 'password' in credentials && credentials.password !== undefined)
    assertText(credentials.password, 'credentials.password');
  if (credentials !== undefined && 'token' in credentials && credentials.token === '') throw invalidArgument('credentials.token is empty');
  const sync = options.sync ?? undefined;
  if (sync !== undefined) assertAtLeast('sync.intervalMs', sync.intervalMs, syncFloorMs);
  const keepalive = clampKeepalive(options.keepaliveMs, options.keepaliveTimeoutMs);
  assertObservers(options);
  if (options.runtime && typeof options.runtime.timer !== 'function')
    throw invalidArgument('runtime must be a Runtime, such as that of a test cluster');
  assertIdentity(options.identity);
  assertNamespace(where, options);
  const runtime = loggingRuntime(options.runtime ?? withCountedTimers(systemRuntime()), options.log);
  const deadlineMs = options.deadlineMs ?? deadlineMsDefault;
  if (typeof deadlineMs !== 'number' || !(deadlineMs > 0))
    throw invalidArgument(`deadlineMs must be a number above 0, not ${numberOrType(deadlineMs)}`);
  const startedAt = runtime.monotonic();
  const discovery = source instanceof SrvDiscovery ? source : undefined;
  const choice = source instanceof SrvDiscovery ? await source.lookUpWithin(runtime, deadlineMs, options.signal) : source;
  const tls = tlsOf(options, source.isSecure);
  await checkTls(tls, ['value']);
  const transport = options.transport ?? (await speakGrpc(options.grpc, { runtime, tls }));
  const ordered = options.ordered === true;
  const { middleware } = options;
  const meter = options.metrics && new Meter(options.metrics, runtime);
  const username = credentials !== undefined && 'username' in credentials ? credentials.username : undefined;
  const namespace = ownBytes(toBytes(options.namespace ?? '', 'namespace'));
  const observer = new ConnectObserver(() => runtime.monotonic());
  const engine = new Engine({
    choice,
    transport: observer.observing(transport),
    runtime,
    deadlineMs,
    keepalive,
    credentials,
    caller: username === undefined ? undefined : { username, namespace: Buffer.from(namespace).toString() },
    ordered,
    isSecure: tls !== undefined,
    sockets: options.transport === undefined ? { tls } : undefined,
    middleware,
    meter,
  });
  // This clock leaves out stalls of the process. It does not exist yet when the engine begins to connect.
  observer.now = () => engine.balancer.adaptiveTimeout.now();
  if (meter !== undefined) engine.attach(meter);
  const endpoints = new EndpointSync(engine, tls !== undefined, discovery);
  const client = new Client(coreOf(engine, endpoints, { identity: options.identity, observer }), new KeyPrefix(namespace));
  const limits = { deadline: startedAt + deadlineMs, loginDeadline: startedAt + (options.deadlineMs ?? slowLoginMs) };
  if (options.lazy !== true)
    await ready(engine, limits, options.signal).catch(async (error: unknown) => {
      // TLS files may have been in the middle of a renewal, so their problems are reported only after the deadline.
      if (options.signal?.aborted !== true) await checkTls(tls, ['value', 'file-contents']);
      throw error;
    });
  if (options.lazy !== true) await clusterKnown(engine);
  engine.balancer.fixCluster();
  engine.warnOfOutages();
  if (sync !== undefined) endpoints.repeat(sync.intervalMs);
  return client;
}

/** Merges the two arguments of `connect`. */
function optionsOf(where: string | ConnectOptions | undefined, more: ConnectOptions): ConnectOptions {
  if (typeof where === 'object' && where !== null) return connectOptions.check(where);
  if (typeof where !== 'string') {
    const given = where === undefined ? 'undefined (is an environment variable unset?)' : `a ${typeof where}`;
    throw invalidArgument(`connect needs an endpoint, not ${given}: write connect('127.0.0.1:2379')`);
  }
  const address = trimAddress(where);
  const said: ConnectOptions = isConnectUrl(address) ? optionsOfUrl(address) : { endpoints: address };
  const twice = Object.keys({ ...said, discovery: undefined }).find((name) => more[name as keyof ConnectOptions] !== undefined);
  if (twice !== undefined)
    throw invalidArgument(`"${twice}" is set both in the first argument of connect and in the options: remove one of them`);
  return { ...more, ...said };
}

/** Returns the endpoints, or the DNS discovery that finds them. */
function sourceOf(options: ConnectOptions): Endpoints | SrvDiscovery {
  const { endpoints, discovery, tls, transport } = options;
  if (transport !== undefined && transport !== null && typeof transport !== 'function')
    throw invalidArgument('transport must be a function, such as the transport of a server');
  if (endpoints !== undefined && discovery !== undefined)
    throw invalidArgument('endpoints and discovery cannot be combined: remove one of them');
  if (endpoints !== undefined) return parseEndpoints(endpoints, transport !== undefined);
  if (discovery === undefined || discovery === null) {
    const why = 'endpoints' in options ? ' (endpoints is undefined (is an environment variable unset?))' : '';
    throw invalidArgument(`connect needs endpoints${why}: write connect('127.0.0.1:2379')`);
  }
  // A custom transport decides itself whether to use TLS.
  const isSecure = tls !== undefined ? true : transport !== undefined ? false : undefined;
  return new SrvDiscovery(discovery, isSecure, (tls?.ca ?? tls?.pin) === undefined);
}

async function speakGrpc(implementation: GrpcImplementation = 'built-in', options: GrpcTransportOptions): Promise<Transport> {
  if (implementation === 'built-in') return (await import('@conclave/wire/http2-client')).http2Transport(options);
  if (implementation === 'grpc-js') return (await import('@conclave/wire/grpc-client')).grpcTransport(options);
  throw invalidArgument(`the option grpc must be "built-in" or "grpc-js", not ${JSON.stringify(implementation)}`);
}

/** Returns the TLS options for the transport, or undefined for plain connections. */
function tlsOf({ tls, transport }: ConnectOptions, isSecure: boolean | undefined): TlsOptions | undefined {
  if (tls === undefined && isSecure !== true) return undefined;
  if (transport !== undefined)
    throw invalidArgument('a custom transport handles TLS itself: pass the TLS options to it, and write endpoints without https://');
  if (isSecure === false) throw invalidArgument('the option tls is set, but the endpoints do not use TLS: write https://');
  if ((tls?.cert === undefined) !== (tls?.key === undefined)) throw invalidArgument('tls.cert and tls.key must be set together');
  return tls ?? {};
}

/** Throws if the certificates or the key cannot be used, for one of these reasons. */
async function checkTls(tls: TlsOptions | undefined, sources: readonly TlsProblem['source'][]): Promise<void> {
  const problem = tls && (await (await import('@conclave/wire/certificates')).tlsProblemOf(tls));
  if (problem !== undefined && sources.includes(problem.source)) throw invalidArgument(problem.message);
}

/** Instants on `runtime.monotonic()`. */
interface StartLimits {
  readonly deadline: number;
  /** Replaces `deadline` while a healthy member works on the login. Connecting again would only add to its load. */
  readonly loginDeadline: number;
}

/** Calls `giveUp` when the time for the start is over. Returns a function that cancels this. */
function limitStart({ runtime, authenticator }: Engine, { deadline, loginDeadline }: StartLimits, giveUp: () => void): () => void {
  let timer: Timer | undefined;
  let waitsUntil = Number.NEGATIVE_INFINITY;
  const check = (leftMs: number): void => {
    if (authenticator?.isServed === true) waitsUntil = runtime.monotonic() + slowLoginGraceMs;
    if (leftMs <= 0 || runtime.monotonic() >= waitsUntil) giveUp();
    else timer = runtime.timer(slowLoginCheckMs, () => check(loginDeadline - runtime.monotonic()));
  };
  const onDeadline = (): void => {
    if (loginDeadline > deadline && authenticator?.isServed === true) {
      const message = `the store is slow to check the password: waiting up to ${slowLoginMs / 1000} s. Start fewer clients at once, or set deadlineMs`;
      runtime.log.warn({ code: 'CONCLAVE_LOGIN_SLOW' }, message);
    }
    check(loginDeadline - deadline);
  };
  const delayMs = Math.max(1, deadline - runtime.monotonic());
  if (delayMs <= timerMaxMs) timer = runtime.timer(delayMs, onDeadline);
  return () => timer?.cancel();
}

/**
 * Waits for a ready endpoint and, with credentials, for a token. Gives up early if all endpoints have failed and one cannot be trusted.
 * Closes the engine on failure.
 */
async function ready(engine: Engine, limits: StartLimits, signal: AbortSignal | undefined): Promise<void> {
  try {
    await waitUntil<void>(
      engine,
      { signal },
      (resolve, reject) => {
        const endLimit = limitStart(engine, limits, () =>
          reject(engine.balancer.pick() === undefined ? notReached(engine) : notIdentified()),
        );
        const waiter = {
          onReady: () => (engine.authenticator === undefined ? resolve() : engine.authenticator.wait(waiter)),
          onToken: resolve,
          onRefused: reject,
        };
        if (engine.balancer.pick() === undefined) engine.balancer.wait(waiter);
        else waiter.onReady();
        const unsubscribe = engine.state.subscribe(({ endpoints }) => {
          if (engine.balancer.isUnreachable && endpoints.some(({ distrust }) => distrust !== undefined)) reject(notReached(engine));
        });
        return () => {
          endLimit();
          unsubscribe();
          engine.balancer.forget(waiter);
          engine.authenticator?.forget(waiter);
        };
      },
      (aborted) => {
        throw cancelled('connecting', aborted);
      },
    );
  } catch (error) {
    engine.close();
    throw error;
  }
}

/**
 * Waits for the cluster IDs of the other endpoints. If endpoints of several clusters are listed by mistake, all clients then
 * choose the same cluster, whichever endpoint answers first.
 */
async function clusterKnown(engine: Engine): Promise<void> {
  if (engine.authenticator !== undefined) engine.balancer.askClusterAgain();
  if (engine.balancer.isClusterKnown) return;
  await waitUntil<void>(
    engine,
    { deadlineMs: clusterReplyMs },
    (resolve) =>
      engine.state.subscribe(() => {
        if (engine.balancer.isClusterKnown) resolve();
      }),
    () => undefined,
  );
}

function notReached(engine: Engine): ConclaveError {
  const endpoints = engine.balancer.status();
  return new ConclaveError({
    code: 'unavailable',
    message: `no endpoint could be reached (${describeEndpoints(endpoints)})`,
    outcome: 'not-applied',
    details: { endpoints },
  });
}
