import type { IntendedFlagChange } from '@conclave/recipes/internal';
import type { Context } from '../context.ts';

/**
 * Warns of each feature that a change turns on through the default in the code, so that `--yes` and `--json` show it too. Returns the
 * sentences about those that their own rules turn on.
 */
export async function warnIfTurnedOn(project: string, change: IntendedFlagChange, cli: Context): Promise<string[]> {
  const found = await cli.forPeople(await (await cli.operations()).flags.turnedOn(project, change, cli.request));
  for (const { isByDefault, text } of found) if (isByDefault) cli.terminal.warn(text);
  return found.flatMap(({ isByDefault, text }) => (isByDefault ? [] : text));
}
