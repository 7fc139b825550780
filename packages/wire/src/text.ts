/** Text as editors save it, and addresses in text. The command loads this file even for its help. */

export { nearest } from './messages/nearest.ts';
export { count, grouped, processName, shellWord, size } from './wording.ts';

/** Returns the encoding that the byte-order mark names, or UTF-8. A library for this would slow down the start of every program. */
export function textEncodingOf([first, second]: Uint8Array): string {
  return first === 0xff && second === 0xfe ? 'utf-16le' : first === 0xfe && second === 0xff ? 'utf-16be' : 'utf-8';
}

/**
 * Decodes UTF-8, or UTF-16 that has a mark, without its byte-order mark and with `\n` as the line end.
 *
 * @throws Error for other encodings
 */
export function decodeText(bytes: Uint8Array): string {
  const encoding = textEncodingOf(bytes);
  try {
    // UTF-16 without a mark can pass for UTF-8.
    if (encoding === 'utf-8' && bytes.subarray(0, 2).includes(0)) throw new TypeError('the text has a null character');
    return new TextDecoder(encoding, { fatal: true }).decode(bytes).replaceAll(/\r\n?/g, '\n');
  } catch {
    throw new Error(`not valid ${encoding.toUpperCase()}. Save it as UTF-8`);
  }
}

/** Returns whether a host means the machine itself. It has no port, and an IPv6 address may have brackets. */
export function isLoopback(host: string): boolean {
  return /^(?:localhost|::1|(?:::ffff:)?127(?:\.\d{1,3}){3})$/i.test(host.replace(/^\[(.*)\]$/, '$1'));
}

/** Matches the user of a URL, also in a key, where the recipes have escaped its slashes. An IPv6 address is no user. */
const user = String.raw`(?<=://)(?!\[[\da-f]*:)[^/:]*|(?<=:%2F%2F)(?:(?!%2F)[^/:])*`;
const loginUnless = (exception: string): RegExp => new RegExp(`(${user})(?::${exception}(.*))?@`, 'gis');
/** Matches the login of a URL, with its user and its password as groups. A password may contain an `@`, so it reaches to the last one. */
const login = loginUnless('');
/** The same, without a host and a port that an `@` follows, as in `https://shop:8080/ada@example.com`. Only a key has `%2F` after a port. */
const certainLogin = loginUnless(String.raw`(?!\d{1,5}(?:[/?]|%2F(?<=:%2F%2F[^/:]*:\d+%2F)))`);
/** Matches a word up to its last `@`. On a long text without one, the search for a login would take quadratic time. */
const upToAt = /(?<!\S)\S*@/g;

/** Hides the passwords of the URLs in a text. @param sparesPorts - keeps a password that may also be a port and a path */
export function withoutPasswords(text: string, { sparesPorts }: { readonly sparesPorts?: boolean } = {}): string {
  const hidden = (all: string, name: string, password?: string): string => (password ? `${name}:***@` : all);
  return text.replace(upToAt, (word) => word.replace(sparesPorts ? certainLogin : login, hidden));
}

/** Returns the passwords of the URLs in a text. */
export function passwordsIn(text: string): string[] {
  return (text.match(upToAt) ?? []).flatMap((word) => [...word.matchAll(certainLogin)].flatMap(([, , password]) => password || []));
}

/** Hides the tokens in the query of an address, such as `?access_token=…`. */
export function withoutTokens(address: string): string {
  return address.replace(/([?&][\w-]{0,32}(?:token|secret|password|api[_-]?key|signature)=)[^&\s]+/gi, '$1***');
}

/** Returns an address or an id without its user, password and tokens. It needs no scheme, as in `ada:password@db`. */
export function withoutLogin(address: string): string {
  const end = address.lastIndexOf('@') + 1;
  const start = address.slice(0, end);
  const isBareLogin = /^[^/:@]*:(?!\/|\d{1,5}[/?])/.test(start) && !start.includes('://');
  return withoutTokens((isBareLogin ? '' : start.replace(certainLogin, '')) + address.slice(end));
}

/** Returns the milliseconds of a duration such as `1h30m` or `1.5s`, or undefined. @param unitsMs - the units that are allowed */
export function durationMsOf(text: string, unitsMs: Readonly<Record<string, number>>): number | undefined {
  const parts = [...text.matchAll(/(\d+(?:\.\d*)?|\.\d+)([a-zµ]+)/gy)];
  const isValid =
    text !== '' && parts.map(([whole]) => whole).join('') === text && parts.every(([, , unit = '']) => Object.hasOwn(unitsMs, unit));
  return isValid ? parts.reduce((sum, [, amount, unit = '']) => sum + Number(amount) * (unitsMs[unit] as number), 0) : undefined;
}
