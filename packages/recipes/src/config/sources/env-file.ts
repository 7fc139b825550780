import { faultAt, readText } from '../../core/files/text-file.ts';
import type { Variables } from './expand.ts';

/**
 * Returns the variables of the process, and those of `.env` files that the process does not have. Later files override earlier
 * ones. Skips a missing file, because it usually exists only in development.
 */
export async function readVariables(paths: readonly string[], warn: (message: string) => void): Promise<Variables> {
  const fromFiles = new Map<string, string>();
  for (const path of paths) {
    const text = await readText(path, '');
    if (text === '') continue;
    // The parser of Node 20 takes some comments for variables, and ends a quoted text at an escaped quote.
    const { parse } = await import('dotenv');
    for (const [name, value] of Object.entries(parse(text))) {
      assertClosed({ path, text, name, value });
      fromFiles.set(name, value);
    }
    const { dropped, cut, literal } = doubtfulLines(text, parse);
    if (literal.length > 0)
      warn(`${path}: \${NAME} and \\" stay as they are in line ${literal.join(', ')}: write the value itself, in single quotes`);
    if (cut.length > 0)
      warn(`${path}: a # ends the value in line ${cut.join(', ')}: put the value in quotes, or write a space before a comment`);
    if (dropped.length > 0) warn(`${path} sets no variable in line ${dropped.join(', ')}: write NAME=value, or begin a comment with #`);
  }
  return (name) => (Object.hasOwn(process.env, name) ? process.env[name] : fromFiles.get(name));
}

/**
 * Returns the numbers of the first lines that the parser skips, apart from comments and empty lines, and of those that it reads
 * unlike a shell: it cuts a value at any #, and keeps references and escaped quotes.
 */
function doubtfulLines(
  text: string,
  parse: (text: string) => Record<string, string>,
): Record<'dropped' | 'cut' | 'literal', readonly number[]> {
  const lines = text.split(/\r\n?|\n/);
  const dropped: number[] = [];
  const cut: number[] = [];
  const literal: number[] = [];
  for (let at = 0; at < lines.length; at++) {
    const line = lines[at] ?? '';
    if (/^\s*(?:#|$)/.test(line)) continue;
    const [name, value] = Object.entries(parse(line))[0] ?? [];
    if (name === undefined) dropped.push(at + 1);
    const quote = /^[^=:]*[=:]\s*(["'`])/.exec(line)?.[1];
    if (name !== undefined && quote === undefined && /^[^#]*[^\s#]#/.test(line)) cut.push(at + 1);
    const hasReference = (quote ?? '"') === '"' && /\$\{[A-Za-z_]\w*(?::?-[^}]*)?\}/.test(value ?? '');
    if (hasReference || (quote === '"' && value?.includes('\\"') === true)) literal.push(at + 1);
    if (name === undefined || quote === undefined) continue;
    // A value continues up to the next quote, if the parser reads it differently together with those lines.
    let end = at + 1;
    while (end < lines.length && !lines[end]?.replaceAll(`\\${quote}`, '').includes(quote)) end++;
    if (parse(lines.slice(at, end + 1).join('\n'))[name] !== value) at = end;
  }
  return { dropped: dropped.slice(0, 10), cut: cut.slice(0, 10), literal: literal.slice(0, 10) };
}

/** Rejects a value whose opening quote the parser has taken as a part of it. */
function assertClosed({ path, text, name, value }: Record<'path' | 'text' | 'name' | 'value', string>): void {
  if (!/^["'`]/.test(value) || value.includes(value.charAt(0), 1)) return;
  const start = new RegExp(`^[ \\t]*(?:export +)?${name.replaceAll('.', '\\.')}[ \\t]*[=:][ \\t]*${value.charAt(0)}`, 'm');
  const at = text.search(start);
  if (at >= 0) throw faultAt(path, text, at, `the value of ${name} begins with a quote that is not closed`);
}
