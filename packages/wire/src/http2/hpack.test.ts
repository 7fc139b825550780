import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders, type ServerHttp2Session, type ServerHttp2Stream } from 'node:http2';
import { type AddressInfo, connect, type Socket } from 'node:net';
import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { type Fields, HpackDecoder, HpackEncoder, HpackError, literalBytesMax } from './hpack.ts';

const tableBytes = 4_096;
const listBytes = 16_384;

function decoder(): HpackDecoder<Fields | undefined> {
  return new HpackDecoder(tableBytes, listBytes, (fields) => fields);
}

function decode<T>(by: HpackDecoder<T>, block: Buffer | string): T {
  const bytes = typeof block === 'string' ? Buffer.from(block.replaceAll(/\s/g, ''), 'hex') : block;
  // Placed within a larger buffer, as in a frame. The bytes around it must not matter.
  return by.decode(Buffer.concat([Buffer.alloc(9, 0xff), bytes, Buffer.alloc(3, 0x82)]), 9, 9 + bytes.length);
}

/** Parses fields with one "name: value" per line. */
function fieldsOf(lines: string): Fields {
  return lines
    .trim()
    .split(/\n\s*/)
    .flatMap((line) => {
      const colon = line.indexOf(': ');
      return [line.slice(0, colon), line.slice(colon + 2)];
    });
}

const requests = [
  `:method: GET
   :scheme: http
   :path: /
   :authority: www.example.com`,
  `:method: GET
   :scheme: http
   :path: /
   :authority: www.example.com
   cache-control: no-cache`,
  `:method: GET
   :scheme: https
   :path: /index.html
   :authority: www.example.com
   custom-key: custom-value`,
].map(fieldsOf);

const responses = [
  `:status: 302
   cache-control: private
   date: Mon, 21 Oct 2013 20:13:21 GMT
   location: https://www.example.com`,
  `:status: 307
   cache-control: private
   date: Mon, 21 Oct 2013 20:13:21 GMT
   location: https://www.example.com`,
  `:status: 200
   cache-control: private
   date: Mon, 21 Oct 2013 20:13:22 GMT
   location: https://www.example.com
   content-encoding: gzip
   set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1`,
].map(fieldsOf);

const requestsTable = fieldsOf(`
   custom-key: custom-value
   cache-control: no-cache
   :authority: www.example.com`);

const responsesTable = fieldsOf(`
   set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1
   content-encoding: gzip
   date: Mon, 21 Oct 2013 20:13:22 GMT`);

const huffmanRequests = [
  '8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff',
  '8286 84be 5886 a8eb 1064 9cbf',
  '8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf',
];

describe('the examples of RFC 7541', () => {
  test.each([
    ['C.2.1', '400a 6375 7374 6f6d 2d6b 6579 0d63 7573 746f 6d2d 6865 6164 6572', 'custom-key: custom-header', true],
    ['C.2.2', '040c 2f73 616d 706c 652f 7061 7468', ':path: /sample/path', false],
    ['C.2.3', '1008 7061 7373 776f 7264 0673 6563 7265 74', 'password: secret', false],
    ['C.2.4', '82', ':method: GET', false],
  ])('%s, a single field', (_, block, field, isIndexed) => {
    const by = decoder();
    expect(decode(by, block)).toEqual(fieldsOf(field));
    if (isIndexed) expect(decode(by, 'be')).toEqual(fieldsOf(field));
    else expect(() => decode(by, 'be')).toThrow('index 62, the last one is 61');
  });

  test.each([
    [
      'C.3, requests',
      [
        '8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d',
        '8286 84be 5808 6e6f 2d63 6163 6865',
        '8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65',
      ],
      requests,
      requestsTable,
    ],
    ['C.4, requests with Huffman coding', huffmanRequests, requests, requestsTable],
    [
      'C.5, responses with evictions',
      [
        `4803 3330 3258 0770 7269 7661 7465 611d 4d6f 6e2c 2032 3120 4f63 7420 3230 3133 2032 303a 3133 3a32 3120 474d 546e 1768 7474 7073 3a2f 2f77
         7777 2e65 7861 6d70 6c65 2e63 6f6d`,
        '4803 3330 37c1 c0bf',
        `88c1 611d 4d6f 6e2c 2032 3120 4f63 7420 3230 3133 2032 303a 3133 3a32 3220 474d 54c0 5a04 677a 6970 7738 666f 6f3d 4153 444a 4b48 514b 425a
         584f 5157 454f 5049 5541 5851 5745 4f49 553b 206d 6178 2d61 6765 3d33 3630 303b 2076 6572 7369 6f6e 3d31`,
      ],
      responses,
      responsesTable,
    ],
    [
      'C.6, responses with evictions and Huffman coding',
      [
        `4882 6402 5885 aec3 771a 4b61 96d0 7abe 9410 54d4 44a8 2005 9504 0b81 66e0 82a6 2d1b ff6e 919d 29ad 1718 63c7 8f0b 97c8 e9ae 82ae 43d3`,
        '4883 640e ffc1 c0bf',
        `88c1 6196 d07a be94 1054 d444 a820 0595 040b 8166 e084 a62d 1bff c05a 839b d9ab 77ad 94e7 821d d7f2 e6c7 b335 dfdf cd5b 3960 d5af 2708 7f36
         72c1 ab27 0fb5 291f 9587 3160 65c0 03ed 4ee5 b106 3d50 07`,
      ],
      responses,
      responsesTable,
    ],
  ])('%s', (_, blocks, lists, table) => {
    const by = decoder();
    // The examples with evictions use a table of 256 bytes.
    if (lists === responses) decode(by, '3fe101');
    expect(blocks.map((block) => decode(by, block))).toEqual(lists);
    expect(decode(by, 'bebfc0')).toEqual(table);
    expect(() => decode(by, 'c1')).toThrow('index 65, the last one is 64');
  });

  test('C.4 matches the output of the encoder', () => {
    const encoder = new HpackEncoder();
    expect(requests.map((fields) => encoder.encode(fields).toString('hex'))).toEqual(huffmanRequests.map((hex) => hex.replaceAll(' ', '')));
  });
});

describe('the decoder reports the violated rule of a block', () => {
  test.each([
    ['an indexed field with index 0', '80', 'index 0'],
    ['an index beyond the tables', '82be', 'index 62, the last one is 61'],
    ['an index beyond the tables, in several bytes', 'ff8001', 'index 255, the last one is 61'],
    ['a name beyond the tables', '7e0161', 'index 62, the last one is 61'],
    ['an integer of 33 bits', 'ff81ffffff0f', 'integer of more than 32 bits'],
    ['an integer that goes on for ever', 'ff8080808080808080808000', 'integer of more than 32 bits'],
    ['a string length that overflows', '047fffffffff7f', 'integer of more than 32 bits'],
    ['an end within an integer', '82ff80', 'block ends within an integer'],
    ['an end after the name', '400161', 'block ends before an integer'],
    ['an end within a string', '04056162', 'block ends within a string of 5 bytes'],
    ['an end within a string with Huffman coding', '0485f1e3', 'block ends within a string of 5 bytes'],
    ['a table larger than our setting', '3fe21f', 'table size update to 4097 bytes, above our setting of 4096'],
    ['a size update after a field', '8220', 'table size update that is not at the beginning'],
    ['a third size update', '202020', 'table size update that is not at the beginning of a block, or the third one there'],
    ['Huffman padding with zeros', '048118', 'string padded with more than 7 bits, or not with ones'],
    ['Huffman padding of 11 bits', '04821fff', 'string padded with more than 7 bits, or not with ones'],
    ['nothing but 8 bits of padding', '0481ff', 'string padded with more than 7 bits, or not with ones'],
    ['EOS in a string', '0484ffffffff', 'EOS in a string'],
    ['EOS followed by more', '04861ffffffffe1f', 'EOS in a string'],
  ])('%s', (_, block, message) => {
    const read = () => decode(decoder(), block);
    expect(read).toThrow(HpackError);
    expect(read).toThrow(`HPACK: ${message}`);
  });
});

test('drops a header list that is too long, and still updates the table', () => {
  const encoder = new HpackEncoder();
  const by = new HpackDecoder<Fields | undefined>(tableBytes, 100, (fields) => fields);
  const long = ['a', 'x'.repeat(67), 'b', ''];
  expect(decode(by, encoder.encode(long))).toBeUndefined();
  expect(decode(by, encoder.encode(long.slice(0, 2)))).toEqual(long.slice(0, 2));
  expect(decode(by, encoder.encode(long.slice(2)))).toEqual(long.slice(2));
});

test('evicts nothing for a field that exactly fills the table', () => {
  const by = decoder();
  decode(by, '4001610162');
  const value = Buffer.alloc(tableBytes - 34 - 33, 'x');
  decode(by, Buffer.concat([Buffer.from('4001637fbe1e', 'hex'), value]));
  expect(decode(by, 'bebf')).toEqual(['c', value.toString(), 'a', 'b']);
});

test('empties the table for a field larger than it', () => {
  const by = decoder();
  decode(by, '4001610162');
  const value = Buffer.alloc(tableBytes, 'x');
  expect(decode(by, Buffer.concat([Buffer.from('4001637f811f', 'hex'), value]))).toEqual(['c', value.toString()]);
  expect(() => decode(by, 'be')).toThrow('index 62, the last one is 61');
});

describe('a repeated block', () => {
  test('is parsed once while the table does not change', () => {
    let lists = 0;
    const by = new HpackDecoder(tableBytes, listBytes, (fields) => ({ fields, list: ++lists }));
    decode(by, '4001610162');
    // A block that arrived only once may have been evicted.
    decode(by, 'be83');
    const known = decode(by, 'be83');
    for (let other = 0; other < 1_000; other++) decode(by, Buffer.from(`\x04\x04${1_000 + other}`, 'latin1'));
    expect(decode(by, 'be83')).toBe(known);
    expect(known).toEqual({ fields: ['a', 'b', ':method', 'POST'], list: 3 });
  });

  test('is parsed again after the table has changed', () => {
    const by = decoder();
    for (const value of ['b', 'c', 'd']) {
      decode(by, `40016101${Buffer.from(value).toString('hex')}`);
      for (let time = 0; time < 4; time++) expect(decode(by, 'be')).toEqual(['a', value]);
    }
    decode(by, '2020');
    expect(() => decode(by, 'be')).toThrow(HpackError);
  });

  test('is distinguished from a block with the same start', () => {
    const by = decoder();
    for (let fields = 200; fields > 0; fields--) {
      for (let time = 0; time < 3; time++) expect(decode(by, '82'.repeat(fields))).toHaveLength(2 * fields);
    }
  });

  test('is distinguished from the same bytes in another encoding', () => {
    const by = decoder();
    const bytes = 'f1e3c2e5f23a6ba0ab90f4ff';
    for (let time = 0; time < 3; time++) {
      expect(decode(by, `410c${bytes}`)).toEqual([':authority', Buffer.from(bytes, 'hex').toString('latin1')]);
      expect(decode(by, `418c${bytes}`)).toEqual([':authority', 'www.example.com']);
    }
  });

  test('changes the table each time', () => {
    const by = decoder();
    for (let time = 0; time < 4; time++) expect(decode(by, '4001610162')).toEqual(['a', 'b']);
    expect(decode(by, 'bebfc0c1')).toHaveLength(8);
  });

  test('is encoded once', () => {
    const encoder = new HpackEncoder();
    const fields = ['a', 'b'];
    encoder.encode(fields);
    const known = encoder.encode(fields);
    expect(encoder.encode(fields)).toBe(known);
    encoder.encode(['a', 'c']);
    expect(encoder.encode(fields).toString('hex')).toBe('bf');
  });
});

test('refers to an earlier name by its index in a literal', () => {
  const encoder = new HpackEncoder();
  const out = Buffer.alloc(100);
  const value = '100m';
  expect(encoder.writeLiteral(out, 0, 'grpc-timeout', value)).toBe(19);
  encoder.encode(['grpc-timeout', '1S']);
  expect(encoder.writeLiteral(out, 0, 'grpc-timeout', value)).toBe(7);
});

const name = fc.oneof(
  fc.constantFrom(':path', ':status', 'content-type', 'authorization', 'etag', 'grpc-status', 'grpc-timeout'),
  fc.stringMatching(/^x-[a-z0-9]{1,30}$/),
);
const latin1 = fc.uint8Array({ maxLength: 200 }).map((bytes) => Buffer.from(bytes).toString('latin1'));
const text = fc.oneof(
  fc.constantFrom('', '/', '200', 'application/grpc'),
  fc.stringMatching(/^[!-~]{1,12}$/),
  fc.stringMatching(/^[!-~]{1,300}$/),
  latin1,
);
const list = fc.array(fc.tuple(name, text), { maxLength: 12 }).map((fields) => fields.flat());

test('decodes what the encoder writes, with any sequence of table sizes', async () => {
  const step = fc.record({
    resizes: fc.oneof({ weight: 4, arbitrary: fc.constant([]) }, fc.array(fc.oneof(fc.nat(300), fc.nat(10_000)), { maxLength: 3 })),
    list: fc.nat(5),
    literal: fc.option(fc.tuple(name, text), { nil: undefined }),
  });
  await fc.assert(
    fc.property(fc.array(list, { minLength: 6, maxLength: 6 }), fc.array(step, { maxLength: 60 }), (lists, steps) => {
      const encoder = new HpackEncoder();
      const by = decoder();
      for (const { resizes, list, literal } of steps) {
        for (const size of resizes) encoder.resize(size);
        const fields = lists[list]!;
        const block = encoder.encode(fields);
        if (literal === undefined) {
          expect(decode(by, block)).toEqual(fields);
          continue;
        }
        const out = Buffer.alloc(block.length + literalBytesMax(...literal));
        block.copy(out);
        const end = encoder.writeLiteral(out, block.length, ...literal);
        expect(end).toBeLessThanOrEqual(out.length);
        expect(decode(by, out.subarray(0, end))).toEqual([...fields, ...literal]);
      }
    }),
  );
});

test('decodes any bytes to a list within the limit, or throws an HpackError', async () => {
  const piece = fc.oneof(
    fc.uint8Array({ maxLength: 20 }),
    fc
      .constantFrom('82', 'be', 'c0', '4001610162', '04', '2020', '3fe11f', '0482', '7f', 'ffffffff0f')
      .map((hex) => Buffer.from(hex, 'hex')),
    list.map((fields) => new HpackEncoder().encode(fields)),
  );
  const blocks = fc.array(
    fc.array(piece, { maxLength: 8 }).map((pieces) => Buffer.concat(pieces)),
    { maxLength: 8 },
  );
  await fc.assert(
    fc.property(blocks, (blocks) => {
      const maxBytes = 500;
      const by = new HpackDecoder(tableBytes, maxBytes, (fields) => fields ?? []);
      try {
        for (const block of blocks) {
          const fields = decode(by, block);
          expect(fields.join('').length + 16 * fields.length).toBeLessThanOrEqual(maxBytes);
        }
      } catch (error) {
        if (!(error instanceof HpackError)) throw error;
      }
    }),
    { numRuns: 1_000 },
  );
});

const frameHeaderBytes = 9;
const headersFrame = 1;
const settingsFrame = 4;
const endStreamAndHeaders = 5;
const ack = 1;

/** Minimal HTTP/2 client that exchanges header blocks with a server. */
class BareClient {
  readonly #socket: Socket;
  readonly #chunks: AsyncIterator<Buffer>;
  #received: Buffer = Buffer.alloc(0);
  readonly #encoder = new HpackEncoder();
  readonly #decoder = decoder();
  #stream = 1;
  /** Table sizes requested by the server. */
  readonly tableSizes: number[] = [];

  constructor(port: number) {
    this.#socket = connect(port, '127.0.0.1');
    this.#chunks = this.#socket[Symbol.asyncIterator]();
    this.#socket.write('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n');
    this.#write(settingsFrame, 0, 0, Buffer.alloc(0));
  }

  /** Sends the fields in a new request, and returns the fields of the response. */
  async ask(fields: Fields): Promise<Fields> {
    this.#write(headersFrame, endStreamAndHeaders, this.#stream, this.#encoder.encode(fields));
    this.#stream += 2;
    for (;;) {
      const { type, flags, payload } = await this.#read();
      if (type === headersFrame) return decode(this.#decoder, payload) ?? [];
      if (type === settingsFrame && flags !== ack) this.#applySettings(payload);
    }
  }

  close(): void {
    this.#socket.destroy();
  }

  #applySettings(payload: Buffer): void {
    for (let at = 0; at < payload.length; at += 6) {
      if (payload.readUInt16BE(at) !== 1) continue;
      this.tableSizes.push(payload.readUInt32BE(at + 2));
      this.#encoder.resize(payload.readUInt32BE(at + 2));
    }
    this.#write(settingsFrame, ack, 0, Buffer.alloc(0));
  }

  #write(type: number, flags: number, stream: number, payload: Buffer): void {
    const header = Buffer.alloc(frameHeaderBytes);
    header.writeUIntBE(payload.length, 0, 3);
    header[3] = type;
    header[4] = flags;
    header.writeUInt32BE(stream, 5);
    this.#socket.write(Buffer.concat([header, payload]));
  }

  async #read(): Promise<{ type: number; flags: number; payload: Buffer }> {
    const header = await this.#take(frameHeaderBytes);
    return { type: header[3]!, flags: header[4]!, payload: await this.#take(header.readUIntBE(0, 3)) };
  }

  async #take(length: number): Promise<Buffer> {
    while (this.#received.length < length) {
      const { done, value } = await this.#chunks.next();
      if (done === true) throw new Error('the server has ended the connection');
      this.#received = Buffer.concat([this.#received, value]);
    }
    const taken = this.#received.subarray(0, length);
    this.#received = this.#received.subarray(length);
    return taken;
  }
}

test("exchanges header blocks with Node's own HTTP/2", async () => {
  const value = fc.oneof(fc.stringMatching(/^[!-~]{1,10}$/), fc.stringMatching(/^[!-~]{1,200}$/));
  const own = fc.constantFrom('authorization', 'etag', 'grpc-status', 'x-a', 'x-b', 'x-c', 'x-d');
  const fields = fc.uniqueArray(fc.tuple(own, value), { maxLength: 7, selector: ([key]) => key });
  const lists = await fc.sample(fields, { seed: 7, numRuns: 200 });
  // Each list is repeated, so that its fields are read from the start and the end of the table.
  const asked = lists.flatMap((fields, at) => [fields, fields, fields, lists[at >>> 1]!]);

  let session: ServerHttp2Session | undefined;
  let received: Fields = [];
  const server = createServer({ settings: { headerTableSize: 1_000 } });
  server.on('session', (opened) => {
    session = opened;
  });
  server.on('stream', (stream: ServerHttp2Stream, _headers: IncomingHttpHeaders, _flags: number, raw: Fields) => {
    received = raw;
    stream.respond({ ':status': 200, ...Object.fromEntries(asked.shift()!) }, { endStream: true, sendDate: false } as object);
  });
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  const client = new BareClient((server.address() as AddressInfo).port);
  try {
    for (let at = 0; asked.length > 0; at++) {
      const fields = asked[0]!.flat();
      const request = [':method', 'POST', ':scheme', 'http', ':path', `/${at % 7}`, ':authority', 'a', ...fields];
      expect(await client.ask(request)).toEqual([':status', '200', ...fields]);
      expect(received).toEqual(request);
      if (at % 50 === 0) session?.settings({ headerTableSize: (at * 37) % 6_000 });
    }
    expect(client.tableSizes.length).toBeGreaterThan(15);
  } finally {
    client.close();
    server.close();
  }
});
