import { RangeRequest } from '@conclave/protocol';
import type { Connection, Metadata, Transport } from '@conclave/wire';

export interface Message {
  readonly path: string;
  readonly metadata: Metadata;
  readonly bytes: Uint8Array;
  /** Number of the stream. Undefined for a unary call. */
  readonly stream: number | undefined;
}

export interface Sent {
  /** Name under which the report counts it. */
  readonly name: string;
  /** Milliseconds since the epoch. */
  readonly at: number;
  /** Absent for connections and pings. */
  readonly message?: Message;
}

/** Names of the messages on a watch stream, by the protobuf tag that they begin with. */
const watchMessages: Readonly<Record<number, string>> = { 10: 'watch', 18: 'watch cancel', 26: 'watch progress' };

let streams = 0;

export function nameOf({ path, bytes }: Pick<Message, 'path' | 'bytes'>): string {
  const method = path.slice(path.lastIndexOf('/') + 1);
  if (method === 'Range' && isProbe(RangeRequest.decode(bytes))) return 'probe';
  return method === 'Watch' ? (watchMessages[bytes[0] ?? 0] ?? method) : method;
}

/** Recognises the periodic read with which a client proves that its views are fresh. */
function isProbe({ limit, keysOnly, rangeEnd }: RangeRequest): boolean {
  return limit === 1 && keysOnly && rangeEnd.length === 0;
}

/** Tells `onSent` of each connection, ping, call and message of a stream. The members' metrics would not survive a kill. */
export function observedTransport(transport: Transport, onSent: (sent: Sent) => void): Transport {
  return (address) => observe(transport(address), onSent);
}

function observe(connection: Connection, onSent: (sent: Sent) => void): Connection {
  const sent = (message: Message): void => onSent({ name: nameOf(message), at: Date.now(), message });
  const unary = connection.unary.bind(connection);
  const stream = connection.stream.bind(connection);
  const ping = connection.ping.bind(connection);
  connection.onState((state) => {
    if (state === 'ready') onSent({ name: 'connection', at: Date.now() });
  });
  connection.ping = (timeoutMs, done) => {
    onSent({ name: 'ping', at: Date.now() });
    ping(timeoutMs, done);
  };
  connection.unary = (path, request, options, done) => {
    sent({ path, metadata: options.metadata ?? {}, bytes: request, stream: undefined });
    return unary(path, request, options, done);
  };
  connection.stream = (path, options, receiver) => {
    const number = ++streams;
    const opened = stream(path, options, receiver);
    const write = opened.write.bind(opened);
    opened.write = (bytes) => {
      sent({ path, metadata: options.metadata ?? {}, bytes, stream: number });
      return write(bytes);
    };
    return opened;
  };
  return connection;
}
