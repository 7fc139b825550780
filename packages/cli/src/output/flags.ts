import type { FlagDifference, FlagInfo, FlagList } from '@conclave/recipes/operations';
import { editLines } from './change.ts';
import { details, table, type View } from './layout.ts';
import { brief, type Text, tinted } from './text.ts';

const reasons: Readonly<Record<string, string>> = {
  STATIC: 'it is the same for everyone',
  TARGETING_MATCH: 'the rule chose it',
  DEFAULT: 'no rule matches',
  DISABLED: 'the flag is disabled',
  ERROR: 'the flag cannot be evaluated',
};

export function overview({ flags }: FlagList): View {
  const rows = flags.map((flag) => [
    flag.project,
    flag.name,
    stateOf(flag),
    audienceOf(flag),
    brief(Object.keys(flag.definition?.variants ?? {}).join(', ')) || null,
  ]);
  return table(['PROJECT', 'FLAG', 'STATE', 'ROLLOUT', 'VARIANTS'], rows, 'There are no flags.');
}

export function flagDetails(flag: FlagInfo): View {
  const { variants, defaultVariant, targeting, metadata } = flag.definition ?? {};
  const json = (value: unknown): Text => (value === undefined ? null : JSON.stringify(value));
  return details([
    ['Flag', `${flag.name} in ${flag.project}`],
    ['State', stateOf(flag)],
    flag.issue !== null && ['Issue', tinted('bad', flag.issue)],
    ['Rollout', audienceOf(flag)],
    ['Variants', json(variants)],
    ['Default', defaultVariant ?? null],
    ['Rule', json(targeting)],
    ['Metadata', json(metadata)],
    ['Revision', flag.revision],
  ]);
}

export function evaluations(flags: readonly FlagInfo[]): View {
  const rows = flags.map((flag) => {
    const { value = null, variant = null, reason = 'ERROR' } = flag.evaluation ?? {};
    const why = flag.state === 'killed' ? stateOf(flag) : (reasons[reason] ?? reason);
    return [flag.name, variant === null ? tinted('dim', "the caller's default") : brief(JSON.stringify(value), 200), variant, why];
  });
  return table(['FLAG', 'VALUE', 'VARIANT', 'WHY'], rows, 'There is no such flag.');
}

export function differenceLines(differences: readonly FlagDifference[]): View {
  const text = (value: unknown): string | null => (value === null ? null : JSON.stringify(value));
  return differences.map(({ kind, name, action, old, value }) =>
    kind === 'flag' && action !== 'kill' && (old ?? value) !== null
      ? editLines('flag', [{ name, old: text(old), value: text(value), hidden: null }])
      : `  ${name}: ${action} the ${kind}`,
  );
}

function stateOf({ state, killedBy }: FlagInfo): Text {
  if (state === 'killed') return tinted('bad', killedBy === null ? state : `killed by ${brief(killedBy, 40)}`);
  return tinted(state === 'enabled' ? 'good' : state === 'invalid' ? 'bad' : 'warn', state);
}

/** A percentage within a larger rule applies only to those whom the rule leaves to it. */
function audienceOf({ percent, definition }: FlagInfo): Text {
  if (definition === null) return null;
  const rule = JSON.stringify(definition.targeting ?? {});
  if (percent === null) return rule === '{}' ? `always ${definition.defaultVariant ?? "the caller's default"}` : 'by a rule';
  return /^\{"(fractional"|if":\[true,)/.test(rule) ? `${percent}%` : `${percent}% within a rule`;
}
