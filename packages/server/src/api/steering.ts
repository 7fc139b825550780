import { crc32 } from 'node:zlib';
import { Auth, Cluster, Health, KV, Lease, Maintenance, type MethodDescriptor, type RangeRequest, Watch } from '@conclave/protocol';
import type { CallContext } from '@conclave/wire';
import { badDisk, badDiskMessage } from '../refusal.ts';
import type { ServedMember } from './member.ts';
import { asksForHealth, isProbe } from './probes.ts';

const pathsOf = (...methods: readonly { readonly path: string }[]): ReadonlySet<string> => new Set(methods.map(({ path }) => path));
const { status, hash, hashKv, moveLeader, snapshot } = Maintenance.methods;
const { leaseKeepAlive } = Lease.methods;
const { watch } = Watch.methods;

/**
 * Procedures that a member serves even while its disk hangs: those about itself, and renewals. The leader answers these, so a
 * client that knows no other member keeps its leases.
 */
export const alwaysServed: ReadonlySet<string> = pathsOf(
  status,
  hash,
  hashKv,
  moveLeader,
  snapshot,
  Cluster.methods.memberList,
  leaseKeepAlive,
  ...Object.values(Health.methods),
);
const { range, put, deleteRange, txn } = KV.methods;
/** Procedures that the SDK and etcd's Go client call again after a refusal, at another member if they know one. */
const repeated = pathsOf(range, put, deleteRange, txn, watch, Auth.methods.authenticate, ...Object.values(Lease.methods));
/** Streams that must follow the SDK to its new connection, because it would not notice the death of the old one. */
const sdkStreams = [watch.path, leaseKeepAlive.path];

/** Text on which etcd's Go client sends even a write to its next endpoint. */
const goRetryMessage = 'there is no connection available';
/** Time for which a refused request is remembered. It covers a client's longest pause before a retry. */
const repeatMs = 2_000;
/** Refusals of one request before it is served. After as many, the SDK's breaker keeps a client with other addresses away. */
const refusalsMax = 3;
/** Time within which equal requests were sent together, and are no retries. */
const togetherMs = 5;
/** Time for which a slow member stands aside before it asks clients to reconnect. A single disk stall ends sooner. */
const lastingMs = 6_000;
/** Time for which a client keeps a connection that it has opened to a member that already stood aside. */
const keptMs = { slow: 10_000, hung: 2_000 };

/** Sends the clients of a member that stands aside to the others, as far as they can go. See "A bad disk" in replica/DESIGN.md. */
export class Steering {
  readonly #member: ServedMember;
  /** Recent refusals by connection and request, oldest first. */
  readonly #refusals = new Map<string, { readonly at: number; readonly count: number }>();
  /** Instants at which connections of the SDK have shown that their client has no choice. */
  readonly #strandedAt = new WeakMap<object, number>();

  constructor(member: ServedMember) {
    this.#member = member;
  }

  /** Throws unless the call is to be served here. @param request - undefined for a stream */
  admit<I, O>(method: MethodDescriptor<I, O>, call: CallContext, request: I | undefined): void {
    if (alwaysServed.has(method.path)) return;
    if (this.#turnsAway(method, call, request) || this.#member.replica.isHung) {
      throw badDisk('not-applied', clientOf(call) === 'go' ? goRetryMessage : undefined);
    }
  }

  #turnsAway<I, O>({ path, input }: MethodDescriptor<I, O>, call: CallContext, request: I | undefined): boolean {
    const { asideMs } = this.#member.replica;
    if (!survivesRefusal(call)) {
      this.#retireConnection(call);
      return false;
    }
    const { connection } = call;
    const now = this.#member.runtime.monotonic();
    const strandedAt = connection && this.#strandedAt.get(connection);
    const isStranded = strandedAt !== undefined && now - strandedAt <= asideMs;
    if (path === range.path && clientOf(call) === 'sdk' && isProbe(request as RangeRequest)) {
      // Sends the GOAWAY with a probe too, because a client that only watches makes no other calls.
      if (isStranded) this.#retireConnection(call);
      return asksForHealth(call);
    }
    if (isStranded) return this.#retireConnection(call);
    const sum = request === undefined ? 0 : crc32(input.encode(request as never));
    const count = this.#countArrival(`${call.peer} ${connection?.openedAt} ${path} ${sum}`, now);
    // A request that comes back suggests that its client knows no other address. That may still be a load balancer.
    if (count === 1 || this.#retireConnection(call) || count <= refusalsMax) return true;
    if (connection !== undefined && clientOf(call) === 'sdk') this.#strandedAt.set(connection, now);
    return false;
  }

  /** Returns how often the request has arrived in a row. */
  #countArrival(request: string, now: number): number {
    for (const [old, { at }] of this.#refusals) {
      if (now - at < repeatMs) break;
      this.#refusals.delete(old);
    }
    const last = this.#refusals.get(request);
    if (last !== undefined && (last.count > refusalsMax || now - last.at < togetherMs)) return last.count;
    const count = (last?.count ?? 0) + 1;
    this.#refusals.delete(request);
    this.#refusals.set(request, { at: now, count });
    return count;
  }

  /** Asks the client to connect again. Returns false if it is too early for that, or the transport cannot ask. */
  #retireConnection(call: CallContext): boolean {
    const { runtime, replica } = this.#member;
    const { connection } = call;
    if (!replica.isHung && replica.asideMs < lastingMs) return false;
    const ageMsMin = Math.min(replica.asideMs, replica.isHung ? keptMs.hung : keptMs.slow);
    if (connection === undefined || runtime.monotonic() - connection.openedAt < ageMsMin) return false;
    connection.retire(badDiskMessage, clientOf(call) === 'sdk' ? sdkStreams : []);
    return true;
  }
}

/** Returns whether the client is known to repeat this call after a refusal, unseen by its application. */
export function survivesRefusal(call: CallContext): boolean {
  return repeated.has(call.path) && clientOf(call) !== 'other';
}

/** The SDK's own HTTP/2 sends no user agent, unlike the libraries of gRPC. Calls through the JSON gateway have `:peer`. */
function clientOf(call: CallContext): 'sdk' | 'go' | 'other' {
  if (call.metadata('client-api-version') !== undefined) return 'go';
  return (call.metadata('user-agent') ?? call.metadata(':peer')) === undefined ? 'sdk' : 'other';
}
