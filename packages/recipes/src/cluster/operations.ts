import { type Client, type Feed, KnownOptions, type Namespace, onAbort, type RequestOptions, withCaller } from '@conclave/sdk';
import { rejectUnknownOptions } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import { liveListing } from '../core/listing.ts';
import { requestNames, requestOptions } from '../core/operator.ts';
import { pause } from '../core/time.ts';
import { type LeaseList, readLeases } from './leases.ts';
import type { ClusterStatus } from './status.ts';
import { StatusReader } from './status-reader.ts';

export interface LeaseListOptions extends RequestOptions {
  /** Number of leases that are read. Default: 200. */
  readonly limit?: number | undefined;
}

/** Pause between two questions of a feed. */
const pollMs = 2_000;

const leaseOptions = new KnownOptions<LeaseListOptions>('cluster.leases', { ...requestNames, limit: true });
const watchOptions = new KnownOptions<Pick<RequestOptions, 'deadlineMs'>>('cluster.watch', { deadlineMs: true });

/**
 * Members, alarms and leases of the cluster.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { cluster } = operations(client);
 * for (const { name, role, lag, error } of (await cluster.status()).members) console.log(name, role, lag, error);
 * for (const { id, ttlSeconds, keys } of (await cluster.leases()).leases) console.log(id, ttlSeconds, keys);
 * cluster.watch().subscribe(({ leader }) => console.log(leader)).unsubscribe();
 * ```
 */
export class ClusterOperations {
  readonly #namespace: Namespace;
  readonly #client: Client | undefined;

  /** @internal */
  constructor(namespace: Namespace, client: Client | undefined) {
    this.#namespace = namespace;
    this.#client = client;
  }

  /**
   * Asks every member for its state, also without a leader. A member has `deadlineMs` to answer, 1500 by default. If none does,
   * `isSynced` is false and `error` says why.
   *
   * @throws ConclaveError `invalid-argument` for a namespace without the option `client`, `cancelled`, `client-closed`, …
   */
  async status(options: RequestOptions = {}): Promise<ClusterStatus> {
    rejectUnknownOptions(requestOptions, options);
    assertDeadline(options);
    try {
      return await new StatusReader(this.#assertClient()).read(options ?? {});
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Emits the result of `status` about every 2 s. An outage does not end it: the last known members are then listed as silent. */
  watch(options: Pick<RequestOptions, 'deadlineMs'> = {}): Feed<ClusterStatus> {
    rejectUnknownOptions(watchOptions, options);
    assertDeadline(options);
    const client = this.#assertClient();
    return liveListing<ClusterStatus>(client, undefined, async ({ signal, changed, fail, end }) => {
      const reader = new StatusReader(client);
      const read = (): Promise<ClusterStatus> => reader.read({ deadlineMs: options?.deadlineMs, signal });
      let status = await read();
      const poll = async (): Promise<void> => {
        for (await pause(client, pollMs, signal); !signal.aborted; await pause(client, pollMs, signal)) {
          status = await read();
          changed();
        }
      };
      poll().catch(fail);
      if (signal.aborted) return async () => status;
      const closing = client.status().subscribe({ complete: end });
      onAbort(signal, () => closing.unsubscribe());
      return async () => status;
    });
  }

  /**
   * Counts the leases, and returns the first ones with their keys.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, …
   */
  async leases(options: LeaseListOptions = {}): Promise<LeaseList> {
    rejectUnknownOptions(leaseOptions, options);
    const { limit = 200, deadlineMs, signal } = options ?? {};
    if (!(Number.isInteger(limit) && limit >= 0) && limit !== Number.POSITIVE_INFINITY)
      throw invalidArgument(`limit must be a whole number of 0 or more, not ${String(limit)}`);
    try {
      return await readLeases(this.#namespace, limit, { deadlineMs, signal });
    } catch (error) {
      throw withCaller(error);
    }
  }

  #assertClient(): Client {
    if (this.#client !== undefined) return this.#client;
    throw invalidArgument('a namespace does not know the members: pass its client too, as in operations(namespace, { client })');
  }
}

/** Checks the option before any call does, whose error would pass for a fault of the cluster. */
export function assertDeadline(options: RequestOptions | undefined): void {
  const deadlineMs = options?.deadlineMs;
  if (deadlineMs !== undefined && !(typeof deadlineMs === 'number' && deadlineMs > 0))
    throw invalidArgument(`deadlineMs must be a number above 0, not ${String(deadlineMs)}`);
}
