import { Cluster, type Init, KV, type RangeRequest } from '@conclave/protocol';
import type { Metadata, Runtime } from '@conclave/wire';
import { isAnswer, isMemberAtFault } from '../errors/from-call-end.ts';
import { anonymous } from '../login/token.ts';
import type { Endpoint } from './endpoint.ts';

const timeoutMs = 1_000;
const { path, input } = KV.methods.range;
/** Linearizable, so that a member without a leader cannot answer. Even the error for missing permission needs a leader. */
const request: Init<RangeRequest> = { key: new Uint8Array(1), limit: 1, keysOnly: true };

/** Checks whether a member is healthy, with a read that needs a majority of the cluster. */
export function probe(endpoint: Endpoint, runtime: Runtime, metadata: Metadata, done: (isHealthy: boolean) => void): void {
  endpoint.begin(true);
  endpoint.connection.unary(path, input.encode(request), { deadline: runtime.monotonic() + timeoutMs, metadata }, (end) => {
    endpoint.end(true, end.code === 0);
    done(end.code === 0 || !isMemberAtFault(end));
  });
}

const localRequest: Init<RangeRequest> = { ...request, serializable: true };

/**
 * As {@link probe}, without a token. Only an answer shows health: a probe that was not sent does not.
 *
 * @param options - with `isLocal`, the member only has to know a leader, which a busy one can show sooner
 */
export function probeWithin(
  endpoint: Endpoint,
  { deadline, isLocal }: { readonly deadline: number; readonly isLocal: boolean },
  done: (isHealthy: boolean) => void,
): void {
  endpoint.begin(true);
  // The metadata of streams makes a member without a leader say so.
  endpoint.connection.unary(path, input.encode(isLocal ? localRequest : request), { deadline, metadata: anonymous.stream }, (end) => {
    endpoint.end(true, isAnswer(end));
    done(end.code === 0 || (isAnswer(end) && !isMemberAtFault(end)));
  });
}

const { memberList } = Cluster.methods;

/** Asks a member for its cluster id, which needs no majority. With authentication enabled, some versions require a token. */
export function askCluster(endpoint: Endpoint, runtime: Runtime, metadata: Metadata, done: (clusterId: bigint | undefined) => void): void {
  endpoint.begin(true);
  const request = memberList.input.encode({});
  endpoint.connection.unary(memberList.path, request, { deadline: runtime.monotonic() + timeoutMs, metadata }, (end, response) => {
    endpoint.end(true, end.code === 0);
    // No cluster has the id 0: the response had no header.
    done((response && memberList.output.decode(response).header?.clusterId) || undefined);
  });
}
