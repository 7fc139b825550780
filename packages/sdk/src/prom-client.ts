import { sharedByCopies } from '@conclave/wire';
import type { Counter, Gauge, Histogram, Registry } from 'prom-client';
import { type Library, requireClients } from '#prometheus';
import { KnownOptions } from './known-options.ts';
import type { ClientGauges, Metrics } from './metrics/metrics.ts';

const metricsOptions = new KnownOptions<PromMetricsOptions>('promMetrics', { register: true, client: true, lockLabel: true });

export interface PromMetricsOptions {
  /** Registry for the metrics. Clients with the same registry share them. Default: the global registry of each installed package. */
  readonly register?:
    | { registerMetric(metric: never): void; getSingleMetric(name: string): unknown; metrics(): Promise<string> }
    | undefined;
  /** Value of the label `client`, which distinguishes the clients of a registry. Default: `default`. */
  readonly client?: string | undefined;
  /**
   * Returns the label `lock` for the name of a lock. From the 101st label of a registry on, the label is `other`. Default: the name
   * up to its first slash, so that `accounts/42` counts as `accounts`.
   */
  readonly lockLabel?: ((name: string) => string) | undefined;
}

/**
 * Exposes the measurements of a client through `@prometheus-io/client`, or through `prom-client`, which is its earlier name.
 * Gauges are computed when the registry is scraped; no timers run.
 * For clients with the same name, calls in flight are summed, and lag and slack show the worst value.
 *
 * | name, after `conclave_client_` | type      | labels              | meaning                                                |
 * | ------------------------------ | --------- | ------------------- | ------------------------------------------------------ |
 * | `rpc_duration_seconds`         | histogram | `method`, `code`    | duration of calls; `code` is `ok` or an error code     |
 * | `rpc_repeats_total`            | counter   | `method`            | retries                                                |
 * | `rpc_in_flight`                | gauge     |                     | calls in flight                                        |
 * | `watch_events_total`           | counter   |                     | events delivered to watches and views                  |
 * | `watch_lag_revisions`          | gauge     |                     | revisions by which the slowest watch is behind         |
 * | `watch_resumes_total`          | counter   |                     | watches resumed on another stream                      |
 * | `view_resyncs_total`           | counter   |                     | views that read all keys again after a compaction      |
 * | `lease_slack_milliseconds`     | gauge     |                     | shortest time until a lease is lost if renewals fail   |
 * | `lease_renewal_seconds`        | histogram |                     | round-trip time of lease renewals                      |
 * | `leases_lost_total`            | counter   |                     | leases lost                                            |
 * | `endpoint_changes_total`       | counter   | `endpoint`, `state` | connections that entered a state                       |
 *
 * `lease_slack_milliseconds` is absent while the client has no lease. The recipes add:
 *
 * | name, after `conclave_client_` | type      | labels          | meaning                                              |
 * | ------------------------------ | --------- | --------------- | ---------------------------------------------------- |
 * | `lock_wait_seconds`            | histogram | `lock`, `code`  | time waited for locks                                |
 * | `lock_hold_seconds`            | histogram | `lock`, `end`   | time for which locks were held                       |
 * | `leader`                       | gauge     | `election`      | 1 while this process leads                           |
 * | `leaderships_total`            | counter   | `election`      | times that this process was elected                  |
 * | `job_run_seconds`              | histogram | `job`, `result` | duration of the attempts of jobs                     |
 * | `job_overdue`                  | gauge     | `job`           | 1 while a schedule is overdue                        |
 * | `settings_rejected`            | gauge     | `service`       | stored settings that the service refuses as invalid  |
 *
 * The `code` of a wait is `ok`, `taken` for `tryLock`, or an error code. `end` is `released` or `lost`. `result` is `succeeded`, `failed`,
 * `timed-out` or `interrupted`. `lock`, `election` and `job` each take 100 different values, and further ones are reported as `other`.
 *
 * @example
 * ```ts
 * import { promMetrics } from '@conclave/sdk/prom-client';
 * import { register } from 'prom-client';
 *
 * await using client = await connect({ endpoints: '127.0.0.1:2379', metrics: promMetrics({ client: 'orders' }) });
 * await client.put('greeting', 'hello');
 * console.log(await register.metrics());
 * ```
 */
export function promMetrics(options: PromMetricsOptions = {}): Metrics {
  metricsOptions.check(options);
  const { register, client = 'default', lockLabel = (name) => name.split('/', 1)[0] as string } = options;
  const library = libraries.find((one) => register instanceof one.Registry) ?? libraries[0];
  if (library === undefined) throw new Error('promMetrics needs a client of Prometheus: install @prometheus-io/client or prom-client');
  const instruments = instrumentsOf(library, (register as Registry | undefined) ?? library.register);
  // Either package may be the one that the application serves, and the other only a dependency of a dependency.
  if (register === undefined) for (const other of libraries.slice(1)) share(library.register, other.register);
  const own = { client };
  return {
    callEnded: (method, code, seconds) => instruments.rpcDuration.observe({ client, method, code }, seconds),
    callRepeated: (method) => instruments.rpcRepeats.inc({ client, method }),
    watchEvents: (count) => instruments.watchEvents.inc(own, count),
    watchesResumed: (count) => instruments.watchResumes.inc(own, count),
    viewResynced: () => instruments.viewResyncs.inc(own),
    leaseRenewed: (seconds) => instruments.leaseRenewal.observe(own, seconds),
    leaseLost: () => instruments.leasesLost.inc(own),
    endpointChanged: (endpoint, state) => instruments.endpointChanges.inc({ client, endpoint, state }),
    observe: (gauges) => instruments.clients.add(client, gauges),
    lockWaited: (name, code, seconds) => instruments.lockWait.observe({ client, lock: instruments.locks(lockLabel(name)), code }, seconds),
    lockHeld: (name, end, seconds) => instruments.lockHold.observe({ client, lock: instruments.locks(lockLabel(name)), end }, seconds),
    leadershipChanged(name, isLeader) {
      const labels = { client, election: instruments.elections(name) };
      // Sums, because several elections can share the label `other`.
      instruments.leader.inc(labels, isLeader ? 1 : -1);
      if (isLeader) instruments.leaderships.inc(labels);
    },
    jobRan: (name, result, seconds) => instruments.jobRun.observe({ client, job: instruments.jobs(name), result }, seconds),
    jobOverdue: (job, isOverdue) => instruments.jobOverdue.set({ client, job }, isOverdue ? 1 : 0),
    settingsRejected: (service, count) => instruments.settingsRejected.set({ client, service }, count),
  };
}

const libraries = requireClients((error, name) => {
  // An ES bundle has no `require` for the packages that it leaves out.
  if (!/Dynamic require of|require is not defined|`require` function/.test(firstLineOf(error))) return unlessMissing(error, name);
  try {
    return process.getBuiltinModule('node:module').createRequire(import.meta.url)(name);
  } catch (besideBundle) {
    return unlessMissing(besideBundle, name);
  }
});

/** Throws the error unless it says that the package is missing. Reads the message, because the errors of bundlers have no code. */
function unlessMissing(error: unknown, name: string): undefined {
  if (!firstLineOf(error).includes(name)) throw error;
}

function firstLineOf(error: unknown): string {
  return String(Object(error).message).split('\n', 1)[0] as string;
}

const prefix = 'conclave_client_';
/** Seconds: from half a millisecond, about the fastest call over a network, to twice the default timeout. */
const buckets = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10];

/** Seconds: from a millisecond to an hour, for locks and jobs. */
const longBuckets = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10, 60, 300, 1_800, 3_600];
const labelsMax = 100;

/** Returns a function that passes on the first labels and replaces further ones, because each label takes memory for good. */
function fewLabels(): (label: string) => string {
  const known = new Set<string>();
  return (label) => (known.has(label) || (known.size < labelsMax && known.add(label)) ? label : 'other');
}

/** Adds our metrics of one registry to another, unless that has its own. */
function share(from: Registry, to: Registry): void {
  for (const { name } of from.getMetricsAsArray()) {
    const metric = name.startsWith(prefix) ? from.getSingleMetric(name) : undefined;
    if (metric !== undefined && to.getSingleMetric(name) === undefined) to.registerMetric(metric);
  }
}

type Instruments = ReturnType<typeof instrument>;

/** Instruments by their histogram of calls. */
const registered = sharedByCopies('prometheus-instruments', new WeakMap<object, Instruments>());

/** Returns the instruments of the registry. Creates them on first use, and again after the registry was cleared. */
function instrumentsOf(library: Library, register: Registry): Instruments {
  const known = registered.get(register.getSingleMetric(`${prefix}rpc_duration_seconds`) ?? {});
  if (known !== undefined) return known;
  const made = instrument(library, register);
  registered.set(made.rpcDuration, made);
  return made;
}

function instrument(library: Library, register: Registry) {
  const clients = new ObservedClients();
  const registers = [register];
  const counter = <Label extends string>(name: string, help: string, ...labels: readonly Label[]): Counter<Label | 'client'> =>
    new library.Counter({ name: prefix + name, help, labelNames: ['client', ...labels], registers });
  const histogram = <Label extends string>(name: string, help: string, ...labels: readonly Label[]): Histogram<Label | 'client'> =>
    new library.Histogram({ name: prefix + name, help, labelNames: ['client', ...labels], buckets, registers });
  const duration = <Label extends string>(name: string, help: string, ...labels: readonly Label[]): Histogram<Label | 'client'> =>
    new library.Histogram({ name: prefix + name, help, labelNames: ['client', ...labels], buckets: longBuckets, registers });
  const level = <Label extends string>(name: string, help: string, label: Label): Gauge<Label | 'client'> =>
    new library.Gauge({ name: prefix + name, help, labelNames: ['client', label], registers });
  const gauge = (name: string, help: string, read: (gauges: readonly ClientGauges[]) => number | undefined): void => {
    const collect = (): void => {
      made.reset();
      for (const [client, gauges] of clients) {
        const value = read(gauges);
        if (value !== undefined) made.set({ client }, value);
      }
    };
    const made: Gauge<'client'> = new library.Gauge({ name: prefix + name, help, labelNames: ['client'], registers, collect });
  };
  gauge('rpc_in_flight', 'Calls in flight.', (gauges) => gauges.reduce((sum, { callsInFlight }) => sum + callsInFlight, 0));
  gauge('watch_lag_revisions', 'Revisions by which the slowest watch is behind.', (gauges) =>
    Math.max(...gauges.map(({ watchLagRevisions }) => watchLagRevisions)),
  );
  gauge('lease_slack_milliseconds', 'Shortest time until a lease is lost if no renewal succeeds.', (gauges) => {
    const slacks = gauges.flatMap(({ leaseSlackMs }) => leaseSlackMs ?? []);
    return slacks.length === 0 ? undefined : Math.min(...slacks);
  });
  return {
    clients,
    rpcDuration: histogram('rpc_duration_seconds', 'Duration of calls, retries included.', 'method', 'code'),
    rpcRepeats: counter('rpc_repeats_total', 'Retried calls.', 'method'),
    watchEvents: counter('watch_events_total', 'Events delivered to watches and views.'),
    watchResumes: counter('watch_resumes_total', 'Watches resumed on another stream.'),
    viewResyncs: counter('view_resyncs_total', 'Views that read all keys again after a compaction.'),
    leaseRenewal: histogram('lease_renewal_seconds', 'Round-trip time of lease renewals.'),
    leasesLost: counter('leases_lost_total', 'Leases lost.'),
    endpointChanges: counter('endpoint_changes_total', 'Connections that entered a state.', 'endpoint', 'state'),
    locks: fewLabels(),
    elections: fewLabels(),
    jobs: fewLabels(),
    lockWait: duration('lock_wait_seconds', 'Time waited for locks.', 'lock', 'code'),
    lockHold: duration('lock_hold_seconds', 'Time for which locks were held.', 'lock', 'end'),
    leader: level('leader', '1 while this process leads the election.', 'election'),
    leaderships: counter('leaderships_total', 'Times that this process was elected.', 'election'),
    jobRun: duration('job_run_seconds', 'Duration of the attempts of jobs.', 'job', 'result'),
    jobOverdue: level('job_overdue', '1 while the schedule is overdue.', 'job'),
    settingsRejected: level('settings_rejected', 'Stored settings that the service refuses as invalid.', 'service'),
  };
}

/** Open clients of a registry, by name. */
class ObservedClients {
  readonly #byName = new Map<string, Set<ClientGauges>>();

  add(name: string, gauges: ClientGauges): () => void {
    const named = this.#byName.getOrInsert(name, new Set()).add(gauges);
    return () => {
      named.delete(gauges);
      if (named.size === 0 && this.#byName.get(name) === named) this.#byName.delete(name);
    };
  }

  *[Symbol.iterator](): IterableIterator<[string, readonly ClientGauges[]]> {
    for (const [name, gauges] of this.#byName) yield [name, [...gauges]];
  }
}
