import { gunzipSync, inflateSync } from 'node:zlib';
import { StatusCode } from '../status.ts';
import type { Fields } from './hpack.ts';
import type { StreamFailure } from './stream.ts';

/** Header rules for clients and servers of gRPC over HTTP/2 (RFC 9113, section 8, and the gRPC specification). */

/** Returns the value of the first field with this name. */
export function fieldOf(fields: Fields, name: string): string | undefined {
  for (let at = 0; at < fields.length; at += 2) if (fields[at] === name) return fields[at + 1];
  return undefined;
}

/** Whether a content-type is that of gRPC. */
export function isGrpcType(type: string | undefined): boolean {
  return /^application\/grpc(?:$|[+;])/.test(type ?? '');
}

/** Returns the content-length: -1 if there is none, and `NaN` if it is invalid or given twice with different values. */
export function contentLengthOf(fields: Fields): number {
  const [first, ...others] = fields.filter((_, at) => at % 2 === 1 && fields[at - 1] === 'content-length');
  if (first === undefined) return -1;
  return /^\d{1,15}$/.test(first) && others.every((other) => other === first) ? Number(first) : Number.NaN;
}

const connectionFields = new Set(['connection', 'keep-alive', 'proxy-connection', 'transfer-encoding', 'upgrade']);
const name = /^[!#$%&'*+\-.^_`|~0-9a-z]+$/;

/** Checks names and values against the rules of HTTP/2, except for fields whose names begin with a colon. */
export function areWellFormed(fields: Fields): boolean {
  let sawPlain = false;
  for (let at = 0; at < fields.length; at += 2) {
    const field = fields[at]!;
    const value = fields[at + 1]!;
    if (value.includes('\0') || value.includes('\r') || value.includes('\n')) return false;
    if (field.startsWith(':')) {
      if (sawPlain) return false;
      continue;
    }
    sawPlain = true;
    if (!name.test(field) || connectionFields.has(field) || (field === 'te' && value !== 'trailers')) return false;
  }
  return true;
}

/** Decompresses a message. Returns the status for the call if that fails. */
export function decompress(flag: number, bytes: Buffer, encoding: string, bytesMax: number): Buffer | StreamFailure {
  if (flag === 0) return bytes;
  if (flag !== 1) return { code: StatusCode.INTERNAL, message: `grpc: received unexpected payload format ${flag}` };
  if (encoding === 'identity') return { code: StatusCode.INTERNAL, message: 'grpc: compressed flag set with identity or empty encoding' };
  const inflate = encoding === 'gzip' ? gunzipSync : encoding === 'deflate' ? inflateSync : undefined;
  if (inflate === undefined)
    return { code: StatusCode.UNIMPLEMENTED, message: `grpc: Decompressor is not installed for grpc-encoding ${JSON.stringify(encoding)}` };
  try {
    return inflate(bytes, { maxOutputLength: bytesMax });
  } catch (error) {
    const isTooLong = (error as NodeJS.ErrnoException).code === 'ERR_BUFFER_TOO_LARGE';
    if (isTooLong)
      return { code: StatusCode.RESOURCE_EXHAUSTED, message: `grpc: received message after decompression larger than max (${bytesMax})` };
    return { code: StatusCode.INTERNAL, message: `grpc: failed to decompress the received message: ${(error as Error).message}` };
  }
}
