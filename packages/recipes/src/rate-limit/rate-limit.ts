import type { Feed, Namespace } from '@conclave/sdk';
import { LiveValue, withCaller } from '@conclave/sdk/internal';
import { assertClient, type StartOptions, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, assertValue, callRules, either, OptionTable, oneOf, required, startRules, wholeNumber } from '../core/options.ts';
import { Limiter, type LimiterSettings, type RateLimitState } from './limiter.ts';

export interface RateLimitOptions extends StartOptions {
  /** Tokens that the whole fleet may take in `perMs`, and at once after a quiet time; from 1 to 10^12. */
  readonly limit: number;
  /** Time in which `limit` tokens come back, in milliseconds; from 100 to a year. */
  readonly perMs: number;
  /**
   * Tokens that this process may take before the store knows of them, and the most that one call can take; from 1 to `limit`. The
   * fleet can overshoot by this much for each process. Default: a tenth of `limit`, but at least 4, or `limit` if that is less.
   */
  readonly batch?: number | undefined;
  /** Tokens that this process alone may take in `perMs` while the store is down. `Infinity` allows all. Default: 0, which refuses all. */
  readonly offlineLimit?: number | undefined;
  /**
   * Never grants more than `limit` tokens in any period of `perMs`, as a supplier's API may demand. `take` then waits for a write to the
   * store, and can take up to `limit` tokens. `tryTake`, `batch` and `offlineLimit` cannot be used. Default: false.
   */
  readonly strict?: boolean | undefined;
  /** For tests without a store or a client: `true` allows every request, `'exhausted'` refuses each at once. Default: false. */
  readonly fixed?: boolean | 'exhausted' | undefined;
}

export interface RateLimitTakeOptions {
  /** Maximum time to wait, in milliseconds. With 0, the call waits only for the store. Default: none. */
  readonly timeoutMs?: number | undefined;
  /** Same as `timeoutMs`, under the name that the SDK uses. */
  readonly deadlineMs?: number | undefined;
  /** Cancels the wait, which then rejects with `cancelled`. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Limit on the rate of a whole fleet. Created by {@link rateLimit}.
 *
 * @example
 * ```ts
 * import { rateLimit } from '@conclave/recipes/kit';
 *
 * const calls = await rateLimit(client, 'supplier', { limit: 600, perMs: 60_000, offlineLimit: 60 });
 * calls.status().subscribe(({ isSynced }) => console.log(isSynced ? 'shared' : 'alone'));
 * if (!calls.tryTake()) await calls.take(1, { timeoutMs: 1_000 });
 * await calls.close();
 * ```
 */
export interface RateLimit extends AsyncDisposable {
  readonly state: RateLimitState;
  /** Emits the current state, then each change. Completes when the rate limit is closed. */
  status(): Feed<RateLimitState>;
  /**
   * Takes tokens if there is room, also for the calls of `take` that wait. Never waits for the store.
   *
   * @param amount - from 1 to `batch`. Default: 1.
   * @throws ConclaveError `invalid-argument`; `cancelled` or `client-closed` once it is closed
   */
  tryTake(amount?: number): boolean;
  /**
   * Waits until there is room, and takes tokens. The calls of one object are served in order. Also waits until the store has
   * recorded the tokens, unless this object has reported to it within the last second. While the reports of a busy fleet conflict, that
   * time grows to ten seconds, for up to 1 % of the tokens that are left.
   *
   * @param amount - from 1 to `batch`. Default: 1.
   * @throws ConclaveError `rate-limit-timeout`, `cancelled`, `client-closed`, `invalid-argument`
   */
  take(amount?: number, options?: RateLimitTakeOptions): Promise<void>;
  /** Rejects the calls that wait, and reports the last tokens. Closing the client does the same. Never rejects. */
  close(): Promise<void>;
}

const limitMax = 10 ** 12;
const yearMs = 366 * 24 * 3_600_000;
const rateLimitOptions = new OptionTable<RateLimitOptions>('rateLimit', {
  ...startRules,
  limit: required(wholeNumber(1, limitMax)),
  perMs: required(wholeNumber(100, yearMs)),
  batch: wholeNumber(1),
  offlineLimit: either(wholeNumber(0, limitMax), oneOf(Number.POSITIVE_INFINITY)),
  strict: aBoolean,
  fixed: oneOf(true, false, 'exhausted'),
});
const takeOptions = new OptionTable<RateLimitTakeOptions>('rateLimit.take', callRules);

/**
 * Starts a rate limit that all processes with this name share. Keep one for each name, because each has its own batch.
 *
 * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, `permission-denied`, `cancelled`, …
 * @example
 * ```ts
 * import { rateLimit } from '@conclave/recipes/kit';
 *
 * const mails = await rateLimit(client, 'mail', { limit: 100, perMs: 1_000 });
 * console.log(mails.tryTake()); // true
 * await mails.take(5, { timeoutMs: 10_000 });
 * await mails.close();
 * ```
 */
export async function rateLimit(client: Namespace | undefined, name: string, options: RateLimitOptions): Promise<RateLimit> {
  const own = toName(name, 'a rate limit');
  if (typeof options !== 'object' || options === null)
    throw invalidArgument('rateLimit needs options, such as { limit: 100, perMs: 1000 }');
  const checked = rateLimitOptions.check(options);
  const settings = settingsOf(own, checked);
  const { fixed = false } = checked;
  if (fixed !== false) return handleOf(await offlineClient(), fixedLimiter(settings.name, fixed === true), settings);
  assertClient(client);
  const limiter = new Limiter(client, settings);
  await limiter.open(checked);
  return handleOf(client, limiter, settings);
}

function settingsOf(name: string, options: RateLimitOptions): LimiterSettings {
  const { limit, perMs, offlineLimit = 0, strict = false } = options;
  if (strict && (options.batch !== undefined || offlineLimit !== 0))
    throw invalidArgument('strict cannot be combined with batch or offlineLimit, which allow tokens that the store does not know of');
  const { batch = strict ? limit : Math.min(limit, Math.max(4, Math.ceil(limit / 10))) } = options;
  assertValue('batch', batch, wholeNumber(1, limit));
  return { name, limit, perMs, batch, offlineLimit, isStrict: strict };
}

type Granting = Pick<Limiter, 'live' | 'tryTake' | 'take' | 'close'>;

function handleOf(client: Namespace, limiter: Granting, { batch, isStrict }: LimiterSettings): RateLimit {
  const amountName = `the amount, which the option ${isStrict ? 'limit' : 'batch'} limits,`;
  const amountRule = wholeNumber(1, batch);
  const checked = (amount: number): number => {
    assertValue(amountName, amount, amountRule);
    return amount;
  };
  const take = async (amount = 1, options: RateLimitTakeOptions = {}): Promise<void> => {
    const { timeoutMs, deadlineMs, signal } = takeOptions.check(options);
    try {
      await limiter.take(checked(amount), timeoutMs ?? deadlineMs, signal);
    } catch (error) {
      throw withCaller(error);
    }
  };
  const close = (): Promise<void> => limiter.close();
  return {
    get state() {
      return limiter.live.value;
    },
    status: () => limiter.live.feed(client, (state) => state),
    tryTake(amount = 1) {
      if (isStrict) throw invalidArgument('a strict rate limit must ask the store, so tryTake cannot answer: use take with timeoutMs');
      return limiter.tryTake(checked(amount));
    },
    take: (amount, options) => quietAtClose(take(amount, options)),
    close,
    [Symbol.asyncDispose]: close,
  };
}

function fixedLimiter(name: string, hasRoom: boolean): Granting {
  const live = new LiveValue<RateLimitState>({ isSynced: true, issues: [] });
  return {
    live,
    tryTake: () => hasRoom,
    async take() {
      if (!hasRoom) throw recipeError('rate-limit-timeout', `the rate limit "${name}" is fixed as exhausted`);
    },
    close: async () => live.end(),
  };
}
