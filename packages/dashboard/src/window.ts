import { type ProcessInfo, withoutSecrets } from '@conclave/recipes/operations';

/** Part of a list that a page shows. Only that part is sent, however long the list is. */
export interface Window {
  /** Words that must all occur in a row. */
  readonly search?: string | undefined;
  /** Exact name of a row. */
  readonly name?: string | undefined;
  /** Leaves out the rows that need no attention. */
  readonly isTroubled?: boolean | undefined;
  /** Number of rows to skip. */
  readonly offset?: number | undefined;
}

export interface Rows<Row> {
  readonly rows: readonly Row[];
  readonly offset: number;
  /** Number of rows of a full page. */
  readonly size: number;
  /** Number of rows that the window selects, on all pages. */
  readonly matching: number;
  readonly total: number;
}

export const pageRows = 50;

/** Describes the items of a list. */
export interface Items<Item> {
  /** Returns the texts to search in, beginning with the name. Default: none. */
  wordsOf?(item: Item): readonly (string | null | undefined)[];
  /** Returns whether an item needs attention. Default: true for every item. */
  hasTrouble?(item: Item): boolean;
}

/** Returns the items that a window selects, on all its pages. */
export function selected<Item>(items: readonly Item[], window: Window, { wordsOf = () => [], hasTrouble }: Items<Item>): readonly Item[] {
  const { search = '', name, isTroubled } = window;
  const wanted = `${search}`.toLowerCase().split(/\s+/).filter(Boolean);
  const hasAll = (words: readonly unknown[]): boolean => {
    const text = words.join('\n').toLowerCase();
    return wanted.every((word) => text.includes(word));
  };
  return items.filter((item) => {
    if (isTroubled && hasTrouble?.(item) === false) return false;
    if (name !== undefined) return wordsOf(item)[0] === name;
    if (wanted.length === 0) return true;
    const [first, ...others] = wordsOf(item);
    // A match within a secret would confirm a guess. Masking takes longer than searching, so only matches are masked.
    return hasAll([first, ...others]) && hasAll(Object.values(withoutSecrets({ name: first, others })).flat());
  });
}

/** Returns the page of a list that a window shows. */
export function rowsOf<Item>(items: readonly Item[], window: Window, kind: Items<Item>): Rows<Item> {
  const matching = selected(items, window, kind);
  const lastPage = Math.floor((matching.length - 1) / pageRows) * pageRows;
  const offset = Math.max(0, Math.min(Math.floor(Number(window.offset)) || 0, lastPage));
  return { rows: matching.slice(offset, offset + pageRows), offset, size: pageRows, matching: matching.length, total: items.length };
}

export function mapRows<Item, Row>(list: Rows<Item>, rowOf: (item: Item) => Row): Rows<Row> {
  return { ...list, rows: list.rows.map((item) => rowOf(item)) };
}

/** Returns the words by which a search finds a process. */
export function processText(process: ProcessInfo | null | undefined): string {
  return process ? `${process.application} ${process.host} ${process.pid}` : '';
}
