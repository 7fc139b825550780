import { ConclaveError, type Feed, type KeyValue } from '@conclave/sdk';
import { toName } from '../../core/arguments.ts';
import { valueChange } from '../../core/journal/edit-summary.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import { recordedChange } from '../../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../../core/key-store.ts';
import { type Listing, type ListQuery, type Problem, parseRecord } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, type Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, changeTable, OperationTable, type Operator } from '../../core/operator.ts';
import { assertValue, type CallOptions, notNull, wholeNumber } from '../../core/options.ts';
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

export interface CounterChangeOptions extends ChangeOptions {
  /** Value that you have seen. Another one stays, and causes a `conflict`. A missing counter has 0. Default: any value. */
  readonly ifValue?: number | undefined;
}

const scope = 'counters';
const roots = [counterRoot, idsRoot];
const counterList = new NamedList('counters', 'a counter', counterQuery);
const writeTable = new OperationTable<CounterChangeOptions>('a change of a counter', {
  ...authorshipRules,
  ifValue: notNull(wholeNumber(-valueMax, valueMax)),
});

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
  async set(name: string, value: number, options: CounterChangeOptions = {}): Promise<Changed> {
    assertValue('the value', value, wholeNumber(-valueMax, valueMax));
    return await this.#write('set', name, `${value}`, options);
  }

  /** Deletes a counter, which then starts at 0 again. Throws as `set`. */
  async remove(name: string, options: CounterChangeOptions = {}): Promise<Changed> {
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

  #write(action: string, name: string, value: string | undefined, options: CounterChangeOptions): Promise<Changed> {
    const { ifValue, ...checked } = writeTable.check(options);
    const target = counterKey(toName(name, 'a counter'));
    const plan = ({ keys }: Snapshot): Writes => {
      const stored = keys.get(target)?.value;
      if (stored === value) return new Map();
      if (ifValue === undefined || Number(stored ?? 0) === ifValue) return new Map([[target, value]]);
      const message = `the counter "${name}" is no longer ${ifValue}, so nothing was written. If it keeps changing, "conclave counters ${action}" with --yes takes any value`;
      throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
    };
    return recordedChange(this.#operator, { subject: `the counter "${name}"`, targets: [target], plan, scope, action }, checked);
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
