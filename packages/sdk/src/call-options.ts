import type { TlsOptions } from '@conclave/wire/grpc-client';
import type { Identity } from './client-context.ts';
import type { ConnectOptions } from './connect-options.ts';
import type { ConsumeOptions } from './consume/consumer.ts';
import type { SyncOptions } from './discovery/endpoint-sync.ts';
import type { DiscoveryOptions } from './discovery/srv-discovery.ts';
import { KnownOptions } from './known-options.ts';
import type { ScanOptions } from './kv/scan.ts';
import type { PasswordCredentials, TokenCredentials } from './login/authenticator.ts';
import type { ViewOptions } from './view/view-options.ts';
import type { WatchOptions } from './watch/watch-options.ts';

const request = { deadlineMs: true, signal: true } as const;

/** Options nested in those of `connect`. */
const identity = new KnownOptions<Identity>('identity', { application: true, version: true, host: true, pid: true });
const credentials = new KnownOptions<Partial<PasswordCredentials & TokenCredentials>>('connect({ credentials })', {
  username: true,
  password: true,
  preferred: true,
  token: true,
});
const tls = new KnownOptions<TlsOptions>('connect({ tls })', { ca: true, pin: true, cert: true, key: true, servername: true });
const sync = new KnownOptions<SyncOptions>('connect({ sync })', { intervalMs: true });
const discovery = new KnownOptions<DiscoveryOptions>('connect({ discovery })', { srv: true, name: true, resolveSrv: true });

export function checkNestedOptions(options: ConnectOptions): void {
  credentials.check(options.credentials);
  identity.check(options.identity || undefined);
  tls.check(options.tls);
  sync.check(options.sync);
  discovery.check(options.discovery);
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

export const scanOptions: KnownOptions<ScanOptions> = new KnownOptions('scan', {
  ...request,
  pageSize: true,
  revision: true,
  serializable: true,
  keysOnly: true,
  order: true,
});

export const watchOptions: KnownOptions<Omit<WatchOptions, 'skipsProgress'>> = new KnownOptions(
  'watch',
  {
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
    signal: true,
  },
  ['skipsProgress'],
);

export const viewOptions: KnownOptions<ViewOptions<string>> = new KnownOptions('view', { ...request, indexes: true, staleAfterMs: true });

export const consumeOptions: KnownOptions<ConsumeOptions> = new KnownOptions('consume', {
  cursor: true,
  start: true,
  guards: true,
  eventsMax: true,
  prevKv: true,
  signal: true,
});
