/** Tells which features a change of flags turns on, although it writes no rule that says so. */
import type { KeyValue } from '@conclave/sdk';
import type { Edit } from '../../core/journal/journal.ts';
import type { StoredKey, Writes } from '../../core/key-store.ts';
import { typeOfFlag } from '../../flags/definition/declaration.ts';
import { leavesToCallers, sharedResultOf } from '../../flags/editing/audience.ts';
import { type FlagInfo, flagsIn } from '../../flags/editing/flag-info.ts';
import type { FlagCompiler } from '../../flags/evaluation/flag-compiler.ts';
import { type FlagLayout, reportsRoot } from '../../flags/layout.ts';
import { defaultsOf, reportsIn } from '../../flags/report.ts';

/** @hidden Change that is not made yet. */
export interface IntendedFlagChange {
  /** New definitions; null for a removal. */
  readonly flags?: readonly { readonly name: string; readonly value: unknown }[] | undefined;
  /** Name of a flag to revive. */
  readonly revive?: string | undefined;
  /** Edits of a change to undo. */
  readonly undo?: readonly Pick<Edit, 'key' | 'old' | 'hidden'>[] | undefined;
}

/** @hidden Feature that a change turns on. */
export interface TurnedOn {
  /** True if the default in the code turns it on, and false if its rules do after a kill. */
  readonly isByDefault: boolean;
  /** Sentence that says for whom, and in which applications. */
  readonly text: string;
}

interface Project {
  readonly project: string;
  readonly layout: FlagLayout;
  readonly compiler: FlagCompiler;
  /** Flags and reports. */
  readonly kvs: readonly KeyValue[];
}

export function turnedOn({ project, layout, compiler, kvs }: Project, change: IntendedFlagChange): TurnedOn[] {
  const writes = writesOf(layout, change);
  const stored = kvs.filter(({ key }) => key.startsWith(layout.home));
  const written = [...writes].flatMap(([key, value]) => (value === undefined ? [] : [{ key, value, modRevision: 0n }]));
  const flagsOf = (keys: readonly StoredKey[]): ReadonlyMap<string, FlagInfo> =>
    new Map(flagsIn({ project, layout, set: compiler.read(keys) }, undefined, () => 0).map((flag) => [flag.name, flag]));
  const before = flagsOf(stored);
  const after = flagsOf([...stored.filter(({ key }) => !writes.has(key)), ...written]);
  const reports = reportsIn(
    kvs.filter(({ key }) => key.startsWith(reportsRoot)),
    [],
  ).get(project);
  return [...before.values()].flatMap((old) => {
    const { name } = old;
    const next = after.get(name);
    if (next?.state === 'killed') return [];
    const found: TurnedOn[] = [];
    if (old.state === 'killed' && decides(next) && next.isOffForAll !== true)
      found.push({ isByDefault: false, text: `This turns ${name} on. ${next.audience}` });
    const declared = defaultsOf(reports?.get(name)?.filter(({ defaultValue }) => defaultValue === true) ?? []);
    const reach = reachOfDefault(next);
    const wasOn = decides(old) && sharedResultOf(old.definition, old.rules) === 'on';
    if (declared !== undefined && reach !== undefined && !wasOn && ![reach, 'everyone'].includes(reachOfDefault(old) ?? ''))
      found.push({
        isByDefault: true,
        text: `This turns ${name} on for ${reach}, where the default in the code is true: ${declared.text}.`,
      });
    return found;
  });
}

export function writesOf(layout: FlagLayout, { flags = [], revive, undo = [] }: IntendedFlagChange): Writes {
  const writes = new Map<string, string | undefined>();
  for (const { name, value } of flags) writes.set(layout.keyOf('flag', name), value === null ? undefined : JSON.stringify(value));
  for (const { key, old, hidden } of undo) if (hidden === null && key.startsWith(layout.home)) writes.set(key, old ?? undefined);
  if (revive !== undefined) writes.set(layout.keyOf('kill', revive), undefined);
  return writes;
}

/** Returns whether the rules of a flag decide what the callers of a boolean get. */
function decides(flag: FlagInfo | undefined): flag is FlagInfo & { readonly definition: NonNullable<FlagInfo['definition']> } {
  return flag?.state === 'enabled' && typeOfFlag(flag.definition) === 'boolean';
}

/** Names the users who get the default in the code. */
function reachOfDefault(flag: FlagInfo | undefined): string | undefined {
  if (flag?.state === 'killed') return undefined;
  if (!decides(flag)) return 'everyone';
  return leavesToCallers(flag.definition, flag.rules) ? 'the users to whom no rule gives a variant' : undefined;
}
