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

/** Returns the sections of level 2 of a page by their anchors, each as a page of its own: its headings move up by one level. */
export function sectionsOf(file: string): ReadonlyMap<string, string> {
  const [, ...sections] = readFileSync(file, 'utf8').split(/^(?=## )/m);
  const anchorOf = (text: string): string =>
    `${/^## (.*)/.exec(text)?.[1]}`
      .toLowerCase()
      .replaceAll(/[^\p{L}\p{N} _-]/gu, '')
      .replaceAll(' ', '-');
  return new Map(sections.map((text) => [anchorOf(text), text.replaceAll(/^#(?=#+ )/gm, '')]));
}

/** Returns the text of a page, or with `FILE#anchor` of one of its {@link sectionsOf}. */
export function readPage(page: string): string {
  const [file = '', anchor] = page.split('#');
  const text = anchor === undefined ? readFileSync(file, 'utf8') : sectionsOf(file).get(anchor);
  if (text === undefined) throw new Error(`${file} has no section ${anchor}`);
  return text;
}

/** Returns the blocks of a page that are in one of these languages. */
export function readBlocks(page: string, languages: readonly string[] = ['js', 'ts']): readonly CodeBlock[] {
  return parseBlocks(readPage(page)).filter(({ language }) => languages.includes(language));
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
