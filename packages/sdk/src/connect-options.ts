import type { GrpcImplementation, Logger, Runtime, Transport } from '@conclave/wire';
import type { TlsOptions } from '@conclave/wire/grpc-client';
import type { Middleware } from './call/middleware.ts';
import type { Identity } from './client-context.ts';
import type { SyncOptions } from './discovery/endpoint-sync.ts';
import type { DiscoveryOptions } from './discovery/srv-discovery.ts';
import type { Key } from './kv/text.ts';
import type { Credentials } from './login/authenticator.ts';
import type { Metrics } from './metrics/metrics.ts';

export interface ConnectOptions {
  /**
   * Members to connect to: `host:port`, `http://host:port`, `https://host:port`, `[v6]:port` or `unix:/path`, as a list or
   * separated by commas. Calls are spread over the reachable ones. Either all endpoints use TLS or none. Required unless
   * `discovery` is set.
   */
  readonly endpoints?: string | readonly string[] | undefined;
  /**
   * Finds the members through DNS SRV records, as etcd's tools do with `--discovery-srv`. TLS is used when there are SRV records
   * for it, and is required when `tls` is set. Calls go to the reachable endpoints with the best priority, in proportion to their
   * weights. DNS is queried again when no endpoint is reachable, and every `sync.intervalMs`. Without `tls.ca` or `tls.pin`,
   * TLS endpoints outside the domain are ignored: a forged record could otherwise name any host that has a valid certificate.
   */
  readonly discovery?: DiscoveryOptions | undefined;
  /**
   * Certificates for TLS: the trusted CAs, and the client's own certificate. Files are read again for each connection
   * attempt, so replaced certificates take effect without a restart; open connections are kept. Default: endpoints with
   * `https://` use TLS and are verified against Node's built-in CAs.
   */
  readonly tls?: TlsOptions | undefined;
  /**
   * Username and password, or a token from another source. The client obtains a token and renews it when the server asks for
   * that, without interrupting calls, watches or leases. Ignored by servers without authentication. Default: none; the server may
   * identify the client by the certificate in `tls`.
   */
  readonly credentials?: Credentials | undefined;
  /**
   * Updates the endpoints from the member list periodically, as `client.sync()` does once. Without `discovery`, this only works
   * if clients can reach the addresses that members advertise (`--advertise-client-urls`). Default: endpoints are not updated.
   */
  readonly sync?: SyncOptions | undefined;
  /** Opens the connections. Default: gRPC over TCP, TLS or unix sockets. */
  readonly transport?: Transport | undefined;
  /** gRPC implementation, unless `transport` is set: the built-in HTTP/2 client, or `@grpc/grpc-js`. Default: `built-in`. */
  readonly grpc?: GrpcImplementation | undefined;
  /** Clocks, timers, random numbers and log. Default: those of the system. */
  readonly runtime?: Runtime | undefined;
  /**
   * Receives operational events: endpoints lost and recovered, tokens obtained, watches that lost their stream, leases at risk. A
   * pino logger can be passed as is. Values, passwords and tokens are never logged. If the logger throws, the operation being
   * logged continues, and the first such error is rethrown as an uncaught exception. `false` silences the client and its
   * recipes. Default: the log of `runtime`. That of the system reports work that is not being done, and values that may be stale,
   * as process warnings, and prints nothing else.
   */
  readonly log?: Logger | false | undefined;
  /** Functions that every call and stream passes through, in this order. Default: none. */
  readonly middleware?: readonly Middleware[] | undefined;
  /** Receives measurements. Default: none are taken. */
  readonly metrics?: Metrics | undefined;
  /**
   * Names under which the recipes record this program in locks, runs of jobs, registrations and changes. `false` records none.
   * Default: see {@link Identity}.
   */
  readonly identity?: Identity | false | undefined;
  /** Prefix for every key. Text with a line end, quotes or a space at its ends is refused, but bytes are not. Default: none. See `Namespace`. */
  readonly namespace?: Key | undefined;
  /**
   * Timeout for `connect`, and for calls that do not set their own, in milliseconds. Default: 5000. Without this option, `connect`
   * waits up to 60 s for a slow login at a member that works, with a warning.
   */
  readonly deadlineMs?: number | undefined;
  /**
   * Silence on an open stream after which the client pings the server, in milliseconds. Default: 10,000. Values below 6000 are
   * raised to 6000, because servers disconnect clients that ping more often. Pending calls are checked much sooner.
   */
  readonly keepaliveMs?: number | undefined;
  /**
   * Time the server has to answer a ping before the connection is dropped, in milliseconds. Default: 2000, at least 100. Values from
   * 2000 are raised to up to 10,000 while the whole store is slow.
   */
  readonly keepaliveTimeoutMs?: number | undefined;
  /**
   * Makes `serializable` reads monotonic: a response older than the highest revision the client had seen when the read began is
   * discarded, and the read is retried, on another member if possible. When its time runs out, it rejects with `stale`. Other
   * reads are always monotonic. Default: false.
   */
  readonly ordered?: boolean | undefined;
  /** Returns without waiting for a reachable endpoint. Default: false. */
  readonly lazy?: boolean | undefined;
  /** Aborts connecting. Has no effect once the client is connected. */
  readonly signal?: AbortSignal | undefined;
}
