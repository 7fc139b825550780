import { type DescField, type DescMessage, ScalarType } from '@bufbuild/protobuf';
import { BinaryReader } from '@bufbuild/protobuf/wire';

const partLength = 64 * 1024;

/**
 * Translates a response to protobuf's JSON, with the field names of the .proto files. Yields parts of about 64 KiB, and returns
 * the last. protobuf-es would build one string, which for a large range blocks the event loop for seconds.
 *
 * Relies on our encoders: they leave out default values, and write the elements of a list one after the other.
 */
export function* jsonResponse(type: DescMessage, bytes: Uint8Array, isInStream: boolean): Generator<string, string> {
  const writer = new JsonWriter(bytes, isInStream ? '{"result":' : '');
  yield* writer.message(type, bytes.length);
  return isInStream ? `${writer.text}}` : writer.text;
}

class JsonWriter {
  text: string;
  readonly #reader: BinaryReader;

  constructor(bytes: Uint8Array, text: string) {
    this.#reader = new BinaryReader(bytes);
    this.text = text;
  }

  *message(type: DescMessage, end: number): Generator<string, void> {
    const reader = this.#reader;
    let last: DescField | undefined;
    this.text += '{';
    while (reader.pos < end) {
      const [number] = reader.tag();
      const field = type.fields.find((each) => each.number === number);
      if (field === undefined) throw new Error(`${type.typeName} has no field ${number}`);
      this.text += field === last ? ',' : opening(field, last);
      last = field;
      if (field.message === undefined) this.text += this.#scalar(field);
      else yield* this.message(field.message, reader.uint32() + reader.pos);
      if (this.text.length < partLength) continue;
      yield this.text;
      this.text = '';
    }
    this.text += last?.fieldKind === 'list' ? ']}' : '}';
  }

  #scalar(field: DescField): string {
    const reader = this.#reader;
    if (field.enum !== undefined) {
      const number = reader.int32();
      return JSON.stringify(field.enum.value[number]?.name ?? number);
    }
    const read = scalarReaders.get(field.scalar);
    if (read === undefined) throw new Error(`the gateway cannot write the type of ${field.name}`);
    return read(reader);
  }
}

const scalarReaders = new Map<ScalarType | undefined, (reader: BinaryReader) => string>([
  [ScalarType.BYTES, (reader) => `"${base64(reader.bytes())}"`],
  [ScalarType.STRING, (reader) => JSON.stringify(reader.string())],
  [ScalarType.INT64, (reader) => `"${reader.int64()}"`],
  [ScalarType.UINT64, (reader) => `"${reader.uint64()}"`],
  [ScalarType.UINT32, (reader) => String(reader.uint32())],
  [ScalarType.BOOL, (reader) => String(reader.bool())],
]);

/** Returns the text between the last value of one field and the first value of the next. */
function opening(field: DescField, last: DescField | undefined): string {
  const closing = last?.fieldKind === 'list' ? '],' : ',';
  return `${last === undefined ? '' : closing}"${field.name}":${field.fieldKind === 'list' ? '[' : ''}`;
}

function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('base64');
}
