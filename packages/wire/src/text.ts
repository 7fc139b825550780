/** Text as editors save it, and addresses in text. The command loads this file even for its help. */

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

/** Hides the passwords of the URLs in a message. A password may contain an `@`, so it reaches to the last one of its word. */
export function withoutPasswords(message: string): string {
  // One pattern for the whole URL would take quadratic time on a long word.
  return message.replaceAll(/\S+/g, (word) => {
    const user = /:\/\/[^:/@]*:/.exec(word);
    if (user === null) return word;
    const start = user.index + user[0].length;
    const end = word.lastIndexOf('@');
    return end < start ? word : `${word.slice(0, start)}***${word.slice(end)}`;
  });
}

/** Returns the milliseconds of a duration such as `1h30m` or `1.5s`, or undefined. @param unitsMs - the units that are allowed */
export function durationMsOf(text: string, unitsMs: Readonly<Record<string, number>>): number | undefined {
  const parts = [...text.matchAll(/(\d+(?:\.\d*)?|\.\d+)([a-zµ]+)/gy)];
  const isValid =
    text !== '' && parts.map(([whole]) => whole).join('') === text && parts.every(([, , unit = '']) => Object.hasOwn(unitsMs, unit));
  return isValid ? parts.reduce((sum, [, amount, unit = '']) => sum + Number(amount) * (unitsMs[unit] as number), 0) : undefined;
}
