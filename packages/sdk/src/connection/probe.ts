import { Cluster, type Init, KV, type RangeRequest } from '@conclave/protocol';
import type { Metadata, Runtime } from '@conclave/wire';
import { isAnswer, isMemberAtFault } from '../errors/from-call-end.ts';
import type { Endpoint } from './endpoint.ts';
import { slowMs } from './pace.ts';

/** Least time for the answer to a probe. */
export const probeMs: number = 2 * slowMs;
const { path, input } = KV.methods.range;
/** Linearizable, so that a member without a leader cannot answer. Even the error for missing permission needs a leader. */
const request: Init<RangeRequest> = { key: new Uint8Array(1), limit: 1, keysOnly: true };
const localRequest: Init<RangeRequest> = { ...request, serializable: true };

export interface ProbeOptions {
  readonly deadline: number;
  readonly metadata: Metadata;
  /** Whether the member only has to know a leader, which a busy one can show sooner. Default: false. */
  readonly isLocal?: boolean;
}

/** Checks whether a member is healthy, with a read that needs a majority of the cluster. */
export function probe(endpoint: Endpoint, { deadline, metadata, isLocal }: ProbeOptions, done: (isHealthy: boolean) => void): void {
  endpoint.begin(true);
  endpoint.connection.unary(path, input.encode(isLocal === true ? localRequest : request), { deadline, metadata }, (end) => {
    endpoint.end(true, isAnswer(end));
    done(end.code === 0 || (isAnswer(end) && !isMemberAtFault(end)));
  });
}

const { memberList } = Cluster.methods;

/** Asks a member for its cluster id, which needs no majority. With authentication enabled, some versions require a token. */
export function askCluster(endpoint: Endpoint, runtime: Runtime, metadata: Metadata, done: (clusterId: bigint | undefined) => void): void {
  endpoint.begin(true);
  const request = memberList.input.encode({});
  endpoint.connection.unary(memberList.path, request, { deadline: runtime.monotonic() + probeMs, metadata }, (end, response) => {
    endpoint.end(true, end.code === 0);
    // No cluster has the id 0: the response had no header.
    done((response && memberList.output.decode(response).header?.clusterId) || undefined);
  });
}
