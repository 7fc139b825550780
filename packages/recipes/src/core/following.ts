import { isConclaveError, isRetryable, type KeyRange, type Namespace, type View, type ViewChange, type ViewResync } from '@conclave/sdk';
import { Overdue } from './overdue.ts';

const retryMs = 5_000;

export interface FollowingInit {
  readonly client: Namespace;
  readonly targets: readonly KeyRange[];
  /** For messages, such as `the settings of cart`. */
  readonly subject: string;
  /** Called with each new view. */
  onView(view: View): void | Promise<void>;
  onChange(view: View, change: ViewChange | ViewResync): void;
  onSynced?(isSynced: boolean): void;
  /** Called when the client was closed. */
  onEnd(): void;
}

/**
 * Keeps a view of the keys of a recipe. Replaces a view that has failed, because its cause, such as a missing permission, may be
 * temporary. Warns at once of such a cause, and of values that have not been up to date for 30 s.
 */
export class Following {
  readonly #init: FollowingInit;
  readonly #life = new AbortController();
  readonly #overdue: Overdue;
  #view: View | undefined;
  /** Source of the values until there is a view. */
  #cachePath: string | undefined;
  /** Reason why there is no working view. */
  #trouble: unknown;

  constructor(init: FollowingInit) {
    this.#init = init;
    this.#overdue = new Overdue(init.client.runtime, () => this.#warnOfStale());
  }

  /** Latest view, which may have ended; undefined until the store has answered. */
  get view(): View | undefined {
    return this.#view;
  }

  /** Aborted when the recipe or the client is closed. */
  get signal(): AbortSignal {
    return this.#life.signal;
  }

  /**
   * Resolves once the store has answered.
   *
   * @throws errors of the view
   */
  async open(deadlineMs: number | undefined): Promise<void> {
    this.#overdue.set(true);
    await this.#follow(deadlineMs);
  }

  /**
   * Resolves once the store has answered or `patience` has ended, and goes on in the background.
   *
   * @param cachePath - file that the present values come from
   * @throws an error that no retry can cure, if it arrives in that time
   */
  async openWithin(patience: (signal: AbortSignal) => Promise<void>, cachePath: string | undefined): Promise<void> {
    this.#cachePath = cachePath;
    const waiting = new AbortController();
    const first = this.open(Number.POSITIVE_INFINITY).catch((error: unknown) => {
      if (!waiting.signal.aborted && !isRetryable(error)) throw error;
      void this.#reopen(error);
    });
    try {
      await Promise.race([first, patience(waiting.signal).then(() => waiting.abort())]);
    } finally {
      waiting.abort();
    }
  }

  async close(): Promise<void> {
    this.#life.abort();
    this.#overdue.set(false);
    await this.#view?.close();
  }

  async #follow(deadlineMs: number | undefined): Promise<void> {
    const { client, targets, onView, onChange, onSynced } = this.#init;
    const view = await client.view(targets, { deadlineMs, signal: this.signal });
    if (this.signal.aborted) return await view.close();
    // The view can end before this function continues.
    if (view.state.state === 'failed') throw view.state.error;
    if (view.state.state === 'closed') return await this.#follow(deadlineMs);
    this.#view = view;
    this.#trouble = undefined;
    view.changes().subscribe({
      next: (change) => onChange(view, change),
      error: (error: unknown) => void this.#reopen(error),
      complete: () => this.#end(),
    });
    const taken = onView(view);
    view.status().subscribe((status) => {
      if (this.signal.aborted) return;
      this.#overdue.set(status.state !== 'synced');
      onSynced?.(status.state === 'synced');
    });
    await taken;
  }

  async #reopen(error: unknown): Promise<void> {
    const { client, subject } = this.#init;
    for (let err = error; !this.signal.aborted; ) {
      if (isConclaveError(err, 'client-closed')) return this.#end();
      this.#trouble = err;
      client.runtime.log.warn(
        isRetryable(err) ? { err } : { code: 'CONCLAVE_CANNOT_FOLLOW', err },
        `${subject} cannot be read from the store, and stay as they are until the cause is removed: check the user and its permissions`,
      );
      await new Promise<void>((resolve) => client.runtime.timer(retryMs, resolve, { background: true }));
      try {
        return await this.#follow(Number.POSITIVE_INFINITY);
      } catch (next) {
        err = next;
      }
    }
  }

  #end(): void {
    if (this.signal.aborted) return;
    void this.close();
    this.#init.onEnd();
  }

  #warnOfStale(): void {
    const { client, subject } = this.#init;
    // Such an error has its own warning.
    if (this.#trouble !== undefined && !isRetryable(this.#trouble)) return;
    const cached = this.#cachePath === undefined ? 'are not known yet' : `come from the file ${this.#cachePath} and may be stale`;
    client.runtime.log.warn(
      { code: 'CONCLAVE_NOT_SYNCED', err: this.#trouble },
      `${subject} ${this.#view === undefined ? cached : 'may be stale'}, because the store has not answered for 30 s or more: ` +
        'check the endpoints, the network, and that the cluster has a leader',
    );
  }
}
