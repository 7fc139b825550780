import { Cluster, KV } from '@conclave/protocol';
import type { Metadata, Runtime } from '@conclave/wire';
import { isAnswer, isMemberAtFault } from '../errors/from-call-end.ts';
import type { Endpoint } from './endpoint.ts';
import type { Header } from './restore-detector.ts';

/** Least time for the answer to a probe. */
export const probeMs = 1_000;
const { path, input, output } = KV.methods.range;
const anyKey = new Uint8Array(1);
/** Metadata that asks a Conclave server for its longest recent wait for a flush. It answers with this trailer, in milliseconds. */
const flushField = 'conclave-flush-ms';

export interface ProbeOptions {
  readonly deadline: number;
  readonly metadata: Metadata;
  /** Whether the member only has to know a leader, which a busy one can show sooner. Default: false. */
  readonly isLocal?: boolean;
  /** Default: a key that the user may not be allowed to read. Even that refusal needs a leader. */
  readonly key?: Uint8Array | undefined;
}

/** Facts from the answer to a probe. Each is 0 if the member has not reported it. */
interface ProbeReport {
  readonly term: number;
  readonly flushMs: number;
}

/** Checks whether a member is healthy, with a read that needs a majority of the cluster. */
export function probe(endpoint: Endpoint, options: ProbeOptions, done: (isHealthy: boolean, report: ProbeReport) => void): void {
  const { deadline, metadata, isLocal = false, key = anyKey } = options;
  const request = input.encode({ key, limit: 1, keysOnly: true, serializable: isLocal });
  endpoint.begin('awaited');
  endpoint.connection.unary(path, request, { deadline, metadata: { ...metadata, [flushField]: '?' } }, (end, response) => {
    endpoint.end('awaited', isAnswer(end) ? 'heard' : 'unheard');
    const report = { term: (response && headerIn(response)?.raftTerm) ?? 0, flushMs: Number(end.trailer(flushField)) || 0 };
    done(end.code === 0 || (isAnswer(end) && !isMemberAtFault(end)), report);
  });
}

/** Returns the header of the response to a read. */
export function headerIn(response: Uint8Array): Header | undefined {
  try {
    return output.decode(response).header;
  } catch {
    // An unreadable response proves nothing.
    return undefined;
  }
}

const { memberList } = Cluster.methods;

/** Asks a member for its cluster id, which needs no majority. With authentication enabled, some versions require a token. */
export function askCluster(endpoint: Endpoint, runtime: Runtime, metadata: Metadata, done: (clusterId: bigint | undefined) => void): void {
  endpoint.begin('awaited');
  const request = memberList.input.encode({});
  endpoint.connection.unary(memberList.path, request, { deadline: runtime.monotonic() + probeMs, metadata }, (end, response) => {
    endpoint.end('awaited', end.code === 0 ? 'heard' : 'unheard');
    // No cluster has the id 0: the response had no header.
    done((response && memberList.output.decode(response).header?.clusterId) || undefined);
  });
}
