import { type Feed, isConclaveError, type Namespace } from '@conclave/sdk';
import { LiveValue, retry, withCaller } from '@conclave/sdk/internal';
import { assertClient, toName } from '../core/arguments.ts';
import { writtenBeforeDrained } from '../core/closing.ts';
import { recipeError } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { assertValue, callRules, callTimeoutMs, OptionTable, requestOf, wholeNumber } from '../core/options.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { add } from './adder.ts';
import { counterKey, valueIn, valueMax } from './layout.ts';

export interface CounterOptions {
  /** For tests: first value of a counter that lives in this object, and needs no client. Default: none. */
  readonly fixed?: number | undefined;
}

/** Options of the calls of a counter and of ids. */
export interface CounterCallOptions {
  /** Maximum time for the call, in milliseconds. Each request also has the `deadlineMs` of the client. Default: 30,000. */
  readonly timeoutMs?: number | undefined;
  /** Same as `timeoutMs`, under the name that the SDK uses. */
  readonly deadlineMs?: number | undefined;
  /** Cancels the call, which then rejects with `cancelled`. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Whole number that all processes share. It starts at 0. Created by {@link counter}.
 *
 * @example
 * ```ts
 * import { counter } from '@conclave/recipes/kit';
 *
 * const seats = await counter(client, 'seats');
 * const following = seats.watch().subscribe((value) => console.log(`${value} seats`));
 * await seats.add(10);
 * await seats.add(-1, { timeoutMs: 5_000 });
 * console.log(await seats.get()); // 9
 * following.unsubscribe();
 * ```
 */
export interface Counter {
  /**
   * Adds a whole number, which may be negative, and resolves with the new value. It is added at most once. The `outcome` of an
   * error is `not-applied` if it was certainly not added.
   *
   * @param amount - Default: 1.
   * @throws ConclaveError `counter-overflow` beyond `Number.MAX_SAFE_INTEGER`, `invalid-value`, `deadline-exceeded`, `cancelled`, …
   */
  add(amount?: number, options?: CounterCallOptions): Promise<number>;
  /** Reads the current value. @throws ConclaveError `invalid-value`, `unavailable`, `deadline-exceeded`, `cancelled`, … */
  get(options?: CounterCallOptions): Promise<number>;
  /** Emits the current value, then new ones. Skips values that follow each other closely. Fails with `invalid-value`. */
  watch(): Feed<number>;
}

const amountRule = wholeNumber(-valueMax, valueMax);
const counterOptions = new OptionTable<CounterOptions>('counter', { fixed: amountRule });
const addOptions = new OptionTable<CounterCallOptions>('counter.add', callRules);
const getOptions = new OptionTable<CounterCallOptions>('counter.get', callRules);

/**
 * Returns a counter. Sends nothing by itself, and needs no closing.
 *
 * @throws ConclaveError `invalid-argument`
 * @example
 * ```ts
 * import { counter } from '@conclave/recipes/kit';
 *
 * const sold = await counter(client, 'tickets/sold');
 * console.log(await sold.add(2)); // 2
 * ```
 */
export async function counter(client: Namespace | undefined, name: string, options: CounterOptions = {}): Promise<Counter> {
  const own = toName(name, 'a counter');
  const { fixed } = counterOptions.check(options);
  if (fixed !== undefined) return await fixedCounter(own, fixed);
  assertClient(client);
  const adding = async (amount = 1, given?: CounterCallOptions): Promise<number> => {
    assertValue('the amount', amount, amountRule);
    try {
      return await add(client, own, amount, requestOf(addOptions.check(given), callTimeoutMs));
    } catch (error) {
      throw withCaller(error);
    }
  };
  return {
    add: (amount, given) => writtenBeforeDrained(client, `an add to the counter "${own}"`, adding(amount, given)),
    async get(given) {
      const limit = requestOf(getOptions.check(given), callTimeoutMs);
      return valueIn(await retry(client, limit, (rest) => client.get(counterKey(own), rest)));
    },
    watch: () => follow(client, own),
  };
}

function follow(client: Namespace, name: string): Feed<number> {
  return client.feed<number>((sink) => {
    let last: number | undefined;
    let isPaused = false;
    const resilientView: ResilientView = new ResilientView({
      client,
      targets: [counterKey(name)],
      subject: `the values of the counter "${name}"`,
      onKeys(view) {
        if (isPaused) return;
        try {
          const value = valueIn(view.get(counterKey(name)));
          if (value === last) return;
          last = value;
          sink.next(value);
        } catch (error) {
          fail(error);
        }
      },
      onEnd: () => sink.complete(),
    });
    const fail = (error: unknown): void => {
      if (resilientView.signal.aborted) return;
      void resilientView.close();
      if (isConclaveError(error, 'client-closed')) sink.complete();
      else sink.error(error);
    };
    resilientView.open({ timeoutMs: Number.POSITIVE_INFINITY }).catch(fail);
    return {
      cancel: () => void resilientView.close(),
      pause: () => {
        isPaused = true;
      },
      resume: () => {
        isPaused = false;
        resilientView.notifySoon();
      },
    };
  });
}

async function fixedCounter(name: string, first: number): Promise<Counter> {
  const client = await offlineClient();
  const live = new LiveValue(first);
  return {
    async add(amount = 1, given = {}) {
      assertValue('the amount', amount, amountRule);
      addOptions.check(given);
      const sum = live.value + amount;
      if (!Number.isSafeInteger(sum)) throw recipeError('counter-overflow', `adding ${amount} would overflow the counter "${name}"`);
      live.set(sum);
      return sum;
    },
    async get(given) {
      getOptions.check(given);
      return live.value;
    },
    watch: () => live.feed(client, (value) => value),
  };
}
