import type { Client, Feed, Namespace, RequestOptions } from '@conclave/sdk';
import { onAbort, pause, withCaller } from '@conclave/sdk/internal';
import { invalidArgument } from '../../core/errors.ts';
import { liveListing } from '../../core/listings/listing.ts';
import { OperationTable, readTable } from '../../core/operator.ts';
import { aPositiveNumber, assertValue, type CallOptions, either, OptionTable, oneOf, wholeNumber } from '../../core/options.ts';
import { type LeaseList, readLeases } from './leases.ts';
import type { ClusterStatus } from './status.ts';
import { StatusReader } from './status-reader.ts';

export interface LeaseListOptions extends CallOptions {
  /** Number of leases that are read. Default: 200. */
  readonly limit?: number | undefined;
}

/** Pause between two questions of a feed. */
const pollMs = 2_000;

const leaseTable = new OperationTable<LeaseListOptions>('cluster.leases', {
  limit: either(wholeNumber(0), oneOf(Number.POSITIVE_INFINITY)),
});
const watchTable = new OptionTable<Pick<RequestOptions, 'deadlineMs'>>('cluster.watch', { deadlineMs: aPositiveNumber });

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
  readonly #asksServe: boolean;

  /** @internal */
  constructor(namespace: Namespace, client: Client | undefined, asksServe: boolean) {
    this.#namespace = namespace;
    this.#client = client;
    this.#asksServe = asksServe;
  }

  /**
   * Asks every member for its state, also without a leader. A member has `deadlineMs` to answer, 1500 by default. If none does,
   * `isSynced` is false and `error` says why. For its metrics and certificates, the default is the client's deadline, up to 10 s.
   *
   * @throws ConclaveError `invalid-argument` for a namespace without the option `client`, `cancelled`, `client-closed`, …
   */
  async status(options: CallOptions = {}): Promise<ClusterStatus> {
    const request = memberRequestOf(options);
    try {
      return await new StatusReader(this.#assertClient(), this.#asksServe).read(request);
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Emits the result of `status` about every 2 s. An outage does not end it: the last known members are then listed as silent. */
  watch(options: Pick<RequestOptions, 'deadlineMs'> = {}): Feed<ClusterStatus> {
    const { deadlineMs } = watchTable.check(options);
    const client = this.#assertClient();
    return liveListing<ClusterStatus>(client, undefined, async ({ signal, changed, fail, end }) => {
      const reader = new StatusReader(client, this.#asksServe);
      const read = (): Promise<ClusterStatus> => reader.read({ deadlineMs, signal });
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
    const { limit = 200, deadlineMs, signal } = leaseTable.check(options);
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

/** Checks the options of a call that asks the members. Refuses a deadline of 0, whose error would pass for a fault of the cluster. */
export function memberRequestOf(options: CallOptions): RequestOptions {
  const request = readTable.check(options);
  if (request.deadlineMs !== undefined) assertValue('deadlineMs', request.deadlineMs, aPositiveNumber);
  return request;
}
