const missingComma = 'expected a comma or the end of the list or object';

export interface JsonFault {
  /** Position in the text. */
  readonly offset: number;
  readonly cause: string;
}

const space = /[ \t\n\r]*/y;
const text = /"(?:(?!["\\])[ -\uFFFF]|\\(?:["\\/bfnrt]|u[\da-fA-F]{4}))*"/y;
const word = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null/y;

/**
 * Finds the first syntax error of a text that `JSON.parse` refused. The message of `JSON.parse` lacks the position in some
 * versions of Node, and quotes the text, which may be secret. `jsonc-parser` finds the same lines, but its main entry fails to load
 * in a bundle that esbuild makes for Node.
 */
export function jsonFault(source: string): JsonFault {
  try {
    new Reader(source).readAll();
  } catch (error) {
    if (error instanceof Fault) return error;
    throw error;
  }
  return { offset: 0, cause: 'the file is not valid JSON' };
}

/** Returns the positions of the names that occur again in their object. The text must be valid JSON. */
export function repeatedNames(source: string): readonly number[] {
  const open: Set<string>[] = [];
  const repeated: number[] = [];
  for (const { 0: token, 1: name, 2: colon, index } of source.matchAll(/("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|[{}]/g)) {
    if (token === '{') open.push(new Set());
    else if (token === '}') open.pop();
    if (name === undefined || colon === undefined) continue;
    const plain: string = JSON.parse(name);
    // Some files use such names for comments.
    if (open.at(-1)?.has(plain) && !/^(?:\/\/|#|[_$]*comment$)/.test(plain)) repeated.push(index);
    open.at(-1)?.add(plain);
  }
  return repeated;
}

class Fault extends Error implements JsonFault {
  readonly offset: number;
  override readonly cause: string;

  constructor(offset: number, cause: string) {
    super(cause);
    this.offset = offset;
    this.cause = cause;
  }
}

class Reader {
  readonly #source: string;
  #at = 0;

  constructor(source: string) {
    this.#source = source;
  }

  readAll(): void {
    this.#value();
    this.#skip(space);
    if (this.#at < this.#source.length) this.#fail('unexpected text after the end of the value');
  }

  #value(): void {
    if (this.#takes('{')) this.#list('}', () => this.#member());
    else if (this.#takes('[')) this.#list(']', () => this.#value());
    else if (!this.#skip(text) && !this.#skip(word)) this.#fail('expected a value (text needs double quotes)');
  }

  #member(): void {
    this.#skip(space);
    if (!this.#skip(text)) this.#fail('expected a name in double quotes');
    if (!this.#takes(':')) this.#fail('expected a colon after the name');
    this.#value();
  }

  #list(end: string, item: () => void): void {
    if (this.#takes(end)) return;
    do {
      this.#skip(space);
      if (this.#source[this.#at] === end) this.#fail('unexpected comma after the last item');
      item();
    } while (this.#takes(','));
    if (!this.#takes(end)) this.#fail(missingComma);
  }

  #takes(character: string): boolean {
    this.#skip(space);
    if (this.#source[this.#at] !== character) return false;
    this.#at++;
    return true;
  }

  #skip(pattern: RegExp): boolean {
    pattern.lastIndex = this.#at;
    const length = pattern.exec(this.#source)?.[0].length ?? 0;
    this.#at += length;
    return length > 0;
  }

  #fail(cause: string): never {
    const character = this.#source[this.#at];
    if (character === undefined) throw new Fault(this.#at, 'unexpected end of the file');
    if (character === '\u00A0') throw new Fault(this.#at, 'JSON does not accept a no-break space here: replace it with a normal space');
    if (character === '/' || character === '#') throw new Fault(this.#at, 'JSON does not support comments: remove them, or use YAML');
    throw new Fault(
      this.#at,
      character === '"' && cause !== missingComma ? 'a text is not closed on its line, or contains an invalid escape' : cause,
    );
  }
}
