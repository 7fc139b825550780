// Tests of values that JSON cannot hold, in each place that stores a value of the user.
import { config, flags, register } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, json } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { of } from 'rxjs';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({ a: z.unknown().optional() });

type Store = (client: Client, value: never) => Promise<unknown>;

const stores: [string, Store][] = [
  ['a queue', async (client, value) => (await queue(client, 'mails')).add(value)],
  ['a space', (client, value) => client.space('users/', json()).put('7', value)],
  ['a setting', async (client, value) => (await config(client, 'cart', { schema })).set('a', value, { layer: 'service' })],
  ['a setting of an operator', (client, value) => operations(client).config.set({ service: 'cart' }, 'a', value)],
  ['metadata', (client, metadata) => register(client, 'cart', { address: 'cart:80', metadata, drainMs: 0 })],
];

async function stored(store: Store, value: unknown): Promise<void> {
  await using c = await cluster({ size: 1 });
  await c.run(store(await c.client(), value as never));
}

class Order {
  readonly id = 7;
  readonly print = (): string => 'order';
}

class User {
  readonly password = 'secret';
  readonly greet = (): string => 'hello';
  toJSON(): object {
    return { ...(this as object), password: undefined };
  }
}

class Money {
  readonly #cents = 1_600;
  format(): string {
    return `${this.#cents / 100}`;
  }
}

class Euros extends Money {
  readonly print = (): string => `${this.format()} EUR`;
}

class Price extends Money {
  toJSON(): string {
    return this.format();
  }
}

// Compilers for older targets keep private fields in a WeakMap.
const weights = new WeakMap<object, number>();
class Weight {
  get grams(): number | undefined {
    return weights.get(this);
  }
}

class Filter {
  declare color?: string;
  colorOrDefault(): string {
    return this.color ?? 'see #fff';
  }
  get isEmpty(): boolean {
    return Object.keys(this).length === 0;
  }
}

describe.each(stores)('%s', (_, store) => {
  test('refuses a value that would be lost whole', async () => {
    for (const value of [new Set([1]), new Error('why'), Promise.resolve(1), new ArrayBuffer(1)])
      await expect(stored(store, value)).rejects.toThrow('which JSON cannot hold');
  });

  test('refuses a lost part, with its path', async () => {
    await expect(stored(store, { to: [1, new Map()] })).rejects.toThrow('at to[1], a Map');
    await expect(stored(store, { price: of(1) })).rejects.toThrow('at price, an Observable');
    await expect(stored(store, { amount: Number.NaN })).rejects.toThrow('at amount, NaN');
    await expect(stored(store, { cart: { toJSON: () => ({ lines: new Set() }) } })).rejects.toThrow('at cart.lines, a Set');
  });

  test('refuses an instance with only private fields', async () => {
    for (const price of [new Money(), new Euros(), new Weight()])
      await expect(stored(store, { prices: [price] })).rejects.toThrow('at prices[0], an instance with only private fields');
  });

  test('accepts an empty instance, and private fields beside public ones or toJSON', async () => {
    await stored(store, { filter: new Filter(), price: new Price(), paid: Object.assign(new Money(), { id: 7 }) });
  });

  test('accepts dates, toJSON, instances and undefined fields', async () => {
    await stored(store, { at: new Date(0), url: new URL('http://a'), order: new Order(), none: undefined });
  });

  test('accepts the methods that toJSON has copied from its instance', async () => {
    await stored(store, { user: new User() });
  });

  test('refuses a function that is no method', async () => {
    await expect(stored(store, { onDone: () => 1 })).rejects.toThrow('at onDone, a function');
    await expect(stored(store, { job: { toJSON: () => ({ hooks: { onDone: () => 1 } }) } })).rejects.toThrow(
      'at job.hooks.onDone, a function',
    );
  });
});

test('a flag refuses a lost part of a variant', async () => {
  const store: Store = async (client, to) =>
    (await flags(client, 'shop')).set('a', { state: 'ENABLED', variants: { on: { to } }, defaultVariant: 'on' });
  await expect(stored(store, new Set())).rejects.toThrow('at variants.on.to, a Set');
});
