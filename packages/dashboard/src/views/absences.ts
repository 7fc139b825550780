import type { Absence, Absences } from '@conclave/recipes/operations';

/** Entry of a list. `absence` is set if it has died or stopped. */
export type WithAbsence<Entry> = Entry & { readonly absence: Absence | null };

/** Adds the absent entries to a list, in the order of the names. @param emptyOf - returns the entry of a name that has only a record */
export function withAbsent<Entry extends { readonly name: string }>(
  entries: readonly Entry[],
  { absent = [] }: Absences,
  emptyOf?: (name: string) => Entry,
): WithAbsence<Entry>[] {
  const absences = new Map(absent.map((absence) => [absence.name, absence]));
  const all = entries.map((entry) => ({ ...entry, absence: absences.get(entry.name) ?? null }));
  if (absent.length === 0 || emptyOf === undefined) return all;
  const names = new Set(entries.map(({ name }) => name));
  for (const absence of absent) if (!names.has(absence.name)) all.push({ ...emptyOf(absence.name), absence });
  return all.sort((one, other) => (one.name < other.name ? -1 : 1));
}
