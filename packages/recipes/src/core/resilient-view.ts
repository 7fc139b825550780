import {
  ConclaveError,
  isConclaveError,
  isRetryable,
  type Namespace,
  type Target,
  type View,
  type ViewChange,
  type ViewResync,
} from '@conclave/sdk';
import { Overdue, onAbort, pause, sleep } from '@conclave/sdk/internal';
import { recipeError } from './errors.ts';
import type { LastGood } from './files/last-good.ts';
import { requestOf } from './options.ts';
import { isTimeout } from './time.ts';

const retryMs = 5_000;

export interface ResilientViewInit {
  readonly client: Namespace;
  readonly targets: readonly Target[];
  /** For messages, such as `the settings of cart`. */
  readonly subject: string;
  /** Whether the recipe has the options `cache` and `lazy`, which a timeout of the start then recommends. */
  readonly offersCache?: boolean;
  /** Called with each new view. */
  onView?(view: View): void | Promise<void>;
  onChange?(view: View, change: ViewChange | ViewResync): void;
  /** Called with each new view, and once for all changes that arrive together. */
  onKeys?(view: View): void;
  /** Called with the error of a view. If this is set, the view is not replaced, and there are no warnings. */
  onFailure?(error: unknown): void;
  onSynced?(isSynced: boolean): void;
  /** Called when the client was closed, or the signal of the start was aborted. */
  onEnd(): void;
}

export interface ResilientViewStart {
  readonly timeoutMs?: number | undefined;
  readonly lazy?: boolean | undefined;
  /** Cancels the start. After the start, it closes the view, unless it has timed out. */
  readonly signal?: AbortSignal | undefined;
  /** File that the present values come from. With it, the start waits for the store only for a limited time. */
  readonly cache?: LastGood | undefined;
}

/**
 * Keeps a view of the keys of a recipe. Replaces a view that has failed, because its cause, such as a missing permission, may be
 * temporary. Warns at once of such a cause, and of values that have not been up to date for 30 s.
 */
export class ResilientView {
  readonly #init: ResilientViewInit;
  readonly #life = new AbortController();
  readonly #overdue: Overdue;
  #view: View | undefined;
  /** File that the values come from until there is a view. */
  #cachePath: string | undefined;
  /** Reason why there is no working view. */
  #lastError: unknown;
  #isNotifying = false;

  constructor(init: ResilientViewInit) {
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
   * Resolves once the store has answered. With a cache or `lazy` it resolves sooner, and goes on in the background.
   *
   * @throws errors of the view; with a cache only `client-closed`; with `lazy` none
   */
  async open(start: ResilientViewStart): Promise<void> {
    const { signal } = start;
    let hasStarted = false;
    const onSignal = (): void => {
      if (!hasStarted || !isTimeout(signal?.reason)) this.#end();
    };
    const stopListening = signal && onAbort(signal, onSignal);
    this.signal.addEventListener('abort', () => stopListening?.());
    if (signal?.aborted !== true) {
      await this.#start(start).catch((error: unknown) => {
        if (signal?.aborted !== true) throw error;
      });
    }
    if (signal?.aborted === true) throw recipeError('cancelled', `reading ${this.#init.subject} was cancelled`, signal.reason);
    hasStarted = true;
  }

  async #start(start: ResilientViewStart): Promise<void> {
    const { lazy, cache } = start;
    const timeoutMs = requestOf(start).deadlineMs;
    const { client, subject, offersCache, onFailure } = this.#init;
    this.#cachePath = cache?.path;
    this.#overdue.set(onFailure === undefined);
    if (lazy !== true && cache === undefined) {
      return await this.#follow(timeoutMs).catch((cause: unknown) => {
        if (!isConclaveError(cause, 'deadline-exceeded') || onFailure !== undefined) throw cause;
        const remedy = offersCache ? 'the options "cache" and "lazy" allow a start without the store' : 'check that the store is reachable';
        const message = `${subject} could not be read in time; ${remedy}`;
        throw new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied', cause });
      });
    }
    const waiting = new AbortController();
    // A slow schema delays `first`, but is no outage of the store.
    const { promise: answered, resolve: onAnswer } = Promise.withResolvers<void>();
    const first = this.#follow(Number.POSITIVE_INFINITY, onAnswer).catch((error: unknown) => {
      if (lazy !== true && !waiting.signal.aborted && isConclaveError(error, 'client-closed')) throw error;
      void this.#reopen(error);
    });
    const limit = timeoutMs === undefined ? [] : [pause(client, timeoutMs, waiting.signal)];
    try {
      await Promise.race([
        first,
        lazy === true ? undefined : cache?.waitForStore(client, Promise.race([first, answered]), waiting.signal),
        ...limit,
      ]);
    } finally {
      waiting.abort();
    }
  }

  /** Calls `onSynced` now if the view has become too old, as after a pause of the process. */
  checkAge(): void {
    // Reading the state makes the view look at the clock.
    void this.#view?.state;
  }

  /** Calls `onKeys` now, if the view works. */
  notify(): void {
    const view = this.#view;
    if (view?.state.state === 'synced' || view?.state.state === 'stale') this.#init.onKeys?.(view);
  }

  notifySoon(): void {
    if (this.#isNotifying || this.#init.onKeys === undefined) return;
    this.#isNotifying = true;
    this.#init.client.runtime.endOfTurn(() => this.#notifyIfDue());
  }

  #notifyIfDue(): void {
    if (!this.#isNotifying) return;
    this.#isNotifying = false;
    this.notify();
  }

  async close(): Promise<void> {
    this.#life.abort();
    this.#overdue.set(false);
    await this.#view?.close();
  }

  async #follow(deadlineMs: number | undefined, onAnswer?: () => void): Promise<void> {
    const { client, targets, onView, onChange, onSynced, onFailure } = this.#init;
    const view = await client.view(targets, { deadlineMs, signal: this.signal });
    if (this.signal.aborted) return await view.close();
    // The view can end before this function continues.
    if (view.state.state === 'failed') throw view.state.error;
    if (view.state.state === 'closed') return await this.#follow(deadlineMs);
    this.#view = view;
    onAnswer?.();
    this.#lastError = undefined;
    view.changes().subscribe({
      next: (change) => {
        onChange?.(view, change);
        this.notifySoon();
      },
      error: (error: unknown) => void this.#reopen(error),
      complete: () => this.#end(),
    });
    const taken = onView?.(view);
    this.notify();
    view.status().subscribe((status) => {
      // A caller that waits for `isSynced` must find the changes that it has missed.
      if (status.state === 'synced') this.#notifyIfDue();
      if (this.signal.aborted) return;
      const isSynced = view.state.state === 'synced';
      this.#overdue.set(!isSynced && onFailure === undefined);
      onSynced?.(isSynced);
    });
    await taken;
  }

  async #reopen(error: unknown): Promise<void> {
    const { client, subject, onFailure } = this.#init;
    for (let err = error; !this.signal.aborted;) {
      if (isConclaveError(err, 'client-closed')) return this.#end();
      if (onFailure !== undefined) return onFailure(err);
      this.#lastError = err;
      client.runtime.log.warn(
        isRetryable(err) ? { err } : { code: 'CONCLAVE_CANNOT_FOLLOW', err },
        `${subject} cannot be read from the store, and stay as they are until the cause is removed: check the user and its permissions`,
      );
      await sleep(client.runtime, retryMs, { background: true });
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
    // A lasting error has already caused the warning CONCLAVE_CANNOT_FOLLOW.
    if (this.#lastError !== undefined && !isRetryable(this.#lastError)) return;
    const cached = this.#cachePath === undefined ? 'are not known yet' : `come from the file ${this.#cachePath} and may be stale`;
    client.runtime.log.warn(
      { code: 'CONCLAVE_NOT_SYNCED', err: this.#lastError },
      `${subject} ${this.#view === undefined ? cached : 'may be stale'}, because the store has not answered for 30 s or more: ` +
        'check the endpoints, the network, and that the cluster has a leader',
    );
  }
}
