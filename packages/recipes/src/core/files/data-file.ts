import type { Document, ErrorCode } from 'yaml';
import { invalidArgument } from '../errors.ts';
import { jsonFault } from './json-fault.ts';
import { faultAt } from './text-file.ts';

/** Content of a file of settings or flags. Errors name the file, the line and the cause, and never quote the content. */
export interface DataFile {
  /** Name of the file for messages. */
  readonly path: string;
  readonly text: string;
}

export interface YamlOptions {
  /** Reads every name as text. */
  readonly stringKeys?: boolean;
  /** Accepts unknown tags and directives. */
  readonly ignoresWarnings?: boolean;
}

const needsQuotes = 'put a text that begins with one of ! & * | > % @ ` [ { or contains ": " in quotes';

/** Causes by the parser's error code. The messages of the parser quote the content, which may be secret. */
const yamlCauses: Partial<Record<ErrorCode, string>> = {
  BAD_DIRECTIVE: 'a line that begins with % is not a known directive',
  BAD_DQ_ESCAPE: 'a text in double quotes contains an invalid escape: use single quotes, or double the backslash',
  BAD_INDENT: 'the indentation is wrong, or a bracket is not closed',
  DUPLICATE_KEY: 'a name occurs twice: remove one of them',
  MISSING_CHAR: 'a closing quote or bracket, a comma, a colon or a space is missing',
  MULTILINE_IMPLICIT_KEY: 'a name must be on one line with its colon: check the indentation and the colons',
  BLOCK_AS_IMPLICIT_KEY: 'a second name follows on the same line, or the indentation is wrong: put a text that contains ": " in quotes',
  TAB_AS_INDENT: 'YAML does not accept tabs as indentation: use spaces',
  TAG_RESOLVE_FAILED: 'a value begins with ! and is not a known tag: put it in quotes',
};

export async function parseJsonFile({ path, text }: DataFile, parse: (text: string) => unknown = JSON.parse): Promise<unknown> {
  try {
    return parse(text);
  } catch {
    const { offset, cause } = await jsonFault(text);
    throw faultAt(path, text, offset, cause);
  }
}

/** Returns the documents of a YAML file, without the empty ones. */
export async function parseYamlFile(file: DataFile, options: YamlOptions = {}): Promise<readonly Document.Parsed[]> {
  const { path, text } = file;
  const { stringKeys = false, ignoresWarnings = false } = options;
  const { isCollection, isScalar, parseAllDocuments, visit } = await import('yaml');
  const documents = parseAllDocuments(text, { merge: true, prettyErrors: false, logLevel: 'error', stringKeys });
  for (const { errors, warnings } of 'empty' in documents ? [documents] : documents) {
    const fault = errors[0] ?? (ignoresWarnings ? undefined : warnings[0]);
    if (fault !== undefined) throw yamlFault(file, fault.code, fault.pos[0]);
  }
  for (const document of documents) {
    visit(document, {
      Pair: (_, { key }) => {
        if (isCollection(key))
          throw faultAt(
            path,
            text,
            key.range?.[0] ?? 0,
            'a name begins with [ or {: put a text that contains a comma or a brace in quotes',
          );
      },
      Alias: (_, alias, within) => {
        const anchored = alias.resolve(document);
        const at = alias.range?.[0] ?? 0;
        if (anchored === undefined) throw faultAt(path, text, at, 'a value begins with * and names no earlier anchor: put it in quotes');
        if (within.includes(anchored)) throw faultAt(path, text, at, 'an alias refers to a value that contains it');
      },
    });
  }
  return documents.filter(({ contents }) => contents !== null && !(isScalar(contents) && contents.value === null));
}

function yamlFault({ path, text }: DataFile, code: ErrorCode, at: number): Error {
  const noBreakSpace = text.search(/(?<=^ *|: *)\u00A0/m);
  if (noBreakSpace >= 0)
    return faultAt(path, text, noBreakSpace, 'YAML does not accept a no-break space here: replace it with a normal space');
  if (text.startsWith('${', at - 1)) return faultAt(path, text, at, 'within [ ] or { }, put a reference to a variable in quotes');
  return faultAt(path, text, at, yamlCauses[code] ?? `the syntax of YAML does not allow this: ${needsQuotes}`);
}

/** Returns the only document; undefined if there is none. */
export function onlyDocument({ path, text }: DataFile, [first, second]: readonly Document.Parsed[]): Document.Parsed | undefined {
  if (second !== undefined) throw faultAt(path, text, second.range[0], 'a second document begins here: remove the line ---');
  return first;
}

export function contentOf({ path }: DataFile, document: Document): unknown {
  try {
    return document.toJS();
  } catch {
    throw invalidArgument(
      `${path}: a merge key << refers to something other than names with values, or there are too many aliases: write the values out`,
    );
  }
}
