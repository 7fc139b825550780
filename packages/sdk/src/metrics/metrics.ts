import type { ConnectionState } from '@conclave/wire';

/**
 * Receives the measurements of a client. The methods are called while calls are in progress, so they must be fast. An error in a
 * method does not affect the client; the first error of each method is logged. If several clients share an object, their
 * measurements are combined. `@conclave/sdk/prom-client` contains an implementation, `promMetrics`.
 *
 * @example
 * ```ts
 * const counts = new Map<string, number>();
 * const ignore = () => {};
 * const metrics: Metrics = {
 *   callEnded: (method, code) => void counts.set(`${method} ${code}`, (counts.get(`${method} ${code}`) ?? 0) + 1),
 *   callRepeated: ignore, watchEvents: ignore, watchesResumed: ignore, viewResynced: ignore,
 *   leaseRenewed: ignore, leaseLost: ignore, endpointChanged: ignore,
 *   observe: () => ignore,
 *   // Optional, for the recipes.
 *   lockWaited: ignore, lockHeld: ignore, leadershipChanged: ignore, jobRan: ignore, jobOverdue: ignore, settingsRejected: ignore,
 * };
 * await using client = await connect({ endpoints: '127.0.0.1:2379', metrics });
 * ```
 */
export interface Metrics {
  /**
   * Called when a call ends, with its duration in seconds, waiting and retries included. `method` is the gRPC method (`Put`,
   * `Range`, `Txn`, `LeaseGrant`, …); `code` is `ok` or the code of the error. Streams are not counted.
   */
  callEnded(method: string, code: string, seconds: number): void;
  /** Called for each retry. */
  callRepeated(method: string): void;
  /**
   * Called with the number of events delivered to watches and views. Events that a server repeats after a reconnect count once.
   * Synthesised events are included.
   */
  watchEvents(count: number): void;
  /** Called with the number of watches that resumed on another stream. */
  watchesResumed(count: number): void;
  /** Called when a view missed compacted history and reads all keys again. */
  viewResynced(): void;
  /** Called when the server answers the renewal of a lease, with the round-trip time in seconds. */
  leaseRenewed(seconds: number): void;
  /** Called when a lease is lost. Not called for leases that end because the client closes. */
  leaseLost(): void;
  /** Called when the connection to an endpoint changes its state. */
  endpointChanged(endpoint: string, state: ConnectionState): void;
  /**
   * Called when a client is created, with gauges that can be read at any time. Returns a function that is called when the client
   * closes.
   */
  observe(gauges: ClientGauges): () => void;

  /** Called when the wait for a lock ends. `code` is `ok`, `taken` if `tryLock` has found a holder, or the code of the error. */
  lockWaited?(name: string, code: string, seconds: number): void;
  /** Called when a lock is released or lost, with the time for which it was held. */
  lockHeld?(name: string, end: 'released' | 'lost', seconds: number): void;
  /** Called when this process becomes the leader of an election, and when that ends. */
  leadershipChanged?(election: string, isLeader: boolean): void;
  /** Called when an attempt of a job ends in this process. */
  jobRan?(job: string, result: JobResult, seconds: number): void;
  /** Called when a schedule starts in this process, becomes overdue or stops being so, and with false when it is closed. */
  jobOverdue?(job: string, isOverdue: boolean): void;
  /** Called with the number of stored settings that a service refuses as invalid, at its start and when the number changes. */
  settingsRejected?(service: string, count: number): void;
}

/** End of an attempt of a job. An attempt is `interrupted` if it loses its lock, or if its schedule is closed and aborts it. */
export type JobResult = 'succeeded' | 'failed' | 'timed-out' | 'interrupted';

/** Current values of a client. They are computed when they are read. */
export interface ClientGauges {
  /** Calls in flight. */
  readonly callsInFlight: number;
  /**
   * Number of revisions by which the slowest watch or view is behind; 0: all are up to date, as far as the client knows.
   *
   * While a watch catches up, this is based on the revision that the server sent with the last events. For a watch that its
   * reader has paused, or that has no connection, it is based on the latest revision that the client has seen, so changes of
   * other keys count as well.
   */
  readonly watchLagRevisions: number;
  /** Shortest time for which a lease can be relied on if no renewal succeeds, in milliseconds; undefined: there is no lease. */
  readonly leaseSlackMs: number | undefined;
}
