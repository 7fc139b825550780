/** Reads the code blocks of the manual, for the tests that run them as printed. */
import { readFileSync } from 'node:fs';

export interface CodeBlock {
  /** Words after the opening fence. */
  readonly language: string;
  /** Text between the fences, with its last line break. */
  readonly code: string;
  /** Last heading of level 2 above the block. Empty before the first one. */
  readonly section: string;
  /** Prose between the previous block and this one. */
  readonly intro: string;
}

const blockPattern = /^ *```(.*)\n([\s\S]*?)^ *```$/gm;

/** Returns the code blocks of a Markdown text, including those in lists. */
export function parseBlocks(markdown: string): CodeBlock[] {
  let section = '';
  let end = 0;
  return [...markdown.matchAll(blockPattern)].map((match) => {
    const [whole, language = '', code = ''] = match;
    const intro = markdown.slice(end, match.index);
    section = intro.match(/(?<=^## ).*/gm)?.at(-1) ?? section;
    end = match.index + whole.length;
    return { language, code, section, intro };
  });
}

/** Returns the blocks of a page that are in one of these languages. */
export function readBlocks(page: string, languages: readonly string[] = ['js', 'ts']): readonly CodeBlock[] {
  return parseBlocks(readFileSync(page, 'utf8')).filter(({ language }) => languages.includes(language));
}

/** Returns only the code of {@link readBlocks}. */
export function blocksOf(page: string, languages?: readonly string[]): readonly string[] {
  return readBlocks(page, languages).map(({ code }) => code);
}

export function withoutBlocks(markdown: string): string {
  return markdown.replaceAll(blockPattern, '');
}

/** Finds blocks for a test, and records which of them it has not asked for. */
export class BlockChecklist {
  readonly #blocks: readonly CodeBlock[];
  readonly #taken = new Set<string>();

  constructor(blocks: readonly CodeBlock[]) {
    this.#blocks = blocks;
  }

  get unused(): readonly string[] {
    return this.#blocks.map(({ code }) => code).filter((code) => !this.#taken.has(code));
  }

  /** Returns the code of a block in this section. */
  below(heading: string, index = 0): string {
    return this.#take(this.#blocks.filter(({ section }) => section === heading)[index], `${index} below "${heading}"`);
  }

  /** Returns the code of the first block that contains this text. */
  containing(text: string): string {
    const block = this.#blocks.find(({ code }) => code.includes(text));
    return this.#take(block, `with "${text}"`);
  }

  #take(block: CodeBlock | undefined, description: string): string {
    if (block === undefined) throw new Error(`the page has no block ${description}`);
    this.#taken.add(block.code);
    return block.code;
  }
}
