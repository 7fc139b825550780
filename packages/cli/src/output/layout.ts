import { createRequire } from 'node:module';
import { withoutPasswords } from '@conclave/wire/internal/text';
import { type Span, spansOf, type Text, type Tone, tinted, tones } from './text.ts';

/** Rows whose columns are aligned. */
interface Grid {
  readonly header?: readonly string[];
  readonly rows: readonly (readonly Text[])[];
}

/** Lines and tables from top to bottom. Use `line` to join texts into one line. False and undefined are left out. */
export type View = string | Span | Grid | { readonly line: Text } | { readonly none: View } | false | undefined | readonly View[];

/** Line as it is printed, and the content by which a piped `--watch` recognises it. */
export interface Line {
  readonly text: string;
  readonly identity: string;
  /** Printed header of the table that has this line as a row. */
  readonly header?: string | undefined;
}

export interface Screen {
  /** Infinite for a pipe. */
  readonly columns: number;
  readonly hasColour: boolean;
  /** Default: the passwords of URLs are masked. */
  readonly showsPasswords?: boolean;
  /** Widths of the tables so far, by their header. With it, columns never narrow from one layout to the next. */
  readonly widths?: Map<string, number[]>;
}

export function line(...texts: readonly Text[]): View {
  return { line: texts };
}

/** Returns a text that breaks between words at the edge of the terminal. */
export function paragraph(text: Text): View {
  return { rows: [[text]] };
}

/** Returns a table, or `empty` if it has no rows. */
export function table(header: readonly string[], rows: readonly (readonly Text[])[], empty?: View): View {
  return rows.length === 0 ? empty && none(empty) : { header, rows };
}

/** Marks a view which says that there is nothing, so that the command names the namespaces that it has not looked at. */
export function none(view: View): View {
  return { none: view };
}

export function saysNone(view: View): boolean {
  return Array.isArray(view) ? view.some(saysNone) : typeof view === 'object' && 'none' in view;
}

/** Returns labels with their values. False and undefined stand for a pair that does not apply. */
export function details(pairs: readonly (readonly [string, Text] | false | undefined)[], tone: Tone = 'dim'): View {
  return { rows: pairs.flatMap((pair) => (pair ? [[tinted(tone, pair[0]), pair[1]]] : [])) };
}

/** Lays a view out. All of its text is escaped, and loses the passwords of URLs. */
export function linesOf(view: View, screen: Screen): Line[] {
  if (view === false || view === undefined) return [];
  if (typeof view === 'string' || 'tone' in view) return linesOf({ line: view }, screen);
  if ('none' in view) return linesOf(view.none, screen);
  if ('line' in view) {
    const spans = spansOn(screen, view.line);
    return [{ text: paint(spans, screen), identity: identityOf(spans) }];
  }
  return 'rows' in view ? gridLines(view, screen) : view.flatMap((part) => linesOf(part, screen));
}

function spansOn({ showsPasswords }: Screen, text: Text): Span[] {
  return spansOf(text).map((span) => (showsPasswords ? span : { ...span, text: masked(span.text) }));
}

/** Masks each string of compact JSON by itself, so that an `@` in a later one does not count as the end of a password. */
function masked(text: string): string {
  const parts = text.split(/(?="[,:\]}])/);
  return parts.map((part) => withoutPasswords(part, { sparesPorts: true })).join('');
}

let measure: ((text: string) => number) | undefined;

/** Returns the number of columns that a text takes. Loads the tables of Unicode only when a text needs them. */
export function widthOf(text: string): number {
  if (/^[ -~…→]*$/.test(text)) return text.length;
  measure ??= createRequire(import.meta.url)('string-width').default as (text: string) => number;
  return measure(text);
}

const gap = 2;
/** Width below which a column is not narrowed. */
const columnMin = 14;
/** Width above which a cell does not widen its column in a pipe, so that one long cell does not pad all rows. */
const paddingMax = 120;

function gridLines({ header, rows }: Grid, screen: Screen): Line[] {
  const cells = [...(header ? [header.map((title) => tinted('dim', title))] : []), ...rows].map((row) =>
    row.map((cell) => spansOn(screen, cell)),
  );
  const widths = (header && screen.widths?.getOrInsert(header.join(), [])) ?? [];
  for (const row of cells)
    for (const [at, cell] of row.entries()) widths[at] = Math.max(widths[at] ?? 0, Math.min(paddingMax, spansWidth(cell)));
  if (!narrow(widths, screen.columns) && header !== undefined)
    return linesOf(
      rows.map((row, at) => [at > 0 && '', details(header.map((title, column) => [title, row[column] ?? null]))]),
      screen,
    );
  const lines = cells.flatMap((row) => {
    const pieces = row.map((cell, at) => (Number.isFinite(screen.columns) ? wrap(cell, widths[at] as number) : [cell]));
    return Array.from({ length: Math.max(...pieces.map(({ length }) => length)) }, (_, depth) => ({
      text: pieces
        .map(
          ({ [depth]: piece = [] }, at) => paint(piece, screen) + ' '.repeat(Math.max(0, (widths[at] as number) - spansWidth(piece)) + gap),
        )
        .join('')
        .trimEnd(),
      identity: row.map(identityOf).join('\t'),
    }));
  });
  return header && screen.widths ? lines.map((one, at) => (at === 0 ? one : { ...one, header: lines[0]?.text })) : lines;
}

/** Narrows the widest columns until the row fits, and returns whether it does. The first comes last, because people copy names. */
function narrow(widths: number[], columns: number): boolean {
  for (let excess = widths.reduce((sum, width) => sum + width + gap, -gap) - columns; excess > 0; excess--) {
    const widest = Math.max(...widths.slice(1));
    const at = widest > columnMin ? widths.lastIndexOf(widest) : 0;
    if ((widths[at] as number) <= columnMin) return false;
    (widths[at] as number)--;
  }
  return true;
}

/** Breaks a cell into lines, between words where it can. */
function wrap(cell: readonly Span[], width: number): (readonly Span[])[] {
  if (spansWidth(cell) <= width) return [cell];
  const lines: Span[][] = [[]];
  let used = 0;
  for (const { text, tone } of cell) {
    for (const word of text.match(/ |[^ ]+/g) ?? []) {
      for (const piece of widthOf(word) > width ? word : [word]) {
        if (used + widthOf(piece) > width) {
          lines.push([]);
          used = 0;
          if (piece === ' ') continue;
        }
        lines.at(-1)?.push({ text: piece, tone });
        used += widthOf(piece);
      }
    }
  }
  return lines;
}

function spansWidth(spans: readonly Span[]): number {
  return spans.reduce((sum, { text }) => sum + widthOf(text), 0);
}

function identityOf(spans: readonly Span[]): string {
  return spans.map(({ text, identity }) => identity ?? text).join('');
}

function paint(spans: readonly Span[], { hasColour }: Screen): string {
  return spans.map(({ text, tone }) => (hasColour && tone !== 'plain' ? `\x1b[${tones[tone]}m${text}\x1b[0m` : text)).join('');
}
