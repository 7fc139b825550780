import { ConclaveError, type Feed, type KeyValue } from '@conclave/sdk';
import { toName } from '../../core/arguments.ts';
import { valueChange } from '../../core/journal/edit-summary.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { recordedChange } from '../../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../../core/key-store.ts';
import { type Listing, type ListQuery, type Problem, parseRecord } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, type Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, changeTable, type Operator } from '../../core/operator.ts';
import { assertValue, type CallOptions, wholeNumber } from '../../core/options.ts';
import { counterKey, counterRoot, idsKey, idsRoot, parseValue, valueMax } from '../../counter/layout.ts';
import { changesBelow, entriesBelow } from '../core/named-keys.ts';

export interface CounterInfo {
  readonly name: string;
  /** For ids, the highest one that is reserved. */
  readonly value: number;
}

export interface CounterList extends Listing {
  readonly counters: readonly CounterInfo[];
  readonly ids: readonly CounterInfo[];
  /** True if a kind has more than the 1,000 that are listed. */
  readonly hasMore: boolean;
}

const scope = 'counters';
const roots = [counterRoot, idsRoot];
const counterList = new NamedList('counters', 'a counter', counterQuery);

export const counterChanges: ChangeSource = {
  ...changesBelow('counter', scope, roots),
  summarize: ({ old, value }) => valueChange(old, value),
};

/**
 * Counters and ids of all processes.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * await ops.counters.set('tickets/sold', 0, { reason: 'new season' });
 * await ops.counters.remove('tickets/returned');
 * ops.counters.watch({ prefix: 'tickets/' }).subscribe(({ counters }) => console.log(counters)).unsubscribe();
 * await ops.counters.raise('orders', 5_000_000);
 * for (const { name, value } of (await ops.counters.list()).counters) console.log(name, value);
 * ```
 */
export class CounterOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /** Returns counters and ids, sorted by name. @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, … */
  async list(options: NameFilter & CallOptions = {}): Promise<CounterList> {
    return await counterList.list(this.#operator.client, options);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: NameFilter = {}): Feed<CounterList> {
    return counterList.watch(this.#operator.client, options);
  }

  /** Gives a counter a value. @throws ConclaveError `conflict` if other processes keep adding to it, `invalid-argument`, … */
  async set(name: string, value: number, options: ChangeOptions = {}): Promise<Changed> {
    assertValue('the value', value, wholeNumber(-valueMax, valueMax));
    return await this.#write('set', name, `${value}`, options);
  }

  /** Deletes a counter, which then starts at 0 again. Throws as `set`. */
  async remove(name: string, options: ChangeOptions = {}): Promise<Changed> {
    return await this.#write('remove', name, undefined, options);
  }

  /**
   * Makes all later batches of ids lie above a number. Processes still use up the batches that they have.
   *
   * @throws ConclaveError `conflict` if higher ids are reserved, `invalid-argument`, …
   */
  async raise(name: string, above: number, options: ChangeOptions = {}): Promise<Changed> {
    assertValue('the number', above, wholeNumber(1, valueMax));
    const target = idsKey(toName(name, 'a source of ids'));
    const plan = ({ keys }: Snapshot): Writes => {
      const reserved = keys.get(target)?.value;
      if (!(Number(reserved) > above)) return new Map(reserved === `${above}` ? [] : [[target, `${above}`]]);
      const message = `the ids "${name}" are reserved up to ${reserved}, and would repeat if they were lowered to ${above}: nothing was written`;
      throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
    };
    return await recordedChange(
      this.#operator,
      { subject: `the ids "${name}"`, targets: [target], plan, scope, action: 'raise' },
      changeTable.check(options),
    );
  }

  #write(action: string, name: string, value: string | undefined, options: ChangeOptions): Promise<Changed> {
    const target = counterKey(toName(name, 'a counter'));
    const plan = ({ keys }: Snapshot): Writes => new Map(keys.get(target)?.value === value ? [] : [[target, value]]);
    return recordedChange(
      this.#operator,
      { subject: `the counter "${name}"`, targets: [target], plan, scope, action },
      changeTable.check(options),
    );
  }
}

export function counterQuery(selection: Selection): ListQuery<Omit<CounterList, keyof Listing>> {
  return {
    subject: 'the counters',
    prefixes: selection.below(...roots),
    build(kvs, problems) {
      const counters = entriesBelow(counterRoot, kvs, describing(counterKey, problems));
      const ids = entriesBelow(idsRoot, kvs, describing(idsKey, problems));
      return { counters: counters.entries, ids: ids.entries, hasMore: counters.hasMore || ids.hasMore };
    },
  };
}

function describing(keyOf: (name: string) => string, problems: Problem[]) {
  return (name: string, own: readonly KeyValue[]): CounterInfo | undefined => {
    const kv = own.find(({ key }) => key === keyOf(name));
    return kv && parseRecord(kv, problems, (value) => ({ name, value: value as number }), parseValue);
  };
}
