import type { FlagContext } from '../definition/flag-definition.ts';
import type { Operation } from '../definition/rule.ts';
import { givenAt, plainOf } from './attributes.ts';

interface Constants {
  readonly values: ReadonlySet<unknown>;
  /** Values of other types that are written like one of the constants. */
  readonly lookalikes: ReadonlySet<unknown>;
}

/** Attribute that a rule compares strictly with constants. */
export interface Compared extends Constants {
  readonly attribute: string;
  readonly path: readonly string[];
  /** True if the rule searches the attribute, as a list. */
  readonly isList: boolean;
}

/** Kept, because many flags can share a long list. */
const constantsByList = new WeakMap<readonly unknown[], Constants>();
/** Length from which a list is not merged with the other constants of its attribute. */
const sharedLength = 100;

/**
 * Returns a check for contexts that miss a value of the rule only by their type, as `'42'` misses `42`. It reports the first one, and
 * never throws. Returns undefined if the rule has no such value.
 */
export function typeCheckOf(
  all: readonly Compared[],
  report: (attribute: string, type: string) => void,
): ((context: FlagContext) => void) | undefined {
  let suspects = all.filter(({ lookalikes }) => lookalikes.size > 0);
  if (suspects.length === 0) return undefined;
  return (context) => {
    for (const suspect of suspects) {
      const found = findIn(context, suspect);
      if (found === undefined) continue;
      if (all.some((one) => one.attribute === suspect.attribute && one.isList === suspect.isList && one.values.has(found))) continue;
      suspects = [];
      report(suspect.attribute, typeof found);
      break;
    }
  };
}

function findIn(context: FlagContext, { path, isList, lookalikes }: Compared): unknown {
  try {
    const value = plainOf(givenAt(context, path));
    if (isList) return Array.isArray(value) ? value.find((item) => lookalikes.has(item)) : undefined;
    return lookalikes.has(value) ? value : undefined;
  } catch {
    // A getter that the evaluation did not need must not change its result.
    return undefined;
  }
}

export function comparedIn(operations: readonly Operation[]): readonly Compared[] {
  const all: { readonly attribute: string; readonly isList: boolean; readonly list: unknown[] }[] = [];
  const merged = new Map<string, unknown[]>();
  const add = (variable: unknown, list: unknown, isList: boolean): void => {
    const [attribute] = [Object(Object(variable).merge?.[0] ?? variable).var].flat();
    if (typeof attribute !== 'string' || attribute.startsWith('$flagd.') || !Array.isArray(list)) return;
    const id = `${isList} ${attribute}`;
    if (list.length >= sharedLength) all.push({ attribute, isList, list });
    else if (merged.get(id)?.push(...list) === undefined) {
      const own = [...list];
      merged.set(id, own);
      all.push({ attribute, isList, list: own });
    }
  };
  for (const [operator, [left, right]] of operations) {
    if (operator === 'none') add(left, Object(right).in?.[1], false);
    if (operator !== 'in' && operator !== '===' && operator !== '!==') continue;
    add(left, operator === 'in' ? right : [right], false);
    add(right, [left], operator === 'in');
  }
  return all.map(({ attribute, isList, list }) => {
    const { values, lookalikes } = constantsByList.getOrInsertComputed(list, constantsOf);
    return { attribute, path: attribute.split('.'), isList, values, lookalikes };
  });
}

function constantsOf(list: readonly unknown[]): Constants {
  const values = new Set(list);
  return { values, lookalikes: new Set(list.flatMap(inOtherTypes).filter((one) => !values.has(one))) };
}

/** Returns the text, number and boolean that are written like a constant. */
function inOtherTypes(constant: unknown): readonly unknown[] {
  if (typeof constant !== 'string' && typeof constant !== 'number' && typeof constant !== 'boolean') return [];
  const text = String(constant);
  return [text, Number(text), true, false].filter((one) => String(one) === text);
}
