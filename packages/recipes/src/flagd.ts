import type { Namespace } from '@conclave/sdk';
import { LiveValue } from '@conclave/sdk/internal';
import {
  Metadata,
  type Server,
  type ServerUnaryCall,
  type ServerWritableStream,
  type ServiceDefinition,
  type StatusObject,
  type sendUnaryData,
  status,
} from '@grpc/grpc-js';
import { invalidArgument } from './core/errors.ts';
import type { FlagDefinition } from './flags/definition/flag-definition.ts';
import { hashingField, isSplitting } from './flags/definition/fractional.ts';
import { operationsIn } from './flags/definition/rule.ts';
import type { Flags } from './flags/flags.ts';

/**
 * Adds flagd's sync service, `flagd.sync.v1.FlagSyncService`, to a gRPC server of the application. flagd and the in-process
 * providers of OpenFeature in other languages can then evaluate the same flags and follow their changes.
 *
 * Clients choose a project with the selector `flagSetId=shop`. Without a selector, they get the flags of all given projects; if
 * two projects have a flag with the same name, the later project takes precedence. Closing the flags ends the streams, so close
 * them before the server.
 *
 * A killed boolean is sent as an enabled flag that is always `false`, because providers take no value from a disabled one. Other killed
 * flags are sent as `DISABLED`, and invalid flags are omitted. All flags travel in one message, and most clients refuse messages
 * above 4 MB. For `flagd start`, pass `--sources '[{"uri": "10.0.0.7:8015", "provider": "grpc", "selector": "flagSetId=shop"}]'`.
 *
 * @throws ConclaveError `invalid-argument` when no flags are given
 * @example
 * ```ts
 * import { serveFlags } from '@conclave/recipes/flagd';
 * import { Server, ServerCredentials } from '@grpc/grpc-js';
 *
 * const server = new Server();
 * serveFlags(server, [await flags(client, 'shop')]);
 * server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, port) => console.log(error ?? port));
 * server.forceShutdown(); // at the end of the program
 * ```
 */
export function serveFlags(server: Server, projects: readonly Flags[]): void {
  const [first] = Array.isArray(projects) ? (projects as readonly Flags[]) : [];
  if (typeof server?.addService !== 'function') throw invalidArgument('serveFlags needs a Server of grpc-js as its first argument');
  if (first === undefined || projects.some((one) => typeof one?.select !== 'function'))
    throw invalidArgument('serveFlags needs a list of flags returned by flags(), such as [shop]');
  const service = new FlagSyncService(projects, first.client);
  server.addService(definition, {
    SyncFlags: (call: ServerWritableStream<Request, string>) => service.sync(call),
    FetchAllFlags: (call: ServerUnaryCall<Request, string>, callback: sendUnaryData<string>) => service.fetch(call, callback),
    // Deprecated, but providers ask at their start.
    GetMetadata: (_: unknown, callback: sendUnaryData<string>) => callback(null, ''),
  });
}

/** Fields of a request that the service uses. */
interface Request {
  readonly selector: string;
}

/** Configurations to send, kept up to date once for all clients. */
class FlagSyncService {
  readonly #client: Namespace;
  readonly #all = new LiveValue('');
  readonly #byProject = new Map<string, LiveValue<string>>();

  constructor(projects: readonly Flags[], client: Namespace) {
    this.#client = client;
    const present = new Map<Flags, ReadonlyMap<string, string>>(projects.map((one) => [one, new Map()]));
    for (const flags of projects) {
      const own = new LiveValue('');
      this.#byProject.set(flags.project, own);
      flags.definitions().subscribe({
        next: (definitions) => {
          for (const [name, json] of definitions) if (present.get(flags)?.get(name) !== json) checkHashing(flags, name, json);
          present.set(flags, definitions);
          own.set(toConfiguration([definitions]));
          this.#all.set(toConfiguration([...present.values()]));
        },
        complete: () => {
          own.end();
          this.#all.end();
        },
      });
    }
  }

  fetch(call: ServerUnaryCall<Request, string>, callback: sendUnaryData<string>): void {
    const selected = this.#select(call);
    if (selected instanceof LiveValue) callback(null, selected.value);
    else callback(selected);
  }

  /** Sends the current configuration, then each new one. A slow client gets only the latest. */
  sync(call: ServerWritableStream<Request, string>): void {
    const selected = this.#select(call);
    if (!(selected instanceof LiveValue)) return void call.emit('error', selected);
    let sent: string | undefined;
    let isSending = false;
    const send = (): void => {
      if (isSending || selected.value === sent) return;
      isSending = true;
      sent = selected.value;
      call.write(sent, (error?: Error | null) => {
        isSending = false;
        if (!error) send();
      });
    };
    const following = selected
      .feed(this.#client, (configuration) => configuration)
      .subscribe({
        next: send,
        // An error, as providers connect again only after one.
        complete: () => void call.emit('error', problem(status.UNAVAILABLE, 'these flags are no longer served here')),
      });
    call.on('close', () => following.unsubscribe());
  }

  /** As in flagd, the header takes precedence over the older field of the request. */
  #select({
    metadata,
    request,
  }: ServerUnaryCall<Request, string> | ServerWritableStream<Request, string>): LiveValue<string> | StatusObject {
    const selector = String(metadata.get('flagd-selector')[0] ?? request.selector);
    if (selector === '') return this.#all;
    // A selector without a key names a source. Here, source and flag set are both the project.
    const [, key = 'source', name = ''] = /^(?:([^=]*)=)?(.*)$/s.exec(selector) ?? [];
    if (key !== 'flagSetId' && key !== 'source')
      return problem(status.INVALID_ARGUMENT, `a selector has the form flagSetId=shop, not ${selector}`);
    return this.#byProject.get(name) ?? problem(status.NOT_FOUND, `no flags of the project ${JSON.stringify(name)} are served here`);
  }
}

function checkHashing({ client, project }: Flags, name: string, json: string): void {
  const { state, targeting, metadata } = JSON.parse(json) as FlagDefinition;
  if (state === 'DISABLED' || metadata?.[hashingField] !== undefined) return;
  if (!operationsIn(targeting).some(([operator, given]) => operator === 'fractional' && isSplitting(given))) return;
  client.runtime.log.warn(
    { code: 'CONCLAVE_FLAG_SPLITS_DIFFERENTLY', project, flag: name },
    `flagd's current evaluators for Go and Python put other users into the percentages of the flag ${name} of ${project}: set its ` +
      `metadata.${hashingField} to "cbor" to split like them, which moves users once, or to "text" to keep the present split here`,
  );
}

function problem(code: status, details: string): StatusObject {
  return { code, details, metadata: new Metadata() };
}

/** Joins the flags of projects in flagd's format. */
function toConfiguration(projects: readonly ReadonlyMap<string, string>[]): string {
  const flags = new Map(projects.flatMap((definitions) => [...definitions]));
  return `{"flags":{${[...flags].map(([name, flag]) => `${JSON.stringify(name)}:${flag}`).join()}}}`;
}

/** All responses have the configuration in their first field. Only the server's half is used. */
const method = (name: string, responseStream: boolean): ServiceDefinition[string] => ({
  path: `/flagd.sync.v1.FlagSyncService/${name}`,
  requestStream: false,
  responseStream,
  requestSerialize: () => Buffer.alloc(0),
  requestDeserialize: (bytes: Buffer): Request => ({ selector: textIn(bytes, selectorField) }),
  responseSerialize: toMessage,
  responseDeserialize: String,
});

const selectorField = 2;

/** An empty structure in the second field. Python's provider fails without it. */
const noMetadata = Buffer.from([0x12, 0]);

const definition: ServiceDefinition = {
  SyncFlags: method('SyncFlags', true),
  FetchAllFlags: method('FetchAllFlags', false),
  GetMetadata: { ...method('GetMetadata', false), responseSerialize: () => noMetadata },
};

/** Encodes a text as the first field of a message in protobuf. An empty one is left out. */
function toMessage(text: string): Buffer {
  const bytes = Buffer.from(text);
  if (bytes.length === 0) return bytes;
  const head = [0x0a];
  let rest = bytes.length;
  for (; rest > 0x7f; rest = Math.floor(rest / 0x80)) head.push((rest & 0x7f) | 0x80);
  return Buffer.concat([Buffer.from([...head, rest]), bytes]);
}

/** Reads a text field from a protobuf message. Returns an empty text if the field is missing. */
function textIn(bytes: Buffer, field: number): string {
  let at = 0;
  let found = '';
  const number = (): number => {
    for (let value = 0, unit = 1; ; unit *= 0x80) {
      const byte = bytes.readUInt8(at++);
      value += (byte & 0x7f) * unit;
      if (byte < 0x80) return value;
    }
  };
  while (at < bytes.length) {
    const tag = number();
    const type = tag % 8;
    if (type === 0) number();
    else if (type === 1) at += 8;
    else if (type === 5) at += 4;
    else if (type === 2) {
      const length = number();
      if (tag === field * 8 + 2) found = bytes.toString('utf8', at, at + length);
      at += length;
    } else throw new RangeError(`a field has the unknown type ${type}`);
  }
  return found;
}
