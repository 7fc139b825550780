import { type Compare, Compare_CompareTarget as CompareTarget, type Init, Compare_CompareResult as Result } from '@conclave/protocol';
import { typeOf } from '@conclave/wire';
import { invalidArgument } from '../errors/conclave-error.ts';
import { type KeyPrefix, type Target, wholeStore } from './key-range.ts';
import { type HeldLease, toLeaseId } from './operation.ts';
import { type Integer, toCounter, toValueBytes, type Value } from './text.ts';

/**
 * Condition of a transaction. Created by {@link key}; locks and leaderships provide one as their `guard`. A condition on a range
 * must hold for every key in it.
 *
 * All conditions of a transaction, nested ones included, are evaluated before any of its writes.
 */
export interface Comparison {
  readonly target: Target;
  readonly result: ComparisonResult;
  readonly operand: ComparisonOperand;
  /** Treats the target as a full key, ignoring the namespace of the transaction. Default: false. */
  readonly isAbsolute?: boolean | undefined;
  /** Further conditions that must hold as well. Default: none. */
  readonly and?: readonly Comparison[] | undefined;
}

export type ComparisonResult = 'equal' | 'notEqual' | 'greater' | 'less';

export type ComparisonOperand =
  | { readonly of: 'version' | 'createRevision' | 'modRevision'; readonly value: Integer }
  | { readonly of: 'value'; readonly value: Value }
  | { readonly of: 'lease'; readonly value: HeldLease | Integer };

/**
 * Comparisons for one attribute of a key.
 *
 * @example
 * ```ts
 * const stock = key('stock/42');
 * stock.value.equals('1');
 * stock.value.notEquals('0');
 * stock.version.greaterThan(3); // written more than three times
 * stock.modRevision.lessThan(1_000n); // and not since revision 1000
 * ```
 */
export interface Attribute<Operand> {
  equals(operand: Operand): Comparison;
  notEquals(operand: Operand): Comparison;
  greaterThan(operand: Operand): Comparison;
  lessThan(operand: Operand): Comparison;
}

/**
 * Attributes of a key that conditions can compare. If the key does not exist, all its numbers are 0, and comparisons of its value
 * fail.
 *
 * @example
 * ```ts
 * const { succeeded } = await client.txn()
 *   .if(key('jobs/7').exists(), key('jobs/7/owner').missing())
 *   .then(put('jobs/7/owner', 'me'))
 *   .commit();
 * ```
 */
export class KeyConditions {
  readonly #target: Target;

  /** @internal */
  constructor(target: Target) {
    this.#target = target;
  }

  get value(): Attribute<Value> {
    return new AttributeOf(this.#target, (value) => ({ of: 'value', value }));
  }

  /** Number of writes since the key was created. */
  get version(): Attribute<Integer> {
    return new AttributeOf(this.#target, (value) => ({ of: 'version', value }));
  }

  get createRevision(): Attribute<Integer> {
    return new AttributeOf(this.#target, (value) => ({ of: 'createRevision', value }));
  }

  get modRevision(): Attribute<Integer> {
    return new AttributeOf(this.#target, (value) => ({ of: 'modRevision', value }));
  }

  get lease(): Attribute<HeldLease | Integer> {
    return new AttributeOf(this.#target, (value) => ({ of: 'lease', value }));
  }

  /** Holds if the key exists; for a range, if it contains any key. */
  exists(): Comparison {
    return this.version.greaterThan(0);
  }

  /** Holds if the key does not exist; for a range, if it contains no key. */
  missing(): Comparison {
    return this.version.equals(0);
  }
}

class AttributeOf<Operand> implements Attribute<Operand> {
  readonly #target: Target;
  readonly #toOperand: (operand: Operand) => ComparisonOperand;

  constructor(target: Target, toOperand: (operand: Operand) => ComparisonOperand) {
    this.#target = target;
    this.#toOperand = toOperand;
  }

  equals(operand: Operand): Comparison {
    return { target: this.#target, result: 'equal', operand: this.#toOperand(operand) };
  }

  notEquals(operand: Operand): Comparison {
    return { target: this.#target, result: 'notEqual', operand: this.#toOperand(operand) };
  }

  greaterThan(operand: Operand): Comparison {
    return { target: this.#target, result: 'greater', operand: this.#toOperand(operand) };
  }

  lessThan(operand: Operand): Comparison {
    return { target: this.#target, result: 'less', operand: this.#toOperand(operand) };
  }
}

/**
 * Selects a key, or every key of a range, for a condition of a transaction.
 *
 * @example
 * ```ts
 * const taken = await client.txn().if(key('leader').missing()).then(put('leader', 'me')).commit();
 * if (!taken.succeeded) console.log('there is another leader');
 * ```
 */
export function key(target: Target): KeyConditions {
  return new KeyConditions(target);
}

const results = { equal: Result.EQUAL, notEqual: Result.NOT_EQUAL, greater: Result.GREATER, less: Result.LESS } as const;

const targets = {
  version: CompareTarget.VERSION,
  createRevision: CompareTarget.CREATE,
  modRevision: CompareTarget.MOD,
  value: CompareTarget.VALUE,
  lease: CompareTarget.LEASE,
} as const;

/** Converts conditions to their wire format. Conditions in `and` are appended to the same list. */
export function toCompares(prefix: KeyPrefix, comparisons: readonly Comparison[], compares: Init<Compare>[] = []): Init<Compare>[] {
  for (const comparison of comparisons) {
    if (comparison?.operand === undefined)
      throw invalidArgument(`expected a condition such as key('a').exists() or key('a').value.equals('1'), not ${typeOf(comparison)}`);
    compares.push(toCompare(prefix, comparison));
    if (comparison.and !== undefined) toCompares(prefix, comparison.and, compares);
  }
  return compares;
}

/** Uses one object literal for all targets: objects of one shape encode several times faster. */
function toCompare(prefix: KeyPrefix, { target, result, operand, isAbsolute }: Comparison): Init<Compare> {
  const { key, rangeEnd } = (isAbsolute === true ? wholeStore : prefix).range(target);
  const { of, value } = operand;
  return {
    result: results[result],
    target: targets[of],
    key,
    version: of === 'version' ? toCounter(value, of) : undefined,
    createRevision: of === 'createRevision' ? toCounter(value, of) : undefined,
    modRevision: of === 'modRevision' ? toCounter(value, of) : undefined,
    value: of === 'value' ? toValueBytes(value, key) : undefined,
    lease: of === 'lease' ? toLeaseId(value) : undefined,
    rangeEnd,
  };
}

export function assertGuards(guards: readonly Comparison[]): void {
  if (!(Symbol.iterator in Object(guards))) throw invalidArgument(`guards must be a list, such as [held.guard], not ${typeOf(guards)}`);
}
