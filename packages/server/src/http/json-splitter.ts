import { StatusCode } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { refusal } from '../refusal.ts';

/** Maximum nesting of objects and arrays. Transactions nested as deep as the codec allows need 450 levels. */
const depthMax = 512;
/** Divides the limit of a request's length into the limit of its values. Parsing a million `{}` would block the member. */
const lengthPerValue = 16;
/** Length above which a name cannot be that of a field, even with escapes. */
const nameLengthMax = 256;
/** Maximum fields of an object. No message has twenty, and V8 is slow with objects that have very many. */
const fieldsMax = 1_000;

/** An open object or array. */
interface Level {
  /** Names of an object's fields so far. Undefined for an array. */
  readonly names: Set<string> | undefined;
  /** The level's meaning in a txn. */
  readonly role: 'txn' | 'operations' | 'operation' | undefined;
  /** Name of the current field. */
  name: string;
  commas: number;
}

/**
 * Finds the ends of JSON objects in text that arrives in pieces. Refuses an object as soon as it is too long, too deep or too wide,
 * or repeats a name. Leaves all other syntax to the parser.
 */
export class JsonSplitter {
  /** Set when an object was followed by something that starts no object. */
  isOver = false;
  readonly #lengthMax: number;
  readonly #maxTxnOps: number | undefined;
  readonly #levels: Level[] = [];
  #text = '';
  #values = 0;
  #isInString = false;
  #isEscaped = false;
  #expectsName = false;
  /** The name that is being read, with its escapes. */
  #name: string | undefined;
  #isFirst = true;

  /** @param maxTxnOps - set if the objects are txns */
  constructor(lengthMax: number, maxTxnOps: number | undefined) {
    this.#lengthMax = lengthMax;
    this.#maxTxnOps = maxTxnOps;
  }

  get isInObject(): boolean {
    return this.#levels.length > 0;
  }

  *split(piece: string): Generator<string> {
    for (let rest = piece; ;) {
      if (!this.isInObject) rest = rest.trimStart();
      if (rest === '') return;
      if (!this.isInObject && !rest.startsWith('{')) break;
      const end = this.#scan(rest);
      this.#keep(rest.slice(0, end));
      rest = rest.slice(end);
      if (this.isInObject) return;
      yield this.#text;
      this.#text = '';
      this.#values = 0;
      this.#isFirst = false;
    }
    if (this.#isFirst) throw new Error('the request must be a JSON object, such as {"key":"Zm9v"}');
    this.isOver = true;
  }

  #keep(text: string): void {
    this.#text += text;
    const valuesMax = Math.floor(this.#lengthMax / lengthPerValue);
    if (this.#text.length <= this.#lengthMax && this.#values <= valuesMax) return;
    const limit = this.#values > valuesMax ? `${valuesMax} values` : `${this.#lengthMax} characters`;
    const message = `the request has more than ${limit}: send less, or raise --max-request-bytes`;
    throw new StatusError(StatusCode.RESOURCE_EXHAUSTED, message);
  }

  /** Returns the position after the current object, or the length of the text if the object goes on. */
  #scan(text: string): number {
    for (let at = 0; at < text.length; at++) {
      if (this.#isInString) this.#readInString(text[at]!);
      else this.#readOutside(text[at]!);
      if (this.#levels.length === 0) return at + 1;
    }
    return text.length;
  }

  #readInString(char: string): void {
    if (char === '"' && !this.#isEscaped) {
      this.#isInString = false;
      if (this.#name !== undefined) this.#endName(this.#name);
      return;
    }
    this.#isEscaped = char === '\\' && !this.#isEscaped;
    if (this.#name !== undefined) this.#name = this.#name.length < nameLengthMax ? this.#name + char : undefined;
  }

  #endName(written: string): void {
    const level = this.#levels.at(-1)!;
    level.name = written.includes('\\') ? JSON.parse(`"${written}"`) : written;
    if (level.names?.has(level.name)) throw new Error(`duplicate object key "${level.name}"`);
    level.names?.add(level.name);
  }

  #readOutside(char: string): void {
    if (char === '"') {
      this.#isInString = true;
      this.#name = this.#expectsName ? '' : undefined;
      this.#expectsName = false;
    } else if (char === '{' || char === '[') this.#open(char === '{');
    else if (char === '}' || char === ']') this.#levels.pop();
    else if (char === ',') this.#next(this.#levels.at(-1)!);
  }

  #open(isObject: boolean): void {
    const parent = this.#levels.at(-1);
    const role = parent === undefined ? (this.#maxTxnOps === undefined ? undefined : 'txn') : roleIn(parent, isObject);
    this.#values++;
    this.#expectsName = isObject;
    if (this.#levels.push({ names: isObject ? new Set() : undefined, role, name: '', commas: 0 }) > depthMax)
      throw new Error(`the request is nested more than ${depthMax} levels deep`);
  }

  #next(level: Level): void {
    this.#values++;
    this.#expectsName = level.names !== undefined;
    level.name = '';
    if (++level.commas >= fieldsMax && this.#expectsName) throw new Error(`an object of the request has more than ${fieldsMax} fields`);
    if (level.role === 'operations' && level.commas >= (this.#maxTxnOps ?? 0)) throw refusal('too-many-operations');
  }
}

function roleIn({ role, name }: Level, isObject: boolean): Level['role'] {
  if (!isObject) return role === 'txn' && (name === 'compare' || name === 'success' || name === 'failure') ? 'operations' : undefined;
  if (role === 'operations') return 'operation';
  return role === 'operation' && (name === 'request_txn' || name === 'requestTxn') ? 'txn' : undefined;
}
