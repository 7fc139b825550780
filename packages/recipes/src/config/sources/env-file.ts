import { invalidArgument } from '../../core/errors.ts';
import { faultAt, readText } from '../../core/files/text-file.ts';
import { expandAdvice, refers, replaced, type Variables } from './expand.ts';

/** Last line of a file that sets a variable, or is meant to. */
interface Line {
  readonly number: number;
  /** Set if the value is in single quotes or backticks, where nothing is a reference. */
  readonly isLiteral?: boolean;
  readonly fault?: string | undefined;
}

interface Definition extends Partial<Line> {
  readonly path: string;
  readonly name: string;
  readonly value: string;
}

/**
 * Returns the variables of the process, and those of `.env` files that the process does not have. Later files override earlier
 * ones. Skips a missing file, because it usually exists only in development.
 *
 * Reading a variable throws if its file has a value that was probably meant otherwise. Those that nobody reads may belong to other tools.
 */
export async function readVariables(paths: readonly string[], expand: boolean | undefined): Promise<Variables> {
  const definitions: Definition[] = [];
  for (const path of paths) {
    const text = await readText(path, '');
    if (text === '') continue;
    // Node's own parser ends a quoted text at an escaped quote.
    const { parse } = await import('dotenv');
    const values = new Map(Object.entries(parse(text)));
    const lines = linesIn(text, parse);
    for (const name of new Set([...values.keys(), ...lines.keys()])) {
      const value = values.get(name) ?? '';
      assertClosed({ path, text, name, value });
      definitions.push({ path, name, value, ...lines.get(name) });
    }
  }
  const isSet = (name: string): boolean => Object.hasOwn(process.env, name) || definitions.some((one) => one.name === name);
  /** @param referring - definitions that have led here. They are skipped, so `A=${A}` refers to an earlier file */
  const read = (name: string, referring: readonly Definition[]): string | undefined => {
    if (Object.hasOwn(process.env, name)) return process.env[name];
    const definition = definitions.findLast((one) => one.name === name && !referring.includes(one));
    if (definition === undefined) return undefined;
    const { path, number, value, isLiteral, fault } = definition;
    const refuse = (cause: string): never => {
      throw invalidArgument(`${path}${number === undefined ? '' : `, line ${number}`}: ${cause}`);
    };
    if (fault !== undefined) refuse(fault);
    if (isLiteral === true || expand === false) return value;
    const variables: Variables = (other) => read(other, [...referring, definition]);
    if (expand === true) return replaced(value, variables, (cause) => refuse(`${name} ${cause}`));
    return refers(value, isSet) ? refuse(`${name} refers to variables: ${expandAdvice}, or put it in single quotes`) : value;
  };
  return (name) => read(name, []);
}

/** Returns the line of each variable. It has a fault if the parser skips it, cuts its value at a #, or keeps an escape. */
function linesIn(text: string, parse: (text: string) => Record<string, string>): ReadonlyMap<string, Line> {
  const lines = text.split(/\r\n?|\n/);
  const all = parse(text);
  const found = new Map<string, Line>();
  for (let at = 0; at < lines.length; at++) {
    const line = lines[at] ?? '';
    const number = at + 1;
    const [name, first = ''] = Object.entries(parse(line))[0] ?? [];
    if (name === undefined) {
      // For Docker and a shell, a name alone passes on the variable of the host. No value is lost.
      if (/^\s*(?:export\s+)?\w+(?:\s+#.*|\s*)$/.test(line)) continue;
      // Null characters come from a line that PowerShell has appended.
      const meant = /^\s*(?:set\s+|export\s+|\$env:)?([a-z_]\w*)/i.exec(line.replaceAll('\0', ''))?.[1];
      if (meant !== undefined && !Object.hasOwn(all, meant))
        found.set(meant, { number, fault: `this does not set ${meant}: write ${meant}=value in UTF-8, or begin a comment with #` });
      continue;
    }
    const quote = /^[^=:]*[=:]\s*(["'`])/.exec(line)?.[1];
    // A value continues up to the next quote, if the parser reads it differently together with those lines.
    let end = at + 1;
    while (quote !== undefined && end < lines.length && !lines[end]?.replaceAll(`\\${quote}`, '').includes(quote)) end++;
    const value = quote === undefined ? first : (parse(lines.slice(at, end + 1).join('\n'))[name] ?? '');
    if (value !== first) at = end;
    const isLiteral = (quote ?? '"') !== '"';
    let fault: string | undefined;
    if (quote === undefined && /^[^#]*[^\s#]#/.test(line))
      fault = `a # ends the value of ${name}: put the value in single quotes, or write a space before a comment`;
    else if ((quote === '"' && value.includes('\\"')) || (!isLiteral && value.includes('\\${')))
      fault = `\\" and \\\${ are no escapes in ${name}: write the value itself, in single quotes`;
    found.set(name, { number, isLiteral, fault });
  }
  return found;
}

/** Rejects a value whose opening quote the parser has taken as a part of it. */
function assertClosed({ path, text, name, value }: Record<'path' | 'text' | 'name' | 'value', string>): void {
  if (!/^["'`]/.test(value) || value.includes(value.charAt(0), 1)) return;
  const start = new RegExp(`^[ \\t]*(?:export +)?${RegExp.escape(name)}[ \\t]*[=:][ \\t]*${value.charAt(0)}`, 'm');
  const at = text.search(start);
  if (at >= 0) throw faultAt(path, text, at, `the value of ${name} begins with a quote that is not closed`);
}
