import { setMaxListeners } from 'node:events';
import { types } from 'node:util';
import {
  type Comparison,
  ConclaveError,
  isConclaveError,
  isRetryable,
  type Lease,
  type Namespace,
  type RequestOptions,
} from '@conclave/sdk';
import { describeError, handedOut, type LiveValue, Overdue, resultOf, waitUntil, withoutPasswords } from '@conclave/sdk/internal';
import { Attempt } from '../core/attempt.ts';
import { recipeError } from '../core/errors.ts';
import { Lifetime } from '../core/lifetime.ts';
import { closedSignalOf } from '../core/offline.ts';
import { backoffMs, type RetryRule } from '../core/retry-rule.ts';
import { type DetachedSpans, detachedSpans, inSpan } from '../core/spans.ts';
import type { Entry } from './layout.ts';
import type { QueueBody, QueueConsumer, QueueConsumerState } from './types.ts';

export interface ConsumerSettings extends RetryRule {
  readonly concurrency: number;
  readonly ttlSeconds: number;
  readonly isolateAfterCrash: boolean;
}

interface ConsumerInit {
  readonly client: Namespace;
  readonly name: string;
  readonly settings: ConsumerSettings;
  readonly body: QueueBody<unknown>;
}

/** Item that a consumer has claimed. The entry already counts the attempt. */
export interface Claim {
  readonly entry: Entry;
  /** Stored value; undefined if it was deleted by hand. */
  readonly text: string | undefined;
  readonly token: bigint;
  readonly guard: Comparison;
  readonly lease: Lease;
  /** Aborted when the claim is lost. */
  readonly lost: AbortSignal;
}

/** Next state of an item after an attempt. */
export type NextState =
  | { readonly kind: 'done'; readonly entry: Entry }
  | { readonly kind: 'later'; readonly entry: Entry; readonly delayMs: number }
  | { readonly kind: 'dead'; readonly entry: Entry; readonly err: unknown };

const errorCharactersMax = 1_000;
/** Stored error that marks a crash. Consumers of other versions compare it, so it must not change. */
const crashText = 'the consumer died, or lost its lease';
/** Number of attempts after which an item that has crashed its consumer runs alone. */
const sharedAttemptsMax = 3;
/** Number of different items that must fail in a row before the fault is assumed to lie with the consumer. */
const failedItemsMax = 3;
const idleState: QueueConsumerState = { isSynced: false, issues: [], running: 0 };

/** Runs the bodies of one call of `consume`, and reports its state. A store supplies the items. */
export class Consumer {
  readonly client: Namespace;
  readonly name: string;
  readonly settings: ConsumerSettings;
  /** Called when a body has ended, and when the consumer begins to close. */
  onChange: () => void = () => undefined;
  readonly #body: QueueBody<unknown>;
  readonly #lifetime: Lifetime;
  readonly #state: LiveValue<QueueConsumerState>;
  /** Aborted when the client closes. It interrupts the bodies, because the client waits only briefly. */
  readonly #interrupted = new AbortController();
  readonly #overdue: Overdue;
  /** Bodies that have not ended, oldest first. */
  readonly #attempts = new Map<Promise<unknown>, { readonly startedMs: number; readonly lost: AbortSignal }>();
  /** Ids of the first items that have failed since the last success. */
  readonly #failedIds = new Set<string>();
  #lastError: unknown;
  /** Set while `start` waits. */
  #starting: { readonly hasTimeout: boolean; resolve(): void; reject(error: unknown): void } | undefined;
  #serving: Promise<void> | undefined;
  readonly #spans: DetachedSpans;

  constructor({ client, name, settings, body }: ConsumerInit) {
    this.client = client;
    this.#spans = detachedSpans(client);
    this.name = name;
    this.settings = settings;
    this.#body = body;
    this.#lifetime = new Lifetime(`a consumer of the queue "${name}"`, () => this.#shutDown());
    this.#state = this.#lifetime.state(idleState, idleState);
    this.#overdue = new Overdue(client.runtime, () =>
      this.#warn('CONCLAVE_QUEUE_STALLED', 'has not reached the store for 30 s: check the endpoints and the leader', this.#lastError),
    );
    setMaxListeners(0, this.#interrupted.signal);
  }

  /** Aborted when no more items may be taken. */
  get closing(): AbortSignal {
    return this.#lifetime.signal;
  }

  /** Number of bodies that have not ended, including those whose claim is lost. */
  get running(): number {
    return this.#attempts.size;
  }

  /** Number of bodies that have not ended, although their claim is lost. */
  get abandoned(): number {
    let count = 0;
    // Claims are lost together with their lease, so these bodies are the oldest.
    for (const { lost } of this.#attempts.values()) {
      if (!lost.aborted) break;
      count++;
    }
    return count;
  }

  /** Time by the wall clock at which the oldest running body began. */
  get busySinceMs(): number | undefined {
    return this.#attempts.values().next().value?.startedMs;
  }

  get isFailing(): boolean {
    return this.#failedIds.size === failedItemsMax;
  }

  get handle(): QueueConsumer {
    const state = this.#state;
    const close = (): Promise<void> => this.#lifetime.close();
    return {
      get state() {
        return state.value;
      },
      status: () => state.feed(this.client, (now) => now),
      close,
      [Symbol.asyncDispose]: close,
    };
  }

  /** @param serve - supplies items until `closing` is aborted and the running ones are settled. Never rejects. */
  async start({ deadlineMs, signal }: RequestOptions, isLazy: boolean, serve: () => Promise<void>): Promise<void> {
    const cancelled = (): Error => recipeError('cancelled', `consuming the queue "${this.name}" was cancelled`, signal?.reason);
    if (signal?.aborted === true) throw cancelled();
    const giveUp = (aborted: AbortSignal | undefined): never => {
      if (aborted !== undefined) throw cancelled();
      const message = `the consumer of the queue "${this.name}" could not start in time; the option "lazy" allows a start without the store`;
      throw new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied', cause: this.#lastError });
    };
    const begin = (resolve: () => void, reject: (error: unknown) => void): (() => void) => {
      this.#starting = { hasTimeout: deadlineMs !== undefined, resolve, reject };
      this.#lifetime.closeWithClient(this.client, () => this.#interrupt());
      this.#lifetime.closeOnDrain(this.client);
      this.#lifetime.closeOnAbort(signal);
      this.#serving = this.#spans.run(serve);
      if (isLazy) resolve();
      return () => {
        this.#starting = undefined;
      };
    };
    try {
      await waitUntil<void>(this.client, { deadlineMs, signal }, begin, giveUp);
    } catch (error) {
      void this.#lifetime.close();
      throw error;
    }
  }

  /** Reports that the store has answered. */
  succeeded(): void {
    this.#starting?.resolve();
    this.#lastError = undefined;
    this.#overdue.set(false);
    if (!this.#state.value.isSynced) this.#state.set({ isSynced: true, issues: [], running: this.running });
  }

  /** Reports why items cannot be taken or settled. */
  failed(err: unknown): void {
    const { code = 'unknown', message, outcome } = err as Partial<ConclaveError> & Error;
    const isTemporary = isRetryable(err, 'lease-lost', 'lease-not-found', 'claim-lost');
    const isNew = code !== this.#state.value.issues[0]?.code;
    this.#lastError = err;
    // Without a timeout, the start fails when a request has used up the deadline of the client.
    const isOver = this.#starting?.hasTimeout === false && (code === 'deadline-exceeded' || outcome === 'not-applied');
    if ((!isTemporary || isOver) && this.#starting !== undefined) {
      this.#starting.reject(err);
      void this.#lifetime.close();
    }
    if (isConclaveError(err, 'client-closed')) this.#interrupt();
    if (this.closing.aborted) return;
    this.#state.set({ isSynced: false, issues: [{ code, message }], running: this.running });
    this.#overdue.set(isTemporary);
    if (!isTemporary && isNew)
      this.#warn('CONCLAVE_QUEUE_STALLED', 'is refused by the store, and keeps trying: check the permissions and the quota', err);
  }

  /** Runs the body. Passes the next state of the item to `settle`, unless the claim was lost. */
  attempt(claim: Claim, settle: (nextState: NextState) => void): void {
    const startedMs = this.client.runtime.wall();
    const attempt = this.#attempt(claim).then((nextState) => {
      this.#attempts.delete(attempt);
      if (nextState !== undefined) settle(nextState);
      this.#state.update({ running: this.running });
      this.onChange();
    });
    this.#attempts.set(attempt, { startedMs, lost: claim.lost });
    this.#state.update({ running: this.running });
  }

  /** Returns the next state of an item whose attempt has failed. @param attemptsMax - number of attempts that makes it a dead letter */
  #afterFailure(failed: Entry, err: unknown, attemptsMax: number): NextState {
    const { runtime } = this.client;
    const entry = {
      ...failed,
      error: withoutPasswords(textOf(err)).slice(0, errorCharactersMax),
      failedAt: new Date(runtime.wall()).toJSON(),
    };
    if (entry.attempts >= attemptsMax) return { kind: 'dead', entry, err };
    return { kind: 'later', entry, delayMs: backoffMs(this.settings, entry.attempts) * (1 - runtime.random() / 2) };
  }

  /** Returns the next state of an item whose consumer has died. */
  afterCrash(failed: Entry): NextState {
    return this.#afterFailure(failed, crashText, this.settings.maxAttempts);
  }

  /**
   * Returns whether an item must run alone, so that another crash costs no other item an attempt. After a crash, an item runs alone
   * from its fourth attempt on, and in its last one. Earlier attempts run beside other items, because an item rarely causes a crash.
   */
  mustRunAlone({ error, attempts }: Entry): boolean {
    const { isolateAfterCrash, maxAttempts } = this.settings;
    return isolateAfterCrash && error === crashText && attempts >= Math.min(sharedAttemptsMax, maxAttempts - 1);
  }

  /** Returns whether this consumer fails every item, and the next attempt at this one is its last retry. */
  endangers({ attempts }: Entry): boolean {
    return this.isFailing && attempts > 0 && attempts >= this.settings.retries;
  }

  /** Reports that items wait because others run alone. */
  warnOfIsolation(): void {
    const text =
      'runs the items of a crashed consumer one at a time, to find the one that causes crashes, and others wait: raise maxAttempts, or set isolateAfterCrash: false';
    this.#warn('CONCLAVE_QUEUE_ISOLATING', text, undefined);
  }

  /** Warns if the store has recorded a dead letter. */
  settled(nextState: NextState): void {
    if (nextState.kind !== 'dead') return;
    const text = 'gave up an item, which is now a dead letter: see its error with "conclave queues", then retry or discard it';
    this.#warn('CONCLAVE_QUEUE_DEAD_LETTER', text, nextState.err, nextState.entry.id);
  }

  /** Reports that items were taken from this consumer. */
  lostClaims(err: unknown): void {
    if (this.#interrupted.signal.aborted) return;
    const text = isRetryable(err, 'claim-lost', 'lease-lost', 'lease-not-found')
      ? 'lost its lease, so its items are repeated up to maxAttempts. If a body blocks the event loop, raise ttlSeconds'
      : 'was refused by the store and gave up its items, which are repeated up to maxAttempts: check the permissions and the quota';
    this.#warn('CONCLAVE_QUEUE_INTERRUPTED', text, err);
  }

  async #shutDown(): Promise<void> {
    this.#overdue.set(false);
    this.onChange();
    await this.#serving;
    await Promise.all(this.#attempts.keys());
  }

  #interrupt(): void {
    const error = new ConclaveError({ code: 'client-closed', message: 'the client is closing', outcome: 'not-applied' });
    this.#starting?.reject(error);
    this.#interrupted.abort(error);
    void this.#lifetime.close('client-closed');
  }

  async #attempt(claim: Claim): Promise<NextState | undefined> {
    const { entry, text, lease, lost } = claim;
    const returned: NextState = { kind: 'later', entry: { ...entry, attempts: entry.attempts - 1 }, delayMs: 0 };
    // Reading the state of a lease checks its clock, which a blocked event loop may have passed.
    const isLost = (): boolean => lease.state !== 'held' || lost.aborted;
    if (isLost()) return undefined;
    if (this.closing.aborted) return returned;
    let value: unknown;
    try {
      value = JSON.parse(text ?? '');
    } catch {
      // The message of the parser would quote the value, which may be secret.
      return this.#afterFailure(entry, 'the stored value is missing, or is not JSON', 1);
    }
    const failure = await this.#run(claim, value);
    if (isLost()) return undefined;
    if (failure === undefined) {
      this.#failedIds.clear();
      return { kind: 'done', entry };
    }
    if (failure.err === this.#interrupted.signal.reason && this.#interrupted.signal.aborted) return returned;
    if (!this.isFailing) this.#failedIds.add(entry.id);
    const fields = { queue: this.name, id: entry.id, attempt: entry.attempts, err: failure.err };
    this.client.runtime.log.warn(fields, `an attempt at an item of the queue "${this.name}" has failed`);
    return this.#afterFailure(entry, failure.err, this.settings.retries + 1);
  }

  /** Calls the body in a span. Resolves with its failure, or with undefined if it has succeeded. */
  async #run({ entry, token, guard, lease, lost }: Claim, value: unknown): Promise<{ readonly err: unknown } | undefined> {
    const { client, name } = this;
    const { timeLimitMs } = this.settings;
    const { id, priority, attempts } = entry;
    const onTimeLimit = (): Error => {
      const err = recipeError('item-timeout', `the item has passed its time limit of ${timeLimitMs} ms`, undefined, 'unknown');
      const text =
        'has passed its time limit, and keeps the item until the body ends: end it when item.signal aborts, or raise timeLimitMs';
      this.#warn('CONCLAVE_QUEUE_TIMED_OUT', text, err, id);
      return err;
    };
    const subject = `the body of a consumer of the queue "${name}"`;
    const attempt = new Attempt({
      runtime: client.runtime,
      subject,
      interrupts: [lost, this.#interrupted.signal],
      timeLimitMs,
      onTimeLimit,
    });
    const item = handedOut({
      id,
      value,
      priority,
      attempt: attempts,
      token,
      guard,
      get signal(): AbortSignal {
        // Notices a lease that has expired during a pause.
        lease.remaining();
        return attempt.signal;
      },
    });
    const run = async (): Promise<unknown> => resultOf(await this.#body(item), () => [lost, closedSignalOf(client)]);
    const failure = await inSpan(this.#spans, 'queue item', { 'conclave.name': name }, run).then(
      () => undefined,
      (err: unknown) => ({ err }),
    );
    attempt.end();
    return attempt.interruption ?? failure;
  }

  #warn(code: string, text: string, err: unknown, id?: string): void {
    this.client.runtime.log.warn({ code, queue: this.name, id, err }, `a consumer of the queue "${this.name}" ${text}`);
  }
}

/** Describes a failure. The text of an error begins with its class, such as `TypeError: `. */
function textOf(err: unknown): string {
  const text = describeError(err);
  return (types.isNativeError(err) || isConclaveError(err)) && !text.startsWith(err.name) ? `${err.name}: ${text}` : text;
}
