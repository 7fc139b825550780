import type { Absence } from '@conclave/recipes/operations';
import { age, processName, type Text, tinted } from './text.ts';

export function absenceState({ state, isUncertain }: Absence): Text {
  if (isUncertain) return tinted('warn', 'may have died');
  return tinted(state === 'died' ? 'bad' : 'dim', state);
}

/** Returns a sentence about the end of a service, job, group or election. */
export function absenceText({ name, state, at, process, isUncertain }: Absence, kind?: string): Text {
  const causes = kind === 'election' ? 'have died, have thrown, hang or fail their health check' : 'have died';
  const who: Text = [process === null ? 'an unknown process' : processName(process), at === null ? '' : [', ', age(at)], '.'];
  if (isUncertain)
    return [
      tinted('warn', `The known processes of "${name}" have died, but one with an older role may still run it.`),
      ' The last to start was ',
      who,
    ];
  return state === 'died'
    ? [tinted('bad', `All processes of "${name}" ${causes}.`), ' The last to start was ', who]
    : [`"${name}" was stopped. The last to stop was `, who];
}

/** Returns the entries of a list together with the absent ones, sorted by name. Each has an entry, an absence, or both. */
export function withAbsent<Entry extends { readonly name: string }>(
  entries: readonly Entry[],
  absent: readonly Absence[] = [],
): { readonly name: string; readonly entry: Entry | undefined; readonly absence: Absence | undefined }[] {
  const present = new Map(entries.map((entry) => [entry.name, entry]));
  const gone = new Map(absent.map((absence) => [absence.name, absence]));
  return [...new Set([...present.keys(), ...gone.keys()])]
    .sort()
    .map((name) => ({ name, entry: present.get(name), absence: gone.get(name) }));
}
