import { KnownOptions } from '@conclave/wire';
import type { TlsOptions } from '@conclave/wire/grpc-client';
import type { RequestOptions } from './call/procedure.ts';
import type { Identity } from './client-context.ts';
import type { ConnectOptions } from './connect-options.ts';
import type { ConsumeOptions } from './consume/consumer.ts';
import type { SyncOptions } from './discovery/endpoint-sync.ts';
import type { DiscoveryOptions } from './discovery/srv-discovery.ts';
import type { CompactOptions } from './kv/kv-client.ts';
import type { ScanOptions } from './kv/scan.ts';
import type { StmOptions } from './kv/stm.ts';
import type { PasswordCredentials, TokenCredentials } from './login/authenticator.ts';
import type { SessionOptions } from './session/open-session.ts';
import type { ViewOptions } from './view/view-options.ts';
import type { WatchOptions } from './watch/watch-options.ts';

const request = { deadlineMs: true, signal: true } as const;

/** Options nested in those of `connect`. */
const identity = new KnownOptions<Identity>('identity', { application: true, version: true, host: true, pid: true });
const credentials = new KnownOptions<PasswordCredentials & TokenCredentials>('connect({ credentials })', {
  username: true,
  password: true,
  preferred: true,
  token: true,
});
const tls = new KnownOptions<TlsOptions>('connect({ tls })', { ca: true, pin: true, cert: true, key: true, servername: true });
const sync = new KnownOptions<SyncOptions>('connect({ sync })', { intervalMs: true });
const discovery = new KnownOptions<DiscoveryOptions>('connect({ discovery })', { srv: true, name: true, resolveSrv: true });

export function warnOfConnect(options: ConnectOptions): void {
  connectOptions.warn(options);
  credentials.warn(options.credentials);
  identity.warn(options.identity || undefined);
  tls.warn(options.tls);
  sync.warn(options.sync);
  discovery.warn(options.discovery);
}

export const connectOptions: KnownOptions<ConnectOptions> = new KnownOptions('connect', {
  endpoints: true,
  discovery: true,
  tls: true,
  credentials: true,
  sync: true,
  transport: true,
  grpc: true,
  runtime: true,
  log: true,
  middleware: true,
  metrics: true,
  identity: true,
  namespace: true,
  deadlineMs: true,
  keepaliveMs: true,
  keepaliveTimeoutMs: true,
  ordered: true,
  lazy: true,
  signal: true,
});

export const compactOptions: KnownOptions<CompactOptions & RequestOptions> = new KnownOptions('compact', { ...request, physical: true });

export const scanOptions: KnownOptions<ScanOptions> = new KnownOptions('scan', {
  ...request,
  pageSize: true,
  revision: true,
  serializable: true,
  keysOnly: true,
  order: true,
});

export const stmOptions: KnownOptions<StmOptions> = new KnownOptions('stm', {
  ...request,
  isolation: true,
  guards: true,
  attemptsMax: true,
  once: true,
});

export const watchOptions: KnownOptions<WatchOptions> = new KnownOptions('watch', {
  startRevision: true,
  prevKv: true,
  ignore: true,
  notifyCreated: true,
  progressNotify: true,
  fragment: true,
  overflow: true,
  bufferedEventsMax: true,
  bufferedBytesMax: true,
  onCompacted: true,
  skipsProgress: true,
  signal: true,
});

export const viewOptions: KnownOptions<ViewOptions<string>> = new KnownOptions('view', { ...request, indexes: true, staleAfterMs: true });

export const consumeOptions: KnownOptions<ConsumeOptions> = new KnownOptions('consume', {
  cursor: true,
  start: true,
  guards: true,
  eventsMax: true,
  prevKv: true,
  signal: true,
});

export const sessionOptions: KnownOptions<SessionOptions> = new KnownOptions('session', {
  ...request,
  ttlSeconds: true,
  lazy: true,
  regains: true,
  from: true,
});
