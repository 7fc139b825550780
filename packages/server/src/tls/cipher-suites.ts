/** Suites of TLS 1.2 that are offered without `--cipher-suites`, best first: Go's name and OpenSSL's. */
const usual = new Map([
  ['TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256', 'ECDHE-ECDSA-AES128-GCM-SHA256'],
  ['TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256', 'ECDHE-RSA-AES128-GCM-SHA256'],
  ['TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384', 'ECDHE-ECDSA-AES256-GCM-SHA384'],
  ['TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384', 'ECDHE-RSA-AES256-GCM-SHA384'],
  ['TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256', 'ECDHE-ECDSA-CHACHA20-POLY1305'],
  ['TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256', 'ECDHE-RSA-CHACHA20-POLY1305'],
  ['TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA', 'ECDHE-ECDSA-AES128-SHA'],
  ['TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA', 'ECDHE-RSA-AES128-SHA'],
  ['TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA', 'ECDHE-ECDSA-AES256-SHA'],
  ['TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA', 'ECDHE-RSA-AES256-SHA'],
]);

const selectable = new Map([
  ...usual,
  ['TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305', 'ECDHE-ECDSA-CHACHA20-POLY1305'],
  ['TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305', 'ECDHE-RSA-CHACHA20-POLY1305'],
  ['TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256', 'ECDHE-ECDSA-AES128-SHA256'],
  ['TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256', 'ECDHE-RSA-AES128-SHA256'],
  ['TLS_RSA_WITH_AES_128_GCM_SHA256', 'AES128-GCM-SHA256'],
  ['TLS_RSA_WITH_AES_256_GCM_SHA384', 'AES256-GCM-SHA384'],
  ['TLS_RSA_WITH_AES_128_CBC_SHA256', 'AES128-SHA256'],
  ['TLS_RSA_WITH_AES_128_CBC_SHA', 'AES128-SHA'],
  ['TLS_RSA_WITH_AES_256_CBC_SHA', 'AES256-SHA'],
]);

/** Suites of TLS 1.3. As in etcd, all are offered whether or not they are named. */
const always = ['TLS_AES_128_GCM_SHA256', 'TLS_AES_256_GCM_SHA384', 'TLS_CHACHA20_POLY1305_SHA256'];

/** Suites that etcd accepts and Node does not offer. */
export const brokenSuites: readonly string[] = [
  'TLS_RSA_WITH_RC4_128_SHA',
  'TLS_ECDHE_RSA_WITH_RC4_128_SHA',
  'TLS_ECDHE_ECDSA_WITH_RC4_128_SHA',
  'TLS_RSA_WITH_3DES_EDE_CBC_SHA',
  'TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA',
];

/** Returns why `--cipher-suites` is refused; undefined if it is accepted. */
export function cipherSuitesProblem(names: readonly string[], minVersion: string, maxVersion: string): string | undefined {
  if (names.length === 0) return undefined;
  if (minVersion === 'TLS1.3') return 'cipher suites cannot be configured when only TLS1.3 is enabled';
  const unknown = names.find((name) => !selectable.has(name) && !always.includes(name) && !brokenSuites.includes(name));
  if (unknown !== undefined)
    return `unexpected TLS cipher suite "${unknown}": use Go's names, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256`;
  if (maxVersion !== 'TLS1.2' || names.some((name) => selectable.has(name))) return undefined;
  return '--cipher-suites has no usable suite of TLS1.2: add one, or remove --tls-max-version';
}

/** Translates Go's names into the option `ciphers` of Node. Without a suite of TLS 1.2, Node allows only TLS 1.3. */
export function ciphersOf(names: readonly string[]): string {
  return [...always, ...(names.length === 0 ? usual.values() : names.flatMap((name) => selectable.get(name) ?? []))].join(':');
}
