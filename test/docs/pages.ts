import { readFileSync } from 'node:fs';
import { basename } from 'node:path';

/** Guides whose first example is a program of its own, which the later examples do not continue. */
const withSeparateFirst: ReadonlySet<string> = new Set(['connections.md', 'testing.md', 'users.md']);

/** Returns the code blocks of a page that are in one of these languages, including those in lists. */
export function blocksOf(page: string, languages: readonly string[] = ['js', 'ts']): readonly string[] {
  const blocks = [...readFileSync(page, 'utf8').matchAll(/^ *```(.*)\n([\s\S]*?)^ *```$/gm)];
  return blocks.filter(([, language = '']) => languages.includes(language)).map(([, , code = '']) => code);
}

/** Joins the examples of a guide into one program. */
export function programOf(page: string): string {
  return blocksOf(page)
    .slice(withSeparateFirst.has(basename(page)) ? 1 : 0)
    .join('\n');
}
