import { runInNewContext } from 'node:vm';
import { expect, test } from 'vitest';
import { handedOut, KnownOptions } from './known-options.ts';

interface PoolOptions {
  readonly endpoints?: string;
  readonly ttlSeconds?: number;
  readonly deadlineMs?: number;
  readonly signal?: AbortSignal;
}

const poolOptions = (): KnownOptions<PoolOptions> =>
  new KnownOptions('openPool', { endpoints: true, ttlSeconds: true, deadlineMs: true, signal: true });

test.each([
  ['endpoint', 'endpoints'],
  ['endPoints', 'endpoints'],
  ['endpionts', 'endpoints'],
  ['ttl', 'ttlSeconds'],
  ['ttl_seconds', 'ttlSeconds'],
  ['timeout', 'deadlineMs'],
  ['timeoutMs', 'deadlineMs'],
  ['deadline', 'deadlineMs'],
  ['port', 'endpoints'],
  ['singal', 'signal'],
])('suggests for the option %s: %s', (written, meant) => {
  expect(() => poolOptions().check({ [written]: 1 } as object)).toThrow(`openPool has no option "${written}": did you mean "${meant}"?`);
});

test('lists the known options when none is similar', () => {
  expect(() => poolOptions().check({ colour: 1 } as object)).toThrow(
    'openPool has no option "colour": known options are endpoints, ttlSeconds, deadlineMs, signal',
  );
});

test.each([{ endpoints: 'a:1', ttlSeconds: undefined }, { ttl: undefined }, {}, undefined, null])('accepts %o', (given) => {
  expect(poolOptions().check(given as object)).toBe(given);
});

test.each([5, 'text', true])('refuses %o in place of an options object', (given) => {
  expect(() => poolOptions().check(given as unknown as object)).toThrow(`openPool takes an options object, not a ${typeof given}`);
});

test('takes only the signal of an object that was handed out, but refuses a copy of it', () => {
  const { signal } = new AbortController();
  const item = handedOut({ id: 7, ttlSeconds: 5, signal });
  expect(poolOptions().check(item)).toEqual({ signal });
  expect(() => poolOptions().check({ ...item })).toThrow('openPool has no option "id"');
});

test.each<[string, object]>([
  ['a Date', new Date(0)],
  ['a Date', runInNewContext('new Date(0)')],
  ['a Temporal.Instant', Temporal.Instant.fromEpochMilliseconds(0)],
  ['a Temporal.Duration', Temporal.Duration.from({ minutes: 1 })],
  ['a Temporal.PlainTime', Temporal.PlainTime.from('03:00')],
  ['a Map', new Map([['ttlSeconds', 5]])],
  ['a Promise', Promise.resolve({ ttlSeconds: 5 })],
  ['an Array', []],
])('refuses %s, which has no fields, in place of an options object', (type, given) => {
  expect(() => poolOptions().check(given)).toThrow(`openPool takes an options object, not ${type}`);
});

class Getters {
  get ttlSeconds(): number {
    return 5;
  }
}

class Tagged extends Getters {
  get [Symbol.toStringTag](): string {
    return 'Settings';
  }
}

test.each<[string, object]>([
  ['an instance with getters', new Getters()],
  ['an instance with a tag', new Tagged()],
  ['an object without a prototype', Object.create(null)],
  ['an object that inherits its options', Object.create({ ttlSeconds: 5 })],
  ['an object of another realm', runInNewContext('({})')],
])('accepts %s', (_, given) => {
  expect(poolOptions().check(given)).toBe(given);
});
