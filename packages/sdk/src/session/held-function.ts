import { handedOut } from '@conclave/wire';
import { invalidArgument, isConclaveError } from '../errors/conclave-error.ts';
import type { Comparison } from '../kv/comparison.ts';
import type { Lease } from '../lease/lease.ts';
import { isWork, notGenerator, resultOf } from '../rx/body.ts';
import { onAbort } from '../timing/abort.ts';
import { waitUntil } from '../timing/wait-until.ts';
import { warnIfStuck } from '../warn-if-stuck.ts';
import { Hold, type HoldHost } from './hold.ts';
import type { SessionLease } from './session-lease.ts';
import type { HoldState } from './session-state.ts';

/** Argument of an {@link Establish} function. */
export interface Establishing {
  /** The present lease of the session. Attach keys to it. */
  readonly lease: Lease;
  /** Aborted when the lease ends, the session is handed over, or the hold is released. The session then stops waiting. */
  readonly signal: AbortSignal;
}

/**
 * Establishes something under a lease of the session. Called once for each lease. It may return a function that removes the
 * result, which is called on release. When a lease ends, its keys are deleted anyway.
 *
 * It should resolve when the result is in place. Start lasting work, such as an election campaign, without awaiting it. A
 * retryable error repeats the call; any other error sets the state `failed`. So does returning an Observable.
 */
export type Establish = (establishing: Establishing) => Promise<undefined | (() => Promise<void>)>;

/**
 * A hold that a function establishes.
 *
 * @example
 * ```ts
 * const pair = session.hold(async ({ lease }) => {
 *   // In one transaction, and both are deleted with the lease.
 *   await client.txn().then(put('workers/7', 'idle', { lease }), put('zones/eu-1/7', '', { lease })).commit();
 * });
 * await pair.placed();
 * ```
 */
export class HeldFunction extends Hold {
  readonly #establish: Establish;
  #controller: AbortController | undefined;
  #takeAway: (() => Promise<void>) | undefined;
  #stopListening: () => void = () => {};

  /** @internal */
  constructor(host: HoldHost, establish: Establish) {
    super(host, establish.name === '' ? 'function' : establish.name);
    this.#establish = establish;
  }

  /** @internal */
  protected async establish({ lease, guards }: SessionLease): Promise<HoldState> {
    lease.assertHeld();
    const controller = new AbortController();
    this.#controller?.abort();
    this.#controller = controller;
    this.#takeAway = undefined;
    this.#stopListening();
    this.#stopListening = onAbort(lease.signal, () => controller.abort(lease.signal.reason));
    const { signal } = controller;
    // Not awaited after its signal is aborted: a function that ignores the signal must not delay the next lease.
    const established = this.#call(handedOut({ lease, signal }));
    try {
      this.#takeAway = await waitUntil<(() => Promise<void>) | undefined>(
        this.host.engine,
        { signal },
        (resolve, reject) => void established.then(resolve, reject),
        () => {
          throw signal.reason;
        },
      );
    } catch (error) {
      established.then((takeAway) => this.#onLate(takeAway, lease), ignore);
      // The function may use other leases. If the session's lease is gone, its mark is too, and the watch of the mark ends the
      // lease.
      if (isConclaveError(error, 'lease-not-found') && !(await this.#holds(guards))) return { state: 'pending' };
      if (isOwnTimeout(error)) return { state: 'pending' };
      throw error;
    }
    return { state: 'held' };
  }

  /** @internal */
  protected async remove(): Promise<boolean> {
    try {
      await this.#cleanUp(this.#takeAway);
      return true;
    } catch (error) {
      if (isOwnTimeout(error)) return false;
      throw error;
    }
  }

  protected onRelease(): void {
    this.#stopListening();
    this.#controller?.abort(this.released());
  }

  protected unlisten(): void {
    if (this.isReleased) this.onRelease();
  }

  get #subject(): string {
    return `the function ${this.#establish.name === '' ? '' : `${this.#establish.name} `}passed to hold`;
  }

  async #call(establishing: Establishing): ReturnType<Establish> {
    const { runtime } = this.host.engine;
    const onEnd = warnIfStuck(runtime, this.#subject, { signal: establishing.signal });
    try {
      const takeAway = notGenerator(await this.#establish(establishing));
      if (isWork(takeAway))
        throw invalidArgument(
          `${this.#subject} returned an Observable, which does not show when its result is in place: await lastValueFrom(observable) instead`,
        );
      return typeof takeAway === 'function' ? takeAway : undefined;
    } finally {
      onEnd();
    }
  }

  async #cleanUp(takeAway: (() => unknown) | undefined): Promise<void> {
    await resultOf(await takeAway?.(), () => [this.host.engine.closed]);
  }

  async #holds(guards: readonly Comparison[]): Promise<boolean> {
    const { succeeded } = await this.host.namespace
      .txn()
      .if(...guards)
      .commit();
    return succeeded;
  }

  /** Removes the result of a call that was released before it finished. Otherwise it would stay as long as the session. */
  #onLate(takeAway: (() => Promise<void>) | undefined, lease: Lease): void {
    if (!this.isReleased || takeAway === undefined || lease.state !== 'held') return;
    this.#cleanUp(takeAway).catch((error: unknown) => {
      this.host.engine.runtime.log.warn(
        { err: error },
        'the result of a session function could not be removed; it is removed when the lease ends',
      );
    });
  }
}

/** Returns whether the function cancelled its own write, as with `AbortSignal.timeout`. It is called again then. */
function isOwnTimeout(error: unknown): boolean {
  return isConclaveError(error, 'cancelled') && error.outcome === 'unknown';
}

function ignore(): void {}
