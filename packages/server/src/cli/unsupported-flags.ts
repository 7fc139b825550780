import type { Setting } from '../settings.ts';

/** Flags of etcd that do nothing here, for one reason. */
export interface UnsupportedFlags {
  /** `ignored`: the server warns and starts. `refused`: it would do something other than asked, so it does not start. */
  readonly verdict: 'ignored' | 'refused';
  /** Says why, and what to do instead. */
  readonly reason: string;
  /** Types of the values by flag. A leading `*` stands for the name with and without `experimental-`. */
  readonly flags: Readonly<Record<string, Setting['type']>>;
}

const alwaysCheckpoints = 'Lease checkpoints are always on, and always stored.';
const noCompactHashCheck = "The members' data are compared at the interval of --corrupt-check-time.";
const noStopOnDefrag = 'The member serves clients while it defragments.';
const noBbolt = 'The data is in LMDB, not in bbolt.';

/** The flags of etcd 3.4 to 3.7 that have no row in settings.ts. */
export const unsupportedFlags: readonly UnsupportedFlags[] = [
  ignored('The log is always in the data directory. Put --data-dir on the fast disk.', { 'wal-dir': 'text' }),
  ignored('Snapshots are made when a member needs one.', { 'snapshot-count': 'count', 'max-snapshots': 'count' }),
  ignored('Log files are removed once no member needs them.', { 'max-wals': 'count' }),
  ignored(noBbolt, { '*backend-bbolt-freelist-type': 'text', 'experimental-txn-mode-write-with-shared-buffer': 'boolean' }),
  ignored('The data is committed in the background, and no request waits for that.', {
    'backend-batch-interval': 'duration',
    'backend-batch-limit': 'integer',
  }),
  ignored('Compaction works in short steps between requests.', {
    '*compaction-batch-limit': 'integer',
    '*compaction-sleep-interval': 'duration',
  }),
  ignored('Node cannot lock memory. Turn swap off instead.', { '*memory-mlock': 'boolean' }),
  ignored('Every write is flushed before it is acknowledged. For fast tests, put --data-dir on a tmpfs.', {
    'unsafe-no-fsync': 'boolean',
  }),
  ignored(noStopOnDefrag, { 'experimental-stop-grpc-service-on-defrag': 'boolean' }),
  ignored(noCompactHashCheck, { 'experimental-compact-hash-check-enabled': 'boolean', '*compact-hash-check-time': 'duration' }),
  ignored(alwaysCheckpoints, {
    'experimental-enable-lease-checkpoint': 'boolean',
    'experimental-enable-lease-checkpoint-persist': 'boolean',
  }),
  ignored('A single member leads at once, and others wait for one election timeout.', { 'initial-election-tick-advance': 'boolean' }),
  ignored('The timeouts of connections between members follow --election-timeout.', {
    'raft-read-timeout': 'duration',
    'raft-write-timeout': 'duration',
  }),
  ignored("The leader checks the members' versions whenever they change.", { '*downgrade-check-time': 'duration' }),
  ignored('A port can always be bound again after a restart, and is never shared with another process.', {
    'socket-reuse-address': 'boolean',
    'socket-reuse-port': 'boolean',
  }),
  ignored('There is one logger. See --log-format and --log-outputs.', { logger: 'text' }),
  ignored('Use --log-level instead.', { debug: 'boolean', 'log-package-levels': 'text' }),
  ignored('Use --log-outputs instead.', { 'log-output': 'text' }),
  ignored('Use --snapshot-catchup-entries instead.', { 'experimental-snapshot-catch-up-entries': 'count' }),
  ignored('The previous release opens the data as it is.', { 'next-cluster-version-compatible': 'boolean' }),
  ignored('etcd ignores it too.', {
    'cluster-active-size': 'switch',
    'cluster-remove-delay': 'switch',
    'cluster-sync-interval': 'switch',
    config: 'switch',
    force: 'switch',
    'max-result-buffer': 'switch',
    'max-retry-attempts': 'switch',
    'peer-heartbeat-interval': 'switch',
    'peer-election-timeout': 'switch',
    'retry-interval': 'switch',
    snapshot: 'switch',
    v: 'switch',
    vv: 'switch',
  }),
  ignored("Log files are not rotated. Use logrotate with 'copytruncate', or log to stderr.", {
    'enable-log-rotation': 'boolean',
    'log-rotation-config-json': 'text',
  }),
  ignored("pprof profiles Go programs. Use 'NODE_OPTIONS=--inspect' instead.", { 'enable-pprof': 'boolean' }),
  ignored('The server sends no traces. The SDK can record a span for each call.', {
    '*enable-distributed-tracing': 'boolean',
    '*distributed-tracing-address': 'text',
    '*distributed-tracing-service-name': 'text',
    '*distributed-tracing-instance-id': 'text',
    '*distributed-tracing-sampling-rate': 'integer',
  }),
  ignored('There is no v2 API, as in etcd from 3.6 on. Clients must use v3.', {
    'enable-v2': 'boolean',
    'experimental-enable-v2v3': 'text',
    'v2-deprecation': 'text',
  }),
  refused('There is no proxy mode. Give clients the URLs of all members.', { proxy: 'text' }),
  ignored('There is no proxy mode.', {
    'proxy-failure-wait': 'count',
    'proxy-refresh-interval': 'count',
    'proxy-dial-timeout': 'count',
    'proxy-write-timeout': 'count',
    'proxy-read-timeout': 'count',
  }),
  refused('Members do not discover each other. List them in --initial-cluster, where host names work too.', {
    discovery: 'text',
    'discovery-srv': 'text',
    'discovery-token': 'text',
    'discovery-endpoints': 'text',
  }),
  ignored('Members do not discover each other.', {
    'discovery-srv-name': 'text',
    'discovery-fallback': 'text',
    'discovery-proxy': 'text',
    'discovery-dial-timeout': 'duration',
    'discovery-request-timeout': 'duration',
    'discovery-keepalive-time': 'duration',
    'discovery-keepalive-timeout': 'duration',
    'discovery-insecure-transport': 'boolean',
    'discovery-insecure-skip-tls-verify': 'boolean',
    'discovery-cert': 'text',
    'discovery-key': 'text',
    'discovery-cacert': 'text',
    'discovery-user': 'text',
    'discovery-password': 'text',
  }),
  refused("It would leave two clusters with one id. Create a new cluster from the data with 'conclave-server restore DATA_DIR'.", {
    'force-new-cluster': 'boolean',
  }),
];

/** Reasons why names in `--feature-gates` have no effect. The only other gate, InitialCorruptCheck, works. */
export const ignoredGates: ReadonlyMap<string, string> = new Map([
  ['CompactHashCheck', noCompactHashCheck],
  ['FastLeaseKeepAlive', 'There is one way to renew leases.'],
  ['LeaseCheckpoint', alwaysCheckpoints],
  ['LeaseCheckpointPersist', alwaysCheckpoints],
  ['PriorityRequest', 'Requests are served in the order of their arrival.'],
  ['SetMemberLocalAddr', 'The operating system chooses the local address of connections to other members.'],
  ['StopGRPCServiceOnDefrag', noStopOnDefrag],
  ['TxnModeWriteWithSharedBuffer', noBbolt],
  ['AllAlpha', 'Name each gate instead.'],
  ['AllBeta', 'Name each gate instead.'],
]);

/** Returns a row for each flag of the group. */
export function rowsOf({ flags, reason }: UnsupportedFlags): readonly Setting[] {
  return Object.entries(flags).map(([name, type]) => ({
    flag: name.replace('*', ''),
    ...(name.startsWith('*') && { alias: name.replace('*', 'experimental-') }),
    type,
    default: undefined,
    help: reason,
  }));
}

function ignored(reason: string, flags: UnsupportedFlags['flags']): UnsupportedFlags {
  return { verdict: 'ignored', reason, flags };
}

function refused(reason: string, flags: UnsupportedFlags['flags']): UnsupportedFlags {
  return { verdict: 'refused', reason, flags };
}
