import {
  ConclaveError,
  del,
  get,
  isConclaveError,
  type KeyValue,
  key,
  type Namespace,
  type Operation,
  prefix,
  put,
  type RequestOptions,
  txn,
  type View,
} from '@conclave/sdk';
import { onAbort, retry, withCaller } from '@conclave/sdk/internal';
import { assertClient, toName } from '../core/arguments.ts';
import { beforeClose, quietAtClose, writtenBeforeDrained } from '../core/closing.ts';
import { invalidArgument, recipeError, wrapWithOutcome } from '../core/errors.ts';
import { processIn, processOf } from '../core/identity.ts';
import { aBoolean, callRules, callTimeoutMs, OptionTable, requestOf, required, shared, wholeNumber } from '../core/options.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { type Entrant, entrantsIn, type LatchKeys, latchKeys, recordIn } from './layout.ts';
import {
  type BarrierWaitOptions,
  namesOf,
  participantLost,
  toParticipant,
  ttlSecondsDefault,
  type Waiter,
  waitForOthers,
} from './waiting.ts';

export interface LatchOptions extends BarrierWaitOptions {
  /** Number of different participants that must count down, from 1 to 10,000. */
  readonly count: number;
  /** Time after which a participant that has joined and died is reported, in seconds. Default: 10. */
  readonly ttlSeconds?: number | undefined;
  /** For tests without a store or a client: the latch is open. Default: false. */
  readonly fixed?: boolean | undefined;
}

/**
 * Participant that has announced itself. Created by {@link Latch.join}.
 *
 * @example
 * ```ts
 * import { latch } from '@conclave/recipes/kit';
 *
 * const own = await (await latch(client, 'regions-loaded', { count: 2 })).join('eu');
 * try {
 *   await client.put('regions/eu', 'loaded');
 *   await own.countDown();
 * } finally {
 *   await own.close();
 * }
 * ```
 */
export interface LatchParticipant extends AsyncDisposable {
  /** Counts down as this participant, and closes. Also works after its lease was lost. Throws as {@link Latch.countDown}. */
  countDown(options?: BarrierWaitOptions): Promise<void>;
  /** Ends the lease. Unless the participant has counted down, it is reported as lost. Never rejects. */
  close(): Promise<void>;
}

/**
 * Gate that opens for good when enough participants have counted down. Created by {@link latch}.
 *
 * @example
 * ```ts
 * import { latch } from '@conclave/recipes/kit';
 *
 * const migrated = await latch(client, 'migration-7', { count: 1 });
 * await using _working = await migrated.join('orders');
 * await migrated.countDown('orders');
 * await migrated.wait();
 * await migrated.remove();
 * ```
 */
export interface Latch {
  /**
   * Records that a participant is done. Counting twice counts once, so the call can be repeated after any error.
   *
   * @param participant - name of up to 255 characters
   * @throws ConclaveError `conflict` if the latch was removed, `unavailable`, `deadline-exceeded`, `cancelled`, …
   */
  countDown(participant: string, options?: BarrierWaitOptions): Promise<void>;
  /** Announces a participant under a lease, so that those who wait are told if it dies. Throws as `countDown`, and `participant-lost`. */
  join(participant: string, options?: BarrierWaitOptions): Promise<LatchParticipant>;
  /**
   * Waits until the latch is open.
   *
   * @throws ConclaveError `participant-lost`, once for each loss that leaves fewer than `count`; `latch-timeout`, `cancelled`,
   * `conflict` if the latch was removed, …
   */
  wait(options?: BarrierWaitOptions): Promise<void>;
  /** Deletes the latch for all processes, unless it is gone already. @throws ConclaveError `unavailable`, `deadline-exceeded`, … */
  remove(options?: BarrierWaitOptions): Promise<void>;
}

const latchOptions = new OptionTable<LatchOptions>('latch', {
  ...callRules,
  count: required(wholeNumber(1, 10_000)),
  ttlSeconds: shared.ttlSeconds,
  fixed: aBoolean,
});
const callOptions = new OptionTable<BarrierWaitOptions>('a call of a latch', callRules);

function limitOf(options: BarrierWaitOptions): RequestOptions {
  return requestOf(callOptions.check(options), callTimeoutMs);
}

/**
 * Returns a latch, and creates it if it does not exist. It stays in the store until it is removed.
 *
 * @throws ConclaveError `conflict` if it exists with another count, `invalid-argument`, `unavailable`, `cancelled`, …
 * @example
 * ```ts
 * import { latch } from '@conclave/recipes/kit';
 *
 * const loaded = await latch(client, 'regions-loaded', { count: 2 });
 * await loaded.countDown('eu');
 * await loaded.countDown('us');
 * await loaded.wait({ timeoutMs: 60_000 });
 * ```
 */
export async function latch(client: Namespace | undefined, name: string, options: LatchOptions): Promise<Latch> {
  const own = toName(name, 'a latch');
  if (typeof options !== 'object' || options === null) throw invalidArgument('latch needs options, such as { count: 3 }');
  const checked = latchOptions.check(options);
  const { count, ttlSeconds = ttlSecondsDefault, fixed } = checked;
  if (fixed === true) return openLatch();
  assertClient(client);
  const keys = latchKeys(own);
  const { stored, revision } = await ensureCreated(client, { keys, count, ttlSeconds }, requestOf(checked, callTimeoutMs));
  if (stored !== undefined && stored.value !== `${count}`) {
    const message = `the latch "${own}" has the count ${JSON.stringify(stored.value.slice(0, 20))}, not ${count}: use the same count, another name, or remove it`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }
  return new StoredLatch(client, {
    subject: `the latch "${own}"`,
    keys,
    count,
    ttlSeconds,
    created: stored?.createRevision ?? revision,
  });
}

/** Creates the latch if it is missing. Returns its count if it existed, and the revision of the last call. */
async function ensureCreated(
  client: Namespace,
  { keys, count, ttlSeconds }: Pick<LatchSettings, 'keys' | 'count' | 'ttlSeconds'>,
  limit: RequestOptions,
): Promise<{ readonly stored: KeyValue | undefined; readonly revision: bigint }> {
  // A count that was deleted alone has left its participants behind.
  const leftovers = [keys.done, keys.joined, keys.alive].map((one) => del(prefix(one)));
  const create = async (...more: readonly Operation[]): ReturnType<typeof ensureCreated> => {
    const creating = client
      .txn()
      .if(key(keys.count).missing())
      .then(put(keys.count, `${count}`), ...leftovers, ...more)
      .else(get(keys.count));
    const result = await retry(client, limit, (rest) => creating.commit(rest));
    return { stored: result.succeeded ? undefined : result[0], revision: result.revision };
  };
  // The request needs a lease that ends with this call, so that a late copy cannot bring back a removed latch.
  const lease = await retry(client, limit, (rest) => client.lease.grant({ ttlSeconds, ...rest }));
  try {
    return await create(put(keys.creating, '', { lease: lease.id }));
  } catch (error) {
    if (!isConclaveError(error, 'lease-not-found')) throw error;
    // The lease has expired during an outage.
    return await create();
  } finally {
    await lease[Symbol.asyncDispose]();
  }
}

interface LatchSettings {
  readonly subject: string;
  readonly keys: LatchKeys;
  readonly count: number;
  readonly ttlSeconds: number;
  /** Create revision of the count. Every write compares it, so that none reaches a later latch with the same name. */
  readonly created: bigint;
}

class StoredLatch implements Latch {
  readonly #client: Namespace;
  readonly #settings: LatchSettings;
  /** Revisions of the joins whose loss a wait has reported. */
  readonly #reported = new Set<bigint>();

  constructor(client: Namespace, settings: LatchSettings) {
    this.#client = client;
    this.#settings = settings;
  }

  countDown(participant: string, options: BarrierWaitOptions = {}): Promise<void> {
    return writtenBeforeDrained(this.#client, `a count of ${this.#settings.subject}`, this.#countDown(participant, options));
  }

  async #countDown(participant: string, options: BarrierWaitOptions): Promise<void> {
    const done = this.#settings.keys.done + toParticipant(participant);
    await this.#commit([txn().if(key(done).missing()).then(put(done, this.#record()))], options);
  }

  async join(given: string, options: BarrierWaitOptions = {}): Promise<LatchParticipant> {
    const client = this.#client;
    const { keys, ttlSeconds, subject } = this.#settings;
    const participant = toParticipant(given);
    const lease = await client.lease.grant({ ttlSeconds, ...limitOf(options) });
    const loss = `the participant ${JSON.stringify(participant)} of ${subject} has lost its lease`;
    const stopListening = onAbort(lease.signal, () =>
      client.runtime.log.warn(
        { code: 'CONCLAVE_LEASE_LOST' },
        `${loss}, so it is reported as lost, but can still count down: raise ttlSeconds if this process was only slow`,
      ),
    );
    const close = async (): Promise<void> => {
      stopListening();
      await lease.revoke().catch((err: unknown) => client.runtime.log.warn({ err }, `leaving ${subject} failed: the lease will expire`));
      left();
    };
    const left = beforeClose(client, () => void close());
    try {
      const writes = [put(keys.joined + participant, this.#record()), put(keys.alive + participant, '', { lease: lease.id })];
      // The condition keeps a late copy from taking the name back from a later participant.
      const { revision } = await retry(client, limitOf(options), (rest) => client.list(keys.count, rest));
      const isLatest = key(keys.joined + participant).modRevision.lessThan(revision + 1n);
      await this.#commit(
        [
          txn()
            .if(isLatest)
            .then(...writes),
        ],
        options,
      );
    } catch (error) {
      await close();
      throw isConclaveError(error, 'lease-not-found')
        ? recipeError('participant-lost', `${loss}: call join() again`, error, error.outcome)
        : error;
    }
    return { countDown: (limit) => this.countDown(participant, limit).then(close), close, [Symbol.asyncDispose]: close };
  }

  wait(options: BarrierWaitOptions = {}): Promise<void> {
    return quietAtClose(this.#wait(options));
  }

  async remove(options: BarrierWaitOptions = {}): Promise<void> {
    await this.#commit([del(prefix(this.#settings.keys.all))], options).catch((error: unknown) => {
      if (!isConclaveError(error, 'conflict')) throw error;
    });
  }

  async #wait(given: BarrierWaitOptions): Promise<void> {
    const options = callOptions.check(given);
    const client = this.#client;
    const { subject, keys, count, created } = this.#settings;
    const reported = new Set(this.#reported);
    let kvs: Map<string, KeyValue> | undefined;
    // Going through all keys after each count would take quadratic time.
    let mayHaveLoss = true;
    // Counts the changes one by one, because the latch may open and be removed before the keys are looked at.
    const done = new Set<string>();
    let isRemoved = false;
    const start = ({ resolve, reject, onBlocked }: Waiter): (() => void) => {
      const onKeys = (view: View): void => {
        isRemoved ||= view.get(keys.count)?.createRevision !== created;
        const entrants = isRemoved || !mayHaveLoss ? [] : entrantsIn(keys, [...view.values()]);
        mayHaveLoss = false;
        for (const { state, kv } of entrants) if (state === 'done') done.add(kv.key);
        const lost = entrants.filter(({ state, kv }) => state === 'lost' && !reported.has(kv.modRevision));
        if (done.size >= count) resolve();
        else if (isRemoved) reject(this.#removed());
        else if (lost.length > 0 && entrants.filter(({ state }) => state !== 'lost').length < count) {
          for (const { kv } of lost) this.#reported.add(kv.modRevision);
          reject(participantLost(subject, lost.map(named)));
        } else onBlocked();
      };
      const resilientView = new ResilientView({
        client,
        targets: [prefix(keys.all)],
        subject: `the participants of ${subject}`,
        onView(view) {
          kvs = new Map([...view.values()].map((kv) => [kv.key, kv]));
          mayHaveLoss = true;
        },
        onChange(view, change) {
          if (change.type === 'removed') {
            const gone = change.old.key;
            kvs?.delete(gone);
            mayHaveLoss ||= !gone.startsWith(keys.alive) || !done.has(keys.done + gone.slice(keys.alive.length));
          } else if (change.type === 'resync') mayHaveLoss = true;
          else kvs?.set(change.kv.key, change.kv);
          if (change.type === 'resync') isRemoved ||= view.get(keys.count)?.createRevision !== created;
          else if (change.type === 'removed') isRemoved ||= change.old.key === keys.count;
          else if (!isRemoved && change.kv.key.startsWith(keys.done)) done.add(change.kv.key);
        },
        onKeys,
        onEnd: () =>
          reject(
            new ConclaveError({
              code: 'client-closed',
              message: `the client was closed while waiting for ${subject}`,
              outcome: 'not-applied',
            }),
          ),
      });
      resilientView.open({ timeoutMs: Number.POSITIVE_INFINITY }).catch(reject);
      return () => void resilientView.close();
    };
    const progress = (): string => {
      if (kvs === undefined) return 'the store has not answered';
      const pending = entrantsIn(keys, [...kvs.values()])
        .filter(({ state }) => state !== 'done')
        .map(named);
      return `${count - done.size} of ${count} are missing${pending.length === 0 ? '' : `; joined and not done: ${namesOf(pending)}`}`;
    };
    try {
      await waitForOthers(client, { subject, timeoutCode: 'latch-timeout', progress, start }, options);
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Rejects with `conflict` if the latch was removed. The operations must be safe to repeat. */
  async #commit(operations: readonly Operation[], options: BarrierWaitOptions): Promise<void> {
    const limit = limitOf(options);
    const { keys, created } = this.#settings;
    const writing = this.#client
      .txn()
      .if(key(keys.count).createRevision.equals(created))
      .then(...operations);
    let isDoubtful = false;
    try {
      const { succeeded } = await retry(this.#client, limit, (rest, attempt) => {
        isDoubtful = attempt > 0;
        return writing.commit(rest);
      });
      if (!succeeded) throw this.#removed();
    } catch (cause) {
      // The last attempt says nothing about the earlier ones.
      throw isDoubtful ? wrapWithOutcome(cause, 'unknown') : cause;
    }
  }

  #record(): string {
    return JSON.stringify({ ...processOf(this.#client) });
  }

  #removed(): ConclaveError {
    const message = `${this.#settings.subject} was removed: call latch() again to start a new one`;
    return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }
}

function named({ participant, kv }: Entrant): Parameters<typeof namesOf>[0][number] {
  return { participant, process: processIn(recordIn(kv)) };
}

function openLatch(): Latch {
  const check = async (options: BarrierWaitOptions = {}): Promise<void> => void callOptions.check(options);
  const countDown = async (participant: string, options?: BarrierWaitOptions): Promise<void> => {
    toParticipant(participant);
    await check(options);
  };
  return {
    countDown,
    async join(participant, options) {
      await countDown(participant, options);
      return { countDown: check, async close() {}, async [Symbol.asyncDispose]() {} };
    },
    wait: check,
    remove: check,
  };
}
