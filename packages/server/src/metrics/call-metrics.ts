import { KV, Lease, Maintenance, Watch } from '@conclave/protocol';
import type { Route, Routes, Runtime } from '@conclave/wire';
import { doubling, Histogram } from '../histogram.ts';
import { CallCounts, codeNames } from './call-counts.ts';
import type { Labels, MetricsPage } from './metrics-page.ts';
import type { SlowCalls } from './slow-calls.ts';

/** A histogram of the durations of calls, with etcd's buckets. */
interface Timing {
  readonly name: string;
  readonly help: string;
  readonly bounds: readonly number[];
}

const { defragment, snapshot, hash, hashKv } = Maintenance.methods;
/** Rare calls, which are always timed. */
const upkeepTimings: ReadonlyMap<string, Timing> = new Map([
  [defragment.path, { name: 'etcd_disk_backend_defrag_duration_seconds', help: 'Time to defragment.', bounds: doubling(0.1, 13) }],
  [snapshot.path, { name: 'etcd_disk_backend_snapshot_duration_seconds', help: 'Time to send a backup.', bounds: doubling(0.01, 17) }],
  [hash.path, { name: 'etcd_mvcc_hash_duration_seconds', help: 'Time to answer Hash.', bounds: doubling(0.01, 15) }],
  [hashKv.path, { name: 'etcd_mvcc_hash_rev_duration_seconds', help: 'Time to answer HashKV.', bounds: doubling(0.01, 15) }],
]);
const handling: Timing = {
  name: 'grpc_server_handling_seconds',
  help: 'Time from the start of a call to its end. Only with --metrics=extensive.',
  bounds: [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10],
};
const requests: Timing = {
  name: 'etcd_server_request_duration_seconds',
  help: 'Time to answer a call of KV or Lease. Only with --metrics=extensive.',
  bounds: doubling(0.001, 14),
};
const ranges: Timing = {
  name: 'etcd_server_range_duration_seconds',
  help: 'Time to answer Range, with the wait for the leader. Only with --metrics=extensive.',
  bounds: doubling(0.0001, 20),
};

interface Procedure {
  readonly counts: CallCounts;
  readonly labels: Readonly<Record<'grpc_method' | 'grpc_service' | 'grpc_type', string>>;
}

/** The metrics of calls, whether they arrive by gRPC, through the gateway or within the process. */
export class CallMetrics {
  /** The routes to serve: they count their calls. */
  readonly routes: Routes;
  readonly #procedures = new Map<string, Procedure>();
  readonly #timed: (Timing & { readonly histogram: Histogram; readonly labels: Labels })[] = [];

  constructor(
    runtime: Runtime,
    routes: Routes,
    { isExtensive, slowCalls }: { readonly isExtensive: boolean; readonly slowCalls: SlowCalls },
  ) {
    const counted = new Map<string, Route>();
    for (const [path, route] of routes) {
      const procedure = { counts: new CallCounts(runtime, slowCalls), labels: labelsOf(path, route) };
      this.#procedures.set(path, procedure);
      counted.set(path, procedure.counts.around(route));
      const timing = upkeepTimings.get(path);
      if (timing !== undefined) procedure.counts.time(this.#histogram(timing, {}), true);
      if (isExtensive) this.#timeExtensively(path, procedure);
    }
    this.routes = counted;
  }

  #timeExtensively(path: string, { counts, labels }: Procedure): void {
    counts.time(this.#histogram(handling, labels));
    if (labels.grpc_type !== 'unary' || (labels.grpc_service !== KV.typeName && labels.grpc_service !== Lease.typeName)) return;
    for (const isSuccess of [true, false]) {
      const success = String(isSuccess);
      counts.time(this.#histogram(requests, { success, type: labels.grpc_method }), isSuccess);
      if (path === KV.methods.range.path) counts.time(this.#histogram(ranges, { success }), isSuccess);
    }
  }

  #histogram(timing: Timing, labels: Labels): Histogram {
    const histogram = new Histogram(timing.bounds);
    this.#timed.push({ ...timing, histogram, labels });
    return histogram;
  }

  report(page: MetricsPage): void {
    const total = { unary: 0, stream: 0, receivedBytes: 0, sentBytes: 0 };
    const handled = page.counter('grpc_server_handled_total', 'Calls that ended, by status.');
    for (const [path, { counts, labels }] of this.#procedures) {
      page.counter('grpc_server_started_total', 'Calls that started.')(counts.started, labels);
      page.counter('grpc_server_msg_received_total', 'Messages received from clients.')(counts.receivedMessages, labels);
      page.counter('grpc_server_msg_sent_total', 'Messages sent to clients.')(counts.sentMessages, labels);
      // Includes zeros: `rate` misses the first increase of a series that did not exist before.
      for (const [code, name] of codeNames.entries()) handled(counts.handled[code]!, { grpc_code: name, ...labels });
      total[labels.grpc_type === 'unary' ? 'unary' : 'stream'] += counts.started;
      total.receivedBytes += counts.receivedBytes;
      total.sentBytes += counts.sentBytes;
      if (path !== defragment.path) continue;
      const ended = counts.handled.reduce((sum, count) => sum + count);
      page.gauge('etcd_disk_defrag_inflight', '1 while the member defragments.')(counts.started > ended);
    }
    const calls = page.counter('etcd_server_client_requests_total', 'Calls that started, unary or stream.');
    for (const type of ['unary', 'stream'] as const) calls(total[type], { client_api_version: 'unknown', type });
    page.counter('etcd_network_client_grpc_received_bytes_total', 'Bytes of the messages from clients.')(total.receivedBytes);
    page.counter('etcd_network_client_grpc_sent_bytes_total', 'Bytes of the messages to clients.')(total.sentBytes);
    for (const { name, help, histogram, labels } of this.#timed) page.histogram(name, help)(histogram, labels);
  }
}

function labelsOf(path: string, { kind }: Route): Procedure['labels'] {
  const [, service = '', method = ''] = path.split('/');
  const stream = path === Watch.methods.watch.path || path === Lease.methods.leaseKeepAlive.path ? 'bidi_stream' : 'server_stream';
  return { grpc_method: method, grpc_service: service, grpc_type: kind === 'unary' ? 'unary' : stream };
}
