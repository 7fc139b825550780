import { readFile } from 'node:fs/promises';
import type { Document, ErrorCode } from 'yaml';
import { invalidArgument } from '../core/errors.ts';
import { decodeText, faultAt } from '../core/text-file.ts';
import { expand, type Variables } from './expand.ts';
import { jsonFault, repeatedNames } from './json-fault.ts';
import { type Fragment, isPlain, type Setting } from './setting.ts';
import { typedJson, typedScalar, valueFields } from './typed.ts';

type Parsed = { readonly content: unknown } & Pick<Setting, 'flaws' | 'fragments'>;

/**
 * Reads a JSON or YAML file in any encoding that editors save. Errors name the file, the line and the cause, and never quote the
 * content.
 *
 * @param variables - replace references such as `${NAME}`. Default: references stay as they are
 */
export async function readConfigFile(path: string, variables?: Variables): Promise<Setting> {
  const read = /\.json$/i.test(path) ? fromJson : /\.ya?ml$/i.test(path) ? fromYaml : undefined;
  if (read === undefined) throw invalidArgument(`the file ${path} must have a name that ends in .json, .yaml or .yml`);
  const text = await readText(path);
  // An interrupted write also leaves an empty file, so an empty file does not mean "no settings".
  if (text.trim() === '') throw invalidArgument(`the file ${path} is empty`);
  const { content, ...remarks } = await read(text, path);
  const { content: whole, expanded } = variables === undefined ? { content, expanded: [] } : expand(content, variables, path);
  const { value, typed } = valueFields(whole ?? {});
  if (!isPlain(value))
    throw invalidArgument(`${path} must contain settings by name, not ${Array.isArray(value) ? 'a list' : `a ${typeof value}`}`);
  return { layer: 'file', key: path, revision: undefined, by: undefined, path: [], value, typed, expanded, ...remarks };
}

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
    const { parse } = (await import('dotenv')).default;
    for (const [name, value] of Object.entries(parse(text))) {
      assertClosed({ path, text, name, value });
      fromFiles.set(name, value);
    }
    const dropped = droppedLines(text, parse).slice(0, 10);
    if (dropped.length > 0) warn(`${path} sets no variable in line ${dropped.join(', ')}: write NAME=value, or begin a comment with #`);
  }
  return (name) => (Object.hasOwn(process.env, name) ? process.env[name] : fromFiles.get(name));
}

/** Returns the numbers of the lines that the parser skips, apart from comments and empty lines. */
function droppedLines(text: string, parse: (text: string) => Record<string, string>): readonly number[] {
  const lines = text.split(/\r\n?|\n/);
  const dropped: number[] = [];
  for (let at = 0; at < lines.length; at++) {
    const line = lines[at] ?? '';
    if (/^\s*(?:#|$)/.test(line)) continue;
    const [name, value] = Object.entries(parse(line))[0] ?? [];
    if (name === undefined) dropped.push(at + 1);
    const quote = /^[^=:]*[=:]\s*(["'`])/.exec(line)?.[1];
    if (name === undefined || quote === undefined) continue;
    // A value continues up to the next quote, if the parser reads it differently together with those lines.
    let end = at + 1;
    while (end < lines.length && !lines[end]?.replaceAll(`\\${quote}`, '').includes(quote)) end++;
    if (parse(lines.slice(at, end + 1).join('\n'))[name] !== value) at = end;
  }
  return dropped;
}

/** Rejects a value whose opening quote the parser has taken as a part of it. */
function assertClosed({ path, text, name, value }: Record<'path' | 'text' | 'name' | 'value', string>): void {
  if (!/^["'`]/.test(value) || value.includes(value.charAt(0), 1)) return;
  const start = new RegExp(`^[ \\t]*(?:export +)?${name.replaceAll('.', '\\.')}[ \\t]*[=:][ \\t]*${value.charAt(0)}`, 'm');
  const at = text.search(start);
  if (at >= 0) throw faultAt(path, text, at, `the value of ${name} begins with a quote that is not closed`);
}

/** Reads a text file in any encoding that editors save. @param ifMissing - Default: a missing file is an error */
export async function readText(path: string, ifMissing?: string): Promise<string> {
  let bytes: Uint8Array;
  try {
    bytes = await readFile(path);
  } catch (error) {
    if (ifMissing !== undefined && (error as NodeJS.ErrnoException).code === 'ENOENT') return ifMissing;
    throw invalidArgument(`the file ${path} cannot be read: ${(error as Error).message}`);
  }
  return decodeText(bytes, path);
}

async function fromJson(text: string, path: string): Promise<Parsed> {
  try {
    const content = typedJson(text);
    const flaws = repeatedNames(text).map((at) => `line ${lineAt(text, at)}: a name occurs twice, and only its last value counts`);
    return { content, flaws };
  } catch {
    const { offset, cause } = jsonFault(text);
    throw faultAt(path, text, offset, cause);
  }
}

const needsQuotes = 'put a text that begins with one of ! & * | > % @ ` [ { or contains ": " in quotes';

/** Causes by the parser's error code. The messages of the parser quote the content, which may be secret. */
const yamlCauses: Partial<Record<ErrorCode, string>> = {
  BAD_DIRECTIVE: 'a line that begins with % is not a known directive',
  BAD_DQ_ESCAPE: 'a text in double quotes contains an invalid escape: use single quotes, or double the backslash',
  BAD_INDENT: 'the indentation is wrong, or a bracket is not closed',
  DUPLICATE_KEY: 'a name occurs twice',
  MISSING_CHAR: 'a closing quote or bracket, a comma, a colon or a space is missing',
  MULTILINE_IMPLICIT_KEY: 'a name must be on one line with its colon: check the indentation and the colons',
  BLOCK_AS_IMPLICIT_KEY: 'a second name follows on the same line, or the indentation is wrong: put a text that contains ": " in quotes',
  MULTIPLE_DOCS: 'a second document begins here: remove the line ---',
  TAB_AS_INDENT: 'YAML does not accept tabs as indentation: use spaces',
  TAG_RESOLVE_FAILED: 'a value begins with ! and is not a known tag: put it in quotes',
};

async function fromYaml(text: string, path: string): Promise<Parsed> {
  const { isCollection, parseDocument, visit } = await import('yaml');
  const document = parseDocument(text, { merge: true, prettyErrors: false, logLevel: 'error' });
  const fault = document.errors[0] ?? document.warnings[0];
  const noBreakSpace = text.search(/(?<=^ *|: *)\u00A0/m);
  if (fault !== undefined && fault.code !== 'MULTIPLE_DOCS' && noBreakSpace >= 0)
    throw faultAt(path, text, noBreakSpace, 'YAML does not accept a no-break space here: replace it with a normal space');
  if (fault !== undefined && text.startsWith('${', fault.pos[0] - 1))
    throw faultAt(path, text, fault.pos[0], 'within [ ] or { }, put a reference to a variable in quotes');
  if (fault !== undefined) throw faultAt(path, text, fault.pos[0], yamlCauses[fault.code] ?? `this is not valid YAML: ${needsQuotes}`);
  visit(document, {
    Scalar: (place, scalar) => {
      const { type, tag, source, value } = scalar;
      if (type !== 'PLAIN' || tag !== undefined || source === undefined || value === null) return;
      if (place !== 'key') scalar.value = typedScalar(source, value);
      // A name such as 1.10 stays as it is.
      else if (/^-?\d+(?:\.\d+)?$/.test(source)) scalar.value = source;
    },
    Pair: (_, { key }) => {
      if (isCollection(key))
        throw faultAt(path, text, key.range?.[0] ?? 0, 'a name begins with [ or {: put a text that contains a comma or a brace in quotes');
    },
    Alias: (_, alias, within) => {
      const anchored = alias.resolve(document);
      const at = alias.range?.[0] ?? 0;
      if (anchored === undefined) throw faultAt(path, text, at, 'a value begins with * and names no earlier anchor: put it in quotes');
      if (within.includes(anchored)) throw faultAt(path, text, at, 'an alias refers to a value that contains it');
    },
  });
  try {
    return { content: document.toJS(), fragments: await fragmentsIn(document, text) };
  } catch {
    throw invalidArgument(`${path}: a merge key << refers to something other than names with values, or there are too many aliases`);
  }
}

/** Returns the names within braces that have no colon, or that follow a text and its comma without a space. */
async function fragmentsIn(document: Document, text: string): Promise<readonly Fragment[]> {
  const { isNode, isScalar, visit } = await import('yaml');
  const fragments: Fragment[] = [];
  visit(document, {
    Map: (_, map) => {
      for (const [at, pair] of map.flow === true ? map.items.entries() : []) {
        const start = (isNode(pair.key) && pair.key.range?.[0]) || 0;
        const before = map.items[at - 1]?.value;
        const isJoined = text[start - 1] === ',' && (before === null || (isScalar(before) && before.type === 'PLAIN'));
        const hasValue = isScalar(pair.value) ? pair.value.value !== null : pair.value !== null;
        if (pair.value !== null && !isJoined) continue;
        const alone = Object.assign(map.clone(), { items: [pair] });
        const cause = 'a name within { } is unknown or has no value: put a text that contains a comma or a brace in quotes';
        for (const name of Object.keys(alone.toJS(document)))
          fragments.push({ name, hasValue, reason: `line ${lineAt(text, start)}: ${cause}` });
      }
    },
  });
  return fragments;
}

function lineAt(text: string, offset: number): number {
  return text.slice(0, offset).split('\n').length;
}
