import type { ServerResponse } from 'node:http';
import type { ServerHttp2Stream } from 'node:http2';

/** Response of HTTP/1 or HTTP/2. */
type Output = ServerResponse | ServerHttp2Stream;

const withData = new WeakSet<Output>();

/** Returns whether the response has begun as a stream of server-sent events. */
export function isEventStream(output: Output): boolean {
  return /content-type\W+text\/event-stream/i.test(headOf(output));
}

/** Returns whether an event stream has sent more than comments since {@link lookForData}. */
export function hasSentData(output: Output): boolean {
  return withData.has(output);
}

/** Inspects the writes of a response until one has data, or until it turns out to be no event stream. */
export function lookForData(output: Output): void {
  const write = Reflect.get(output, 'write') as (...args: unknown[]) => boolean;
  let isDecided = false;
  output.write = (...args: unknown[]): boolean => {
    // The first write may send the headers.
    const result = write.apply(output, args);
    if (isDecided) return result;
    if (isEventStream(output)) {
      const isCompressed = /content-encoding\W+(gzip|br|deflate|zstd)/i.test(headOf(output));
      if (!isCompressed && !hasData(args[0] as string | Uint8Array)) return result;
      withData.add(output);
    }
    isDecided = true;
    return result;
  };
}

/** Counts any line but a comment or a setting, because some servers send bare text under this content type. */
function hasData(chunk: string | Uint8Array): boolean {
  return /^(?!:|retry:|id:|event:).*\S/m.test(typeof chunk === 'string' ? chunk : Buffer.from(chunk).toString());
}

function headOf(output: Output): string {
  // `getHeader` misses the headers that were passed to `writeHead`.
  return String('sentHeaders' in output ? JSON.stringify(output.sentHeaders) : Reflect.get(output, '_header'));
}
