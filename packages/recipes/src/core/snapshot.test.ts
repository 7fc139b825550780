import { BlockList } from 'node:net';
import { config } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { z } from 'zod';

class Open {
  readonly part: unknown;
  constructor(part: unknown) {
    this.part = part;
  }
}

class Readable {
  readonly #text: string;
  constructor(text: string) {
    this.#text = text;
  }
  get text(): string {
    return this.#text;
  }
}

class Masked {
  readonly kind = 'secret';
  readonly #text: string;
  constructor(text: string) {
    this.#text = text;
  }
  get text(): string {
    return '*'.repeat(this.#text.length);
  }
}

class Secret {
  readonly #text: string;
  constructor(text: string) {
    this.#text = text;
  }
  toString(): string {
    return this.#mask();
  }
  reveal(): string {
    return this.#text;
  }
  #mask(): string {
    return '***';
  }
}

const texts = new WeakMap<object, string>();
const __privateGet = (owner: object, field: typeof texts): unknown => field.get(owner);

class Mapped {
  constructor(text: string) {
    texts.set(this, text);
  }
  reveal(): unknown {
    return texts.get(this);
  }
}

class Compiled {
  constructor(text: string) {
    texts.set(this, text);
  }
  get value(): unknown {
    return __privateGet(this, texts);
  }
}

class Audited extends Secret {
  static reads = 0;
  readonly #text: string;
  constructor(text: string) {
    super('');
    this.#text = text;
  }
  override reveal(): string {
    Audited.reads++;
    return this.#text;
  }
}

function blocking(digit: string): BlockList {
  const list = new BlockList();
  list.addAddress(`192.0.2.${digit}`);
  return list;
}

/** Returns the changes that `select` has emitted. */
async function emitted(parse: (digit: string) => unknown): Promise<string[]> {
  const schema = z.object({ own: z.string().transform(parse), other: z.string() });
  await using settings = await config(undefined, 'cart', { schema, fixed: { own: '1', other: '1' } });
  const seen: string[] = [];
  let path: 'own' | 'other' | undefined;
  settings.select(({ own }) => own).subscribe(() => path && seen.push(path));
  for (path of ['other', 'own'] as const) await settings.set(path, '2', { layer: 'service' });
  return seen;
}

test.each<[string, (digit: string) => unknown]>([
  ['a BlockList', blocking],
  ['URLSearchParams', (digit) => new URLSearchParams({ digit })],
  ['Headers', (digit) => new Headers({ digit })],
  ['a format of Intl', (digit) => new Intl.NumberFormat('en', { maximumFractionDigits: Number(digit) })],
  ['a RegExp', (digit) => new RegExp(digit)],
  ['a Buffer', (digit) => Buffer.from(digit)],
  ['a public field', (digit) => new Open(digit)],
  ['a private field with a getter', (digit) => new Readable(digit)],
  ['a private field that a method returns', (digit) => ({ host: 'db', password: new Secret(digit) })],
  ['a field in a WeakMap', (digit) => new Mapped(digit)],
  ['a compiled private field', (digit) => new Compiled(digit)],
  ['private state within another instance', (digit) => new Open([new Readable(digit)])],
])('select emits exactly the changes of %s', async (_, parse) => {
  expect(await emitted(parse)).toEqual(['own']);
});

test.runIf('Temporal' in globalThis)('select emits exactly the changes of a Temporal.Duration', async () => {
  expect(await emitted((digit) => Reflect.get(globalThis, 'Temporal').Duration.from(`PT${digit}S`))).toEqual(['own']);
});

test('select emits each new instance whose state cannot be read', async () => {
  expect(await emitted((digit) => new Masked(digit))).toEqual(['other', 'own']);
});

test('select does not emit the same unreadable instance again', async () => {
  const only = new Masked('1');
  expect(await emitted(() => ({ only }))).toEqual([]);
});

test('select emits rather than call a method that does more than return a field', async () => {
  expect(await emitted((digit) => new Audited(digit))).toEqual(['other', 'own']);
  expect(Audited.reads).toBe(0);
});

test('select reads the source of a class once for all its instances', async () => {
  let reads = 0;
  class Counted extends Open {}
  Counted.toString = () => {
    reads++;
    return 'class {}';
  };
  expect(await emitted((digit) => [new Counted(digit), new Counted(digit)])).toEqual(['own']);
  expect(reads).toBe(1);
});
