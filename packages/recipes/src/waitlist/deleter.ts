import { del, isConclaveError, isRetryable, type Namespace, type Operation, txn } from '@conclave/sdk';
import { copyable, guardOf, type ReadResults, type Waiter } from './waiter.ts';

/** Time after which a deletion counts as unanswered. The release then revokes the lease, which can be retried on another member. */
const timeoutMs = 500;
/** Number of waiters that one request deletes. */
const batchSize = 32;

interface Deletion {
  /** `missing`: a key was gone, so none was deleted. `unknown`: the request has failed or timed out. */
  readonly outcome: 'deleted' | 'missing' | 'unknown';
  /** Results of the reads that were sent along, if the keys were deleted. */
  readonly results: ReadResults | undefined;
}

interface PendingDeletion {
  readonly waiter: Waiter;
  resolve(deletion: Deletion | Promise<Deletion>): void;
}

/** Deletes the keys of waiters. The first deletion in a tick of the event loop is sent at once, and the others in batches at its end. */
export class Deleter {
  readonly #client: Namespace;
  /** Undefined until the first deletion of a tick. */
  #pending: PendingDeletion[] | undefined;

  constructor(client: Namespace) {
    this.#client = client;
  }

  /** Deletes the keys of a waiter, if all are still there. @param reads - operations that follow in the same transaction */
  delete(waiter: Waiter, reads: readonly Operation[] | undefined): Promise<Deletion> {
    const pending = this.#pending;
    if (pending === undefined) {
      this.#pending = [];
      this.#client.runtime.endOfTurn(() => this.#flush());
    } else if (waiter.keys.length === 1 && reads === undefined) {
      return new Promise((resolve) => pending.push({ waiter, resolve }));
    }
    return this.#sendAlone(waiter, reads);
  }

  #flush(): void {
    const pending = this.#pending ?? [];
    this.#pending = undefined;
    while (pending.length > 0) void this.#sendBatch(pending.splice(0, batchSize));
  }

  async #sendAlone(waiter: Waiter, reads?: readonly Operation[]): Promise<Deletion> {
    const { keys } = waiter;
    // Sorted, so that watchers get the same events as when the lease ends.
    const deletions: Operation[] = (keys.length === 1 ? keys : keys.toSorted()).map((own) => del(own));
    const request = this.#client.background
      .txn()
      .if(guardOf(waiter))
      .then(...deletions, ...(reads ?? []));
    let isCopied = false;
    const result = await this.#withTimeout(
      request.commit(
        copyable(() => {
          isCopied = true;
        }),
      ),
    );
    const results = reads && result?.succeeded ? { responses: result.responses.slice(keys.length), revision: result.revision } : undefined;
    return { outcome: outcomeOf(result, isCopied), results };
  }

  async #sendBatch(batch: readonly PendingDeletion[]): Promise<void> {
    const request = this.#client.background.txn().then(...batch.map(({ waiter }) => txn().if(guardOf(waiter)).then(del(waiter.key))));
    let isCopied = false;
    const options = copyable(() => {
      isCopied = true;
    });
    const call = request.commit(options).catch((error: unknown) => {
      // The store may have refused the request because of one waiter, which must not affect the others.
      if (isConclaveError(error) && error.outcome === 'not-applied' && !isRetryable(error)) return 'refused' as const;
      throw error;
    });
    const result = await this.#withTimeout(call);
    for (const [at, { waiter, resolve }] of batch.entries())
      resolve(result === 'refused' ? this.#sendAlone(waiter) : { outcome: outcomeOf(result?.responses[at], isCopied), results: undefined });
  }

  /** Resolves with undefined if the call fails or times out. */
  #withTimeout<Result>(call: Promise<Result>): Promise<Result | undefined> {
    return new Promise((resolve) => {
      const timer = this.#client.runtime.timer(timeoutMs, () => resolve(undefined), { background: true });
      const end = (result: Result | undefined): void => {
        timer.cancel();
        resolve(result);
      };
      call.then(end, () => end(undefined));
    });
  }
}

function outcomeOf(response: { readonly succeeded: boolean } | undefined, isCopied: boolean): Deletion['outcome'] {
  // If the request was sent twice, the keys may be missing because the other request has deleted them.
  if (response === undefined || (isCopied && !response.succeeded)) return 'unknown';
  return response.succeeded ? 'deleted' : 'missing';
}
