import type { FlagContext } from '../definition/flag-definition.ts';
import { operationsIn } from '../definition/rule.ts';

/** Attribute that a rule compares strictly with constants. */
interface Compared {
  readonly path: readonly string[];
  /** True if the rule searches the attribute, as a list. */
  readonly isList: boolean;
  readonly values: Set<unknown>;
}

/**
 * Returns a check for contexts that miss a value of the rule only by their type, as `'42'` misses `42`. It reports the first one, and
 * never throws. Returns undefined if the rule has no such value.
 */
export function typeCheckOf(
  rule: unknown,
  report: (attribute: string, type: string) => void,
): ((context: FlagContext) => void) | undefined {
  let suspects = comparedIn(rule)
    .map(({ path, isList, values }) => ({
      path,
      isList,
      values: new Set([...values].flatMap(inOtherTypes).filter((one) => !values.has(one))),
    }))
    .filter(({ values }) => values.size > 0);
  if (suspects.length === 0) return undefined;
  return (context) => {
    for (const suspect of suspects) {
      const found = findIn(context, suspect);
      if (found === undefined) continue;
      suspects = [];
      report(suspect.path.join('.'), typeof found);
      break;
    }
  };
}

function findIn(context: FlagContext, { path, isList, values }: Compared): unknown {
  try {
    let value: unknown = context;
    for (const name of path) value = (value as Record<string, unknown> | undefined)?.[name];
    if (isList) return Array.isArray(value) ? value.find((item) => values.has(item)) : undefined;
    return values.has(value) ? value : undefined;
  } catch {
    // A getter that the evaluation did not need must not change its result.
    return undefined;
  }
}

function comparedIn(rule: unknown): readonly Compared[] {
  const all = new Map<string, Compared>();
  const add = (variable: unknown, constants: unknown, isList: boolean): void => {
    const [attribute] = [Object(Object(variable).merge?.[0] ?? variable).var].flat();
    if (typeof attribute !== 'string' || !Array.isArray(constants)) return;
    const id = `${isList} ${attribute}`;
    const compared = all.get(id) ?? { path: attribute.split('.'), isList, values: new Set() };
    all.set(id, compared);
    for (const constant of constants) compared.values.add(constant);
  };
  for (const [operator, [left, right]] of operationsIn(rule)) {
    if (operator === 'none') add(left, Object(right).in?.[1], false);
    if (operator !== 'in' && operator !== '===' && operator !== '!==') continue;
    add(left, operator === 'in' ? right : [right], false);
    add(right, [left], operator === 'in');
  }
  return [...all.values()];
}

/** Returns the text, number, bigint and boolean that are written like a constant. */
function inOtherTypes(constant: unknown): readonly unknown[] {
  if (typeof constant !== 'string' && typeof constant !== 'number' && typeof constant !== 'boolean') return [];
  const text = String(constant);
  return [text, Number(text), true, false, ...(/^-?\d+$/.test(text) ? [BigInt(text)] : [])].filter((one) => String(one) === text);
}
