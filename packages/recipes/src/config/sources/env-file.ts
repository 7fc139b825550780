import { invalidArgument } from '../../core/errors.ts';
import { faultAt, readText } from '../../core/files/text-file.ts';
import type { Variables } from './expand.ts';

/**
 * Returns the variables of the process, and those of `.env` files that the process does not have. Later files override earlier
 * ones. Skips a missing file, because it usually exists only in development.
 *
 * Reading a variable throws if its file has a value that was probably meant otherwise. Those that nobody reads may belong to other tools.
 */
export async function readVariables(paths: readonly string[]): Promise<Variables> {
  const fromFiles = new Map<string, { readonly value?: string; readonly fault?: string }>();
  for (const path of paths) {
    const text = await readText(path, '');
    if (text === '') continue;
    // Node's own parser ends a quoted text at an escaped quote.
    const { parse } = await import('dotenv');
    const faults = doubtfulValues(text, parse);
    for (const [name, value] of Object.entries(parse(text))) {
      assertClosed({ path, text, name, value });
      fromFiles.set(name, { value });
    }
    for (const [name, fault] of faults) fromFiles.set(name, { fault: `${path}, ${fault}` });
  }
  return (name) => {
    if (Object.hasOwn(process.env, name)) return process.env[name];
    const { value, fault } = fromFiles.get(name) ?? {};
    if (fault !== undefined) throw invalidArgument(fault);
    return value;
  };
}

/** Returns, by variable, where the parser skips its line, cuts its value at a #, or keeps references and escaped quotes. */
function doubtfulValues(text: string, parse: (text: string) => Record<string, string>): ReadonlyMap<string, string> {
  const lines = text.split(/\r\n?|\n/);
  const all = parse(text);
  const faults = new Map<string, string>();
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
        faults.set(meant, `line ${number}: this does not set ${meant}: write ${meant}=value in UTF-8, or begin a comment with #`);
      continue;
    }
    const quote = /^[^=:]*[=:]\s*(["'`])/.exec(line)?.[1];
    // A value continues up to the next quote, if the parser reads it differently together with those lines.
    let end = at + 1;
    while (quote !== undefined && end < lines.length && !lines[end]?.replaceAll(`\\${quote}`, '').includes(quote)) end++;
    const value = quote === undefined ? first : (parse(lines.slice(at, end + 1).join('\n'))[name] ?? '');
    if (value !== first) at = end;
    const hasReference = (quote ?? '"') === '"' && /\$\{[A-Za-z_]\w*(?::?-[^}]*)?\}/.test(value);
    faults.delete(name);
    if (quote === undefined && /^[^#]*[^\s#]#/.test(line))
      faults.set(name, `line ${number}: a # ends the value of ${name}: put the value in single quotes, or write a space before a comment`);
    else if (hasReference || (quote === '"' && value.includes('\\"')))
      faults.set(
        name,
        `line ${number}: \${NAME} and \\" are not replaced in ${name}: write the value itself, or keep the text, in single quotes`,
      );
  }
  return faults;
}

/** Rejects a value whose opening quote the parser has taken as a part of it. */
function assertClosed({ path, text, name, value }: Record<'path' | 'text' | 'name' | 'value', string>): void {
  if (!/^["'`]/.test(value) || value.includes(value.charAt(0), 1)) return;
  const start = new RegExp(`^[ \\t]*(?:export +)?${RegExp.escape(name)}[ \\t]*[=:][ \\t]*${value.charAt(0)}`, 'm');
  const at = text.search(start);
  if (at >= 0) throw faultAt(path, text, at, `the value of ${name} begins with a quote that is not closed`);
}
