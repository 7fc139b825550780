import { ConclaveError, isRetryable, type Namespace } from '@conclave/sdk';
import { retry, waitUntil, withCaller } from '@conclave/sdk/internal';
import { assertClient, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { recipeError } from '../core/errors.ts';
import { compareAndSwap } from '../core/journal/compare-and-swap.ts';
import { etcdStore, type Snapshot, type Writes } from '../core/key-store.ts';
import { aBoolean, callRules, callTimeoutMs, OptionTable, requestOf, wholeNumber } from '../core/options.ts';
import { afterConflict } from '../core/time.ts';
import type { CounterCallOptions } from './counter.ts';
import { idsKey, idsLossKey, valueIn, valueMax } from './layout.ts';

export interface IdsOptions {
  /** Number of ids that one write reserves, from 1 to 1,000,000,000. Processes may differ in it. Default: 1,000. */
  readonly batch?: number | undefined;
  /** For tests: counts from 1 in this object, and needs no client. Default: false. */
  readonly fixed?: boolean | undefined;
}

/**
 * Source of whole numbers from 1 on, which are unique among all processes. Created by {@link ids}.
 *
 * @example
 * ```ts
 * import { ids } from '@conclave/recipes/kit';
 *
 * const invoiceIds = await ids(client, 'invoices', { batch: 100 });
 * console.log((await invoiceIds.next()) < (await invoiceIds.next({ timeoutMs: 5_000 }))); // true
 * ```
 */
export interface Ids {
  /**
   * Returns an id, which is higher than all that this object has returned. Waits for the store only if no reserved id is left.
   *
   * @throws ConclaveError `deadline-exceeded`, `cancelled`, `counter-overflow`, `ids-went-back`, `invalid-value`, `permission-denied`, …
   */
  next(options?: CounterCallOptions): Promise<number>;
}

const idsOptions = new OptionTable<IdsOptions>('ids', { batch: wholeNumber(1, 1_000_000_000), fixed: aBoolean });
const nextOptions = new OptionTable<CounterCallOptions>('ids.next', callRules);

/**
 * Returns a source of unique ids. Keep it, because each one reserves its own batches. Sends nothing by itself, and needs no closing.
 *
 * @throws ConclaveError `invalid-argument`
 * @example
 * ```ts
 * import { ids } from '@conclave/recipes/kit';
 *
 * const orderIds = await ids(client, 'orders');
 * console.log(await orderIds.next()); // 1
 * ```
 */
export async function ids(client: Namespace | undefined, name: string, options: IdsOptions = {}): Promise<Ids> {
  const own = toName(name, 'a source of ids');
  const { batch = 1_000, fixed = false } = idsOptions.check(options);
  if (fixed) return fixedIds();
  assertClient(client);
  const reserved = new ReservedIds(client, own, batch);
  return { next: (given) => quietAtClose(reserved.next(given)) };
}

function fixedIds(): Ids {
  let last = 0;
  return {
    async next(given) {
      nextOptions.check(given);
      return ++last;
    },
  };
}

interface Waiter {
  resolve(id: number): void;
  reject(error: unknown): void;
}

/** Ids that a process has reserved and not yet returned. */
class ReservedIds {
  readonly #client: Namespace;
  readonly #name: string;
  readonly #batch: number;
  readonly #ranges: { next: number; readonly last: number }[] = [];
  readonly #waiters = new Set<Waiter>();
  #left = 0;
  #highest = 0;
  #isReserving = false;
  /** Set after a failure, so that ids that are left do not each cause a failing call. */
  #hasFailed = false;
  #trouble: unknown;

  constructor(client: Namespace, name: string, batch: number) {
    this.#client = client;
    this.#name = name;
    this.#batch = batch;
  }

  async next(options: CounterCallOptions | undefined): Promise<number> {
    const limit = requestOf(nextOptions.check(options), callTimeoutMs);
    if (this.#left > 0 && limit.signal?.aborted !== true) {
      const id = this.#take();
      this.#refill();
      return id;
    }
    const start = (resolve: Waiter['resolve'], reject: Waiter['reject']): (() => void) => {
      const waiter = { resolve, reject };
      this.#waiters.add(waiter);
      this.#refill();
      return () => this.#waiters.delete(waiter);
    };
    try {
      return await waitUntil<number>(this.#client, limit, start, (signal) => {
        if (signal !== undefined) throw recipeError('cancelled', `waiting for an id of "${this.#name}" was cancelled`, signal.reason);
        const message = `no ids of "${this.#name}" could be reserved within ${limit.deadlineMs} ms: check that the store answers`;
        throw new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied', cause: this.#trouble });
      });
    } catch (error) {
      throw withCaller(error);
    }
  }

  #take(): number {
    const range = this.#ranges[0] as { next: number; last: number };
    if (range.next === range.last) this.#ranges.shift();
    this.#left--;
    return range.next++;
  }

  #refill(): void {
    const isLow = this.#left < this.#batch / 2 && !this.#hasFailed;
    if (this.#isReserving || (this.#waiters.size === 0 && !isLow)) return;
    this.#isReserving = true;
    const mayRetry = (error: unknown): boolean => {
      this.#trouble = error;
      return this.#waiters.size > 0 && isRetryable(error, 'conflict');
    };
    // A write that is repeated after a lost response reserves another range, which only leaves a gap.
    retry(this.#client, {}, () => this.#reserve(), mayRetry).then(
      () => {
        [this.#isReserving, this.#hasFailed, this.#trouble] = [false, false, undefined];
        for (const waiter of this.#waiters) if (this.#left > 0) waiter.resolve(this.#take());
        this.#refill();
      },
      (error: unknown) => {
        // Without waiters, the error is that of fetching ahead. The call that finds no id left tries again, and gets its own.
        [this.#isReserving, this.#hasFailed] = [false, true];
        for (const waiter of this.#waiters) waiter.reject(error);
      },
    );
  }

  async #reserve(): Promise<void> {
    const target = idsKey(this.#name);
    const mark = idsLossKey(this.#name);
    let range: { readonly next: number; readonly last: number } | undefined;
    const plan = ({ keys }: Snapshot): Writes => {
      const stored = keys.get(target);
      const reserved = valueIn(stored);
      const isMarked = stored !== undefined && stored.modRevision === keys.get(mark)?.modRevision;
      range = undefined;
      if (isMarked || reserved < this.#highest) {
        // Other processes may have got the ids that are left here.
        this.#ranges.length = 0;
        this.#left = 0;
        return new Map(
          reserved < this.#highest
            ? [
                [target, `${this.#highest}`],
                [mark, ''],
              ]
            : [],
        );
      }
      if (reserved >= valueMax) throw recipeError('counter-overflow', `all ids of "${this.#name}" up to ${valueMax} are used`);
      const last = Math.min(valueMax, reserved + this.#batch * Math.max(1, Math.ceil(this.#waiters.size / this.#batch)));
      range = { next: reserved + 1, last };
      return new Map([[target, `${last}`]]);
    };
    const onConflict = (conflicts: number): Promise<void> => afterConflict(this.#client.runtime, conflicts);
    const store = etcdStore(this.#client.background);
    await compareAndSwap(store, { subject: `the ids "${this.#name}"`, onConflict, targets: [target, mark], plan });
    if (range === undefined) {
      const message =
        `the ids "${this.#name}" went back, by a restore or a change of their key, and would repeat: ` +
        'run "conclave counters raise NAME NUMBER" with a number well above the highest id in use';
      throw recipeError('ids-went-back', message);
    }
    this.#ranges.push(range);
    this.#left += range.last - range.next + 1;
    this.#highest = range.last;
  }
}
