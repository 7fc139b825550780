import { key, type RequestOptions } from '@conclave/sdk';
import { recipeError } from '../core/errors.ts';
import { fixedLease } from '../core/offline.ts';
import { later } from '../core/time.ts';
import type { Consumer, NextState } from './consumer.ts';
import { type Addition, type ItemStore, notReplaceable, queueFull, type Removal, type StoreInit } from './item-store.ts';
import { type Entry, priorities, type QueueItemState, rootOf } from './layout.ts';
import type { QueueAdded, QueueCounts, QueueRemoved } from './types.ts';

/** Present state of an item. */
interface Place {
  readonly state: QueueItemState;
  /** Takes the item out of its priority, or cancels its delay. */
  readonly leave?: () => void;
}

/** Queue in memory, with the same order, retries and limit as a real one. */
export class FixedStore implements ItemStore {
  readonly #init: StoreInit;
  readonly #values = new Map<string, string>();
  readonly #places = new Map<string, Place>();
  /** Items that wait for the end of an attempt with their id, with the monotonic time at which they are due. */
  readonly #replacements = new Map<string, { readonly entry: Entry; readonly text: string; readonly dueAt: number }>();
  readonly #ready = new Map(priorities.map((priority) => [priority, new Set<Entry>()]));
  readonly #consumers = new Set<Consumer>();
  readonly #counts = { waiting: 0, delayed: 0, running: 0, dead: 0 };
  #token = 0n;

  constructor(init: StoreInit) {
    this.#init = init;
  }

  async add({ entry, text, delayMs, replace }: Addition, { signal }: RequestOptions): Promise<QueueAdded['state']> {
    if (signal?.aborted === true) throw recipeError('cancelled', `adding to the queue "${this.#init.name}" was cancelled`, signal.reason);
    const found = this.#places.get(entry.id)?.state;
    const state = found === 'delayed' ? 'waiting' : found;
    if (state !== undefined && !replace) return state;
    if (state === 'dead') throw notReplaceable(this.#init, entry.id, state);
    if (state === 'running') {
      this.#replacements.set(entry.id, { entry, text, dueAt: this.#init.client.runtime.monotonic() + delayMs });
      return state;
    }
    if (state === undefined && this.#values.size >= this.#init.maxItems) throw queueFull(this.#init, this.#counts.dead);
    this.#values.set(entry.id, text);
    this.#enter(entry, delayMs);
    return state;
  }

  async remove({ id }: Removal, { signal }: RequestOptions): Promise<QueueRemoved['state']> {
    if (signal?.aborted === true)
      throw recipeError('cancelled', `removing from the queue "${this.#init.name}" was cancelled`, signal.reason);
    const state = this.#places.get(id)?.state ?? 'gone';
    if (state === 'running') this.#replacements.delete(id);
    else this.#move(id, undefined);
    return state;
  }

  async counts(): Promise<QueueCounts> {
    return { ...this.#counts };
  }

  async serve(consumer: Consumer): Promise<void> {
    const { runtime } = this.#init.client;
    // Like a real consumer, it keeps the process alive.
    const stopWaiting = later(runtime, Number.POSITIVE_INFINITY, () => undefined);
    await new Promise<void>((resolve) => {
      consumer.onChange = () => (consumer.closing.aborted ? resolve() : this.#dispatch());
      this.#consumers.add(consumer);
      consumer.succeeded();
      this.#dispatch();
    });
    this.#consumers.delete(consumer);
    stopWaiting();
  }

  /** @param to - undefined deletes the item */
  #move(id: string, to: Place | undefined): void {
    const from = this.#places.get(id);
    from?.leave?.();
    if (from !== undefined) this.#counts[from.state]--;
    if (to === undefined) {
      this.#places.delete(id);
      this.#values.delete(id);
      return;
    }
    this.#places.set(id, to);
    this.#counts[to.state]++;
  }

  #enter(entry: Entry, delayMs: number): void {
    const arrive = (): void => {
      const level = this.#ready.get(entry.priority);
      this.#move(entry.id, { state: 'waiting', leave: () => level?.delete(entry) });
      level?.add(entry);
      this.#dispatch();
    };
    if (delayMs === 0) arrive();
    else this.#move(entry.id, { state: 'delayed', leave: later(this.#init.client.runtime, delayMs, arrive, { background: true }) });
  }

  /** Starts the bodies in a later turn, so that none runs inside `add` or `consume`. */
  #dispatch(): void {
    this.#init.client.runtime.endOfTurn(() => {
      for (const level of this.#ready.values()) {
        for (const entry of level) {
          const consumer = [...this.#consumers].find((one) => !one.closing.aborted && one.running < one.settings.concurrency);
          if (consumer === undefined) return;
          this.#start(consumer, { ...entry, attempts: entry.attempts + 1 });
        }
      }
    });
  }

  #start(consumer: Consumer, entry: Entry): void {
    const lease = fixedLease();
    const guard = key(rootOf(this.#init.name)).version.greaterThan(-1);
    this.#move(entry.id, { state: 'running' });
    const claim = { entry, text: this.#values.get(entry.id), token: ++this.#token, guard, lease, lost: lease.signal };
    consumer.attempt(claim, (nextState: NextState) => {
      const replacement = this.#replacements.get(entry.id);
      if (replacement !== undefined) {
        this.#replacements.delete(entry.id);
        this.#values.set(entry.id, replacement.text);
        return this.#enter(replacement.entry, Math.max(0, replacement.dueAt - this.#init.client.runtime.monotonic()));
      }
      if (nextState.kind === 'done') this.#move(entry.id, undefined);
      else if (nextState.kind === 'dead') this.#move(entry.id, { state: 'dead' });
      else this.#enter(nextState.entry, nextState.delayMs);
      consumer.settled(nextState);
    });
  }
}
