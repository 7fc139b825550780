import type { BodyResult, TypedBody } from '@conclave/sdk';
import { type KeyValue, type ListOperation, list, type Namespace, prefix } from '@conclave/sdk';
import { assertClient, type BodyArguments, optionsAndBody, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { describeProcess } from '../core/identity.ts';
import { OptionTable, required, wholeNumber } from '../core/options.ts';
import type { Acquired } from '../waitlist/acquisition.ts';
import { contend, tryContend } from '../waitlist/contend.ts';
import { type ContendOptions, contendRules, type FixedTurnOptions, tryRules } from '../waitlist/contend-options.ts';
import { Held } from '../waitlist/held.ts';
import { askerFields, askerIn } from '../waitlist/holder.ts';
import { lockKind, type QueueKind } from '../waitlist/kind.ts';
import { olderWaiters, type TurnRule, type Wait } from '../waitlist/turn.ts';
import { keysOf, limitFor, limitIn, limitMax, type SemaphoreKeys, waiterIn, waiterValue } from './layout.ts';

export interface SemaphoreOptions extends ContendOptions, FixedTurnOptions {
  /**
   * Maximum number of holders, from 1 to 1,000. If callers disagree, the lowest limit among the present ones applies, with a
   * warning. A limit that an operator has set replaces it.
   */
  readonly limit: number;
}

export interface TrySemaphoreOptions extends Omit<SemaphoreOptions, 'timeoutMs'> {}

/** Work that runs while a permit is held. */
export type PermitBody<Result> = (permit: Permit) => Promise<Result>;

const limitRule = required(wholeNumber(1, limitMax));
const waitOptions = new OptionTable<SemaphoreOptions>('semaphore', { ...contendRules, limit: limitRule });
const tryOptions = new OptionTable<TrySemaphoreOptions>('trySemaphore', { ...tryRules, limit: limitRule });

const semaphoreKind: QueueKind = { ...lockKind, noun: 'semaphore', subject: 'a semaphore', excludesItself: false };

/**
 * One of the permits of a semaphore, held until it is released or lost. Several holders exist at once, so its `token` cannot fence
 * a resource; its `guard` still holds only while the permit does.
 *
 * @example
 * ```ts
 * import { semaphore } from '@conclave/recipes/kit';
 *
 * const permit = await semaphore(client, 'exports', { limit: 5 });
 * console.log(permit.limit); // 5
 * permit.assertHeld();
 * await permit.release();
 * ```
 */
export class Permit extends Held {
  /** Limit that applied when the permit was given. */
  readonly limit: number;

  /** @internal */
  constructor({ waiter, revision }: Acquired, limit: number) {
    super(waiter, revision);
    this.limit = limit;
  }

  /**
   * Releases the permit. Idempotent. If the call rejects, the permit is free when its lease ends at the latest.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`
   */
  release(): Promise<void> {
    return this.leave();
  }
}

/**
 * Waits for one of the `limit` permits of the semaphore `name`. Callers get them in the order in which their requests reached the
 * store. With a body, the permit is held while the body runs; if it is lost in the meantime, the call rejects with `lock-lost`.
 *
 * @throws the error of the body; ConclaveError `lock-timeout`, `cancelled`, `lock-lost`, `lease-in-use`, `invalid-argument`
 * @example
 * ```ts
 * import { semaphore } from '@conclave/recipes/kit';
 *
 * await semaphore(client, 'exports', { limit: 5, timeoutMs: 60_000 }, async ({ signal }) => {
 *   await fetch(storage, { signal });
 * });
 * ```
 */
export function semaphore(client: Namespace | undefined, name: string, options: SemaphoreOptions): Promise<Permit>;
export function semaphore<Returned>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<TypedBody<Permit, Returned>, SemaphoreOptions>
): Promise<BodyResult<Returned>>;
export function semaphore<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<(held: Permit) => Result | PromiseLike<Result>, SemaphoreOptions>
): Promise<Awaited<Result>>;
export function semaphore<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (SemaphoreOptions | PermitBody<Result> | undefined)[]
): Promise<Permit | Result | undefined> {
  return quietAtClose(acquire(client, name, given, 'wait'));
}

/**
 * Takes a permit as {@link semaphore} does, but only if one is free and no caller waits for it. Otherwise it returns undefined, and
 * the body does not run.
 *
 * @throws the error of the body; ConclaveError `cancelled`, `unavailable`, `deadline-exceeded`, `invalid-argument`
 * @example
 * ```ts
 * import { trySemaphore } from '@conclave/recipes/kit';
 *
 * const report = await trySemaphore(client, 'exports', { limit: 5 }, async () => 'done');
 * console.log(report ?? 'too many exports at once'); // done
 * ```
 */
export function trySemaphore(client: Namespace | undefined, name: string, options: TrySemaphoreOptions): Promise<Permit | undefined>;
export function trySemaphore<Returned>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<TypedBody<Permit, Returned>, TrySemaphoreOptions>
): Promise<BodyResult<Returned> | undefined>;
export function trySemaphore<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<(held: Permit) => Result | PromiseLike<Result>, TrySemaphoreOptions>
): Promise<Awaited<Result> | undefined>;
export function trySemaphore<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (SemaphoreOptions | PermitBody<Result> | undefined)[]
): Promise<Permit | Result | undefined> {
  return quietAtClose(acquire(client, name, given, 'try'));
}

async function acquire<Result>(
  client: Namespace | undefined,
  named: string,
  given: readonly (SemaphoreOptions | PermitBody<Result> | undefined)[],
  mode: 'wait' | 'try',
): Promise<Permit | Result | undefined> {
  const table = mode === 'wait' ? waitOptions : tryOptions;
  const { options, body } = optionsAndBody<SemaphoreOptions, PermitBody<Result>>(table, given);
  const name = toName(named, semaphoreKind.subject);
  let rule: BelowLimit | undefined;
  if (!options.fixed) {
    assertClient(client);
    rule = new BelowLimit(client, name, options.limit);
  }
  const target = { client, kind: semaphoreKind, name, queues: [keysOf(name).queue], rule, hasBody: body !== undefined };
  const acquired = await (mode === 'wait' ? contend : tryContend)(target, rule?.value, options);
  if (acquired === undefined) return undefined;
  const permit = new Permit(acquired, rule?.limit ?? options.limit);
  return body === undefined ? permit : await permit.runAndRelease(() => body(permit), acquired.endWait);
}

/**
 * Gives a waiter its turn when the number of older keys is below the limit. A holder sets `isHeld` in its key. So only the first waiter
 * watches the holders, and every other waiter watches the one before it.
 */
class BelowLimit implements TurnRule {
  readonly value: string;
  /** Limit that applied at the last read. */
  limit: number;
  readonly #client: Namespace;
  readonly #name: string;
  readonly #keys: SemaphoreKeys;
  readonly #ownLimit: number;
  readonly #asker: string;
  /** Number of older keys that a read asks for. */
  #count: number;
  #hasWarned = false;

  constructor(client: Namespace, name: string, limit: number) {
    this.#client = client;
    this.#name = name;
    this.#keys = keysOf(name);
    this.#asker = askerFields(client);
    this.#ownLimit = limit;
    this.#count = limit;
    this.limit = limit;
    this.value = waiterValue(limit, false, this.#asker);
  }

  reads(_queues: readonly string[], before: bigint | undefined): readonly ListOperation[] {
    return [olderWaiters(prefix(`${this.#keys.queue}/`), before, this.#count), list(this.#keys.limit)];
  }

  judge(_queues: readonly string[], [ahead = [], stored = []]: readonly (readonly KeyValue[])[]): Wait | undefined {
    const { queue, limit: limitKey } = this.#keys;
    this.limit = limitFor(this.#ownLimit, ahead, stored[0]);
    this.#warnOfLimits(ahead, stored[0]);
    if (ahead.length < this.limit) {
      if (ahead.length < this.#count) return undefined;
      // The limit was raised, so there may be more older keys than were read.
      this.#count = this.limit;
      return { queue, wakes: [], holder: undefined };
    }
    const [nearest] = ahead;
    if (nearest !== undefined && !waiterIn(nearest).isHeld)
      return { queue, wakes: [{ keys: nearest.key, onPut: true }], holder: undefined };
    const wakes = [
      { keys: prefix(`${queue}/`), onPut: false },
      { keys: limitKey, onPut: true },
    ];
    return { queue, wakes, holder: nearest?.key };
  }

  valueAtTurn(): string {
    return waiterValue(this.#ownLimit, true, this.#asker);
  }

  #warnOfLimits(ahead: readonly KeyValue[], stored: KeyValue | undefined): void {
    const set = stored && limitIn(stored);
    if (set === 0) this.#warn('has the limit 0, so it gives no permits: raise or reset the limit with "conclave semaphores"');
    if (set !== undefined) return;
    if (stored !== undefined) this.#warn(`ignores the key ${stored.key}, which holds no limit from 0 to 1000: correct or delete it`);
    for (const other of ahead) {
      const { limit = this.#ownLimit } = waiterIn(other);
      if (limit === this.#ownLimit) continue;
      const cure = 'The lower one applies: give all callers the same limit';
      if (!this.#hasWarned) this.#warn(`has the limit ${this.#ownLimit} here, but ${limit} for ${callerOf(other)}. ${cure}`);
    }
  }

  #warn(problem: string): void {
    if (!this.#hasWarned)
      this.#client.runtime.log.warn({ code: 'CONCLAVE_SEMAPHORE_LIMIT', semaphore: this.#name }, `semaphore ${this.#name} ${problem}`);
    this.#hasWarned = true;
  }
}

function callerOf(waiter: KeyValue): string {
  const { process } = askerIn(waiter.value, 'semaphore') ?? {};
  return process === undefined ? 'another caller' : describeProcess(process);
}
