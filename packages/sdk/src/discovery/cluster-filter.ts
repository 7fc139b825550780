import type { Runtime } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';

/** Asks the member behind an endpoint for its cluster id. `done` gets undefined if the member does not answer that. */
export type AskCluster = (endpoint: Endpoint, done: (clusterId: bigint | undefined) => void) => void;

/** The reply of an endpoint on its present connection. */
interface Reply {
  /** False while the reply is pending. */
  isComplete: boolean;
  clusterId?: bigint | undefined;
}

/** The cluster that the client uses. */
interface Cluster {
  readonly id: bigint;
  /** Endpoints that belong to it. Messages name the first. */
  readonly addresses: Set<string>;
}

/**
 * Keeps the endpoints of a client within one cluster. Endpoints of two clusters are a configuration error, and reads that
 * alternate between two stores would be wrong.
 *
 * The client uses the cluster of most endpoints, and of equally large ones the one that is listed first, so that all clients
 * with the same endpoints choose the same. After {@link ClusterFilter.fix} it stays there. Endpoints that do not report a
 * cluster id count as members: a server with authentication may report it only to its users.
 */
export class ClusterFilter {
  readonly #runtime: Runtime;
  readonly #ask: AskCluster;
  readonly #onReply: () => void;
  readonly #replies = new Map<Endpoint, Reply>();
  #endpoints: readonly Endpoint[] = [];
  #cluster: Cluster | undefined;
  #isFixed = false;

  constructor(runtime: Runtime, ask: AskCluster, onReply: () => void) {
    this.#runtime = runtime;
    this.#ask = ask;
    this.#onReply = onReply;
  }

  /** Asks endpoints with a new connection, and forgets the others. A single endpoint is not asked. */
  update(endpoints: readonly Endpoint[]): void {
    this.#endpoints = endpoints;
    for (const endpoint of [...this.#replies.keys()])
      if (endpoint.state !== 'ready' || !endpoints.includes(endpoint)) this.#replies.delete(endpoint);
    if (endpoints.length <= 1) {
      this.#replies.clear();
      this.#cluster = undefined;
      return;
    }
    // When all endpoints were replaced, the new ones may belong to another cluster, as after a change in DNS.
    if (!endpoints.some(({ address }) => this.#cluster?.addresses.has(address))) this.#cluster = this.#largest();
    for (const endpoint of endpoints) if (endpoint.state === 'ready' && !this.#replies.has(endpoint)) this.#request(endpoint);
  }

  /** Asks endpoints again that did not report a cluster id: the client may have a token now. */
  askAgain(): void {
    for (const [endpoint, { isComplete, clusterId }] of [...this.#replies])
      if (isComplete && clusterId === undefined) this.#request(endpoint);
  }

  /** Whether each endpoint has replied or is unreachable. */
  get isComplete(): boolean {
    return (
      this.#endpoints.length <= 1 ||
      this.#endpoints.every((endpoint) => this.#replies.get(endpoint)?.isComplete ?? endpoint.state === 'failed')
    );
  }

  /** Pins the client to the cluster that it has chosen. If it has chosen none yet, the first reply decides. */
  fix(): void {
    if (this.#isFixed) return;
    this.#isFixed = true;
    for (const endpoint of this.#replies.keys()) this.#warn(endpoint);
  }

  /** Returns the endpoints of the cluster; before the first reply only one, so that all calls reach the same store. */
  select(ready: readonly Endpoint[]): readonly Endpoint[] {
    if (this.#replies.size === 0) return ready;
    if (this.#cluster === undefined && !ready.some((endpoint) => this.#replies.get(endpoint)?.isComplete)) return ready.slice(0, 1);
    return ready.filter((endpoint) => this.#replies.get(endpoint)?.isComplete === true && !this.#isForeign(endpoint));
  }

  /** Returns why an endpoint is not used, for people; undefined if it may be. */
  objection(endpoint: Endpoint): string | undefined {
    if (this.#cluster === undefined || !this.#isForeign(endpoint)) return undefined;
    const { id, addresses } = this.#cluster;
    const [address] = addresses;
    const own = hex(this.#replies.get(endpoint)?.clusterId);
    return `is a member of another cluster (${own}) than ${address} (${hex(id)}), and not used: take it out of the endpoints`;
  }

  #request(endpoint: Endpoint): void {
    const reply: Reply = { isComplete: false };
    this.#replies.set(endpoint, reply);
    this.#ask(endpoint, (clusterId) => {
      if (this.#replies.get(endpoint) !== reply) return;
      reply.isComplete = true;
      reply.clusterId = clusterId;
      if (!this.#isFixed) this.#cluster = this.#largest();
      else if (clusterId !== undefined) this.#assign(endpoint.address, clusterId);
      if (this.#isFixed) this.#warn(endpoint);
      this.#onReply();
    });
  }

  /** Returns the cluster of most endpoints; of equally large ones the one that is listed first. */
  #largest(): Cluster | undefined {
    const clusters = new Map<bigint, Cluster>();
    for (const endpoint of this.#endpoints) {
      const id = this.#replies.get(endpoint)?.clusterId;
      if (id !== undefined) clusters.getOrInsert(id, { id, addresses: new Set() }).addresses.add(endpoint.address);
    }
    return [...clusters.values()].reduce<Cluster | undefined>(
      (best, cluster) => (best === undefined || cluster.addresses.size > best.addresses.size ? cluster : best),
      undefined,
    );
  }

  #assign(address: string, clusterId: bigint): void {
    // A known address with a new id: the cluster was created again there, such as from a backup, and the client follows.
    if (this.#cluster === undefined || (this.#cluster.id !== clusterId && this.#cluster.addresses.has(address)))
      this.#cluster = { id: clusterId, addresses: new Set([address]) };
    else if (this.#cluster.id === clusterId) this.#cluster.addresses.add(address);
  }

  #warn(endpoint: Endpoint): void {
    const reason = this.objection(endpoint);
    if (reason === undefined) return;
    const fields = { code: 'CONCLAVE_ENDPOINTS_DISAGREE', endpoint: endpoint.address, reason, err: `${endpoint.address} ${reason}` };
    this.#runtime.log.warn(fields, 'an endpoint belongs to another cluster');
  }

  #isForeign(endpoint: Endpoint): boolean {
    const clusterId = this.#replies.get(endpoint)?.clusterId;
    return clusterId !== undefined && this.#cluster !== undefined && clusterId !== this.#cluster.id;
  }
}

function hex(id: bigint | undefined): string {
  return BigInt.asUintN(64, id ?? 0n).toString(16);
}
