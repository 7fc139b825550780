/** The commands of the guides, and the report of progress. */
import { BlockChecklist, readBlocks } from '@conclave/testkit';

export const guide = (name: string): BlockChecklist => new BlockChecklist(readBlocks(`docs/guides/${name}.md`, ['sh']));

/** Puts the installed commands on the path. */
export const withPath = (script: string): string => `${guide('production').below('Install').split('\n')[1]}\n${script}`;

export async function step<T>(title: string, body: () => T | Promise<T>): Promise<T> {
  const startedAt = performance.now();
  process.stdout.write(`${title} ... `);
  const result = await body();
  process.stdout.write(`ok, ${Math.round((performance.now() - startedAt) / 1000)} s\n`);
  return result;
}
