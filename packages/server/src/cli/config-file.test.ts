import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { blocksOf, ScratchDir } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { type Command, parseConfig } from './config.ts';

const dir = new ScratchDir('config-file');
const path = join(dir.path, 'etcd.yml');
afterAll(() => dir[Symbol.dispose]());

function read(content: string | Uint8Array): Command {
  writeFileSync(path, content);
  return parseConfig(['--config-file', path], {});
}

const sample = '# Zürich\nname: zürich-1\nmax-txn-ops: 7\npre-vote: false\n';

test.for<[string, string | Uint8Array]>([
  ['UTF-8', sample],
  ['a byte-order mark', `\uFEFF${sample}`],
  ['CRLF', sample.replaceAll('\n', '\r\n')],
  ['CR', sample.replaceAll('\n', '\r')],
  ['UTF-16LE', Buffer.from(`\uFEFF${sample}`, 'utf16le')],
  ['UTF-16BE', Buffer.from(`\uFEFF${sample}`, 'utf16le').swap16()],
  ['JSON', JSON.stringify({ name: 'zürich-1', 'max-txn-ops': 7, 'pre-vote': false, 'data-dir': null }, null, '\t')],
  ['capitals and quotes', '---\nName: "zürich-1"\nMAX-TXN-OPS: \'7\'\npre-vote: No'],
])('reads a configuration file with %s', ([, content]) => {
  expect(read(content)).toMatchObject({
    options: { name: 'zürich-1', dataDir: 'zürich-1.etcd', maxTxnOps: 7, preVote: false },
    warnings: [],
  });
});

test.for<[string, object]>([
  ['', { name: 'default' }],
  ['name:\ndata-dir: ""\nwal-dir: ~\nclient-transport-security:\n  cert-file:\nproxy: off', { dataDir: 'default.etcd' }],
  ['name: 007', { name: '007' }],
  ['quota-backend-bytes: 8.589934592e+09', { quotaBackendBytes: 2 ** 33 }],
  ['experimental-watch-progress-notify-interval: 5000000000', { watchProgressNotifyMs: 5000 }],
  ['corrupt-check-time: 1m30s', { corruptCheckMs: 90_000 }],
  ['auto-compaction-retention: 2', { autoCompactionRetention: 7_200_000 }],
  ['feature-gates: InitialCorruptCheck=true', { initialCorruptCheck: true }],
  ['listen-client-urls: [http://127.0.0.1:1, http://127.0.0.1:2]', { listen: ['http://127.0.0.1:1', 'http://127.0.0.1:2'] }],
  ['listen-client-urls: &url http://127.0.0.1:1\nadvertise-client-urls: *url', { advertise: ['http://127.0.0.1:1'] }],
])('reads the configuration file %j', ([content, options]) => {
  expect(read(content)).toMatchObject({ options, warnings: [] });
});

test.for<[string | Uint8Array, string]>([
  ['peer-transport-security:\n\u00A0\u00A0client-cert-auth: true', 'etcd.yml:2: the line has a no-break space'],
  ['name: *nope', 'Unresolved alias'],
  ['ETCD_NAME=a\nETCD_DATA_DIR=b', 'must be YAML with lines of the form "key: value"'],
  ['name:\n  data-dir: b', 'name must have a single value or a list'],
  ['max-txn-ops: many', `invalid value "many" for max-txn-ops in ${path}`],
  ['discovery-config:\n  token: t', '--discovery-token is not supported'],
  [Buffer.from(sample, 'latin1'), 'is not valid UTF-8. Save it as UTF-8'],
])('refuses a configuration file: $1', ([content, message]) => {
  expect(() => read(content)).toThrow(expect.objectContaining({ exitCode: 1, message: expect.stringContaining(message) }));
});

test.for<[string, object, RegExp]>([
  ['peer-transport-security:\n  peer-client-cert-auth: true', { peerClientCertAuth: false }, /^SECURITY: .*Write client-cert-auth instead/],
  [
    'peer-transport-security:\n  ca-file: ca.pem',
    { peerTrustedCaFile: '' },
    /^SECURITY: .*ca-file is unknown.*Write trusted-ca-file instead/,
  ],
  ['client-transport-security:\n  ca-file: ca.pem', { trustedCaFile: '' }, /^SECURITY: .*Write trusted-ca-file instead/],
  ['peer-transport-security:\n  client-cert-aut: true', {}, /^SECURITY: .*peer-transport-security.client-cert-aut is unknown/],
  ['client-transport-securty:\n  client-cert-auth: true', { clientCertAuth: false }, /^SECURITY: .*securty is unknown/],
  ['client-cert-auth: true\nclient-cert-auth: false', { clientCertAuth: false }, /^SECURITY: .*yml:1: client-cert-auth has no effect here/],
  ['name: a\nname: b', { name: 'b' }, /^(\/|\w:\\).*yml:1: name has no effect here, because it is set again below/],
  ['name: a\nNAME: b', { name: 'b' }, /name has no effect, because NAME is the same setting/],
  ['name: a\n---\nname: b', { name: 'a' }, /yml:2: a second document begins here, and has no effect/],
  ['debug: true', {}, /--debug has no effect. Use --log-level/],
  ['log-package-levels: etcdmain=CRITICAL', {}, /--log-package-levels has no effect/],
])('starts with %j as etcd does, and warns', ([content, options, warning]) => {
  expect(read(content)).toMatchObject({ options, warnings: [expect.stringMatching(warning)] });
});

test('takes the allowed common names of clients, and a log level in capitals', () => {
  expect(read('log-level: WARN\nclient-transport-security:\n  allowed-cn: [app]')).toMatchObject({
    options: { clientCertAllowedCn: ['app'] },
    log: { logLevel: 'warn' },
    warnings: [],
  });
});

test('names a configuration file that is missing', () => {
  expect(() => parseConfig(['--config-file', `${path}.nope`], {})).toThrow(`cannot read --config-file ${path}.nope: ENOENT`);
});

test('warns of unknown keys and keys without effect', () => {
  expect(read('nmae: a\nsocket-options:\n  reuse-port: true')).toMatchObject({
    warnings: [expect.stringContaining('nmae is unknown'), expect.stringContaining('--socket-reuse-port has no effect')],
  });
});

test('ignores flags and variables beside a configuration file, and names them', () => {
  writeFileSync(path, 'name: file');
  expect(parseConfig(['--name=flag', '--max-txn-ops=1'], { ETCD_CONFIG_FILE: path, ETCD_PRE_VOTE: 'invalid' })).toMatchObject({
    options: { name: 'file', maxTxnOps: 128, preVote: true },
    warnings: [`ignoring --name, --max-txn-ops, ETCD_PRE_VOTE: all settings come from ${path}`],
  });
  expect(parseConfig(['--config-file', path], { ETCD_CONFIG_FILE: 'other' })).toMatchObject({ options: { name: 'file' } });
});

test('reads the configuration file of the reference', () => {
  const [content = ''] = blocksOf('docs/reference/server.md', ['yaml']);
  expect(read(content)).toMatchObject({ options: { name: 'm1', watchProgressNotifyMs: 5000 }, warnings: [] });
});

test("reads etcd's sections of TLS settings as the flags that they stand for", () => {
  const common = ['cert-file', 'key-file', 'client-cert-file', 'client-key-file', 'trusted-ca-file'];
  const section = (side: string) => ({
    ...Object.fromEntries(common.map((key) => [key, `${side}${key}`])),
    'client-cert-auth': true,
    'auto-tls': true,
  });
  const file = {
    'client-transport-security': { ...section(''), 'allowed-hostname': ['a', 'b'] },
    'peer-transport-security': { ...section('peer-'), 'allowed-cn': ['c'], 'skip-client-san-verification': true },
  };
  const flags = ['', 'peer-'].flatMap((side) => Object.entries(section(side)).map(([key, value]) => `--${side}${key}=${value}`));
  flags.push('--client-cert-allowed-hostname=a,b', '--peer-cert-allowed-cn=c', '--peer-skip-client-san-verification');
  expect(read(JSON.stringify(file))).toEqual(parseConfig(flags, {}));
});
