import { KnownOptions, type Logger, type Loopback, loggingRuntime, type Runtime, systemRuntime } from '@conclave/wire';
import type { FirstStart } from '../membership/first-identity.ts';
import { addressSettings, checkPath, kindOf, type MemberSettings, memberSettings, settingsOf, settingsProblem } from '../settings.ts';
import type { PeerNetwork } from '../transport/network.ts';
import type { StoragePorts } from './member-storage.ts';
import { parseRetention, retentionMistake } from './retention.ts';

/** Options of `startServer`. */
export interface ServerOptions extends Partial<Omit<MemberSettings, 'autoCompactionRetention'>> {
  /**
   * History to keep. A string is read like the flag `--auto-compaction-retention`: `'30m'`, or `'1'` for one hour. A number is
   * milliseconds, and is refused if it is below 1000 or looks like seconds, as 3600 does.
   * In the mode `revision`, both are a number of revisions. 0: all.
   *
   * Default: with `quotaBackendBytes`, all. Without it, the oldest history is compacted when the database reaches 40 % of the default
   * quota; at 90 % while it has history from a backup, or from a release that never compacted by itself.
   */
  readonly autoCompactionRetention?: number | string;
  /** Directory of the log and the data, created if missing. Default: none; the server keeps everything in memory. */
  readonly dataDir?: string;
  /**
   * Addresses at which to serve clients: `127.0.0.1:2379`, `https://[::1]:2379`, `localhost:0` (both loopback addresses, any free
   * port), `unix:///run/conclave.sock`. Default: none; clients in this process connect by the server's `transport`.
   */
  readonly listen?: string | readonly string[];
  /** Addresses for HTTP: the JSON gateway, health checks and metrics. With them, `listen` serves only gRPC. Default: none. */
  readonly listenHttp?: string | readonly string[];
  /** Further addresses, which serve only `/metrics`, `/health`, `/livez` and `/readyz`. `listen` serves these too. Default: none. */
  readonly listenMetrics?: string | readonly string[];
  /** Client URLs in the member list. Port 0 stands for the port in use. Default: the URLs of `listen`. */
  readonly advertise?: readonly string[];
  /** Name in the member list. Default: `default`. */
  readonly name?: string;
  /** URLs of this member for the other members. An initial member's id is derived from them. Default: `http://localhost:2380`. */
  readonly peerUrls?: readonly string[];
  /** Addresses at which to serve the other members: `http://10.0.0.7:2380`. Default: none; the member stays alone. */
  readonly listenPeers?: string | readonly string[];
  /**
   * Initial members of the cluster, this one included: name → peer URLs. Equal on all of them. Ignored once the data directory
   * exists. Default: this member.
   */
  readonly initialCluster?: Readonly<Record<string, readonly string[]>>;
  /** `existing`: join a cluster to which this member was added; `initialCluster` then lists all its members. Default: `new`. */
  readonly initialClusterState?: 'new' | 'existing';
  /** Distinguishes clusters; part of the ids of the initial members. Default: `etcd-cluster`. */
  readonly clusterToken?: string;
  /**
   * Receives the server's log. A pino logger can be passed as is. `false` silences the server. Default: the log of `runtime`,
   * which reports work that is not being done as process warnings, and prints nothing else.
   */
  readonly log?: Logger | false | undefined;
  /** Clocks, timers, randomness and log. Default: those of the system. */
  readonly runtime?: Runtime;
  /** In-process network that serves clients, under the name of the server. Default: a new one. */
  readonly network?: Loopback;
  /**
   * Network between the members. Default: TCP at `listenPeers`.
   *
   * @hidden
   */
  readonly peerNetwork?: PeerNetwork;
  /** @hidden */
  readonly storage?: StoragePorts;
  /**
   * Highest entry version that this member applies, for tests with members of two releases. Default: the current one.
   *
   * @hidden
   */
  readonly entryVersion?: number;
}

const withoutFlag = { log: true, runtime: true, network: true, peerNetwork: true, storage: true, entryVersion: true } as const;

export const serverOptions: KnownOptions<ServerOptions> = new KnownOptions('startServer', {
  ...namesOf(addressSettings),
  ...namesOf(memberSettings),
  ...withoutFlag,
});

function namesOf<Rows extends object>(rows: Rows): { readonly [Name in keyof Rows]: true } {
  return Object.fromEntries(Object.keys(rows).map((name) => [name, true])) as { readonly [Name in keyof Rows]: true };
}

/**
 * Returns the runtime with the log that the options select.
 *
 * @throws TypeError if `log` is neither a logger nor false
 */
export function runtimeOf({ runtime = systemRuntime(), log }: Pick<ServerOptions, 'runtime' | 'log'>): Runtime {
  const methods = ['debug', 'info', 'warn', 'error'] as const;
  // JavaScript callers may pass null.
  if (log !== undefined && log !== false && !methods.every((method) => typeof log?.[method] === 'function')) {
    throw new TypeError(`log must be false, or a logger with the methods ${methods.join(', ')}`);
  }
  return loggingRuntime(runtime, log);
}

/**
 * Returns the settings, with their defaults. Warns about a retention that must be a mistake.
 *
 * @throws TypeError for an unknown option, or a setting that is refused
 */
export function checkedSettings(options: ServerOptions, log: Logger): MemberSettings {
  serverOptions.check(options);
  if (options.dataDir !== undefined) checkPath('dataDir', options.dataDir);
  const { autoCompactionMode = 'periodic', autoCompactionRetention: retention = 0 } = options;
  const autoCompactionRetention = typeof retention === 'string' ? parseRetention(autoCompactionMode, retention) : retention;
  if (autoCompactionRetention === undefined) {
    throw new TypeError(`autoCompactionRetention must be a duration such as '30m' or '24h', or a whole number, not '${retention}'`);
  }
  const settings = settingsOf({ ...options, autoCompactionRetention });
  const problem = settingsProblem(settings);
  if (problem !== undefined) throw new TypeError(problem);
  const mistake = retentionMistake(settings);
  if (mistake !== undefined) log.warn({ code: 'CONCLAVE_ODD_RETENTION' }, mistake);
  return settings;
}

/** Returns whether the server compacts its oldest history by size. A retention of 0 is a choice; a quota of 0 means the default. */
export function trimsHistory({ autoCompactionRetention, quotaBackendBytes }: ServerOptions): boolean {
  return (autoCompactionRetention ?? undefined) === undefined && (quotaBackendBytes ?? 0) === 0;
}

/** Returns the part of the options that matters while a member has no data, with the defaults. */
export function firstStartOf(options: ServerOptions): FirstStart {
  const { name = addressSettings.name.default, clusterToken = addressSettings.clusterToken.default } = options;
  const { peerUrls = addressSettings.peerUrls.default, initialClusterState = 'new' } = options;
  return { name, peerUrls, clusterToken, initialClusterState, initialCluster: options.initialCluster ?? { [name]: peerUrls } };
}

/** Completes addresses to URLs: `127.0.0.1:2379` to `http://127.0.0.1:2379`. Drops a repeated one, unless it asks for any port. */
export function urlsOf(addresses: ServerOptions['listen']): readonly string[] {
  if (addresses === undefined) return [];
  const list = typeof addresses === 'string' ? [addresses] : addresses;
  if (!Array.isArray(list) || list.some((address) => typeof address !== 'string')) {
    const given: unknown = Array.isArray(list) ? list.find((address) => typeof address !== 'string') : list;
    throw new TypeError(`an address to listen at must be a string such as '127.0.0.1:2379', not ${kindOf(given)}`);
  }
  const urls = list.map((address) => (/^([a-z]+:\/\/|unixs?:)/.test(address) ? address : `http://${address}`));
  return urls.filter((url, at) => url.endsWith(':0') || urls.indexOf(url) === at);
}
