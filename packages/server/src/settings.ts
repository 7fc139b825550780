import { totalmem } from 'node:os';
import type { GrpcImplementation } from '@conclave/wire';
import { typeOf } from '@conclave/wire';
import { tokenOptionsProblem } from './login/token-options.ts';
import { maxBodyBytes } from './storage/wal/record.ts';
import { cipherSuitesProblem } from './tls/cipher-suites.ts';

/**
 * All settings of a member: one row for each flag of `conclave-server`. `--help`, the options of `startServer` and the table in
 * docs/reference/server.md read the rows; after a change, `npx vitest run packages/server/src/cli/flags-table.test.ts -u` writes
 * that table.
 */
export interface Setting {
  /** Name of the flag, without dashes. The environment variable has the same name in capitals after `ETCD_`. */
  readonly flag: string;
  /** Earlier name of the flag, which still works. */
  readonly alias?: string;
  /** Form of the flag's value. `duration` is written as in Go (`1h30m`) and is a number of milliseconds in the program. A `switch` stands alone, or has any text after an equals sign. */
  readonly type: 'text' | 'list' | 'urls' | 'boolean' | 'count' | 'integer' | 'duration' | 'switch';
  /** Value without the flag. */
  readonly default: unknown;
  /** The strings that the command accepts; others exit with code 2. For an option of `startServer`, use `check`. Default: any. */
  readonly values?: readonly string[];
  /** Returns why a value is refused, in etcd's words; undefined if it is accepted. Runs for the command and for `startServer`. */
  check?(value: unknown, settings: MemberSettings): Problem;
  /** Description, in a line or two. */
  readonly help: string;
}

type Problem = string | undefined;

/** A request is stored in one record of the log, next to 1 MiB for its sender and header. */
const requestBytesMax = maxBodyBytes - 1024 * 1024;

const responseBytesMin = 1024 * 1024;
/** Keeps a response with its header below 2 GiB, the limit of protobuf. */
const responseBytesMax = 2047 * 1024 * 1024;
/** Keeps the rows of an entry, and the watches of a stream, below the 2^24 entries that a Map can have. */
export const countMax = 16_000_000;

function outside(flag: string, value: number, [min, max]: readonly [number, number]): Problem {
  return Number.isInteger(value) && value >= min && value <= max ? undefined : `--${flag} must be from ${min} to ${max} (set to ${value})`;
}

/** Largest number of streams that HTTP/2 can announce. */
export const streamsMax = 0xffff_ffff;

/** Empty: the default. */
type TlsVersion = '' | 'TLS1.2' | 'TLS1.3';
type TlsVersions = Readonly<Record<'tlsMinVersion' | 'tlsMaxVersion', TlsVersion>>;

function tlsVersionProblem(version: string): Problem {
  return ['', 'TLS1.2', 'TLS1.3'].includes(version) ? undefined : `unexpected TLS version "${version}" (must be one of: TLS1.2, TLS1.3)`;
}

/** Settings with the same default as a flag and as an option of `startServer`. */
export const memberSettings = {
  /** Milliseconds between heartbeats, at least 1. Default 100. */
  heartbeatMs: {
    flag: 'heartbeat-interval',
    type: 'count',
    default: 100,
    check: (ms: number): Problem => (ms > 0 ? undefined : `--heartbeat-interval must be >0 (set to ${ms}ms)`),
    help: 'Milliseconds between heartbeats.',
  },
  /** Milliseconds without a leader before an election: at least five heartbeats, at most 50,000. Default 1000. */
  electionMs: {
    flag: 'election-timeout',
    type: 'count',
    default: 1000,
    check: (ms: number, { heartbeatMs }: { readonly heartbeatMs: number }): Problem => {
      if (ms <= 0) return `--election-timeout must be >0 (set to ${ms}ms)`;
      if (5 * heartbeatMs > ms) {
        return `--election-timeout[${ms}ms] should be at least as 5 times as --heartbeat-interval[${heartbeatMs}ms]`;
      }
      return ms > 50_000 ? `--election-timeout[${ms}ms] is too long, and should be set less than 50000ms` : undefined;
    },
    help: 'Milliseconds without a leader before an election: at least 5 heartbeats, at most 50000.',
  },
  /** Ask the other members before an election whether this one could win it. Default true. */
  preVote: {
    flag: 'pre-vote',
    type: 'boolean',
    default: true,
    help: 'Ask the other members before an election whether this one could win it.',
  },
  /**
   * Maximum bytes of a request that goes through the log, up to 63 MiB. Connections accept 512 KiB more, so that a request which
   * is slightly too large is refused with etcd's error. Default 1.5 MiB.
   */
  maxRequestBytes: {
    flag: 'max-request-bytes',
    type: 'count',
    default: 1_572_864,
    check: (bytes: number): Problem =>
      bytes > requestBytesMax ? `--max-request-bytes must be at most ${requestBytesMax} (set to ${bytes})` : undefined,
    help: 'Maximum bytes of a request that changes data.',
  },
  /** Maximum operations in a transaction. Default 128. */
  maxTxnOps: {
    flag: 'max-txn-ops',
    type: 'count',
    default: 128,
    help: 'Maximum operations in a transaction.',
  },
  /** Maximum bytes of a response with keys, 1 to 2047 MiB. 0 (default): a quarter of the memory, at most 2047 MiB. */
  maxResponseBytes: {
    flag: 'max-response-bytes',
    type: 'count',
    default: 0,
    check: (bytes: number): Problem =>
      bytes === 0 ? undefined : outside('max-response-bytes', bytes, [responseBytesMin, responseBytesMax]),
    help: 'Maximum bytes of the response to a range, a deletion or a transaction. 0: a quarter of the memory, at most 2047 MiB.',
  },
  /** Budget in bytes for all requests and responses together, at least 4 MiB. 0 (default): an eighth of the memory, at most 512 MiB. */
  maxInFlightBytes: {
    flag: 'max-in-flight-bytes',
    type: 'count',
    default: 0,
    check: (bytes: number): Problem =>
      bytes === 0 ? undefined : outside('max-in-flight-bytes', bytes, [4 * 2 ** 20, Number.MAX_SAFE_INTEGER]),
    help: 'Budget for all requests and responses, at least 4 MiB. Beyond it, large reads wait. 0: an eighth of the memory, at most 512 MiB.',
  },
  /**
   * Maximum keys that a request deletes, and that a lease holds. The lowest value of all members counts. 0 (default): as many as
   * fit into Node's heap.
   */
  maxDeleteKeys: {
    flag: 'max-delete-keys',
    type: 'count',
    default: 0,
    check: (keys: number): Problem => outside('max-delete-keys', keys, [0, countMax]),
    help: 'Maximum keys that a request deletes or a lease holds; the lowest of all members counts. 0: as many as fit into the heap.',
  },
  /** Maximum watches on one stream. Default 1,000,000. */
  maxWatchesPerStream: {
    flag: 'max-watches-per-stream',
    type: 'count',
    default: 1_000_000,
    check: (watches: number): Problem => outside('max-watches-per-stream', watches, [1, countMax]),
    help: 'Maximum watches on one stream.',
  },
  /** Milliseconds between progress notifications for idle watches, at least 100. 0 stands for the default, 10 minutes. */
  watchProgressNotifyMs: {
    flag: 'watch-progress-notify-interval',
    alias: 'experimental-watch-progress-notify-interval',
    type: 'duration',
    default: 600_000,
    help: 'Interval of progress notifications for idle watches that requested them. 0: the default.',
  },
  /** Milliseconds from which a unary call is logged as slow. Default, and for 0: 300. */
  warningUnaryRequestMs: {
    flag: 'warning-unary-request-duration',
    alias: 'experimental-warning-unary-request-duration',
    type: 'duration',
    default: 300,
    help: 'Duration from which a request is logged as slow. 0: the default.',
  },
  /** Milliseconds from which applying a log entry is logged as slow. Default, and for 0: 100. */
  warningApplyMs: {
    flag: 'warning-apply-duration',
    alias: 'experimental-warning-apply-duration',
    type: 'duration',
    default: 100,
    help: 'Duration from which applying a log entry is logged as slow. 0: the default.',
  },
  /** Serve the API as JSON over HTTP, below `/v3/`. Default true. */
  enableGrpcGateway: {
    flag: 'enable-grpc-gateway',
    type: 'boolean',
    default: true,
    help: 'Serve the API as JSON over HTTP, below /v3/.',
  },
  /** Origins of the web pages that may use the gateway, such as `https://app.example`, or `*` for all. Default: none. */
  cors: {
    flag: 'cors',
    type: 'list',
    default: [] as readonly string[],
    check: (origins: readonly string[]): Problem => {
      const invalid = origins.find((origin) => !/^(\*?|[a-z][\w+.-]*:\/\/[^\s/*]+\/?)$/i.test(origin));
      return invalid === undefined ? undefined : `invalid origin "${invalid}" in --cors: write it as https://app.example, or * for all`;
    },
    help: "Origins of the web pages that may use the gateway: 'https://app.example'. '*' (the default in etcd): all.",
  },
  /** Host names that HTTP requests without TLS may name. Default `*`: all. */
  hostWhitelist: {
    flag: 'host-whitelist',
    type: 'list',
    default: ['*'] as readonly string[],
    help: "Host names that HTTP requests without TLS may name. '*': all.",
  },
  /** `extensive` adds the durations of calls to `/metrics`. Default `basic`. */
  metrics: {
    flag: 'metrics',
    type: 'text',
    default: 'basic' as 'basic' | 'extensive',
    check: (level: string): Problem =>
      ['basic', 'extensive'].includes(level) ? undefined : `unknown metrics "${level}": use basic or extensive`,
    help: "'extensive' adds the durations of calls to /metrics.",
  },
  /** Refuse a change of the members while too few of them are started or connected to survive it. Default true. */
  strictReconfigCheck: {
    flag: 'strict-reconfig-check',
    type: 'boolean',
    default: true,
    help: 'Refuse a change of the members that the cluster might not survive.',
  },
  /** Maximum number of learners. Default 1. */
  maxLearners: {
    flag: 'max-learners',
    alias: 'experimental-max-learners',
    type: 'count',
    default: 1,
    help: 'Maximum number of learners.',
  },
  /** Tokens that logins get: `simple` (default), or JWTs, such as `jwt,priv-key=jwt.key,sign-method=ES256,ttl=10m`. */
  authToken: {
    flag: 'auth-token',
    type: 'text',
    default: 'simple' as string,
    check: (text: string): Problem => tokenOptionsProblem(text),
    help: "Tokens that logins get: 'simple', or 'jwt,priv-key=FILE,pub-key=FILE,sign-method=RS256,ttl=5m'. Equal on all members.",
  },
  /** Seconds without use after which a simple token expires. 0 stands for the default, 300. */
  authTokenTtlSeconds: {
    flag: 'auth-token-ttl',
    type: 'count',
    default: 300,
    check: (seconds: number): Problem => (seconds < 0 ? `--auth-token-ttl must be >=0 (set to ${seconds})` : undefined),
    help: 'Seconds without use after which a simple token expires. 0: the default.',
  },
  /** Cost of hashing new passwords, 4 to 31. Each step doubles the time of a login. Default 10. */
  bcryptCost: {
    flag: 'bcrypt-cost',
    type: 'count',
    default: 10,
    help: 'Cost of hashing new passwords, 4 to 31. Each step doubles the time of a login.',
  },
  /** Applied entries kept for followers that lag. A follower that lags further receives a snapshot. Default 5000. */
  snapshotCatchUpEntries: {
    flag: 'snapshot-catchup-entries',
    alias: 'experimental-snapshot-catchup-entries',
    type: 'count',
    default: 5000,
    help: 'Applied entries kept for followers that lag. A follower that lags further receives a snapshot.',
  },
  /**
   * Bytes of data at which the database raises the alarm NOSPACE and refuses writes. 0 (default): 2 GiB. Below 0: no limit. Any value
   * but 0 ends the compaction by size of `startServer`, so set `autoCompactionRetention` with it.
   */
  quotaBackendBytes: {
    flag: 'quota-backend-bytes',
    type: 'integer',
    default: 0,
    help: 'Size of the database at which it refuses writes. 0: 2 GiB; below 0: no limit.',
  },
  /** Unused MiB in the database file from which a starting member defragments it. 0 (default): never. */
  bootstrapDefragThresholdMegabytes: {
    flag: 'bootstrap-defrag-threshold-megabytes',
    alias: 'experimental-bootstrap-defrag-threshold-megabytes',
    type: 'count',
    default: 0,
    help: 'Defragments the database at start if that frees at least this many MiB. 0: never.',
  },
  /** Unit of {@link autoCompactionRetention}. Default `periodic`. */
  autoCompactionMode: {
    flag: 'auto-compaction-mode',
    type: 'text',
    default: 'periodic' as 'periodic' | 'revision',
    check: (mode: string): Problem => (['periodic', 'revision'].includes(mode) ? undefined : `unknown auto-compaction-mode "${mode}"`),
    help: "'periodic' keeps the history of a period, 'revision' keeps a number of revisions.",
  },
  /** History to keep: milliseconds in the mode `periodic`, revisions in the mode `revision`. 0 (default): all. */
  autoCompactionRetention: {
    flag: 'auto-compaction-retention',
    // The command converts it: its unit depends on the mode.
    type: 'text',
    default: 0,
    help: "History to keep: a duration ('30m') or a number of hours, in the mode 'revision' a number of revisions. 0: all.",
  },
  /** Compare the data with the other members before serving clients. Default false. */
  initialCorruptCheck: {
    flag: 'experimental-initial-corrupt-check',
    type: 'boolean',
    default: false,
    help: 'Compare the data with the other members before serving clients.',
  },
  /** Milliseconds between comparisons of the members' data by the leader. 0: never, the default of etcd. Default 4 hours. */
  corruptCheckMs: {
    flag: 'corrupt-check-time',
    alias: 'experimental-corrupt-check-time',
    type: 'duration',
    default: 14_400_000,
    help: "Interval at which the leader compares the members' data. 0 (the default in etcd): never.",
  },
  /** Maximum number of open client connections. 0 (default): as many as the limit of open files allows. */
  maxClientConnections: {
    flag: 'max-client-connections',
    type: 'count',
    default: 0,
    help: 'Maximum number of open client connections. 0: as many as the limit of open files allows. Not in etcd.',
  },
  /** Maximum number of open calls on one connection. 0: no limit. Default 4096. */
  maxConcurrentStreams: {
    flag: 'max-concurrent-streams',
    type: 'count',
    default: 4096,
    check: (count: number): Problem => outside('max-concurrent-streams', count, [0, streamsMax]),
    help: 'Maximum number of open calls on one connection; clients queue further ones. 0: no limit, as in etcd by default.',
  },
  /** Milliseconds that a client with open calls must leave between pings. `grpc-js` allows any interval. Default 5000. */
  grpcKeepaliveMinTimeMs: {
    flag: 'grpc-keepalive-min-time',
    type: 'duration',
    default: 5000,
    help: "Shortest interval at which a client with open calls may ping. 'grpc-js' allows any.",
  },
  /** Milliseconds of silence after which a client is pinged. 0: never. Default 2 hours. */
  grpcKeepaliveIntervalMs: {
    flag: 'grpc-keepalive-interval',
    type: 'duration',
    default: 7_200_000,
    help: 'Silence after which a client is pinged. 0: never.',
  },
  /** Milliseconds for a client to answer a ping before its connection is closed. 0: no pings. Default 20,000. */
  grpcKeepaliveTimeoutMs: {
    flag: 'grpc-keepalive-timeout',
    type: 'duration',
    default: 20_000,
    help: 'Time for a client to answer a ping before its connection is closed. 0: no pings.',
  },
  /** PEM file with the certificate for https:// and unixs:// client URLs, followed by its intermediates. */
  certFile: {
    flag: 'cert-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file with the certificate for https:// and unixs:// client URLs, followed by its intermediates.',
  },
  /** PEM file with the private key of `certFile`. */
  keyFile: {
    flag: 'key-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file with the private key of --cert-file.',
  },
  /** PEM file of authorities. Every TLS client must have a certificate from one of them. */
  trustedCaFile: {
    flag: 'trusted-ca-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file of authorities. Every TLS client must have a certificate from one of them.',
  },
  /** Require a certificate of every TLS client, and log it in by the common name. Default false. */
  clientCertAuth: {
    flag: 'client-cert-auth',
    type: 'boolean',
    default: false,
    help: 'Require a certificate of every TLS client, and log it in by the common name.',
  },
  /** Revocation list of client certificates, as DER or PEM. */
  clientCrlFile: {
    flag: 'client-crl-file',
    type: 'text',
    default: '' as string,
    help: 'Revocation list of client certificates, as DER or PEM.',
  },
  /** Host names or IP addresses. A client's certificate must be valid for one of them. Default: any. */
  clientCertAllowedHostname: {
    flag: 'client-cert-allowed-hostname',
    type: 'list',
    default: [],
    help: "Host names or IP addresses. A client's certificate must be valid for one of them. Default: any.",
  },
  /** Common names. A client's certificate must have one of them. Default: any. */
  clientCertAllowedCn: {
    flag: 'client-cert-allowed-cn',
    type: 'list',
    default: [],
    help: "Common names. A client's certificate must have one of them. Default: any. etcd has this only in its configuration file.",
  },
  /** No effect: the gateway calls the member directly, without a certificate. */
  clientCertFile: {
    flag: 'client-cert-file',
    type: 'text',
    default: '' as string,
    help: 'No effect: the gateway calls the member directly, without a certificate.',
  },
  /** No effect: the private key of `clientCertFile`. */
  clientKeyFile: {
    flag: 'client-key-file',
    type: 'text',
    default: '' as string,
    help: 'No effect: the private key of --client-cert-file.',
  },
  /** Without `certFile`, serve clients with a self-signed certificate, and admit all. Default false. */
  autoTls: {
    flag: 'auto-tls',
    type: 'boolean',
    default: false,
    help: 'Without --cert-file, serve clients with a self-signed certificate, and admit all.',
  },
  /** PEM file with the certificate for https:// peer URLs, followed by its intermediates. */
  peerCertFile: {
    flag: 'peer-cert-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file with the certificate for https:// peer URLs, followed by its intermediates.',
  },
  /** PEM file with the private key of `peerCertFile`. */
  peerKeyFile: {
    flag: 'peer-key-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file with the private key of --peer-cert-file.',
  },
  /** PEM file of authorities. Both ends of a TLS connection between members must have a certificate from one of them. */
  peerTrustedCaFile: {
    flag: 'peer-trusted-ca-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file of authorities. Both ends of a TLS connection between members must have a certificate from one of them.',
  },
  /** Require a certificate of every member that connects. `peerTrustedCaFile` implies it. Default false. */
  peerClientCertAuth: {
    flag: 'peer-client-cert-auth',
    type: 'boolean',
    default: false,
    help: 'Require a certificate of every member that connects. --peer-trusted-ca-file implies it.',
  },
  /** Revocation list of members' certificates, as DER or PEM. */
  peerCrlFile: {
    flag: 'peer-crl-file',
    type: 'text',
    default: '' as string,
    help: "Revocation list of members' certificates, as DER or PEM.",
  },
  /** Common names. A member's certificate must have one of them. Default: any. */
  peerCertAllowedCn: {
    flag: 'peer-cert-allowed-cn',
    type: 'list',
    default: [],
    check: (names: readonly string[], { peerCertAllowedHostname }: { readonly peerCertAllowedHostname: readonly string[] }): Problem =>
      names.length > 0 && peerCertAllowedHostname.length > 0
        ? '--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive'
        : undefined,
    help: "Common names. A member's certificate must have one of them. Default: any.",
  },
  /** Host names or IP addresses. A member's certificate must be valid for one of them. Default: any. */
  peerCertAllowedHostname: {
    flag: 'peer-cert-allowed-hostname',
    type: 'list',
    default: [],
    help: "Host names or IP addresses. A member's certificate must be valid for one of them. Default: any.",
  },
  /** Accept a member's certificate from an address that it does not list, as behind NAT. Default false. */
  peerSkipClientSanVerification: {
    flag: 'peer-skip-client-san-verification',
    type: 'boolean',
    default: false,
    alias: 'experimental-peer-skip-client-san-verification',
    help: "Accept a member's certificate from an address that it does not list, as behind NAT.",
  },
  /** PEM file with the certificate for connecting to other members. Default: `peerCertFile`. */
  peerClientCertFile: {
    flag: 'peer-client-cert-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file with the certificate for connecting to other members. Default: --peer-cert-file.',
  },
  /** PEM file with the private key of `peerClientCertFile`. */
  peerClientKeyFile: {
    flag: 'peer-client-key-file',
    type: 'text',
    default: '' as string,
    help: 'PEM file with the private key of --peer-client-cert-file.',
  },
  /** Without `peerCertFile`, encrypt between members with self-signed certificates, and verify none. Default false. */
  peerAutoTls: {
    flag: 'peer-auto-tls',
    type: 'boolean',
    default: false,
    help: 'Without --peer-cert-file, encrypt between members with self-signed certificates, and verify none.',
  },
  /** Years for which a self-signed certificate is valid, at least 1. Default 1. */
  selfSignedCertValidity: {
    flag: 'self-signed-cert-validity',
    type: 'count',
    default: 1,
    check: (years: number, given: { readonly autoTls: boolean; readonly peerAutoTls: boolean }): Problem =>
      years < 1 && (given.autoTls || given.peerAutoTls) ? `--self-signed-cert-validity must be at least 1 (set to ${years})` : undefined,
    help: 'Years for which a self-signed certificate is valid.',
  },
  /** Lowest version of TLS for clients and members. Default `TLS1.2`. */
  tlsMinVersion: {
    flag: 'tls-min-version',
    type: 'text',
    default: 'TLS1.2' as TlsVersion,
    check: (version: string): Problem => tlsVersionProblem(version),
    help: "Lowest version of TLS for clients and members: 'TLS1.2' or 'TLS1.3'.",
  },
  /** Highest version of TLS. Default `TLS1.3`. */
  tlsMaxVersion: {
    flag: 'tls-max-version',
    type: 'text',
    default: '' as TlsVersion,
    check: (version: string, { tlsMinVersion }: TlsVersions): Problem =>
      version === 'TLS1.2' && tlsMinVersion === 'TLS1.3'
        ? 'min version (TLS1.3) is greater than max version (TLS1.2)'
        : tlsVersionProblem(version),
    help: "Highest version of TLS: 'TLS1.2' or 'TLS1.3'. Default: 'TLS1.3'.",
  },
  /** Cipher suites of TLS 1.2 by Go's names, best first. Default: ECDHE with AES or ChaCha20. */
  cipherSuites: {
    flag: 'cipher-suites',
    type: 'list',
    default: [],
    check: (names: readonly string[], { tlsMinVersion, tlsMaxVersion }: TlsVersions): Problem =>
      cipherSuitesProblem(names, tlsMinVersion, tlsMaxVersion),
    help: "Cipher suites of TLS 1.2 by Go's names, best first. Default: ECDHE with AES or ChaCha20.",
  },
  /** Implementation of gRPC that serves clients. Default `built-in`. */
  grpc: {
    flag: 'grpc',
    type: 'text',
    default: 'built-in' as GrpcImplementation,
    check: (grpc: string): Problem =>
      ['built-in', 'grpc-js'].includes(grpc) ? undefined : `unknown grpc "${grpc}": use built-in or grpc-js`,
    help: "Implementation of gRPC that serves clients: 'built-in', or 'grpc-js', which takes several times the CPU time.",
  },
} as const;

/** Limits, intervals and checks of a member. */
export type MemberSettings = ValuesOf<typeof memberSettings>;

/** Values of rows by name, with the types of their defaults. */
export type ValuesOf<Rows extends Readonly<Record<string, { readonly default: unknown }>>> = {
  readonly [Name in keyof Rows]: Widened<Rows[Name]['default']>;
};

type Widened<T> = T extends number ? number : T extends boolean ? boolean : T extends readonly string[] ? readonly string[] : T;

/** Flags whose options `startServer` declares itself: there, most have another default or type. */
export const addressSettings = {
  name: { flag: 'name', type: 'text', default: 'default' as string, help: 'Name of this member, shown in the member list.' },
  dataDir: {
    flag: 'data-dir',
    type: 'text',
    default: '' as string,
    help: "Directory of the log and the data, for one process at a time. Created if missing; any mode, owner or link works. Default: the name and '.etcd'.",
  },
  listen: {
    flag: 'listen-client-urls',
    type: 'urls',
    default: ['http://localhost:2379'],
    help: 'Where to serve clients: http(s):// with an IP address or localhost (both loopback addresses), or unix(s)://. Port 0: any.',
  },
  advertise: {
    flag: 'advertise-client-urls',
    type: 'urls',
    default: ['http://localhost:2379'],
    help: 'Client URLs in the member list. Required with --listen-client-urls. Port 0: the port in use.',
  },
  listenPeers: {
    flag: 'listen-peer-urls',
    type: 'urls',
    default: ['http://localhost:2380'],
    help: 'Where to serve the other members.',
  },
  listenHttp: {
    flag: 'listen-client-http-urls',
    type: 'urls',
    default: [],
    help: 'Where to serve HTTP: the JSON gateway, health checks and metrics. With it, the client URLs serve only gRPC.',
  },
  listenMetrics: {
    flag: 'listen-metrics-urls',
    type: 'urls',
    default: [],
    help: 'Where to serve only /metrics, /health, /livez and /readyz, which the client URLs serve as well.',
  },
  peerUrls: {
    flag: 'initial-advertise-peer-urls',
    type: 'urls',
    default: ['http://localhost:2380'],
    help: "This member's URLs for the other members. An initial member's id is derived from them and the token.",
  },
  initialCluster: {
    flag: 'initial-cluster',
    type: 'text',
    default: '' as string,
    help: "Members of the new cluster, or of the cluster to join: 'name=url,...'. Default: this member. Ignored once the data directory exists.",
  },
  initialClusterState: {
    flag: 'initial-cluster-state',
    type: 'text',
    default: 'new' as 'new' | 'existing',
    values: ['new', 'existing'],
    help: "'new' creates a cluster; 'existing' joins a cluster to which this member was added.",
  },
  clusterToken: {
    flag: 'initial-cluster-token',
    type: 'text',
    default: 'etcd-cluster' as string,
    help: 'Distinguishes this cluster from others; part of the ids of its members.',
  },
} as const;

export type LogLevel = 'debug' | 'info' | 'warn' | 'error' | 'panic' | 'fatal';

/** Flags of the command alone. */
export const commandSettings = {
  configFile: {
    flag: 'config-file',
    type: 'text',
    default: '' as string,
    help: 'YAML file with the settings. All other flags and variables are then ignored, as in etcd.',
  },
  featureGates: {
    flag: 'feature-gates',
    type: 'list',
    default: [],
    help: "'InitialCorruptCheck=true' is the same as --experimental-initial-corrupt-check. etcd's other gates have no effect.",
  },
  logLevel: {
    flag: 'log-level',
    type: 'text',
    default: 'info' as LogLevel,
    values: ['debug', 'info', 'warn', 'error', 'panic', 'fatal'],
    help: "Least severe level to log: 'debug', 'info', 'warn' or 'error'. 'panic' and 'fatal' count as 'error'.",
  },
  logFormat: {
    flag: 'log-format',
    type: 'text',
    default: 'json' as 'json' | 'console',
    values: ['json', 'console'],
    help: "'json', or 'console' for time, level, message and fields with tabs between them.",
  },
  logOutputs: {
    flag: 'log-outputs',
    type: 'list',
    default: ['default'],
    help: "'stderr', 'stdout' or files to append to. 'default' and 'systemd/journal' are stderr, which systemd sends to the journal.",
  },
} as const;

/** Every flag that has an effect, in the order of `--help`. The other flags of etcd are in cli/unsupported-flags.ts. */
export const settings: readonly Setting[] = [addressSettings, memberSettings, commandSettings].flatMap((rows): Setting[] =>
  Object.values(rows),
);

export const defaultSettings: MemberSettings = settingsOf({});

/** Returns the given settings, with the defaults for the others. */
export function settingsOf(given: Partial<MemberSettings>): MemberSettings {
  const values = Object.entries(memberSettings).map(([name, setting]) => [name, given[name as keyof MemberSettings] ?? setting.default]);
  return Object.fromEntries(values) as MemberSettings;
}

/** Returns why these settings are refused, in etcd's words; undefined if they are accepted. */
export function settingsProblem(given: MemberSettings): string | undefined {
  const rows = Object.entries<Setting>(memberSettings).map(([name, setting]) => ({
    name,
    setting,
    value: given[name as keyof MemberSettings] as unknown,
  }));
  // JavaScript callers may pass any type, and NaN is neither above nor below any limit.
  for (const { name, setting, value } of rows) {
    if (setting.type === 'list' && !(Array.isArray(value) && value.every((item) => typeof item === 'string'))) {
      return `${name} must be an array of strings, not ${Array.isArray(value) ? 'one with other items' : kindOf(value)}`;
    }
    if (name.endsWith('File') && typeof value !== 'string') return `${name} must be the path of a file as a string, not ${kindOf(value)}`;
    const expected = typeof setting.default;
    if (typeof value !== expected || Number.isNaN(value)) return `${name} must be a ${expected}, not ${kindOf(value)}`;
  }
  for (const { setting, value } of rows) {
    const problem = setting.check?.(value, given);
    if (problem !== undefined) return problem;
  }
  return undefined;
}

/** Describes a value of the wrong type. Never shows the value, which may be a key. */
export function kindOf(value: unknown): string {
  if (value === null || value === undefined || Number.isNaN(value)) return String(value);
  if (value instanceof URL) return 'a URL';
  if (ArrayBuffer.isView(value)) return 'bytes';
  if (Array.isArray(value)) return 'an array';
  return typeOf(value);
}

/** @throws TypeError unless the path is a string */
export function checkPath(name: string, path: unknown): void {
  const cure = path instanceof URL ? ': convert it with fileURLToPath of node:url' : '';
  if (typeof path !== 'string') throw new TypeError(`${name} must be a path as a string, not ${kindOf(path)}${cure}`);
}

const defaultQuotaBytes = 2 * 1024 * 1024 * 1024;

/** Returns the limit that {@link MemberSettings.quotaBackendBytes} sets; 0: none. */
export function quotaBytesOf({ quotaBackendBytes }: Pick<MemberSettings, 'quotaBackendBytes'>): number {
  return quotaBackendBytes === 0 ? defaultQuotaBytes : Math.max(0, quotaBackendBytes);
}

/** Returns the limit that {@link MemberSettings.maxResponseBytes} sets. */
export function responseBytesOf({ maxResponseBytes }: Pick<MemberSettings, 'maxResponseBytes'>): number {
  return maxResponseBytes || Math.min(responseBytesMax, Math.floor(memoryBytes() / 4));
}

/** Returns the limit that {@link MemberSettings.maxInFlightBytes} sets. */
export function inFlightBytesOf({ maxInFlightBytes }: Pick<MemberSettings, 'maxInFlightBytes'>): number {
  return maxInFlightBytes || Math.min(512 * 2 ** 20, Math.floor(memoryBytes() / 8));
}

/** Returns the memory of the machine, or of the container if it has less. */
function memoryBytes(): number {
  return Math.min(...[totalmem(), process.constrainedMemory()].filter((bytes) => bytes > 0));
}

/** Bytes that a connection accepts beyond {@link MemberSettings.maxRequestBytes}. */
export const grpcOverheadBytes: number = 512 * 1024;

/** Milliseconds that a stopping server waits for pending requests. */
export const drainMs = 5_000;
