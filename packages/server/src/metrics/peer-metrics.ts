import { doubling, Histogram } from '../histogram.ts';
import type { MeasuredMember } from './measured-member.ts';
import type { MetricsPage } from './metrics-page.ts';

/** The metrics of the connections to the other members. */
export class PeerMetrics {
  readonly #member: MeasuredMember;
  #roundTrips = new Map<bigint, Histogram>();
  readonly #pinged = new Set<bigint>();

  constructor(member: MeasuredMember) {
    this.#member = member;
  }

  report(page: MetricsPage): void {
    const member = this.#member;
    const before = this.#roundTrips;
    this.#roundTrips = new Map();
    for (const { id } of member.memberTable.list()) {
      const peer = id.toString(16);
      const ends = { Local: member.memberId.toString(16), Remote: peer };
      const to = { To: peer };
      page.gauge('etcd_network_known_peers', '1 for each member of the cluster.')(1, ends);
      if (id === member.memberId) continue;
      const roundTrips = before.get(id) ?? new Histogram(doubling(0.0001, 16));
      this.#roundTrips.set(id, roundTrips);
      page.histogram('etcd_network_peer_round_trip_time_seconds', 'Time to ping a member, measured after each scrape.')(roundTrips, to);
      page.gauge('etcd_network_active_peers', '1 while the other member is connected.')(member.connectedSince(id) !== undefined, ends);
      const traffic = member.trafficWith(id);
      if (traffic === undefined) continue;
      page.counter('etcd_network_peer_sent_bytes_total', 'Bytes sent to a member.')(traffic.sentBytes, to);
      page.counter('etcd_network_peer_received_bytes_total', 'Bytes received from a member.')(traffic.receivedBytes, { From: peer });
      page.counter('etcd_network_peer_sent_failures_total', 'Failures to connect or send to a member.')(traffic.failures, to);
      page.counter('etcd_network_disconnected_peers_total', 'Losses of the connection to a member.')(traffic.disconnections, ends);
    }
    // Waits for the end of the turn, so that the time for writing the page is not measured.
    member.runtime.endOfTurn(() => {
      for (const [id, roundTrips] of this.#roundTrips) if (!this.#pinged.has(id)) void this.#ping(id, roundTrips);
    });
  }

  async #ping(id: bigint, roundTrips: Histogram): Promise<void> {
    const { runtime, replica } = this.#member;
    const startedAt = runtime.monotonic();
    this.#pinged.add(id);
    const isAnswered = await replica.call(id, 'ping', new Uint8Array(0)).then(
      () => true,
      () => false,
    );
    this.#pinged.delete(id);
    if (isAnswered) roundTrips.observe(runtime.monotonic() - startedAt);
  }
}
