/** Operator of a rule, with its list of arguments. */
export type Operation = readonly [operator: string, given: readonly unknown[]];

/** Kept, because many flags can share a long list. */
const constantLists = new WeakSet<readonly unknown[]>();

/** Returns whether a list has no rule and no further list in it. */
export function isConstantList(list: readonly unknown[]): boolean {
  if (constantLists.has(list)) return true;
  const isConstant = list.every((part) => typeof part !== 'object' || part === null);
  if (isConstant && list.length > 100) constantLists.add(list);
  return isConstant;
}

/** Returns the variants that a rule can result in. Leaves out computed names, and visits a shared evaluator only once. */
export function variantsIn(rule: unknown, seen: Set<object> = new Set()): readonly string[] {
  if (typeof rule === 'string') return [rule];
  if (typeof rule !== 'object' || rule === null || Array.isArray(rule) || seen.has(rule)) return [];
  seen.add(rule);
  const [[operator, given] = []] = Object.entries(rule);
  if (!Array.isArray(given)) return [];
  // Conditions and results alternate. An additional last item is the result for all other cases.
  if (operator === 'if')
    return given.flatMap((part, at) => (at % 2 === 1 || (at > 0 && at === given.length - 1) ? variantsIn(part, seen) : []));
  if (operator === 'fractional') return given.flatMap((bucket) => (Array.isArray(bucket) ? variantsIn(bucket[0], seen) : []));
  return [];
}

/** Returns all operations within a rule. */
export function operationsIn(rule: unknown): readonly Operation[] {
  if (typeof rule !== 'object' || rule === null) return [];
  if (Array.isArray(rule)) return isConstantList(rule) ? [] : rule.flatMap(operationsIn);
  return Object.entries(rule).flatMap(([operator, given]) => [
    [operator, Array.isArray(given) ? given : [given]] as const,
    ...operationsIn(given),
  ]);
}
