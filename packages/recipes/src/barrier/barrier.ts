import type { Feed, Namespace } from '@conclave/sdk';
import { LiveValue, withCaller } from '@conclave/sdk/internal';
import { assertClient, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, anything, callRules, callTimeoutMs, OptionTable, requestOf, required, shared, wholeNumber } from '../core/options.ts';
import { type BarrierState, Membership } from './membership.ts';
import { type BarrierWaitOptions, toParticipant, ttlSecondsDefault } from './waiting.ts';

export interface BarrierOptions {
  /** Number of participants that go on together, from 1 to 1,000. */
  readonly parties: number;
  /** Name of this participant, up to 255 characters. Keep it across restarts: joining replaces an earlier one with this name. */
  readonly participant: string;
  /** Time after which a participant that has died is reported, in seconds. Default: 10. */
  readonly ttlSeconds?: number | undefined;
  /** Maximum time for each step of joining, in milliseconds. Default: 30,000. */
  readonly timeoutMs?: number | undefined;
  /** Cancels joining, which then rejects with `cancelled`. Later it has the effect of `close`. Default: none. */
  readonly signal?: AbortSignal | undefined;
  /** For tests without a store or a client: every wait ends at once. Default: false. */
  readonly fixed?: boolean | undefined;
}

/**
 * One participant of a barrier. Created by {@link barrier}.
 *
 * @example
 * ```ts
 * import { barrier } from '@conclave/recipes/kit';
 *
 * const step = await barrier(client, 'import', { parties: 1, participant: 'eu' });
 * step.status().subscribe(({ waiting, joined }) => console.log(`${waiting} of ${joined} wait`));
 * for (let round = 0; round < 3; round++) await step.wait({ timeoutMs: 60_000 });
 * await step.close();
 * ```
 */
export interface Barrier extends AsyncDisposable {
  readonly state: BarrierState;
  /** Emits the current state, then each change. Completes when this participant has left or lost its place. */
  status(): Feed<BarrierState>;
  /**
   * Waits until `parties` participants wait. Call it again for the next round. After `barrier-timeout`, `cancelled` or
   * `participant-lost`, the arrival was taken back and counted in no round.
   *
   * @throws ConclaveError `participant-lost`, once for each loss that leaves fewer than `parties`; `barrier-timeout`, `cancelled`;
   * `barrier-lost` or an error of the store, after which this object no longer takes part
   */
  wait(options?: BarrierWaitOptions): Promise<void>;
  /** Leaves the barrier. Others that still need this participant get `participant-lost`. Never rejects. */
  close(): Promise<void>;
}

const waitOptions = new OptionTable<BarrierWaitOptions>('barrier.wait', callRules);
const barrierOptions = new OptionTable<BarrierOptions>('barrier', {
  parties: required(wholeNumber(1, 1_000)),
  participant: anything,
  ttlSeconds: shared.ttlSeconds,
  timeoutMs: shared.timeoutMs,
  signal: shared.signal,
  fixed: aBoolean,
});

/**
 * Joins a barrier as one of its participants. Join before the work, so that the others are told if this process dies during it.
 *
 * @throws ConclaveError `conflict` if a participant has another number of parties, `invalid-argument`, `unavailable`, `cancelled`, …
 * @example
 * ```ts
 * import { barrier } from '@conclave/recipes/kit';
 *
 * const one = await barrier(client, 'import', { parties: 2, participant: 'eu' });
 * const other = await barrier(client, 'import', { parties: 2, participant: 'us' });
 * await Promise.all([one.wait(), other.wait({ timeoutMs: 60_000 })]);
 * await Promise.all([one.close(), other.close()]);
 * ```
 */
export async function barrier(client: Namespace | undefined, name: string, options: BarrierOptions): Promise<Barrier> {
  const own = toName(name, 'a barrier');
  if (typeof options !== 'object' || options === null)
    throw invalidArgument('barrier needs options, such as { parties: 3, participant: "eu" }');
  const checked = barrierOptions.check(options);
  const { parties, ttlSeconds = ttlSecondsDefault, fixed } = checked;
  if (checked.participant === undefined)
    throw invalidArgument(
      'barrier needs the option participant, or a process that restarts counts twice: pass a name that differs between the parties and ' +
        'survives a restart, such as a region. With randomUUID(), each call counts as a new participant',
    );
  const participant = toParticipant(checked.participant);
  if (fixed === true) {
    const live = new LiveValue<BarrierState>({ isSynced: true, issues: [], joined: parties, waiting: 0 });
    return handleOf(await offlineClient(), { live, checkAge() {}, async wait() {}, close: async () => live.end() });
  }
  assertClient(client);
  const limit = requestOf(checked, callTimeoutMs);
  const lease = await client.lease.grant({ ttlSeconds, ...limit });
  const membership = new Membership(client, { name: own, parties, participant }, lease);
  await membership.join(limit);
  return handleOf(client, membership);
}

function handleOf(client: Namespace, membership: Pick<Membership, 'live' | 'checkAge' | 'wait' | 'close'>): Barrier {
  const wait = async (options: BarrierWaitOptions = {}): Promise<void> => {
    try {
      await membership.wait(waitOptions.check(options));
    } catch (error) {
      throw withCaller(error);
    }
  };
  const close = (): Promise<void> => membership.close();
  const stateNow = (): BarrierState => {
    membership.checkAge();
    return membership.live.value;
  };
  return {
    get state() {
      return stateNow();
    },
    status: () => membership.live.feed(client, stateNow),
    wait: (options) => quietAtClose(wait(options)),
    close,
    [Symbol.asyncDispose]: close,
  };
}
