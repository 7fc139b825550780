import type { Listing } from '@conclave/recipes/operations';
import type { Feed } from '@conclave/sdk';
import type { CommonInput } from '../common-input.ts';
import { type Line, line, linesOf, type View } from './layout.ts';
import type { Terminal } from './terminal.ts';
import { tinted } from './text.ts';

/** List that can be read once or followed. */
export interface List<T> {
  read(): Promise<T>;
  watch(): Feed<T>;
  /** Narrows each result to the entries that the user has named. */
  select?(result: T): T;
  view(result: T): View;
}

/** Parts of `Context` that a watch uses. */
interface Watcher {
  readonly terminal: Terminal;
  readonly options: CommonInput;
  results<T>(feed: Feed<T>): AsyncIterable<T>;
}

const noticesMax = 10;

/** Returns the warnings that belong to a result. */
export function noticesOf({ isSynced, problems = [] }: Partial<Listing>): string[] {
  const notices = problems.slice(0, noticesMax).map(({ key, message }) => (message.includes(key) ? message : `${key}: ${message}`));
  if (problems.length > noticesMax) notices.push(`${problems.length - noticesMax} more problems are listed by --json`);
  return isSynced === false ? ['the store does not answer, so this may be old', ...notices] : notices;
}

/** Shows each result of a feed until the command is interrupted, and returns the last one. */
export async function follow<T extends Partial<Listing>>(list: List<T>, cli: Watcher, hide: (result: T) => T): Promise<T | undefined> {
  const { terminal, options } = cli;
  const notices = ({ isSynced, problems }: Partial<Listing>): string[] => noticesOf(hide({ isSynced, problems } as T));
  const isRedrawn = options.json !== true && terminal.canRedraw();
  const printChanges = changePrinter(terminal);
  let last: T | undefined;
  const redraw = (): void => {
    if (last !== undefined) terminal.redraw([notices(last).map((notice) => line(tinted('warn', 'warning: '), notice)), list.view(last)]);
  };
  using cleanup = new DisposableStack();
  // Keeps the ages current.
  if (isRedrawn) cleanup.adopt(setInterval(redraw, 1_000), clearInterval);
  for await (const whole of cli.results(list.watch())) {
    // A script would take the areas that are still being read for skipped ones.
    if (!isRedrawn && 'isPending' in whole && whole.isPending === true) continue;
    const result = list.select?.(whole) ?? whole;
    const earlier = last;
    last = result;
    if (isRedrawn) {
      redraw();
      continue;
    }
    if (options.json === true) terminal.printJson(result, 'line');
    else await printChanges(list.view(result));
    const known = notices(earlier ?? {});
    for (const notice of notices(result)) if (!known.includes(notice)) terminal.warn(notice);
    if (earlier?.isSynced === false && result.isSynced === true) terminal.say('The store answers again.');
  }
  return last;
}

/**
 * Returns a function that prints all lines at first, and later those that have gone (`-`) or come (`+`), with the time. The rows
 * of a table follow its header, which is printed again whenever a column grows.
 */
function changePrinter(terminal: Terminal): (view: View) => Promise<void> {
  const screen = { ...terminal.screenOf(), columns: Number.POSITIVE_INFINITY, hasColour: false, widths: new Map<string, number[]>() };
  let earlier: { readonly view: View } | undefined;
  let lastHeader: string | undefined;
  return async (view) => {
    const time = new Date().toISOString().replace(/\.\d+/, '');
    const lines = linesOf(view, screen);
    // The earlier view is laid out again, so that its rows get the new widths.
    const old = earlier && linesOf(earlier.view, screen);
    earlier = { view };
    if (old === undefined) return await terminal.write(lines.map(({ text }) => `${text}\n`).join(''));
    const missing = (from: readonly Line[], among: readonly Line[], sign: string): string[] => {
      const known = new Set(among.map(({ identity }) => identity));
      return from.flatMap(({ identity, text, header }, at) => {
        const isHeader = from[at + 1]?.header === text;
        if (identity === '' || isHeader || known.has(identity)) return [];
        const above = header === undefined || header === lastHeader ? '' : `${' '.repeat(time.length)}   ${header}\n`;
        lastHeader = header ?? lastHeader;
        return `${above}${time} ${sign} ${text}\n`;
      });
    };
    await terminal.write([...missing(old, lines, '-'), ...missing(lines, old, '+')].join(''));
  };
}
