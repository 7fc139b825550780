import type { FlagContext, FlagDefinition } from '@conclave/recipes';
import type { FlagDifference, FlagInfo, FlagList, FlagMismatch, ManualFlagChange } from '@conclave/recipes/operations';
import { details, line, table, type View } from './layout.ts';
import { brief, type Text, tinted } from './text.ts';

const reasons: Readonly<Record<string, string>> = {
  STATIC: 'it is the same for everyone',
  TARGETING_MATCH: 'the rule chose it',
  DEFAULT: 'no rule matches',
  DISABLED: 'the flag is disabled',
  ERROR: 'the flag cannot be evaluated',
};

const callersDefault = 'the default in their code';

/** Names what callers get from a flag that is not enabled, with what applications have reported. */
export function declaredDefault({ declaredDefaults }: FlagInfo): string {
  return declaredDefaults === undefined ? callersDefault : `${callersDefault} (${declaredDefaults.text})`;
}

/** Says what a kill does to the callers of a flag. */
export function killEffect({ definition }: FlagInfo): string {
  const [first = false] = Object.values(definition?.variants ?? {});
  return typeof first === 'boolean' ? 'it is off for everyone' : `callers get ${callersDefault}`;
}

/** Returns whether only the kill switch of a flag is left. */
export function isRemoved({ definition, invalidText }: FlagInfo): boolean {
  return definition === null && invalidText === null;
}

export function overview({ flags, mismatches = [] }: FlagList): View {
  const isDeclared = flags.some(({ declaredBy }) => declaredBy);
  const isDescribed = flags.some(({ description }) => description);
  const rows = flags.map((flag) => [
    flag.project,
    flag.name,
    stateOf(flag),
    audienceOf(flag),
    brief(Object.keys(flag.definition?.variants ?? {}).join(', ')) || null,
    ...(isDeclared ? [flag.declaredBy?.join(', ') ?? null] : []),
    ...(isDescribed ? [brief(flag.description ?? '', 60) || null] : []),
  ]);
  const further = [...(isDeclared ? ['DECLARED BY'] : []), ...(isDescribed ? ['DESCRIPTION'] : [])];
  return [
    table(['PROJECT', 'FLAG', 'STATE', 'ROLLOUT', 'VARIANTS', ...further], rows, 'There are no flags.'),
    mismatches.length > 0 && ['', 'The code and the store differ:'],
    mismatches.map((one) => line(`  ${one.name} in ${one.project}: `, mismatchText(one))),
  ];
}

export function flagDetails(flag: FlagInfo, { evaluators, mismatches: [mismatch] = [] }: FlagList): View {
  const attributes = attributesOf(flag, evaluators);
  const { variants, defaultVariant, targeting, metadata } = flag.definition ?? {};
  const json = (value: unknown): Text => (value === undefined ? null : JSON.stringify(value));
  return details([
    ['Flag', `${flag.name} in ${flag.project}`],
    ['Description', flag.description],
    ['State', stateOf(flag)],
    ['Who gets it', flag.audience],
    flag.issue !== null && ['Issue', tinted('bad', flag.issue)],
    flag.declaredBy !== undefined && ['Declared by', flag.declaredBy.join(', ')],
    mismatch !== undefined && ['In the code', mismatchText(mismatch)],
    ['Rollout', audienceOf(flag)],
    ['Variants', json(variants)],
    ['Default', defaultVariant ?? null],
    attributes.length > 0 && ['Depends on', attributes.map(attributeName).join(', ')],
    ['Rule', json(targeting)],
    ['Metadata', json(metadata)],
    ['Revision', flag.revision],
  ]);
}

export function evaluations({ flags, evaluators }: FlagList, context: FlagContext): View {
  const rows = flags.map((flag) => {
    const { value = null, variant = null, reason = 'ERROR' } = flag.evaluation ?? {};
    const missing = flag.state === 'enabled' ? attributesOf(flag, evaluators).filter((name) => !hasAttribute(context, name)) : [];
    const lack = missing.length === 0 ? '' : tinted('warn', `; not given: ${missing.map(attributeName).join(', ')}`);
    const why = flag.state === 'killed' ? stateOf(flag) : [reasons[reason] ?? reason, lack];
    const declared = flag.declaredDefaults === undefined ? '' : ` (${flag.declaredDefaults.text})`;
    return [
      flag.name,
      variant === null ? tinted('dim', `the caller's default${declared}`) : brief(JSON.stringify(value), 200),
      variant,
      why,
    ];
  });
  return table(['FLAG', 'VALUE', 'VARIANT', 'WHY'], rows, 'There is no such flag.');
}

/** Shows differences that are masked already, each with its sentences and values. */
export function differenceLines(differences: readonly FlagDifference[]): View {
  return differences.map((difference) => {
    const { kind, old, value, oldAudience, audience } = difference;
    const side = (json: unknown, sentence: string | undefined): string => {
      if (sentence === undefined) return brief(JSON.stringify(json), 1_000);
      const variants = JSON.stringify(Object(json).variants);
      const isInSentence = variants === '{"on":true,"off":false}' || (variants.startsWith('{"fixed":') && !/"fixed"|…/.test(sentence));
      return isInSentence ? sentence : `${sentence} Variants: ${brief(variants, 1_000)}`;
    };
    const hasSides = kind === 'evaluator' || (oldAudience ?? audience) !== undefined;
    return [
      summaryLine(difference),
      hasSides && details([old !== null && ['    Before', side(old, oldAudience)], value !== null && ['    After', side(value, audience)]]),
    ];
  });
}

export function summaryLine({ kind, name, action, old, value, summary }: FlagDifference): View {
  // If the definitions are secret, the summary is only the mask. The line then names the action instead.
  const isMasked = summary === (old ?? value) && action !== 'change';
  return line(`  ${name}: ${summary === undefined || isMasked ? `${action} the ${kind}` : summary}`);
}

export function manualChangeWarning({ kind, name, at, by, reason }: ManualFlagChange, isProtected: boolean, isRemoved: boolean): string {
  const origin =
    at === null ? 'without a record in the journal' : `by ${by ?? 'an unknown author'} at ${at}${reason ? ` (${brief(reason, 200)})` : ''}`;
  const remedy = isRemoved ? `delete the ${kind} from the file` : 'put it into the file';
  const effect = isProtected ? 'stops at' : 'replaces';
  return `the ${kind} ${name} was changed outside an import, ${origin}. The import ${effect} that change: to keep it, ${remedy}`;
}

function mismatchText({ kind, message }: FlagMismatch): Text {
  return tinted(kind === 'undeclared' ? 'dim' : 'warn', message);
}

function stateOf({ state, killedBy }: FlagInfo): Text {
  if (state === 'killed') return tinted('bad', killedBy === null ? state : `killed by ${brief(killedBy, 40)}`);
  return tinted(state === 'enabled' ? 'good' : state === 'invalid' ? 'bad' : 'warn', state);
}

function audienceOf(flag: FlagInfo): Text {
  const audience = ruleSummary(flag);
  if (flag.state === 'killed') {
    const later = audience === null ? `the flag is ${isRemoved(flag) ? 'removed' : 'invalid'}` : `${audience} once revived`;
    return [killEffect(flag).replace('it is ', ''), tinted('dim', `; ${later}`)];
  }
  return flag.state === 'disabled' ? [`callers get ${declaredDefault(flag)}`, tinted('dim', `; ${audience} once enabled`)] : audience;
}

/** A percentage within a larger rule applies only to those whom the rule leaves to it. */
function ruleSummary({ percent, percentScope, definition }: FlagInfo): string | null {
  if (definition === null) return null;
  const rule = JSON.stringify(definition.targeting ?? {});
  if (percent === null) return rule === '{}' ? `always ${defaultOf(definition)}` : 'by a rule';
  if (percentScope === 'all') return `${percent}%`;
  return percentScope === 'rest' ? `by a rule, otherwise ${percent}%` : `${percent}% within a rule`;
}

function defaultOf({ variants, defaultVariant }: FlagDefinition): string {
  // The variant of a plain value has a name that says nothing.
  return defaultVariant === 'fixed' ? brief(JSON.stringify(variants['fixed'] ?? null), 60) : (defaultVariant ?? "the caller's default");
}

/** Returns the attributes of a context that the rule of a flag reads, also through the shared rules of its project. */
function attributesOf({ project, definition }: FlagInfo, evaluators: FlagList['evaluators']): string[] {
  const names = new Set<string>();
  // The loop also visits the parts that it adds, each of them once.
  const parts = new Set<unknown>([definition?.targeting]);
  for (const part of parts) {
    if (typeof part !== 'object' || part === null) continue;
    for (const [operator, given] of Object.entries(part)) {
      const first: unknown = Array.isArray(given) ? given[0] : given;
      if (operator === 'var' && typeof first === 'string' && first !== '' && !first.startsWith('$flagd')) names.add(first);
      if (operator === 'fractional' && Array.isArray(first)) names.add('targetingKey');
      if (operator === '$ref') parts.add(evaluators.find((one) => one.project === project && one.name === given)?.rule);
      // The further arguments of these operators read the entries of a list, not the context.
      else parts.add(['all', 'some', 'none', 'map', 'filter', 'reduce'].includes(operator) ? first : given);
    }
  }
  return [...names].sort();
}

function hasAttribute(context: FlagContext, name: string): boolean {
  const inner = (value: unknown, part: string): unknown => (Object.hasOwn(Object(value), part) ? Object(value)[part] : undefined);
  return name.split('.').reduce(inner, context) !== undefined;
}

function attributeName(name: string): string {
  return name === 'targetingKey' ? 'the user (--for)' : name;
}
