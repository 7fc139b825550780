import type { JSONVisitor, printParseErrorCode as nameOfCode } from 'jsonc-parser';

export interface JsonFault {
  /** Position in the text. */
  readonly offset: number;
  readonly cause: string;
}

const badText = 'a text is not closed on its line, or contains an invalid escape';
const comment = 'JSON does not support comments: remove them, or use YAML';

/** Causes for characters that the parser only reports as unknown. */
const causesByCharacter: Readonly<Record<string, string>> = {
  '#': comment,
  '\u00A0': 'JSON does not accept a no-break space here: replace it with a normal space',
};

const causes: Partial<Record<ReturnType<typeof nameOfCode>, string>> = {
  ColonExpected: 'expected a colon after the name',
  CommaExpected: 'expected a comma or the end of the list or object',
  EndOfFileExpected: 'unexpected text after the end of the value',
  InvalidCharacter: badText,
  InvalidCommentToken: comment,
  InvalidEscapeCharacter: badText,
  InvalidUnicode: badText,
  PropertyNameExpected: 'expected a name in double quotes, and no comma after the last item',
  UnexpectedEndOfString: badText,
  ValueExpected: 'expected a value, and no comma after the last item',
};

/**
 * Finds the first syntax error of a text that `JSON.parse` refused. The message of `JSON.parse` lacks the position in some
 * versions of Node, and quotes the text, which may be secret.
 */
export async function jsonFault(source: string): Promise<JsonFault> {
  const { printParseErrorCode, visit } = await import('jsonc-parser');
  let first: JsonFault | undefined;
  const onError: JSONVisitor['onError'] = (code, offset) => {
    const cause = causes[printParseErrorCode(code)] ?? 'this is not JSON: put names and texts in double quotes';
    first ??= { offset, cause: causesByCharacter[source.charAt(offset)] ?? cause };
  };
  visit(source, { onError }, { disallowComments: true });
  if (first !== undefined && first.offset >= source.trimEnd().length) return { ...first, cause: 'unexpected end of the file' };
  return first ?? { offset: 0, cause: 'the file is not valid JSON' };
}

/** Returns the positions of the names that occur again in their object. The text must be valid JSON. */
export async function repeatedNames(source: string): Promise<readonly number[]> {
  const { visit } = await import('jsonc-parser');
  const open: Set<string>[] = [];
  const repeated: number[] = [];
  visit(source, {
    onObjectBegin: () => void open.push(new Set()),
    onObjectEnd: () => void open.pop(),
    onObjectProperty(name, offset) {
      // Some files use such names for comments.
      if (open.at(-1)?.has(name) && !/^(?:\/\/|#|[_$]*comment$)/.test(name)) repeated.push(offset);
      open.at(-1)?.add(name);
    },
  });
  return repeated;
}
