import { type Client, isConclaveError, type RequestOptions } from '@conclave/sdk';
import { waitUntil } from '@conclave/sdk/internal';

interface HistoryStart {
  /** Null after a failure or a timeout, and for a user who may read no key. */
  readonly revision: string | null;
  readonly failure: string | null;
  /** True if the cluster serves, but has not told the revision in time. */
  readonly isTimedOut?: boolean;
}

/** Finds the revision at which the history begins. Its read needs a majority, and so also shows whether the cluster serves. */
export class Compaction {
  readonly #client: Client;
  /** Any key that the user may read. */
  #key: Uint8Array = Uint8Array.of(0);
  #revision = 0n;

  constructor(client: Client) {
    this.#client = client;
  }

  /** Rejects only if a login is required. */
  async read(options: RequestOptions): Promise<HistoryStart> {
    try {
      const revision = await this.#withPermission(options);
      return { revision: revision?.toString() ?? null, failure: null, isTimedOut: revision === undefined };
    } catch (error) {
      // etcd 3.4 lists its members without a login, so this read is the first to be refused.
      if (isConclaveError(error, 'user-empty')) throw error;
      return { revision: null, failure: isConclaveError(error, 'permission-denied') ? null : `a read failed: ${(error as Error).message}` };
    }
  }

  async #withPermission(options: RequestOptions): Promise<bigint | undefined> {
    try {
      return await this.#find(options);
    } catch (error) {
      const start = isConclaveError(error, 'permission-denied') ? (await this.#client.context.readable(options))?.[0]?.start : undefined;
      if (start === undefined || start.length === 0) throw error;
      this.#key = start;
      return await this.#find(options);
    }
  }

  /** Only a watch is told the revision. It is opened after a read has failed, because it would otherwise search the whole history. */
  async #find(options: RequestOptions): Promise<bigint | undefined> {
    const client = this.#client;
    const isKept = (revision: bigint): Promise<boolean> =>
      client.get(this.#key, { ...options, revision }).then(
        () => true,
        (error: unknown) =>
          isConclaveError(error, 'compacted') || isConclaveError(error, 'future-revision') ? false : Promise.reject(error),
      );
    // A restored store may have more history than the one before it.
    if (this.#revision > 1n && (await isKept(this.#revision)) && !(await isKept(this.#revision - 1n))) return this.#revision;
    if (await isKept(1n)) return 0n;
    const found = await waitUntil<bigint | undefined>(
      client,
      options,
      (resolve, reject) => {
        const error = (cause: unknown): void => {
          const revision = isConclaveError(cause, 'compacted') ? cause.details?.compactRevision : undefined;
          if (revision === undefined) reject(cause);
          else resolve(revision);
        };
        const subscription = client.watch(this.#key, { startRevision: 1n }).subscribe({ error });
        return () => subscription.unsubscribe();
      },
      // The watch may have gone to a frozen member, while the reads show that the cluster serves.
      () => undefined,
    );
    // A store that was replaced meanwhile ends the watch with the same error, but with its current revision.
    if (found !== undefined && (await isKept(found - 1n))) return undefined;
    this.#revision = found ?? 0n;
    return found;
  }
}
