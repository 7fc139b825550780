import { readFileSync } from 'node:fs';
import { join } from 'node:path';

/** Change of a source file. `find` must occur exactly once in it. */
export interface Edit {
  /** Path from the root of the repository. */
  readonly file: string;
  readonly find: string;
  readonly replace: string;
}

/** Test that must detect a mutant. */
export interface Finder {
  /** Path of the test file from the root of the repository. */
  readonly file: string;
  /** Runs only the tests whose names contain this. */
  readonly test?: string;
  /** Number of seeds for randomised tests. Some of them must fail with the mutant, and all must pass without it. */
  readonly seeds?: number;
  /** Environment variables of the test. */
  readonly environment?: Readonly<Record<string, string>>;
}

/**
 * Historical bug, put back into the source. The source is changed when the finder loads it, so production code needs no switch.
 */
export interface Mutant {
  readonly name: string;
  /** Source and description of the bug. */
  readonly origin: string;
  readonly edits: readonly Edit[];
  /** Tests that must each detect the mutant. */
  readonly finders: readonly Finder[];
}

/** Simulation of whole clusters with their clients. */
export const simulated = (seeds: number): Finder => ({ file: 'test/mutants/sim.finder.ts', seeds });

/** Simulation in which the clients use a recipe of the kit. */
export const simulatedWith = (recipe: string, seeds: number): Finder => ({ ...simulated(seeds), environment: { RECIPE: recipe } });

export const root: string = join(import.meta.dirname, '../..');

/** @throws if `find` does not occur exactly once, because the source has changed and the mutant must be adapted */
export function applyEdit(source: string, { file, find, replace }: Edit, mutant: string): string {
  const parts = source.split(find);
  if (parts.length !== 2) {
    throw new Error(
      `mutant ${mutant} is outdated: the text to replace occurs ${parts.length - 1} times in ${file} instead of once:\n${find}`,
    );
  }
  return parts.join(replace);
}

/** Returns the changed sources by file. */
export function mutatedFiles({ name, edits }: Mutant): ReadonlyMap<string, string> {
  const files = new Map<string, string>();
  for (const edit of edits) {
    const source = files.get(edit.file) ?? readFileSync(`${root}/${edit.file}`, 'utf8');
    files.set(edit.file, applyEdit(source, edit, name));
  }
  return files;
}
