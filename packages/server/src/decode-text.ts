/**
 * Decodes a text file however an editor saved it: UTF-8 or UTF-16, with or without a byte-order mark, with any line ends.
 *
 * @throws Error for other encodings
 */
export function decodeText(bytes: Uint8Array): string {
  // UTF-16 begins with a byte-order mark, or with an ASCII character and thus a zero byte.
  const encoding = bytes[0] === 0xff || bytes[1] === 0 ? 'utf-16le' : bytes[0] === 0xfe || bytes[0] === 0 ? 'utf-16be' : 'utf-8';
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes).replaceAll(/\r\n?/g, '\n');
  } catch {
    throw new Error(`not valid ${encoding.toUpperCase()}. Save it as UTF-8`);
  }
}
