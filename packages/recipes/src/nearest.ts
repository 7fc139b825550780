import { KnownOptions } from '@conclave/sdk';

/** Returns the known name that an unknown one probably stands for, by the rules for misspelt options. */
export function nearest(name: string, known: Iterable<string>): string | undefined {
  const names = new KnownOptions<Record<string, unknown>>('', Object.fromEntries([...known].map((one) => [one, true])));
  return /did you mean "(.*)"\?$/s.exec(names.objection({ [name]: true }) ?? '')?.[1];
}
