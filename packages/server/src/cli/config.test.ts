import { describe, expect, test } from 'vitest';
import { parseDuration } from '../duration.ts';
import { urlsOf } from '../member/server-options.ts';
import { type Command, parseConfig, usage } from './config.ts';
import { UsageError } from './flag.ts';

function optionsOf(argv: readonly string[], env: Record<string, string> = {}): Extract<Command, { kind: 'serve' }>['options'] {
  const command = parseConfig(argv, env);
  if (command.kind !== 'serve') throw new Error(`not serve but ${command.kind}`);
  return command.options;
}

function refusal(argv: readonly string[], env: Record<string, string> = {}): [number, string] {
  try {
    parseConfig(argv, env);
  } catch (error) {
    if (error instanceof UsageError) return [error.exitCode, error.message];
    throw error;
  }
  throw new Error(`accepted: ${argv.join(' ')}`);
}

test('has the defaults of etcd', () => {
  expect(optionsOf([])).toEqual({
    name: 'default',
    dataDir: 'default.etcd',
    listen: ['http://localhost:2379'],
    advertise: ['http://localhost:2379'],
    listenPeers: ['http://localhost:2380'],
    listenHttp: [],
    listenMetrics: [],
    enableGrpcGateway: true,
    cors: [],
    hostWhitelist: ['*'],
    metrics: 'basic',
    peerUrls: ['http://localhost:2380'],
    initialCluster: { default: ['http://localhost:2380'] },
    clusterToken: 'etcd-cluster',
    initialClusterState: 'new',
    heartbeatMs: 100,
    electionMs: 1000,
    maxRequestBytes: 1572864,
    maxTxnOps: 128,
    maxResponseBytes: 0,
    maxInFlightBytes: 0,
    warningUnaryRequestMs: 300,
    warningApplyMs: 100,
    maxDeleteKeys: 0,
    maxWatchesPerStream: 1_000_000,
    watchProgressNotifyMs: 600_000,
    strictReconfigCheck: true,
    maxLearners: 1,
    authToken: 'simple',
    authTokenTtlSeconds: 300,
    bcryptCost: 10,
    preVote: true,
    snapshotCatchUpEntries: 5000,
    quotaBackendBytes: 0,
    bootstrapDefragThresholdMegabytes: 0,
    autoCompactionMode: 'periodic',
    autoCompactionRetention: 0,
    initialCorruptCheck: false,
    // etcd's default is never.
    corruptCheckMs: 4 * 60 * 60 * 1000,
    maxClientConnections: 0,
    // etcd has no limit.
    maxConcurrentStreams: 4096,
    grpcKeepaliveMinTimeMs: 5000,
    grpcKeepaliveIntervalMs: 7_200_000,
    grpcKeepaliveTimeoutMs: 20_000,
    certFile: '',
    keyFile: '',
    trustedCaFile: '',
    clientCertAuth: false,
    clientCrlFile: '',
    clientCertAllowedCn: [],
    clientCertAllowedHostname: [],
    clientCertFile: '',
    clientKeyFile: '',
    autoTls: false,
    peerCertFile: '',
    peerKeyFile: '',
    peerTrustedCaFile: '',
    peerClientCertAuth: false,
    peerCrlFile: '',
    peerCertAllowedCn: [],
    peerCertAllowedHostname: [],
    peerSkipClientSanVerification: false,
    peerClientCertFile: '',
    peerClientKeyFile: '',
    peerAutoTls: false,
    selfSignedCertValidity: 1,
    tlsMinVersion: 'TLS1.2',
    tlsMaxVersion: '',
    cipherSuites: [],
    grpc: 'built-in',
  });
});

test('accepts flags with one or two dashes, and values after a space or an equals sign', () => {
  for (const argv of [['--data-dir', '/x'], ['-data-dir', '/x'], ['--data-dir=/x'], ['-data-dir=/x']]) {
    expect(optionsOf(argv).dataDir).toBe('/x');
  }
  expect(optionsOf(['--initial-cluster-token=a=b']).clusterToken).toBe('a=b');
});

test('names the data directory after the member', () => {
  expect(optionsOf(['--name', 'm1']).dataDir).toBe('m1.etcd');
});

test('splits lists of URLs', () => {
  const urls = 'http://127.0.0.1:1,http://[::1]:2,unix:///run/c.sock';
  expect(optionsOf(['--listen-client-urls', urls, '--advertise-client-urls', 'http://a.example:1']).listen).toEqual(urls.split(','));
});

describe('an environment variable', () => {
  test('sets the value of a missing flag', () => {
    expect(optionsOf([], { ETCD_DATA_DIR: '/e', ETCD_MAX_TXN_OPS: '5', ETCD_NAME: '' })).toMatchObject({
      dataDir: '/e',
      maxTxnOps: 5,
      name: 'default',
    });
  });

  test('is overridden by its flag, with a warning', () => {
    const command = parseConfig(['--name', 'flag'], { ETCD_NAME: 'variable', ETCD_NOPE: '1', OTHER: '1' });
    expect(command).toMatchObject({ kind: 'serve', log: { logLevel: 'info' }, options: { name: 'flag' } });
    expect(command.kind === 'serve' ? command.warnings : []).toEqual([
      'environment variable ETCD_NAME is shadowed by the command-line flag',
      'unrecognized environment variable ETCD_NOPE',
    ]);
  });

  test('with an invalid value is refused with exit code 1', () => {
    expect(refusal([], { ETCD_HEARTBEAT_INTERVAL: 'abc' })).toEqual([
      1,
      'invalid value "abc" for ETCD_HEARTBEAT_INTERVAL: parse error; expected a whole number of at least 0, without a unit',
    ]);
  });
});

test('accepts durations for both names of --watch-progress-notify-interval', () => {
  expect(optionsOf(['--watch-progress-notify-interval', '1m30s']).watchProgressNotifyMs).toBe(90_000);
  expect(optionsOf(['--experimental-watch-progress-notify-interval=100ms']).watchProgressNotifyMs).toBe(100);
  expect(optionsOf([], { ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL: '2s' }).watchProgressNotifyMs).toBe(2000);
});

test('parses the durations of Go', () => {
  const cases: [string, number][] = [
    ['0', 0],
    ['10m', 600_000],
    ['1.5s', 1500],
    ['1h2m3s4ms', 3_723_004],
    ['.5h', 1_800_000],
    ['2us', 0.002],
  ];
  for (const [text, milliseconds] of cases) expect([text, parseDuration(text)]).toEqual([text, milliseconds]);
  for (const text of ['', '10', '1d', 'm', '1m 2s', '-1s', '1..2s']) expect(() => parseDuration(text), text).toThrow('parse error');
});

// Exit codes and messages are those of etcd.
describe('refuses with the exit code and error of etcd:', () => {
  const cases: readonly [readonly string[], number, string][] = [
    [['--nope'], 2, 'flag provided but not defined: -nope'],
    [['--nope=1'], 2, 'flag provided but not defined: -nope'],
    [['--quota-backend-bytes', 'foo'], 2, 'invalid value "foo" for flag -quota-backend-bytes: parse error'],
    [['--snapshot-count', '-1'], 2, 'invalid value "-1" for flag -snapshot-count: parse error'],
    [['--max-wals', 'foo'], 2, 'invalid value "foo" for flag -max-wals: parse error'],
    [['--strict-reconfig-check=foo'], 2, 'invalid boolean value "foo" for -strict-reconfig-check: parse error'],
    [['--pre-vote', 'false'], 1, "'false' is not a valid flag"],
    [['--experimental-corrupt-check-time', 'foo'], 2, 'invalid value "foo" for flag -experimental-corrupt-check-time: parse error'],
    [['--auto-compaction-mode', 'foo'], 1, 'unknown auto-compaction-mode "foo"'],
    [['--auto-compaction-retention', 'foo'], 1, 'error parsing CompactionRetention: time: invalid duration "foo"'],
    [['--auto-compaction-retention=-1'], 1, 'error parsing CompactionRetention: time: missing unit in duration "-1"'],
    [['nope'], 1, "'nope' is not a valid flag"],
    [['--name'], 2, 'flag needs an argument: -name'],
    [['--heartbeat-interval', 'abc'], 2, 'invalid value "abc" for flag -heartbeat-interval: parse error'],
    [['--election-timeout=1e3'], 2, 'invalid value "1e3" for flag -election-timeout: parse error'],
    [['--max-request-bytes', '-1'], 2, 'invalid value "-1" for flag -max-request-bytes: parse error'],
    [['--heartbeat-interval', '0'], 1, '--heartbeat-interval must be >0 (set to 0ms)'],
    [
      ['--heartbeat-interval', '100', '--election-timeout', '400'],
      1,
      '--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]',
    ],
    [['--election-timeout', '60000'], 1, '--election-timeout[60000ms] is too long, and should be set less than 50000ms'],
    [['--listen-client-urls', 'http://127.0.0.1:1'], 1, '--advertise-client-urls is required when --listen-client-urls is set explicitly'],
    [
      ['--listen-client-urls', 'foo'],
      2,
      'invalid value "foo" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo',
    ],
    [
      ['--advertise-client-urls', 'ftp://127.0.0.1:1'],
      2,
      'invalid value "ftp://127.0.0.1:1" for flag -advertise-client-urls: URL scheme must be http, https, unix, or unixs: ftp://127.0.0.1:1',
    ],
    [
      ['--listen-client-urls', 'http://127.0.0.1'],
      2,
      'invalid value "http://127.0.0.1" for flag -listen-client-urls: URL address does not have the form "host:port": http://127.0.0.1',
    ],
    [
      ['--listen-client-urls', 'http://127.0.0.1:1/'],
      2,
      'invalid value "http://127.0.0.1:1/" for flag -listen-client-urls: URL must not contain a path: http://127.0.0.1:1/',
    ],
    [
      ['--listen-client-urls', 'http://foo.bar:1', '--advertise-client-urls', 'http://foo.bar:1'],
      1,
      'expected IP in URL for binding (http://foo.bar:1)',
    ],
    [['--listen-client-urls', 'http://:1', '--advertise-client-urls', 'http://foo.bar:1'], 1, 'expected IP in URL for binding (http://:1)'],
    [['--initial-cluster-state', 'wrong'], 2, 'invalid value "wrong" for flag -initial-cluster-state: invalid value'],
  ];
  test.each(cases)('%j', (argv, exitCode, message) => {
    const [code, text] = refusal(argv);
    expect([code, text.replace(/(?<=parse error); expected .*/, '')]).toEqual([exitCode, message]);
  });
});

test('a parse error names the expected form', () => {
  expect(refusal(['--max-in-flight-bytes=64MiB'])[1]).toMatch(/parse error; expected a whole number.* without a unit/);
  expect(refusal(['--warning-unary-request-duration=300'])[1]).toMatch(/parse error; expected a duration .* 300ms/);
});

test('parses --initial-cluster; without it, a member founds a cluster with its peer URLs', () => {
  const clusterOf = (...argv: string[]) => optionsOf(argv).initialCluster;
  const cluster = 'a=http://127.0.0.1:1,b=http://127.0.0.1:2,a=http://127.0.0.1:3,c';
  expect(clusterOf('--initial-cluster', cluster)).toEqual({
    a: ['http://127.0.0.1:1', 'http://127.0.0.1:3'],
    b: ['http://127.0.0.1:2'],
    c: [''],
  });
  expect(clusterOf('--name', 'm1', '--initial-advertise-peer-urls', 'http://127.0.0.1:1')).toEqual({ m1: ['http://127.0.0.1:1'] });
  expect(clusterOf('--initial-advertise-peer-urls', 'http://127.0.0.1:1')).toEqual({ default: ['http://127.0.0.1:1'] });
  expect(clusterOf('--name=')).toEqual({});
});

test.for([
  ['initial-cluster', 'default=http://localhost:2380'],
  ['host-whitelist', 'a.example'],
  ['feature-gates', 'InitialCorruptCheck=true'],
  ['peer-cert-allowed-cn', 'a'],
  ['peer-cert-allowed-hostname', 'a.example'],
  ['client-cert-allowed-hostname', 'a.example'],
] as const)('accepts a comma too many in --%s, as etcd does', ([flag, value]) => {
  const { initialCluster, initialCorruptCheck } = optionsOf([`--${flag}=${value}`]);
  for (const text of [`${value},`, `,${value}`, `${value},,`])
    expect(optionsOf([`--${flag}=${text}`])).toMatchObject({ initialCluster, initialCorruptCheck });
  expect(Object.keys(optionsOf([`--${flag}=${value},`]).initialCluster ?? {})).toEqual(['default']);
});

test('refuses a comma too many in a list of URLs, as etcd does, and quotes the list and the entry', () => {
  expect(refusal(['--listen-peer-urls=http://127.0.0.1:1,'])[1]).toMatch(/^invalid value "http:..127.0.0.1:1," .*unixs: ""$/);
});

test('accepts boolean flags alone or with a value after an equals sign', () => {
  expect(optionsOf(['--experimental-initial-corrupt-check']).initialCorruptCheck).toBe(true);
  expect(optionsOf(['--strict-reconfig-check=false', '--pre-vote=F'])).toMatchObject({ strictReconfigCheck: false, preVote: false });
  expect(optionsOf([], { ETCD_PRE_VOTE: '0' }).preVote).toBe(false);
  expect(refusal([], { ETCD_PRE_VOTE: 'no' })).toEqual([1, 'invalid value "no" for ETCD_PRE_VOTE: parse error']);
});

test('accepts the experimental names of flags', () => {
  for (const prefix of ['--', '--experimental-']) {
    expect(optionsOf([`${prefix}max-learners`, '3', `${prefix}snapshot-catchup-entries=7`])).toMatchObject({
      maxLearners: 3,
      snapshotCatchUpEntries: 7,
    });
    expect(optionsOf([`${prefix}corrupt-check-time`, '4m']).corruptCheckMs).toBe(240_000);
  }
  expect(optionsOf(['--quota-backend-bytes', '-1']).quotaBackendBytes).toBe(-1);
  expect(optionsOf(['--max-wals', '1', '--max-snapshots', '0', '--snapshot-count', '100']).name).toBe('default');
});

test('parses a retention as a duration, hours or revisions', () => {
  const retention = (mode: string, text: string): number =>
    optionsOf(['--auto-compaction-mode', mode, '--auto-compaction-retention', text]).autoCompactionRetention;
  expect(retention('periodic', '2')).toBe(7_200_000);
  expect(retention('periodic', '5m')).toBe(300_000);
  expect(retention('revision', '1000')).toBe(1000);
  expect(retention('revision', '1ms')).toBe(1_000_000);
});

test('gives --version and --help precedence over everything except unknown flags', () => {
  expect(parseConfig(['--version'], {}).kind).toBe('version');
  expect(parseConfig(['-version', '--election-timeout', '1'], {}).kind).toBe('version');
  expect(parseConfig(['--help'], {}).kind).toBe('help');
  expect(parseConfig(['-h'], {}).kind).toBe('help');
  expect(parseConfig(['--version=false'], {}).kind).toBe('serve');
  expect(refusal(['--version', '--nope'])[0]).toBe(2);
  expect(usage()).toContain('--watch-progress-notify-interval');
});

test('limits --max-request-bytes to a record of the log', () => {
  expect(optionsOf(['--max-request-bytes', '66060288']).maxRequestBytes).toBe(66060288);
  expect(refusal(['--max-request-bytes', '66060289'])).toEqual([1, '--max-request-bytes must be at most 66060288 (set to 66060289)']);
});

test.each<[string, object, string[]]>([
  ['--auto-compaction-retention=', { autoCompactionRetention: 0 }, []],
  ['--auto-compaction-mode=', { autoCompactionMode: 'periodic' }, []],
  ['--auto-compaction-mode= --auto-compaction-retention=1', { autoCompactionRetention: 0 }, ['--auto-compaction-mode is empty']],
  ['--quota-backend-bytes=0x100000000', { quotaBackendBytes: 2 ** 32 }, []],
  ['--max-txn-ops=1_000', { maxTxnOps: 1000 }, []],
  ['--metrics=none', { metrics: 'basic' }, ['use basic or extensive']],
])('starts with %s, as etcd does', (flags, options, warnings) => {
  expect(parseConfig(flags.split(' '), {})).toMatchObject({ options, warnings: warnings.map((words) => expect.stringContaining(words)) });
});

test('does not show a stray argument that looks like a key', () => {
  expect(refusal(['-----BEGIN PRIVATE KEY-----\nabc'])).toEqual([1, 'an argument that looks like a key is not a valid flag']);
});

test('ignores spaces before a URL of the initial cluster, as etcd does', () => {
  const { initialCluster } = optionsOf(['--initial-cluster', 'a= http://a:2380, b=http://b:2380']);
  expect(initialCluster).toEqual({ a: ['http://a:2380'], b: ['http://b:2380'] });
});

test('listens once at a URL that is given twice, and twice at any port', () => {
  const { listenPeers } = optionsOf(['--listen-peer-urls', 'http://127.0.0.1:2380,http://127.0.0.1:2380']);
  expect(urlsOf(listenPeers)).toEqual(['http://127.0.0.1:2380']);
  expect(urlsOf(['127.0.0.1:2379', 'http://127.0.0.1:2379', 'localhost:0', 'localhost:0'])).toHaveLength(3);
});
