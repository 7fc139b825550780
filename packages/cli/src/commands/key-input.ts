/** Keys and values between their bytes and the command line. */
import { isUtf8 } from 'node:buffer';
import type { KeyName } from '@conclave/recipes/operations';
import type { Parameters } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, failureOf, notFound } from '../failure.ts';
import { details, type View } from '../output/layout.ts';
import { brief, size, type Text, tinted } from '../output/text.ts';

export const escapedOption: Parameters = {
  '--escaped': 'Read \\xNN, \\uNNNN, \\n, \\r, \\t and \\\\ in arguments as escapes, for bytes that cannot be typed',
};

const escapes: Readonly<Record<string, string>> = { n: '\n', r: '\r', t: '\t', '\\': '\\' };

export function bytesOf(text: string, { escaped }: { readonly escaped?: boolean | undefined }): Buffer {
  // Node has already replaced the bytes of an argument that are not UTF-8.
  if (text.includes('\ufffd')) throw new Failure('usage', 'an argument is not valid UTF-8: write its bytes as \\xNN, and pass --escaped');
  if (escaped !== true) return Buffer.from(text);
  const parts = text.split(/(\\(?:x[\da-fA-F]{2}|u[\da-fA-F]{4}|.|$))/s).map((part, at) => {
    if (at % 2 === 0) return Buffer.from(part);
    if (part.length === 4) return Buffer.from(part.slice(2), 'hex');
    const character = part.length === 6 ? String.fromCharCode(Number.parseInt(part.slice(2), 16)) : escapes[part.slice(1)];
    if (character === undefined) throw new Failure('usage', `${part} is no escape: write a backslash as \\\\`);
    return Buffer.from(character);
  });
  return Buffer.concat(parts);
}

export function keyOf(text: string, options: { readonly escaped?: boolean | undefined }): Buffer {
  if (text === '') throw new Failure('usage', 'the key is empty: is a variable unset?');
  return bytesOf(text, options);
}

/** Returns bytes as text. If they are not UTF-8, those outside of ASCII appear as `\xNN`. */
export function textOf(bytes: Uint8Array): string {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  if (isUtf8(buffer)) return buffer.toString();
  return buffer
    .toString('latin1')
    .replace(/[^ -~]|\\/g, (one) => (one === '\\' ? '\\\\' : `\\x${one.charCodeAt(0).toString(16).padStart(2, '0')}`));
}

export function bytesOfName({ key, keyBase64 }: KeyName): Buffer {
  return keyBase64 === null ? Buffer.from(key) : Buffer.from(keyBase64, 'base64');
}

export function nameOf(bytes: Uint8Array): KeyName {
  const buffer = Buffer.from(bytes);
  return { key: buffer.toString(), keyBase64: isUtf8(buffer) ? null : buffer.toString('base64') };
}

/** Value in the form of the operations. */
export interface StoredValue {
  readonly value: string | null;
  readonly encoding: 'text' | 'base64';
  readonly hidden: 'secret' | null;
  readonly sizeBytes: number;
}

export function valueCell({ value, encoding, hidden, sizeBytes }: StoredValue, charactersMax = 80): Text {
  if (hidden !== null) return tinted('dim', '(secret)');
  if (encoding === 'base64') return tinted('dim', `(binary, ${size(sizeBytes)})`);
  return value === '' ? tinted('dim', '(empty)') : value && brief(value, charactersMax);
}

/** Shows the present value of a key, and the one that a write would give it. Hides both if one is secret. */
export async function valuePreview(key: Buffer, value: Uint8Array | undefined, cli: Context): Promise<View> {
  let old: Uint8Array | undefined;
  try {
    old = (await (await cli.connect()).get(key, cli.request))?.valueBytes;
  } catch (error) {
    if (failureOf(error).kind !== 'denied') throw error;
    return 'The user may not read its present value.';
  }
  const entries = [old, value].flatMap((bytes) => (bytes === undefined ? [] : { key: key.toString(), value: textOf(bytes) }));
  const { keys } = await (await cli.operations()).config.findSecrets(entries, cli.request);
  const hidden = keys.length > 0 ? 'secret' : null;
  const cell = (bytes: Uint8Array | undefined): Text =>
    bytes === undefined
      ? tinted('dim', '(none)')
      : valueCell({ value: textOf(bytes), encoding: isUtf8(bytes) ? 'text' : 'base64', hidden, sizeBytes: bytes.length }, 2_000);
  return details([
    ['  Before', cell(old)],
    ['  After', cell(value)],
  ]);
}

/** Returns the keys and folders that continue a text, up to the next slash. */
export async function completeKey(typed: readonly string[], cli: Context, begun: string): Promise<string[]> {
  if (typed.length > 0) return [];
  const { entries } = await (await cli.operations()).keys.tree(begun, { limit: 1_000, ...cli.request });
  return entries.flatMap(({ key, keyBase64 }) => (keyBase64 === null ? key : []));
}

/** Returns the error for a missing key, with the nearest name in its folder. */
export async function missingKey(key: Buffer, cli: Context, ...hints: readonly string[]): Promise<Failure> {
  const name = textOf(key);
  const known = await completeKey([], cli, name.slice(0, name.lastIndexOf('/', name.length - 2) + 1));
  const isFolder = known.includes(name.replace(/\/?$/, '/'));
  return isFolder
    ? new Failure('not-found', `there is no key "${name}", but there are keys below it`, '"conclave tree" lists them.')
    : notFound('key', name, known, ...hints);
}
