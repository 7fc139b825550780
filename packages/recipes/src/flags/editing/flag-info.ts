import type { JsonValue } from '@conclave/sdk';
import type { StoredKey } from '../../core/key-store.ts';
import type { Problem } from '../../core/listings/listing.ts';
import type { FlagContext, FlagDefinition } from '../definition/flag-definition.ts';
import type { FlagSet } from '../evaluation/flag-set.ts';
import type { FlagLayout } from '../layout.ts';
import { audienceOf, audienceWithout, isOffForAll, withPlainValue, withTexts } from './audience.ts';
import { asKilled, type FlagFile, toFlagFile } from './flag-file.ts';
import { type FlagRule, rulesOf } from './flag-rules.ts';
import { percentOf, percentScopeOf } from './rollout.ts';
import { contentOf } from './stored-content.ts';

/** Flag as it is stored. A killed name is listed even if its flag is removed, without `definition` and `invalidText`. */
export interface FlagInfo {
  readonly project: string;
  readonly name: string;
  /** A killed boolean is `false`. In all other cases but `enabled`, callers get their default values. */
  readonly state: 'enabled' | 'disabled' | 'killed' | 'invalid';
  readonly description: string | null;
  /** Sentence that says who gets which variant, for attributes of the type that their rule compares. Its wording may change. */
  readonly audience: string;
  /** Set if the flag is enabled and gives `false` to everyone. Custom rules are not examined, so a flag with one lacks it. */
  readonly isOffForAll?: true;
  /** Rules in their order, as `setRules` takes them. Empty if the flag cannot be evaluated. */
  readonly rules: readonly FlagRule[];
  /** Null if the flag cannot be evaluated. */
  readonly definition: FlagDefinition | null;
  /** Stored text of a flag that cannot be evaluated, for repairing it; otherwise null. */
  readonly invalidText: string | null;
  /** Share of the variant that is on; null unless `setPercent` can change it. */
  readonly percent: number | null;
  /** Users to whom `percent` applies: `all`, the `rest` whom no condition matches, or `some` within a rule. Missing without `percent`. */
  readonly percentScope?: 'all' | 'rest' | 'some';
  /** Author or note in the kill switch. */
  readonly killedBy: string | null;
  /** Fault of the flag, which may still be in use. */
  readonly issue: string | null;
  /** Revision of the definition, or of a later kill switch. Changes take it as `ifRevision`, or that of the list if the flag is removed. */
  readonly revision: string;
  /** Applications that declare it with `report`, sorted. Only the operations set it, and only if there is one. */
  readonly declaredBy?: readonly string[];
  /** Only the operations set it, and only if an application declares the flag as a boolean. */
  readonly declaredDefaults?: DeclaredDefaults;
  /** Result for the context that was passed; null without one. */
  readonly evaluation: FlagEvaluation | null;
}

/** Defaults of a boolean flag, as applications have reported them. A call can pass another default, and a report can be old. */
export interface DeclaredDefaults {
  /** Whether an application declares `true`, so that its feature is on without the flag. */
  readonly hasTrue: boolean;
  /** Such as `cart declares true, web declares false`. Its wording may change. */
  readonly text: string;
}

/** Result of a flag for a context. */
export interface FlagEvaluation {
  /** Null if the caller gets its default value. */
  readonly value: JsonValue;
  readonly variant: string | null;
  /** `STATIC`, `TARGETING_MATCH`, `DEFAULT`, `DISABLED` or `ERROR`. */
  readonly reason: string;
}

/** Flags of a project in the format of flagd. */
export interface FlagExport {
  /** Killed flags are disabled in it. */
  readonly file: FlagFile;
  /** Invalid keys. They are left out, except for flags with a small fault that flagd evaluates too. */
  readonly problems: readonly Problem[];
}

interface Subject {
  readonly project: string;
  readonly layout: FlagLayout;
  readonly set: FlagSet;
}

type Explanation = Required<Pick<FlagInfo, 'rules' | 'audience'>> & { readonly isOff: boolean };

/** Rules of the definitions that were listed before. A change of one flag lists all of them again. */
const knownRules = new WeakMap<StoredKey, Explanation & { readonly state: string }>();

/** Returns the flags, sorted by name. */
export function flagsIn({ project, layout, set }: Subject, context: FlagContext | undefined, wall: () => number): FlagInfo[] {
  const keys = new Map(set.keys.map((one) => [one.key, one]));
  const issues = new Map(set.issues.map(({ key, reason }) => [key, reason]));
  const { flag: definitions } = contentOf(
    layout,
    set.keys.map(({ key, value }) => [key, value]),
  );
  return [...set.versions.keys()].sort().map((name): FlagInfo => {
    const key = `${layout.home}flag/${name}`;
    const written = keys.get(key)?.modRevision ?? 0n;
    const kill = keys.get(`${layout.home}kill/${name}`);
    const definition = set.canEvaluate(name) ? ((definitions.get(name) as FlagDefinition | undefined) ?? null) : null;
    const { value = null, variant = null, reason = 'ERROR' } = context === undefined ? {} : set.evaluate(name, context, wall);
    const state =
      kill !== undefined ? 'killed' : definition === null ? 'invalid' : definition.state === 'DISABLED' ? 'disabled' : 'enabled';
    const { rules, audience, isOff } =
      definition === null
        ? { rules: [], audience: audienceWithout(keys.has(key) ? 'invalid' : 'removed', state === 'killed'), isOff: false }
        : explained(keys.get(key) as StoredKey, definition, state);
    const percent = definition && percentOf(definition);
    return {
      project,
      name,
      state,
      description: (typeof definition?.description === 'string' && definition.description) || null,
      audience,
      ...(isOff && { isOffForAll: true }),
      rules,
      definition,
      invalidText: definition === null ? (keys.get(key)?.value ?? null) : null,
      percent,
      ...(percent !== null && { percentScope: percentScopeOf(definition?.targeting) }),
      killedBy: kill?.value.slice(0, 1_000) || null,
      issue: issues.get(key) ?? null,
      revision: `${kill !== undefined && kill.modRevision > written ? kill.modRevision : written}`,
      evaluation: context === undefined ? null : { value, variant, reason },
    };
  });
}

function explained(key: StoredKey, definition: FlagDefinition, state: FlagInfo['state']): Explanation {
  const known = knownRules.get(key);
  if (known?.state === state) return known;
  const rules = withTexts(rulesOf(definition));
  const sentence = audienceOf(definition, rules, state === 'killed' || state === 'disabled' ? state : undefined);
  const made = {
    rules,
    state,
    audience: withPlainValue(sentence, definition),
    isOff: state === 'enabled' && isOffForAll(definition, rules),
  };
  knownRules.set(key, made);
  return made;
}

/** Leaves out flags for which flagd would refuse the whole file. */
export function exportOf({ layout, set }: Subject): FlagExport {
  const isPortable = (key: string): boolean => {
    const [kind, name = ''] = layout.parse(key) ?? [];
    return kind === 'flag' && set.isPortable(name);
  };
  const faulty = set.issues.filter(({ key }) => layout.parse(key)?.[0] !== 'kill');
  const left = new Set(faulty.map(({ key }) => key).filter((key) => !isPortable(key)));
  const keys = new Set(set.keys.map(({ key }) => key));
  const { flag, evaluator } = contentOf(
    layout,
    set.keys.flatMap(({ key, value }) => (left.has(key) ? [] : [[key, value]])),
  );
  const shown = [...flag].map(
    ([name, one]) => [name, keys.has(`${layout.home}kill/${name}`) ? asKilled(one as FlagDefinition) : one] as const,
  );
  const problems = faulty.map(({ key, reason }): Problem => ({ code: 'invalid-value', key, message: reason }));
  return { file: toFlagFile({ flag: new Map(shown), evaluator }), problems };
}
