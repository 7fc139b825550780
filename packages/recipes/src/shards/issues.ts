import { isConclaveError, isRetryable, type Namespace, type RequestOptions } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';

/** Reason why a member does not work as intended. */
export interface ShardIssue {
  /**
   * - `items-differ`: members list different items, so the shares may be uneven.
   * - `body-failed`: the body threw or returned early, and has not run for 30 s since.
   * - `body-stuck`: the body has not ended 30 s after its signal aborted.
   * - `write-refused`: the store refuses a write, for example for lack of permission or space.
   *
   * Later releases may add codes.
   */
  readonly code: 'items-differ' | 'body-failed' | 'body-stuck' | 'write-refused';
  /** Null for an issue of the whole group. */
  readonly item: string | null;
  readonly message: string;
}

/** Present issues of a member, each under the object that has it. */
export class ShardIssues {
  readonly #client: Namespace;
  readonly #name: string;
  readonly #onChange: () => void;
  readonly #issues = new Map<object, ShardIssue>();

  constructor(client: Namespace, name: string, onChange: () => void) {
    this.#client = client;
    this.#name = name;
    this.#onChange = onChange;
  }

  get all(): ShardIssue[] {
    return [...this.#issues.values()];
  }

  set(source: object, issue: ShardIssue | undefined): void {
    if (issue !== undefined) this.#issues.set(source, issue);
    else if (!this.#issues.delete(source)) return;
    this.#onChange();
  }

  /** Repeats a write until the store accepts it. Resolves with undefined if the signal aborts or the client closes before. */
  async persist<T>(signal: AbortSignal, write: (options: RequestOptions) => Promise<T>): Promise<T | undefined> {
    let isReported = false;
    const mayRetry = (err: unknown): boolean => {
      if (isConclaveError(err, 'client-closed') || isConclaveError(err, 'hold-released')) return false;
      // The end of the lease aborts the signal soon.
      if (isReported || isRetryable(err) || isConclaveError(err, 'lease-not-found')) return true;
      isReported = true;
      const message = `the items of the group ${this.#name} cannot move, because the store refuses a write: check its space and the permissions of the user`;
      this.set(write, { code: 'write-refused', item: null, message: `${message} (${(err as Error).message})` });
      this.#client.runtime.log.warn({ code: 'CONCLAVE_SHARDS_REFUSED', err }, message);
      return true;
    };
    try {
      return await retry(this.#client, { signal }, write, mayRetry);
    } catch {
      // The member has lost its lease or closes, so the write is no longer needed.
      return undefined;
    } finally {
      this.set(write, undefined);
    }
  }
}
