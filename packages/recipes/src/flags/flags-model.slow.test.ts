// Tests of flags in virtual time: kill switches, flags that depend on the time, and random changes compared with a simple model.
import { type FlagDefinition, type Flags, flags } from '@conclave/recipes';
import { cluster, Random } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const home = 'conclave/flags/1/shop';
const on = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' } as const;

test('a kill switch reaches 100 subscribers in less than 100 ms', async () => {
  await using c = await cluster({ size: 3, delayMs: [1, 10] });
  const operator = await c.client();
  const shop = await c.run(flags(operator, 'shop'));
  await c.run(shop.set('new-checkout', on));
  const receivedAt: number[] = [];
  for (let at = 0; at < 100; at++) {
    const client = await c.client();
    const one = await c.run(flags(client, 'shop'));
    const values = one.select((now) => now.boolean('new-checkout', false));
    values.subscribe((isOn) => void (isOn || receivedAt.push(client.runtime.monotonic())));
  }
  const startedAt = operator.runtime.monotonic();
  await c.run(shop.kill('new-checkout', { by: 'bob' }));
  await c.until(() => receivedAt.length === 100);
  expect(Math.max(...receivedAt) - startedAt).toBeLessThan(100);
});

test('a flag can depend on the time, which is fixed within a snapshot', async () => {
  await using c = await cluster();
  const client = await c.client();
  const shop = await c.run(flags(client, 'shop'));
  const opensAt = Math.ceil(client.runtime.wall() / 1_000) + 60;
  const targeting = { if: [{ '>=': [{ var: '$flagd.timestamp' }, opensAt] }, 'on', 'off'] };
  await c.run(shop.set('sale', { ...on, targeting }));
  const request = shop.snapshot();
  expect(shop.boolean('sale', false)).toBe(false);
  await c.advance(61_000);
  expect([shop.boolean('sale', false), request.boolean('sale', true)]).toEqual([true, false]);
});

/** Simple model of the flags of a project. */
class Model {
  readonly #flags = new Map<string, 'on' | 'off' | 'staff' | 'bad'>();
  readonly #killed = new Set<string>();
  hasStaff = true;

  set(name: string, to: 'on' | 'off' | 'staff' | 'bad' | undefined): void {
    if (to === undefined) this.#flags.delete(name);
    else this.#flags.set(name, to);
  }

  kill(name: string, isKilled: boolean): void {
    if (isKilled) this.#killed.add(name);
    else this.#killed.delete(name);
  }

  /** Returns the values of a flag for staff and for others. Undefined stands for the caller's default value. */
  answers(name: string): readonly (boolean | undefined)[] {
    if (this.#killed.has(name)) return [false, false];
    const flag = this.#flags.get(name);
    if (flag === undefined || flag === 'bad' || (flag === 'staff' && !this.hasStaff)) return [undefined, undefined];
    return flag === 'staff' ? [true, false] : [flag === 'on', flag === 'on'];
  }
}

const definitions: Readonly<Record<'on' | 'off' | 'staff', FlagDefinition>> = {
  on,
  off: { ...on, defaultVariant: 'off' },
  staff: { ...on, targeting: { if: [{ $ref: 'staff' }, 'on', 'off'] } },
};
const bad = ['', '{', '7', 'null', '{"state":"ENABLED"}', '{"state":"on","variants":{}}', JSON.stringify({ ...on, defaultVariant: 'x' })];
const names = ['a', 'b', 'c/d', '%'];

/** Returns the values of a flag for staff and for others. Evaluates it with both default values, to detect when they apply. */
function answersOf(shop: Flags, name: string): readonly (boolean | undefined)[] {
  return [{ role: 'staff' }, {}].map((context) => {
    const one = shop.boolean(name, true, context);
    const other = shop.boolean(name, false, context);
    return one === other ? one : undefined;
  });
}

describe('random changes, some of them invalid', () => {
  test.each([1, 2, 3].slice(0, repetitions(1, 3)))(
    'lead to the same flags in all processes, despite lost connections and new leaders (seed %i)',
    async (seed) => {
      await using c = await cluster({ size: 3, seed, delayMs: [1, 10] });
      const writer = await c.client();
      const reader = await c.client();
      const random = new Random(seed);
      const model = new Model();
      const staff = '{"==":[{"var":"role"},"staff"]}';
      await c.run(async () => {
        await writer.put(`${home}/evaluator/staff`, staff);
        const shop = await flags(writer, 'shop');
        const other = await flags(reader, 'shop');
        for (let round = 0; round < 300; round++) {
          if (random.chance(0.05)) c.disconnect(reader);
          if (random.chance(0.05)) c.isolate(reader);
          if (random.chance(0.02)) await c.moveLeader();
          if (random.chance(0.2)) c.heal();
          const name = random.pick(names);
          const key = `${home}/flag/${name}`;
          const change = random.pick(['set', 'set', 'put', 'bad', 'remove', 'kill', 'revive', 'staff'] as const);
          const to = random.pick(['on', 'off', 'staff'] as const);
          if (change === 'set') {
            const isFine = to !== 'staff' || model.hasStaff;
            await shop.set(name, definitions[to]).then(
              () => expect(isFine).toBe(true),
              (error: unknown) => expect([isFine, error]).toMatchObject([false, { code: 'invalid-value' }]),
            );
            if (isFine) model.set(name, to);
            expect(answersOf(shop, name)).toEqual(model.answers(name));
          } else if (change === 'put') {
            await writer.put(key, JSON.stringify(definitions[to]));
            model.set(name, to);
          } else if (change === 'bad') {
            await writer.put(key, random.pick(bad));
            model.set(name, 'bad');
          } else if (change === 'remove') {
            await shop.set(name, undefined);
            model.set(name, undefined);
          } else if (change === 'staff') {
            model.hasStaff = !model.hasStaff;
            if (model.hasStaff) await writer.put(`${home}/evaluator/staff`, staff);
            else await writer.delete(`${home}/evaluator/staff`);
          } else {
            if (change === 'kill') await writer.put(`${home}/kill/${name}`, '');
            else await shop.revive(name);
            model.kill(name, change === 'kill');
          }
        }
        c.heal();
        const expected = names.map((name) => model.answers(name));
        for (const one of [shop, other])
          await c.until(() => JSON.stringify(names.map((name) => answersOf(one, name))) === JSON.stringify(expected));
      });
    },
  );
});
