import type { NameInfo, NameKind, NameList } from '@conclave/recipes/operations';
import { selected, type Window } from '../window.ts';

export interface FoundNames {
  /** Text that the rows match. */
  readonly search: string;
  /** Best first. */
  readonly rows: readonly NameInfo[];
  readonly matching: number;
  readonly incomplete: readonly NameKind[];
  readonly isPending: boolean;
}

/** Kinds in the order in which equally good matches are listed, after the applications and before hosts and instances. */
export const recipeKinds: readonly NameKind[] = [
  'service',
  'job',
  'queue',
  'flag',
  'setting',
  'lock',
  'election',
  'semaphore',
  'shards',
  'barrier',
  'latch',
  'counter',
  'ids',
  'rate-limit',
  'once',
];

const rowsMax = 20;

export function namesView({ names, incomplete, isPending }: NameList & { readonly isPending: boolean }, window: Window): FoundNames {
  const search = `${window.search ?? ''}`;
  const text = search.trim().toLowerCase();
  const wordsOf = ({ name, aliases = [], project, target }: NameInfo) => [name, ...aliases, project, target?.service, target?.instance];
  const found = text === '' ? [] : selected(names, { search: text }, { wordsOf });
  const ranked = found.map((one) => {
    const name = one.name.toLowerCase();
    const fit = name === text ? 0 : name.startsWith(text) ? 1 : name.includes(text) ? 2 : 3;
    return { one, rank: fit * 100 + (one.owner === undefined ? recipeKinds.indexOf(one.kind) : recipeKinds.length) };
  });
  const rows = ranked.sort((one, other) => one.rank - other.rank).slice(0, rowsMax);
  // A row shows the alias that was searched for.
  const aliasIn = ({ aliases = [] }: NameInfo) => aliases.filter((alias) => alias.toLowerCase().includes(text)).slice(0, 1);
  return { search, rows: rows.map(({ one }) => ({ ...one, aliases: aliasIn(one) })), matching: found.length, incomplete, isPending };
}
