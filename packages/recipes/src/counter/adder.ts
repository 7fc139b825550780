import { ConclaveError, key, type Namespace, put, type RequestOptions } from '@conclave/sdk';
import { randomId, waitUntil } from '@conclave/sdk/internal';
import { recipeError, wrapWithOutcome } from '../core/errors.ts';
import { afterConflict } from '../core/time.ts';
import { counterKey, valueIn, valueMax } from './layout.ts';

/** Time for which the store remembers a write, and so the longest time for which it is sent again. */
const markerTtlSeconds = 60;

interface Addition {
  readonly amount: number;
  /** Set while it is part of a write whose result is not known. */
  isSent: boolean;
  resolve(value: number): void;
  reject(error: unknown): void;
}

/** Adders that have work, so that all objects for one counter of a client share their writes. */
const busy = new WeakMap<Namespace, Map<string, Adder>>();

/** Adds to a counter, and resolves with the new value. */
export function add(client: Namespace, name: string, amount: number, limit: RequestOptions): Promise<number> {
  const adders = busy.getOrInsertComputed(client, () => new Map());
  const addition: Addition = { amount, isSent: false, resolve() {}, reject() {} };
  return waitUntil<number>(
    client,
    limit,
    (resolve, reject) => {
      const running = adders.get(name);
      const adder = running ?? new Adder(client, name);
      adder.waiting.add(Object.assign(addition, { resolve, reject }));
      adders.set(name, adder);
      if (running === undefined) void adder.run(() => adders.delete(name));
      return () => adder.waiting.delete(addition);
    },
    (signal) => {
      const outcome = addition.isSent ? 'unknown' : 'not-applied';
      if (signal !== undefined) throw recipeError('cancelled', `adding to the counter "${name}" was cancelled`, signal.reason, outcome);
      const message = `adding to the counter "${name}" took over ${limit.deadlineMs} ms: the store is unreachable or slow, or too many processes add to it`;
      throw new ConclaveError({ code: 'deadline-exceeded', message, outcome });
    },
  );
}

/** Writes the waiting additions to one counter, one transaction at a time. */
class Adder {
  /** Additions that have neither succeeded nor failed yet. */
  readonly waiting = new Set<Addition>();
  readonly #client: Namespace;
  readonly #name: string;

  constructor(client: Namespace, name: string) {
    this.#client = client;
    this.#name = name;
  }

  async run(onIdle: () => void): Promise<void> {
    const { runtime } = this.#client;
    for (let conflicts = 0; this.waiting.size > 0;) {
      conflicts = (await this.#attempt()) ? 0 : conflicts + 1;
      if (conflicts > 0) await afterConflict(runtime, conflicts);
    }
    onIdle();
  }

  /** Resolves with false if another process wrote between the read and the write. */
  async #attempt(): Promise<boolean> {
    const client = this.#client;
    const target = counterKey(this.#name);
    const sums = new Map<Addition, number>();
    let concerned = [...this.waiting];
    try {
      const stored = await client.get(target);
      let value = valueIn(stored);
      for (const addition of [...this.waiting]) {
        if (Number.isSafeInteger(value + addition.amount)) {
          value += addition.amount;
          sums.set(addition, value);
        } else addition.reject(this.#overflow(value, addition.amount));
      }
      if (sums.size === 0) return true;
      concerned = [...sums.keys()];
      for (const addition of concerned) addition.isSent = true;
      const id = [0, 1].map(() => randomId(client.runtime, { parts: 1, bits: 48 })).join('-');
      // The transaction reads nothing, so that its result is known from its marker alone, also after a compaction.
      const { succeeded } = await client
        .txn()
        .if(key(target).modRevision.equals(stored?.modRevision ?? 0n))
        .then(put(target, `${value}`))
        .once(`counter-${id}`, { ttlSeconds: markerTtlSeconds })
        .commit();
      for (const [addition, sum] of sums) {
        addition.isSent = false;
        if (succeeded) addition.resolve(sum);
      }
      return succeeded;
    } catch (error) {
      // The outcome of a failed read says nothing about the addition.
      for (const addition of concerned) addition.reject(addition.isSent ? error : wrapWithOutcome(error, 'not-applied'));
      return true;
    }
  }

  #overflow(value: number, amount: number): ConclaveError {
    return recipeError(
      'counter-overflow',
      `the counter "${this.#name}" is ${value}, and adding ${amount} would take it beyond ±${valueMax}`,
    );
  }
}
