import { type DescMessage, fromJsonString, ScalarType, toBinary } from '@bufbuild/protobuf';
import { StatusCode } from '@conclave/protocol';
import { isError, StatusError } from '@conclave/wire';

/** Maximum nesting of objects and arrays. Transactions nested as deep as the codec allows need 450 levels. */
const depthMax = 512;
/** Length of a request in JSON, as a multiple of its limit in protobuf: room for base64, names and indentation. */
export const jsonFactor = 2;
/** Divides the limit of a request's length into the limit of its values. Parsing a million `{}` would block the member. */
const lengthPerValue = 16;
/** Length at which an error message is cut: it may quote the request. */
const messageLengthMax = 300;
/** Maximum length of a string that holds an integer. `BigInt` takes seconds for millions of digits. */
const integerLengthMax = 1_000;

/**
 * Reads a sequence of JSON objects, and yields each as a protobuf message of at most `bytesMax`. As in etcd, anything else after
 * an object ends the sequence.
 *
 * @throws StatusError INVALID_ARGUMENT, RESOURCE_EXHAUSTED
 */
export async function* jsonRequests(input: AsyncIterable<Uint8Array>, type: DescMessage, bytesMax: number): AsyncGenerator<Uint8Array> {
  const decoder = new TextDecoder('utf-8', { fatal: true });
  const splitter = new ObjectSplitter(jsonFactor * bytesMax);
  try {
    for await (const chunk of input) {
      for (const text of splitter.split(decoder.decode(chunk, { stream: true }))) yield encode(text, type, bytesMax);
      if (splitter.isOver) return;
    }
    if (splitter.isInObject) throw new Error('unexpected EOF');
  } catch (error) {
    if (error instanceof StatusError) throw error;
    throw new StatusError(StatusCode.INVALID_ARGUMENT, (isError(error) ? error.message : String(error)).slice(0, messageLengthMax));
  }
}

function encode(text: string, type: DescMessage, bytesMax: number): Uint8Array {
  if (text.length > integerLengthMax) checkIntegers(JSON.parse(text), type);
  const bytes = toBinary(type, fromJsonString(type, quoteLongIntegers(text), { ignoreUnknownFields: true, recursionLimit: depthMax }));
  if (bytes.length <= bytesMax) return bytes;
  throw new StatusError(StatusCode.RESOURCE_EXHAUSTED, `grpc: received message larger than max (${bytes.length} vs. ${bytesMax})`);
}

/** Refuses overlong strings in 64-bit fields. Needs the type, because digits are also valid base64. */
function checkIntegers(json: unknown, type: DescMessage): void {
  if (typeof json !== 'object' || json === null) return;
  for (const [name, value] of Object.entries(json)) {
    const field = type.fields.find((each) => each.name === name || each.jsonName === name);
    const isInteger = field?.scalar === ScalarType.INT64 || field?.scalar === ScalarType.UINT64;
    if (isInteger && typeof value === 'string' && value.length > integerLengthMax) {
      throw new Error(`${field.name} is too long for a 64-bit integer`);
    }
    if (field?.message !== undefined) for (const element of [value].flat()) checkIntegers(element, field.message);
  }
}

/** Turns integers that `JSON.parse` might round into strings. Clients in other languages send the ids of leases as numbers. */
function quoteLongIntegers(text: string): string {
  let isInString = false;
  return text.replace(/\\.|"|(?<=[\s:,[])-?[1-9]\d{15,19}(?=[\s,\]}])/g, (found) => {
    if (found === '"') isInString = !isInString;
    return isInString || found.length <= 2 ? found : `"${found}"`;
  });
}

/** Finds the ends of JSON objects in text that arrives in pieces. Leaves all other syntax to the parser. */
class ObjectSplitter {
  /** Set when an object was followed by something that starts no object. */
  isOver = false;
  readonly #lengthMax: number;
  #text = '';
  #depth = 0;
  #values = 0;
  #isInString = false;
  #isEscaped = false;
  #isFirst = true;

  constructor(lengthMax: number) {
    this.#lengthMax = lengthMax;
  }

  get isInObject(): boolean {
    return this.#depth > 0;
  }

  *split(piece: string): Generator<string> {
    for (let rest = piece; ; ) {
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
      const char = text[at];
      if (this.#isEscaped) this.#isEscaped = false;
      else if (char === '"') this.#isInString = !this.#isInString;
      else if (this.#isInString) this.#isEscaped = char === '\\';
      else this.#count(char);
      if (this.#depth === 0) return at + 1;
    }
    return text.length;
  }

  #count(char: string | undefined): void {
    const opens = char === '{' || char === '[';
    if (opens || char === ',') this.#values++;
    if (char === '}' || char === ']') this.#depth--;
    if (opens && ++this.#depth > depthMax) throw new Error(`the request is nested more than ${depthMax} levels deep`);
  }
}
