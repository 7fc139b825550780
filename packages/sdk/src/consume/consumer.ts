import { KeyRange } from '@conclave/protocol';
import { randomId } from '@conclave/wire';
import type { BaseNamespace } from '../base-namespace.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument, isConclaveError } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import { assertGuards, type Comparison } from '../kv/comparison.ts';
import type { KeyPrefix, Target, WireRange } from '../kv/key-range.ts';
import { KeyValue } from '../kv/key-value.ts';
import { pinnedList } from '../kv/pinned-list.ts';
import { type Key, toCounter } from '../kv/text.ts';
import type { Operation } from '../kv/txn-result.ts';
import type { ShutdownHooks } from '../lease/shutdown-hooks.ts';
import { type Eventual, valuesOf } from '../rx/body.ts';
import { onAbort } from '../timing/abort.ts';
import { Slices } from '../timing/slices.ts';
import { warnIfStuck } from '../warn-if-stuck.ts';
import type { WatchHandle, WatchHub } from '../watch/watch-hub.ts';
import { type Delivery, DeliveryQueue, type ResyncDelivery } from './delivery.ts';
import { DurableCursor } from './durable-cursor.ts';

export interface ConsumeOptions {
  /**
   * Key that stores how far this consumer has come. It must lie outside the consumed range. Use a separate cursor for each kind
   * of consumer.
   */
  readonly cursor: Key;
  /**
   * Starting point if the cursor does not exist yet: with all existing keys (a {@link ResyncDelivery}), or with changes from now
   * on. Default: `existing`.
   */
  readonly start?: 'existing' | 'now' | undefined;
  /**
   * Conditions that must hold for every effect, such as the guard of a lock or a session. If one does not hold, the consumer ends
   * with `guard-failed`. Default: none.
   */
  readonly guards?: readonly Comparison[] | undefined;
  /**
   * Maximum number of events in a delivery, 1 or more. A revision with more events is delivered as a whole. Default: 1, which
   * delivers each revision on its own.
   */
  readonly eventsMax?: number | undefined;
  /** Includes the previous state of each key. Default: false. */
  readonly prevKv?: boolean | undefined;
  /** Stops the consumer when aborted, as `client.drain()` does. The call then resolves. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Returns the operations to commit together with the cursor, or undefined if there are none. If it returns an Observable, the
 * operations of all emissions are committed when that completes. `signal` is aborted when the consumer is stopped; after that, nothing
 * is written.
 */
export type ConsumeBody = (
  delivery: Delivery,
  signal: AbortSignal,
  // biome-ignore lint/suspicious/noConfusingVoidType: a pipe of functions that return nothing emits void
) => Eventual<readonly Operation[] | undefined | void> | readonly Operation[] | undefined;

/** Number of queued events above which the server is held back. */
const waitingMax = 1_000;

/** Parts of a client that consumers use. */
export interface ConsumerSource {
  readonly engine: Engine;
  readonly watches: WatchHub;
  readonly work: ShutdownHooks;
}

/** Follows a range, and commits the effect of each delivery together with the cursor. */
export class Consumer {
  readonly #source: ConsumerSource;
  readonly #prefix: KeyPrefix;
  readonly #range: WireRange;
  readonly #options: ConsumeOptions;
  readonly #eventsMax: number;
  readonly #body: ConsumeBody;
  readonly #cursor: DurableCursor;
  readonly #life = new AbortController();
  #queue = new DeliveryQueue();
  #handle: WatchHandle | undefined;
  #isHeldBack = false;
  #isRestored = false;
  /** Error that ended the watch. */
  #failure: { readonly error: unknown } | undefined;
  #wake: () => void = () => {};

  constructor(
    source: ConsumerSource,
    namespace: BaseNamespace,
    prefix: KeyPrefix,
    target: Target,
    options: ConsumeOptions,
    body: ConsumeBody,
  ) {
    if (typeof options !== 'object' || options === null || typeof body !== 'function')
      throw invalidArgument('consume needs options with a cursor, and a function that handles deliveries');
    const { cursor, eventsMax = 1, start = 'existing' } = options;
    this.#source = source;
    this.#prefix = prefix;
    this.#range = prefix.lastingRange(target);
    this.#options = options;
    this.#eventsMax = toCounter(eventsMax, 'eventsMax');
    this.#body = body;
    assertGuards(options.guards ?? []);
    if (this.#eventsMax === 0) throw invalidArgument('eventsMax must be 1 or more');
    if (start !== 'existing' && start !== 'now') throw invalidArgument(`start must be existing or now, not ${start}`);
    if (KeyRange.fromWire(this.#range.key, this.#range.rangeEnd).contains(prefix.key(cursor)))
      throw invalidArgument('the cursor must not be among the keys that are consumed');
    this.#cursor = new DurableCursor(source.engine, namespace, cursor, randomId(source.engine.runtime));
  }

  async run(): Promise<void> {
    const { signal } = this.#options;
    if (signal?.aborted === true) return;
    const stopListening = signal === undefined ? undefined : onAbort(signal, () => this.#stop(signal.reason));
    const leave = this.#source.work.add(() => this.#stop(undefined), 'a call of consume');
    try {
      while (await this.#consumeUntilRestored());
    } catch (error) {
      // The cursor tells the next run whether the commit in progress at the time of the abort succeeded.
      if (!this.#life.signal.aborted) throw error;
    } finally {
      stopListening?.();
      this.#handle?.cancel();
      leave();
    }
  }

  #stop(reason: unknown): void {
    this.#life.abort(reason);
    this.#wake();
  }

  /** Returns true if the store was restored. The consumer must then read its stored cursor again, because the one in memory is wrong. */
  async #consumeUntilRestored(): Promise<boolean> {
    this.#isRestored = false;
    const stopListening = this.#source.engine.restoreDetector.subscribe(() => {
      this.#isRestored = true;
      this.#wake();
    });
    try {
      await this.#consume();
    } catch (error) {
      if (!this.#isRestored || !isConclaveError(error, 'cursor-moved')) throw error;
    } finally {
      stopListening();
    }
    return this.#isRestored && !this.#life.signal.aborted;
  }

  async #consume(): Promise<void> {
    const { signal } = this.#life;
    await this.#findStart();
    this.#watch();
    while (!signal.aborted && !this.#isRestored) {
      if (!this.#queue.isEmpty) {
        const delivery = this.#queue.take(this.#eventsMax, this.#prefix);
        this.#holdBack();
        await this.#deliver(delivery);
      } else if (this.#failure !== undefined) {
        const { error } = this.#failure;
        if (!isConclaveError(error, 'compacted')) throw error;
        await this.#resync('compacted');
        this.#watch();
      } else {
        await new Promise<void>((resolve) => {
          this.#wake = resolve;
        });
      }
    }
  }

  async #findStart(): Promise<void> {
    const { signal } = this.#life;
    const { start, guards } = this.#options;
    const releaseWrites = start === 'now' ? this.#source.engine.startingWatches.add(this.#range) : undefined;
    const now = await this.#cursor.read(signal).finally(releaseWrites);
    if (this.#cursor.revision !== undefined) return;
    // The cursor is written at once. Otherwise a restart would begin at a later revision, and lose the changes up to then.
    if (start === 'now') await this.#cursor.move(now, guards ?? [], [], signal);
    else await this.#resync('started');
  }

  async #resync(reason: ResyncDelivery['reason']): Promise<void> {
    const { signal } = this.#life;
    const { revision, kvs } = await pinnedList(this.#source.engine, [this.#range], signal);
    const found: KeyValue[] = [];
    await new Slices(this.#source.engine.runtime, signal).each(kvs[0] ?? [], (kv) => found.push(new KeyValue(kv, this.#prefix)));
    await this.#deliver(withJsonForm({ type: 'resync', reason, revision: BigInt(revision), kvs: found }));
  }

  async #deliver(delivery: Delivery): Promise<void> {
    const { signal } = this.#life;
    const isEmpty = delivery.type === 'events' && delivery.events.length === 0;
    const operations = isEmpty ? [] : await this.#callBody(delivery);
    if (signal.aborted || this.#isRestored) return;
    await this.#cursor.move(delivery.revision, this.#options.guards ?? [], operations, signal);
  }

  async #callBody(delivery: Delivery): Promise<readonly Operation[]> {
    const { engine } = this.#source;
    const { signal } = this.#life;
    const subject = `the body of consume with the cursor ${this.#cursor.name}`;
    const onEnd = warnIfStuck(engine.runtime, subject, { signal });
    try {
      const lists = await valuesOf(await this.#body(delivery, signal), () => [engine.closed]);
      return lists.flatMap((list) => {
        if (Symbol.iterator in Object(list ?? [])) return [...((list ?? []) as Iterable<Operation>)];
        throw invalidArgument(`${subject} must return or emit a list of operations, or nothing`);
      });
    } finally {
      onEnd();
    }
  }

  #watch(): void {
    this.#handle?.cancel();
    this.#queue = new DeliveryQueue();
    this.#failure = undefined;
    this.#isHeldBack = false;
    const queue = this.#queue;
    const { prevKv = false } = this.#options;
    const spec = { ...this.#range, prevKv, ignore: undefined, progressNotify: true, fragment: true };
    const start = Number(this.#cursor.revision ?? 0n) + 1;
    const fail = (error: unknown): void => {
      this.#failure = { error };
      this.#wake();
    };
    this.#handle = this.#source.watches.watch(spec, start, {
      onCreated: () => {},
      onEvents: (events) => {
        queue.push(events);
        this.#holdBack();
        this.#wake();
      },
      // Moves the cursor even if nothing changes, so that its revision is not compacted.
      onProgress: (revision) => {
        if (BigInt(revision) <= (this.#cursor.revision ?? 0n)) return;
        queue.pass(revision);
        this.#wake();
      },
      onFailure: fail,
      onClosed: () => fail(this.#source.engine.closedError()),
    });
  }

  #holdBack(): void {
    const isTooMuch = this.#queue.size > (this.#isHeldBack ? waitingMax / 2 : waitingMax);
    if (isTooMuch === this.#isHeldBack) return;
    this.#isHeldBack = isTooMuch;
    if (isTooMuch) this.#handle?.pause();
    else this.#handle?.resume();
  }
}
