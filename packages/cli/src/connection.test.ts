import { expect, test } from 'vitest';
import { connectionOf, withConnection } from './connection.ts';

test('takes everything from the variables of etcdctl', () => {
  const env = {
    ETCDCTL_ENDPOINTS: 'https://a:1,https://b:2',
    ETCDCTL_USER: 'ada:pass:word',
    ETCDCTL_CACERT: 'ca.pem',
    ETCDCTL_CERT: 'ada.pem',
    ETCDCTL_KEY: 'ada.key',
    ETCDCTL_DIAL_TIMEOUT: '2s',
    ETCDCTL_COMMAND_TIMEOUT: '1m30s',
  };
  expect(connectionOf({}, env)).toEqual({
    address: 'https://a:1,https://b:2',
    where: 'https://a:1,https://b:2',
    options: { deadlineMs: 90_000, tls: { ca: 'ca.pem', cert: 'ada.pem', key: 'ada.key' } },
    user: 'ada',
    password: 'pass:word',
  });
  expect(connectionOf({ url: 'http://a:1' }, env).options.tls).toBeUndefined();
  expect(connectionOf({}, { ETCDCTL_DISCOVERY_SRV: 'example.com' })).toMatchObject({
    where: undefined,
    options: { discovery: { srv: 'example.com' } },
  });
  expect(connectionOf({}, {}).where).toBe('127.0.0.1:2379');
});

test('lets options win over the URL, and the URL over the variables of etcdctl', () => {
  const env = {
    CONCLAVE_URL: 'etcd://ada:p%40ss@a:1/shop?ca=url.pem&deadlineMs=900',
    ETCDCTL_ENDPOINTS: 'b:2',
    ETCDCTL_USER: 'bob:x',
    ETCDCTL_CACERT: 'env.pem',
  };
  expect(connectionOf({}, env)).toMatchObject({
    address: 'a:1',
    user: 'ada',
    password: 'p@ss',
    options: { namespace: 'shop/', deadlineMs: 900, tls: { ca: 'url.pem' } },
  });
  expect(connectionOf({ user: 'eve', cacert: 'own.pem', namespace: 'app:', timeout: '2s' }, env)).toMatchObject({
    user: 'eve',
    password: undefined,
    options: { namespace: 'app:', deadlineMs: 2_000, tls: { ca: 'own.pem' } },
  });
  expect(connectionOf({ namespace: 'app' }, env).options.namespace).toBe('app/');
});

test.each(['namespace', 'user', 'secretFile', 'passwordFile', 'cacert', 'cert', 'key'])('refuses the empty option %s', (name) => {
  expect(() => connectionOf({ [name]: '' }, { CONCLAVE_URL: 'etcd://a:1/shop' })).toThrow('is empty: is a variable unset?');
});

test('adds the given options to each command of a text, without passwords and outside of quoted names', () => {
  const start = "conclave --url 'etcd://ada@a:1/shop?ca=ca.pem' --namespace 'my app' --user eve";
  const input = { url: 'etcd://ada:hunter2@a:1/shop?ca=ca.pem', namespace: 'my app', user: 'eve:hunter2', json: true };
  expect(withConnection("conclave compact && conclave locks 'a conclave b'", input)).toBe(
    `${start} compact && ${start} locks 'a conclave b'`,
  );
  expect(withConnection('"conclave status" or "conclave dev"', input)).toBe(`"${start} status" or "conclave dev"`);
  expect(withConnection('conclave status', { url: 'etcd://ada@a:1' })).toBe('conclave --url etcd://ada@a:1 status');
  expect(withConnection('conclave status', {})).toBe('conclave status');
});

test('refuses an empty address, a malformed URL and a timeout without a unit', () => {
  expect(() => connectionOf({ url: '' }, {})).toThrow('is a variable unset?');
  expect(() => connectionOf({ url: 'etcd://ada:a/b@host' }, {})).toThrow('the URL is malformed');
  expect(() => connectionOf({}, { ETCDCTL_COMMAND_TIMEOUT: '5' })).toThrow('ETCDCTL_COMMAND_TIMEOUT: "5" is not a duration');
});

test('--endpoints keeps the TLS of a CONCLAVE_URL with the same members, but not its namespace', () => {
  const env = { CONCLAVE_URL: 'etcd://a:2379,b/shop?ca=ca.pem' };
  expect(connectionOf({ endpoints: 'a:2379,b:2379' }, env).options).toEqual({ deadlineMs: 5_000, tls: { ca: 'ca.pem' } });
  expect(connectionOf({ endpoints: 'c:2379' }, env).options.tls).toBeUndefined();
});

test('lets the secret file win over the login and the authority of etcdctl', () => {
  const env = { CONCLAVE_SECRET_FILE: 'cluster.secret', ETCDCTL_USER: 'ada:x', ETCDCTL_CACERT: 'ca.pem', ETCDCTL_AUTH_JWT_TOKEN: 't' };
  expect(connectionOf({}, env)).toEqual({
    address: '127.0.0.1:2379',
    where: '127.0.0.1:2379',
    options: { deadlineMs: 5_000, tls: {} },
    secretFile: 'cluster.secret',
  });
});

test('never uses the secret file without TLS', () => {
  expect(connectionOf({ url: 'http://a:1' }, { CONCLAVE_SECRET_FILE: 'cluster.secret' }).secretFile).toBeUndefined();
  expect(() => connectionOf({ url: 'etcd://a?tls=false', secretFile: 'cluster.secret' }, {})).toThrow('--secret-file needs TLS');
});

test('repeats the secret file in hints, but not for the commands that do not connect', () => {
  expect(withConnection('"conclave status", "conclave secret"', { secretFile: 's' })).toBe(
    '"conclave --secret-file s status", "conclave secret"',
  );
});

test('lets the pin of a URL win over the authority of etcdctl, and --cacert over the pin', () => {
  const env = { CONCLAVE_URL: 'etcd://a?pin=abc', ETCDCTL_CACERT: 'ca.pem' };
  expect(connectionOf({}, env).options.tls).toEqual({ pin: 'abc' });
  expect(connectionOf({ cacert: 'own.pem' }, env).options.tls).toEqual({ ca: 'own.pem' });
});

test.each([
  ['etcd://a:1/shop%0A', true],
  ['etcd://user:%40@a:1/"shop"?ca=%2F', undefined],
])('tells whether the namespace of %j is percent-encoded', (url, isEncoded) => {
  expect(connectionOf({ url }, {}).isNamespaceEncoded).toBe(isEncoded);
});
