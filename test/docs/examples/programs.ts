// Joins the code blocks of a page into programs, by the rules in CONTRIBUTING.md.
import { blocksOf, readPage } from '@conclave/testkit';

export interface ProgramOptions {
  /** Words after the opening fence of the blocks to take. Default: `js` and `ts`. */
  readonly languages?: readonly string[];
  /** Code that runs before the blocks. It declares the names that the page leaves to the reader. */
  readonly before?: string;
  /** Code that runs after the blocks. It closes whatever the page leaves open. */
  readonly after?: string;
  /** Code that runs after a statement of the page, by the text of that statement. */
  readonly afterStatement?: Readonly<Record<string, string>>;
  /** Ends the scope of each later block with that block. Later blocks then see only the names of the first. */
  readonly areIndependent?: boolean;
}

export const importPattern = /^ *import [^;]*';.*\n/gm;
const closingLines = /(?<=\n)(await \w+\.close\(\);.*\n)+$/;

/** Returns true if the page says that its first example does not exit by itself. */
export function keepsRunning(page: string): boolean {
  return /later\s+examples\s+continue\s+it/.test(readPage(page));
}

/** Returns the programs of a page, without its first example if no block continues that. */
export function programsOf(page: string, options: ProgramOptions = {}): readonly string[] {
  const groups: string[][] = [];
  for (const block of blocksOf(page, options.languages)) {
    const group = groups.at(-1);
    if (group === undefined || (importsConnect(block) && group.some(importsConnect))) groups.push([block]);
    else group.push(block);
  }
  const [firstExample] = blocksOf(page);
  return groups.filter((blocks) => blocks.length > 1 || blocks[0] !== firstExample).map((blocks) => joinBlocks(blocks, options));
}

function importsConnect(block: string): boolean {
  return /^ *import \{[^}]*\bconnect\b/m.test(block);
}

function joinBlocks(blocks: readonly string[], options: ProgramOptions): string {
  const { before = '', after = '', afterStatement = {}, areIndependent = false } = options;
  const extended = (block: string): string =>
    Object.entries(afterStatement).reduce((code, [statement, added]) => code.replace(statement, () => `${statement}\n${added}`), block);
  const all = [`${before}\n`, ...blocks.map(extended)];
  const [prelude, first = '', ...later] = all.map((code) => code.replaceAll(importPattern, ''));
  const scopes = areIndependent
    ? [...later.map((code) => `{\n${code}}`), after]
    : [...later.map((code) => `{\n${code}`), after, '}'.repeat(later.length)];
  const closing = closingLines.exec(first)?.[0] ?? '';
  return [...importsOf(all), prelude, first.replace(closingLines, ''), ...scopes, closing].join('\n');
}

/** Returns the import statements of some blocks, with each name once. */
export function importsOf(blocks: readonly string[]): readonly string[] {
  const statements = blocks.flatMap((code) => code.match(importPattern) ?? []);
  const single = statements.flatMap((statement) => {
    const [, start, names, from] = /(import (?:type )?)\{([^}]*)\}( from '.*?';)/.exec(statement) ?? [];
    if (names === undefined) return [statement.trim()];
    return names.split(',').flatMap((name) => (name.trim() === '' ? [] : [`${start}{ ${name.trim()} }${from}`]));
  });
  return [...new Set(single)];
}

/** Returns the comments after the calls of `console.log`. */
export function commentsOf(code: string): readonly string[] {
  return [...code.matchAll(/console\.log\(.*\/\/ (.*)$/gm)].map(([, comment = '']) => comment);
}

/**
 * Returns the expected output of an example, from the comments after `console.log`. Ignores text after a colon; `…` matches
 * anything.
 */
export function promisesOf(code: string): readonly RegExp[] {
  return commentsOf(code).map((comment) => {
    const parts = comment.split(': ')[0]?.split('…') ?? [];
    const fixedParts = comment.startsWith('{') ? comment.split('…') : parts;
    return new RegExp(`^${fixedParts.map(RegExp.escape).join('.*')}$`);
  });
}
