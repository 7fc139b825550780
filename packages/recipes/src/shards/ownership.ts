import { setMaxListeners } from 'node:events';
import type { Comparison, ConclaveError, Lease, Namespace } from '@conclave/sdk';
import { Backoff, describeError, handedOut, Overdue, pause, resultOf, waitUntil } from '@conclave/sdk/internal';
import { recipeError } from '../core/errors.ts';
import type { ShardIssues } from './issues.ts';

/** Item that this member owns, as its body gets it. */
export interface Shard {
  readonly item: string;
  /** Fencing token. Each later owner of this item gets a higher one. Different items may have the same. */
  readonly token: bigint;
  /**
   * Condition for transactions that holds until the item is released or lost. It still holds while the body ends for a move, so
   * that the body can save its progress.
   */
  readonly guard: Comparison;
  /** Aborted when the body must end. The reason is a ConclaveError: `shard-released` if the item is to move, or `shard-lost`. */
  readonly signal: AbortSignal;
  /** Whether the item is still owned, by a cautious local estimate. Stays true while the body ends for a move. */
  readonly isHeld: boolean;
}

/** Works on one item until `signal` aborts. If it throws or returns before, it is reported and called again. */
export type ShardBody = (shard: Shard) => unknown;

export interface OwnershipHost {
  readonly client: Namespace;
  readonly name: string;
  readonly body: ShardBody;
  readonly issues: ShardIssues;
  readonly ttlSeconds: number;
}

export interface OwnershipInit {
  readonly item: string;
  readonly token: bigint;
  readonly guard: Comparison;
  readonly lease: Lease;
  /** End of the earlier bodies of this item in this process, after they have lost the item. */
  readonly previous: Promise<unknown> | undefined;
}

const restartFirstMs = 1_000;
/** Longest pause before a restart, and the time after which a running body counts as healthy. */
const restartMaxMs = 30_000;

/** Runs the body for one grant, again after each failure, until it is stopped. */
export class Ownership {
  readonly item: string;
  readonly token: bigint;
  readonly guard: Comparison;
  /** Resolves when no body runs or will run. */
  readonly ended: Promise<void>;
  readonly #host: OwnershipHost;
  readonly #lease: Lease;
  readonly #life = new AbortController();
  readonly #lost = new AbortController();
  readonly #stuck: Overdue;
  #attempt: AbortController | undefined;
  #isOver = false;

  constructor(host: OwnershipHost, { item, token, guard, lease, previous }: OwnershipInit) {
    [this.item, this.token, this.guard, this.#host, this.#lease] = [item, token, guard, host, lease];
    this.#stuck = new Overdue(host.client.runtime, () => this.#warnOfStuck());
    this.ended = this.#run(previous);
  }

  /** Reading the state of the lease checks the clock, and reports a loss at once. */
  get isHeld(): boolean {
    return this.#lease.state === 'held' && !this.#isOver;
  }

  /** Asks the body to end. */
  release(why: string): void {
    if (!this.#life.signal.aborted) this.#stop(recipeError('shard-released', `${this.#subject} is released: ${why}`, undefined, 'unknown'));
  }

  lose(why: string, cause?: unknown): void {
    this.#isOver = true;
    if (!this.#life.signal.aborted) this.#stop(recipeError('shard-lost', `${this.#subject} is lost: ${why}`, cause, 'unknown'));
    this.#lost.abort(this.#life.signal.reason);
  }

  get #subject(): string {
    return `the item ${JSON.stringify(this.item)} of the group ${this.#host.name}`;
  }

  #stop(reason: ConclaveError): void {
    this.#life.abort(reason);
    this.#stuck.set(this.#attempt !== undefined);
    this.#attempt?.abort(reason);
  }

  async #run(previous: Promise<unknown> | undefined): Promise<void> {
    const { client, issues, ttlSeconds } = this.#host;
    const { signal } = this.#life;
    // Always waits, so that a grant that is released at once starts no body.
    await (previous &&
      waitUntil<unknown>(
        client,
        { deadlineMs: ttlSeconds * 1_000, signal },
        (resolve) => void previous.then(resolve),
        () => undefined,
      ));
    const backoff = new Backoff(client.runtime, restartFirstMs, restartMaxMs);
    while (this.isHeld && !signal.aborted) {
      const onHealthy = (): void => {
        backoff.reset();
        if (!signal.aborted) issues.set(this, undefined);
      };
      const healthy = client.runtime.timer(restartMaxMs, onHealthy, { background: true });
      await this.#callBody();
      healthy.cancel();
      await pause(client, backoff.next(), signal);
    }
    this.#isOver = true;
    this.#stuck.set(false);
    issues.set(this, undefined);
  }

  async #callBody(): Promise<void> {
    const attempt = new AbortController();
    const { signal } = attempt;
    // Everything that works on the item may listen to this signal.
    setMaxListeners(0, signal);
    this.#attempt = attempt;
    const isHeld = (): boolean => this.isHeld;
    const { body } = this.#host;
    try {
      const returned = await body(
        handedOut({
          item: this.item,
          token: this.token,
          guard: this.guard,
          get signal() {
            isHeld();
            return signal;
          },
          get isHeld() {
            return isHeld();
          },
        }),
      );
      await resultOf(returned, () => [this.#lost.signal]);
      if (this.isHeld && !signal.aborted)
        this.#report('returned before its signal aborted, and is called again: let it wait for the signal');
    } catch (error) {
      if (this.isHeld && !signal.aborted) this.#report('threw, and is called again: remove the cause', error);
      else if (!isCausedBy(error, signal.reason)) this.#report('threw while it ended: remove the cause', error);
    }
    this.#attempt = undefined;
    // Stops what a failed body has left running.
    if (!signal.aborted) attempt.abort(recipeError('shard-released', `the body for ${this.#subject} has ended`));
  }

  #report(what: string, err?: unknown): void {
    const { client, issues } = this.#host;
    const message = `the body for ${this.#subject} ${what}`;
    issues.set(this, {
      code: 'body-failed',
      item: this.item,
      message: err === undefined ? message : `${message} (${describeError(err)})`,
    });
    client.runtime.log.warn({ code: 'CONCLAVE_SHARD_FAILED', err }, message);
  }

  #warnOfStuck(): void {
    const { client, issues } = this.#host;
    const effect = this.isHeld ? 'so the item cannot move' : 'and may run beside that of the next owner';
    const message = `the body for ${this.#subject} has not ended 30 s after its signal aborted, ${effect}: let it obey the signal`;
    issues.set(this, { code: 'body-stuck', item: this.item, message });
    client.runtime.log.warn({ code: 'CONCLAVE_SHARD_STUCK' }, message);
  }
}

/** Returns whether an error is the usual way in which a call ends when its signal aborts. */
function isCausedBy(error: unknown, reason: unknown): boolean {
  const { cause, name } = Object(error) as Partial<Error>;
  return error === reason || cause === reason || name === 'AbortError';
}
