/** File of `export` and `import`: one JSON object on each line. A first and a last line show that it is whole. */
import { isUtf8 } from 'node:buffer';
import { textEncodingOf } from '@conclave/wire/internal/text';
import { Failure } from '../failure.ts';
import { jsonText } from '../output/text.ts';
import type { Pair } from './key-writes.ts';

const format = 'conclave-keys/1';
/** Bounds the memory for a file that has no line ends. */
const lineCharactersMax = 128 * 1_024 * 1_024;

export function firstLine(revision: bigint): string {
  return `${jsonText({ format, revision })}\n`;
}

export const lastLine = '{"end":true}\n';

export function lineOf({ key, value }: Pair): string {
  const field = (name: string, bytes: Uint8Array): object => {
    const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    return isUtf8(buffer) ? { [name]: buffer.toString() } : { [`${name}Base64`]: buffer.toString('base64') };
  };
  return `${jsonText({ ...field('key', key), ...field('value', value) })}\n`;
}

/** Yields the keys of a file, and throws at its first fault. Several exports may be joined. Messages never quote a value. */
export async function* pairsIn(chunks: AsyncIterable<Uint8Array>, name: string): AsyncGenerator<Pair & { readonly line: number }> {
  const cut = new Failure('usage', `${name} is cut off: it lacks the last line of an export, ${lastLine.trim()}`);
  let line = 0;
  let isOpen = false;
  for await (const text of linesIn(chunks, name)) {
    line++;
    if (text.trim() === '') continue;
    const fault = (problem: string): Failure => new Failure('usage', `${name}, line ${line}: ${problem}`);
    const fields = objectIn(text);
    if (fields === undefined) throw fault('expected one JSON object on each line, such as {"key":"a","value":"b"}');
    if ('format' in fields) {
      if (fields['format'] !== format) throw fault(`this release reads only the format ${format}`);
      if (isOpen) throw cut;
      isOpen = true;
    } else if (fields['end'] === true) isOpen = false;
    else {
      const key = bytesIn(fields, 'key', fault);
      const value = bytesIn(fields, 'value', fault);
      const unknown = Object.keys(fields).find((field) => !/^(key|value)(Base64)?$/.test(field));
      if (unknown !== undefined) throw fault(`the field "${unknown}" is unknown`);
      if (key.length === 0) throw fault('the key is empty');
      yield { key, value, line };
    }
  }
  if (isOpen) throw cut;
  if (line === 0) throw new Failure('usage', `${name} is empty`);
}

function objectIn(text: string): Readonly<Record<string, unknown>> | undefined {
  try {
    const value = JSON.parse(text.trim());
    return typeof value === 'object' && value !== null && !Array.isArray(value) ? value : undefined;
  } catch {
    // The message of the parser would quote the line, which may have a secret.
    return undefined;
  }
}

function bytesIn(fields: Readonly<Record<string, unknown>>, name: string, fault: (problem: string) => Failure): Buffer {
  const text = fields[name];
  const base64 = fields[`${name}Base64`];
  if (typeof text === 'string' && base64 === undefined) {
    if (!text.isWellFormed()) throw fault(`"${name}" is not valid Unicode: use "${name}Base64"`);
    return Buffer.from(text);
  }
  if (typeof base64 !== 'string' || text !== undefined) throw fault(`expected either "${name}" or "${name}Base64", with a text in quotes`);
  const bytes = Buffer.from(base64, 'base64');
  if (bytes.toString('base64') !== base64) throw fault(`"${name}Base64" is not valid base64`);
  return bytes;
}

async function* linesIn(chunks: AsyncIterable<Uint8Array>, name: string): AsyncGenerator<string> {
  let decoder: InstanceType<typeof TextDecoder> | undefined;
  const decode = (chunk?: Uint8Array): string => {
    try {
      return decoder?.decode(chunk, { stream: chunk !== undefined }) ?? '';
    } catch {
      throw new Failure('usage', `${name} is not valid text: pass a file of "conclave export", in UTF-8`);
    }
  };
  let rest = '';
  for await (const chunk of chunks) {
    decoder ??= new TextDecoder(textEncodingOf(chunk), { fatal: true });
    // A line end that is split between two chunks counts twice, which only shifts the numbers of later lines.
    const lines = decode(chunk).split(/\r\n?|\n/);
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? '';
    if (rest.length > lineCharactersMax) throw new Failure('usage', `${name} has a line of more than 128 MiB`);
    yield* lines;
  }
  rest += decode();
  if (rest !== '') yield rest;
}
