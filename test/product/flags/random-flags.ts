// Random flags and contexts, for tests that compare two evaluators. Few names and values recur, so that rules often match.
import type { FlagContext, FlagDetails, FlagReader } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { repetitions } from '@conclave/testkit';
import * as fc from 'fast-check';

type Any = fc.Arbitrary<unknown>;

/** Flag with the shared evaluators that it refers to. */
export interface RandomFlag {
  readonly name: string;
  readonly definition: Readonly<Record<string, unknown>>;
  readonly evaluators: Readonly<Record<string, unknown>>;
  /** The same definition, with each reference replaced by its evaluator. */
  readonly inlined: Readonly<Record<string, unknown>>;
}

/** Time at which the tests stop the clock, in seconds. */
export const now = 1_800_000_000;

/** Returns the options of a property. `SEEDS` sets the number of flags, and `SEED` chooses others. */
export function runs(quick: number, long: number): { numRuns: number; seed: number } {
  return { numRuns: Number(process.env['SEEDS'] ?? repetitions(quick, long)), seed: Number(process.env['SEED'] ?? 1) };
}

/** Texts that set `globalThis.ranAsCode` if they are pasted into a program, or that break it. */
const codeLike: readonly string[] = [
  ...['"', "'", '`'].map((quote) => `${quote}+(globalThis.ranAsCode=1)+${quote}`),
  `\${globalThis.ranAsCode=1}`,
  '"]+(globalThis.ranAsCode=1)+["',
  '*/globalThis.ranAsCode=1/*',
  '\\',
  '\n\u2028',
  '$&',
];

const of = (...values: readonly unknown[]): Any => fc.constantFrom(...values);
const list = (item: Any, minLength = 0, maxLength = 3): fc.Arbitrary<unknown[]> => fc.array(item, { minLength, maxLength });
const call = (operators: string, given: Any): Any =>
  fc.tuple(fc.constantFrom(...operators.split(' ')), given).map(([operator, all]) => ({ [operator]: all }));
const mostly = (usual: Any, rare: Any): Any => fc.oneof({ arbitrary: usual, weight: 6 }, rare);

const names = ['a', 'b', 'c'];
const words = [...names, '', 'ab', 'A', '0', '1', '42', '007', 'true', 'null', 'ada@shop.example', '@shop.example', 'é', '日本', '😀'];
const text = mostly(of(...words), of(...codeLike, '__proto__', 'constructor'));
const number = of(0, 1, 2, 3, -1, 42, 1.5, 100, 1e21, now - 1, now, now + 1);
const scalar = fc.oneof(text, number, of(true, false, null));
const version = fc.oneof(
  of('1.2.3', '1.2.4', '1.3.0', '1.10.0', '2.0.0', '0.0.0', '0.1.0', '1.2.3+7'),
  of('1', '1.2', 'v1', 'v1.2', 'V1.2.3', 'v1.2.3', 'vv1.2.3', ' 1.2.3 ', 1, 2, 1.2),
  of(...['0', '2', '10', 'alpha', 'alpha.1', 'alpha.beta', 'rc.2', 'rc.10', 'rc.2+7', 'RC'].map((tail) => `1.2.3-${tail}`)),
  of('', 'new', '1.', '01.2.3', '01.2', '1.2.3.4', '1.2-rc', '1.2.3-01', '=1.2.3', '9007199254740992.0.0', '1.2.3-', -1, true, null),
);
const textId = fc.oneof(
  fc.nat(9_999).map((nth) => `user ${nth}`),
  fc.string({ unit: 'binary', maxLength: 30 }),
  text,
);

/** Ids at the limits of the encodings. CBOR changes its header above 23, 255 and 65,535 bytes. */
export const oddIds: readonly unknown[] = [
  ...[1, 2, 3, 4, 5, 22, 23, 24, 25, 254, 255, 256, 257, 65_535, 65_536, 70_001].flatMap((bytes) => [
    'x'.repeat(bytes),
    ...(['é', '日', '😀', '\ud800'] as const).map((unit) => {
      const size = Buffer.byteLength(unit);
      return unit.repeat(Math.floor(bytes / size)) + 'x'.repeat(bytes % size);
    }),
  ]),
  ...['', ' ', '\0', '\x7f', '\x80', 'ÿ', 'Ā', '\uffff', '\udc00', 'a\ud83d', '\ude00\ud83d', 'e\u0301', '0', '42', ...codeLike],
  ...[0, 1, 23, 24, 255, 256, 65_535, 65_536, 2 ** 32 - 1, 2 ** 32, 2 ** 53, 2 ** 63, 2 ** 64, 1e21].flatMap((one) => [
    one,
    -one,
    -one - 1,
  ]),
  ...[0.5, 1.1, 1e-7, 65_504.5, Number.NaN, Number.POSITIVE_INFINITY, 42n, 2n ** 64n, true, false, null, undefined],
  ...[{}, { b: 1, a: [2.5, null], aa: undefined }, [], ['a'], ['a', 1], new Date(0)],
];

const attributes = ['x', 'y', 'items', 'user', 'user.x', 'user.deep.x', 'items.0', 'items.length', 'x.length', 'absent', 'absent.x'];
const attribute = mostly(
  of(...attributes, 'targetingKey', '$flagd.flagKey', '$flagd.timestamp'),
  of('inherited', 'user.inherited', '\0', 'dotted.name', '$flagd', '$flagd.x', 0, ...codeLike),
);
const inItem = of('', '', '', 'x', 'current', 'accumulator', 'current.x', '../../x', '../../$flagd.flagKey', '$flagd.flagKey');

/** Marks a part of a rule that becomes a shared evaluator. */
const shared = (part: Any): Any => part.map((rule) => ({ $shared: rule }));

function expression(depth: number, isWild: boolean, isInItem: boolean): { readonly any: Any; readonly split: Any; readonly test: Any } {
  const path = isInItem ? inItem : attribute;
  const read = call('var', mostly(path, fc.tuple(path, scalar)));
  const leaf = fc.oneof(read, scalar);
  const inner = depth === 0 ? undefined : expression(depth - 1, isWild, isInItem);
  const part = inner === undefined ? leaf : fc.oneof(leaf, inner.any);
  const condition = inner?.test ?? read;
  const constants = fc.oneof(list(scalar, 0, 5), list(text, 8, 40));
  const items = fc.oneof(of({ var: 'items' }), constants, shared(constants), list(part), part);
  const body = depth === 0 ? call('var', inItem) : expression(depth - 1, isWild, true).any;
  const aVersion = fc.oneof(of({ var: 'version' }), version);
  const comparison = of('=', '!=', '<', '<=', '>', '>=', '^', '~');

  const whole = of(0, 1, 1, 10, 25, 50, 90, 1_000_000_007);
  const weight = mostly(whole, fc.oneof(of({ var: 'weight' }, -5, 0.5, '10', 2 ** 31 - 1), call('if', fc.tuple(condition, whole, whole))));
  const variant = mostly(of(...names), part);
  const buckets = list(mostly(fc.tuple(variant, weight), mostly(fc.tuple(variant), of([], ['a', 1, 1]))), 1, 4);
  const id = fc.oneof(
    of({ var: 'id' }, { var: 'targetingKey' }, { var: 'absent' }, { cat: [{ var: '$flagd.flagKey' }, { var: 'targetingKey' }] }),
    // Around `and` or `or`, the engine's `cat` can give a boolean, by which flagd-core does not split.
    call('cat', list(fc.oneof(of({ var: 'id' }), isWild ? part : scalar), 1)),
    isWild ? part : text,
  );
  const split = call(
    'fractional',
    fc.oneof(
      buckets,
      fc.tuple(id, buckets).map(([first, rest]) => [first, ...rest]),
    ),
  );

  const test = fc.oneof(
    call('== === != !== < <= > >=', fc.tuple(part, part)),
    call('== === != !==', fc.tuple(read, scalar)),
    call('< <= > >=', fc.oneof(fc.tuple(of({ var: '$flagd.timestamp' }, { var: 'weight' }), number), fc.tuple(number, part, number))),
    call('in', fc.tuple(part, fc.oneof(items, text))),
    call('in', fc.tuple(read, constants)),
    call('starts_with ends_with', fc.tuple(part, mostly(text, part))),
    call('sem_ver', fc.tuple(aVersion, mostly(comparison, of('==', { var: 'comparison' })), aVersion)),
    call('and or', list(fc.oneof(condition, part), 1)),
    call('! !!', fc.oneof(fc.tuple(part), condition)),
    call('all some none', fc.tuple(items, body)),
  );
  const others = fc.oneof(
    call('if', list(part, 1, 5)),
    call('+ - * / % min max', list(mostly(fc.oneof(number, of({ var: 'weight' })), part), 1)),
    call('cat merge', list(fc.oneof(part, items))),
    call('substr', fc.oneof(fc.tuple(part, of(0, 1, -1)), fc.tuple(part, of(0, 1, -2), of(1, 2, -1)))),
    call('missing', list(path)),
    call('missing_some', fc.tuple(of(0, 1, 2), list(path))),
    call('map filter', fc.tuple(items, body)),
    call('reduce', fc.tuple(items, fc.oneof(body, call('+ cat', of([{ var: 'accumulator' }, { var: 'current' }]))), scalar)),
    call('var', fc.tuple(call('cat', fc.tuple(of('user.', ''), of('x', 'y'))))),
  );
  const malformed = fc.oneof(
    call('fractional sem_ver starts_with ends_with in var if and or == < + cat all map missing', fc.oneof(part, list(part, 0, 4))),
    call('?? ?: not val exists length keys get preserve try unknown', fc.oneof(part, list(part))),
    // Not null, on which the error handler of flagd-core itself fails, with another message.
    call('throw', of('text', 7)),
    of({}, { $ref: 'absent' }, { var: 'x', cat: ['a'] }, { var: ['$flagd.timestamp', 0] }),
  );
  const operation = fc.oneof(test, test, others, others, ...(isWild || !isInItem ? [split] : []));
  const any = mostly(operation, isWild ? fc.oneof(shared(operation), malformed) : shared(operation));
  return { any, split, test: mostly(test, shared(test)) };
}

/**
 * Returns random flags.
 *
 * @param isWild - adds malformed rules, operators beyond flagd's schema, the hashing `cbor`, and what flagd-core evaluates differently
 */
export function randomFlags(isWild: boolean): fc.Arbitrary<RandomFlag> {
  const rules = [0, 1, 2].map((depth) => {
    const { any, split, test } = expression(depth, isWild, false);
    const result = fc.oneof(of(...names, null), split);
    // The error message names a variant that does not exist, and so shows the value of any expression.
    return fc.oneof(
      any,
      call('cat', fc.tuple(of('is '), any)),
      split,
      call('if', fc.tuple(test, result, result)),
      call('if', fc.tuple(test, of('a'), of('b'))),
    );
  });
  const keys = [...names, 'true', 'false', '1'];
  const hashings = isWild ? [{ fractionalHashing: 'cbor' }, { fractionalHashing: 'cbor', team: 'cart' }] : [];
  const parts = fc.record({
    name: fc.constantFrom('f', 'new-checkout', 'größe/日本', 'n'.repeat(24), 'n'.repeat(256), codeLike[0] as string),
    state: fc.integer({ min: 0, max: 39 }).map((nth) => (nth === 20 ? 'DISABLED' : 'ENABLED')),
    variants: of(
      ...[(key: string) => key, (_: string, at: number) => at % 2 === 0, (_: string, at: number) => at, (key: string) => ({ key })].map(
        (value) => Object.fromEntries(keys.map((key, at) => [key, value(key, at)])),
      ),
    ),
    defaultVariant: mostly(of('c'), of(null, undefined)),
    metadata: of(undefined, { fractionalHashing: 'text', owner: 7, isNew: true }, ...hashings),
    targeting: fc.oneof(...rules.map((arbitrary) => ({ arbitrary, weight: 12 })), of(undefined, {})),
  });
  return parts.map(({ name, targeting, ...rest }) => {
    const evaluators: Record<string, unknown> = {};
    const refer = (rule: unknown): unknown => {
      const $ref = `shared-${Object.keys(evaluators).length}`;
      evaluators[$ref] = rule;
      return { $ref };
    };
    const definition = { ...rest, targeting: replaceShared(targeting, refer) };
    return { name, definition, evaluators, inlined: { ...rest, targeting: replaceShared(targeting, (rule) => rule) } };
  });
}

function replaceShared(rule: unknown, replace: (rule: unknown) => unknown): unknown {
  if (typeof rule !== 'object' || rule === null) return rule;
  if (Array.isArray(rule)) return rule.map((part) => replaceShared(part, replace));
  if ('$shared' in rule) return replace(replaceShared(rule.$shared, replace));
  return Object.fromEntries(Object.entries(rule).map(([operator, given]) => [operator, replaceShared(given, replace)]));
}

/** Returns random contexts. @param isWild - whether ids can be numbers and booleans */
export function randomContexts(isWild: boolean): fc.Arbitrary<FlagContext | undefined> {
  const odd = of(undefined, Number.NaN, -0, Number.POSITIVE_INFINITY, new Date(0), [], {}, ['a'], [[1]], Object.create(null));
  const value = mostly(scalar, odd);
  // Only at the end of a path, because `missing` does not convert what it passes through. An id keeps its bucket, which no text has.
  const converted = isWild ? value : mostly(value, of(new Set(['a'])));
  const inheriting = (own: object): object => Object.assign(Object.create({ inherited: 'a', x: 'b', targetingKey: 'heir' }), own);
  const sparse = (fields: Record<string, Any>): Any => {
    const absent = Symbol('absent');
    const all = fc.record(Object.fromEntries(Object.entries(fields).map(([name, field]) => [name, mostly(field, of(absent))])));
    const own = all.map((record) => Object.fromEntries(Object.entries(record).filter(([, field]) => field !== absent)));
    return mostly(own, own.map(inheriting));
  };
  const id = mostly(textId, isWild ? of(...oddIds) : of(null, undefined, {}));
  const context = sparse({
    // A numeric one is a number for `var` and text for `fractional`, which no context can spell out.
    targetingKey: id.filter((one) => !['number', 'bigint'].includes(typeof one)),
    id,
    x: value,
    y: converted,
    version: mostly(version, value),
    comparison: of('=', '<', '~', ['>'], 'a'),
    weight: mostly(of(0, 1, 50, 100), value),
    items: mostly(list(mostly(value, sparse({ x: value })), 0, 4), value),
    user: mostly(sparse({ x: converted, deep: sparse({ x: converted }) }), value),
    'dotted.name': text,
    $flagd: of(undefined, { flagKey: 'other', timestamp: 1, x: 'a' }),
    [codeLike[0] as string]: text,
  });
  return fc.oneof({ arbitrary: context, weight: 20 }, of(undefined, {})) as fc.Arbitrary<FlagContext | undefined>;
}

/** Returns a context in the form that flagd-core and 0.9.0 read as we read the given one: without inheritance and Sets. */
export function spelledOut(context: FlagContext | undefined): FlagContext | undefined {
  const plain = (value: unknown): unknown => {
    if (Array.isArray(value) || value instanceof Set) return Array.from(value, plain);
    if (typeof value !== 'object' || value === null || value instanceof Date) return value;
    const fields = Object.entries(value).map(([name, part]) => [name, plain(part)]);
    return Object.assign(Object.create(Object.getPrototypeOf(value)), Object.fromEntries(fields));
  };
  if (context === undefined) return undefined;
  const { targetingKey, id } = context;
  const isNumeric = Number.isFinite(targetingKey) || typeof targetingKey === 'bigint';
  return {
    ...Object.getPrototypeOf(context),
    ...(plain(context) as object),
    ...(id !== undefined && { id }),
    ...(isNumeric && { targetingKey: `${targetingKey as number}` }),
  };
}

/** Returns whether an evaluation has failed because its id is an object. flagd-core and 0.9.0 put all objects into one bucket. */
export function splitsByObject({ errorMessage = '' }: FlagDetails<unknown>): boolean {
  return errorMessage.includes('splits by an object');
}

/** Stores a flag by hand, so that nothing validates it. */
export async function store(client: Client, project: string, flag: Omit<RandomFlag, 'inlined'>): Promise<void> {
  const home = `conclave/flags/1/${project}`;
  await Promise.all([
    client.put(`${home}/flag/${flag.name}`, JSON.stringify(flag.definition)),
    ...Object.entries(flag.evaluators).map(([name, rule]) => client.put(`${home}/evaluator/${name}`, JSON.stringify(rule))),
  ]);
}

/** A default value of each type. */
export const defaults = [false, 'default', -1, { key: 'default' }] as const;

/** Shortens each message of a TypeError to its name, because it quotes the source of the evaluator. */
export function withoutSource<T extends object>(fields: T): T {
  const shortened = (value: unknown): unknown => (typeof value === 'string' && value.startsWith('TypeError: ') ? 'TypeError' : value);
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, shortened(value)])) as T;
}

/** Returns what a reader answers for each type: the details, and then the plain values. */
export function answersOf(reader: FlagReader, name: string, context: FlagContext | undefined): [FlagDetails<unknown>[], unknown[]] {
  const [aBoolean, aText, aNumber, anObject] = defaults;
  return [
    defaults.map((value) => withoutSource(reader.details(name, value as boolean, context))),
    [
      reader.boolean(name, aBoolean, context),
      reader.string(name, aText, context),
      reader.number(name, aNumber, context),
      reader.object(name, anObject, context),
    ],
  ];
}
