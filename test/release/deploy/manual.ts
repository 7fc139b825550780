/** Reads the steps for Kubernetes from the manual, so that the tests run them as printed. */
import { readFileSync } from 'node:fs';

export const manualPage = 'docs/guides/kubernetes.md';

/** Returns the first command of kubectl that contains `part`. */
export function printedCommand(part: string): string {
  const commands = readFileSync(manualPage, 'utf8').match(/(?<=`)kubectl [^`]+/g) ?? [];
  const command = commands.find((one) => one.includes(part));
  if (command === undefined) throw new Error(`${manualPage} has no command with "${part}"`);
  return command;
}
