import { type FlagContext, type FlagDefinition, type Flags, flags, type RolloutOptions, rollout } from '@conclave/recipes';
import { FlagdCore } from '@openfeature/flagd-core';
import { expect, test } from 'vitest';

const users = Array.from({ length: 2_000 }, (_, at) => ({ targetingKey: `user ${at}`, company: `c${at % 200}` }));
const reached = (shop: Flags): string[] => users.filter((user) => shop.boolean('a', false, user)).map(({ targetingKey }) => targetingKey);
const withFlag = (flag: FlagDefinition): Promise<Flags> => flags(undefined, 'shop', { fixed: { a: flag } });
const plain = { state: 'ENABLED', variants: { yes: true, no: false }, defaultVariant: 'no' } as const;

test.each<[string, FlagDefinition]>([
  ['rollout', rollout({ percent: 5 })],
  ['rollout by an attribute', rollout({ percent: 5, splitBy: 'company' })],
  ['a rule written by hand', { ...plain, targeting: { fractional: [['no', 19], ['yes']] } }],
])('raising the percentage of %s keeps those who had the flag, and lowering it returns to them', async (_, flag) => {
  await using shop = await withFlag(flag);
  const first = reached(shop);
  let before = first;
  for (const percent of [5, 12.34, 50, 99.99, 100]) {
    await shop.setPercent('a', percent);
    const now = new Set(reached(shop));
    expect(before.filter((user) => !now.has(user))).toEqual([]);
    expect(Math.abs(now.size / 20 - percent)).toBeLessThan(8);
    expect(shop.list()[0]?.percent).toBe(percent);
    before = [...now];
  }
  expect(shop.boolean('a', false)).toBe(true);
  await shop.setPercent('a', 5);
  expect(reached(shop)).toEqual(first);
  expect(shop.boolean('a', true)).toBe(false);
  await shop.setPercent('a', 0);
  expect(reached(shop)).toEqual([]);
});

test('rollout keeps the hashing and the order of the percentage that it replaces', async () => {
  await using shop = await withFlag({
    ...rollout(),
    targeting: {
      fractional: [
        ['off', 90],
        ['on', 10],
      ],
    },
    metadata: {},
  });
  const before = reached(shop);
  expect(shop.preview('a', rollout({ percent: 10 }), users)).toEqual([]);
  await shop.set('a', rollout({ percent: 20 }));
  expect(reached(shop)).toEqual(expect.arrayContaining(before));
});

test('a flag without a rule gets a percentage, and any other rule is refused', async () => {
  await using shop = await withFlag({ ...plain, defaultVariant: 'yes' });
  await shop.setPercent('a', 0);
  expect([shop.boolean('a', true), ...reached(shop)]).toEqual([false]);
  await shop.set('a', { ...plain, targeting: { if: [{ var: 'vip' }, 'yes'] } });
  await expect(shop.setPercent('a', 10)).rejects.toThrow('needs exactly one percentage');
  await expect(shop.setPercent('aa', 10)).rejects.toThrow('has no flag "aa"');
});

test.each<[RolloutOptions, FlagContext[], FlagContext[]]>([
  [{}, [], [{}, { targetingKey: 'ada' }]],
  [{ users: ['ada'], when: { plan: 'pro' }, percent: 0 }, [{ targetingKey: 'ada' }], [{ targetingKey: 'ad', plan: 'pro' }, {}]],
  [
    { when: { country: ['de', 'at'], isStaff: true } },
    [{ country: 'at', isStaff: true }],
    [{ country: 'at' }, { country: 'd', isStaff: true }],
  ],
  [{ when: [{ plan: 'pro' }, { 'team.size': 7 }] }, [{ plan: 'pro' }, { team: { size: 7 } }], [{ team: { size: '007' } }, {}]],
  [
    { when: { id: [42, '7', '008', 0] } },
    [{ id: '42' }, { id: 7 }, { id: '008' }, { id: '0' }],
    [{ id: 8 }, { id: '420' }, { id: '' }, {}],
  ],
  [
    { when: { id: { not: [42, 0] } } },
    [{ id: '420' }, { id: [] }, { id: null }, { id: '' }, {}],
    [{ id: '42' }, { id: [1, 42] }, { id: 0 }, { id: ['0'] }],
  ],
  [
    { when: { roles: { not: 'guest' } } },
    [{ roles: 'guest-admin' }, { roles: ['staff'] }],
    [{ roles: 'guest' }, { roles: ['a', 'guest'] }],
  ],
  [{ when: { isStaff: { not: false } } }, [{ isStaff: true }, {}], [{ isStaff: false }]],
  [{ when: { teams: { contains: 42 } } }, [{ teams: ['42'] }, { teams: [42] }], [{ teams: [420] }, {}]],
  [{ when: { email: { endsWith: '@a.example', not: 'x@a.example' } } }, [{ email: 'y@a.example' }], [{ email: 'x@a.example' }, {}]],
  [{ when: { roles: { contains: 'admin' } } }, [{ roles: ['dev', 'admin'] }], [{ roles: ['administrator'] }, {}]],
  [{ when: { name: { startsWith: 'a' } } }, [{ name: 'ada' }], [{ name: 'bob' }, {}]],
  [{ when: { age: { atLeast: 0, below: 18 } } }, [{ age: 0 }, { age: 17 }], [{ age: 18 }, { age: null }, {}]],
  [{ when: { app: { atLeast: '2.9.0' } } }, [{ app: '2.10.0' }], [{ app: '2.8.9' }, {}]],
])('rollout(%j) is on and off for the right contexts, also in flagd', async (options, on, off) => {
  await using shop = await withFlag(rollout(options));
  const flagd = new FlagdCore();
  flagd.setConfigurations(JSON.stringify(shop.export().file));
  const expected = [...on.map(() => true), ...off.map(() => false)];
  expect([...on, ...off].map((context, at) => shop.boolean('a', !expected[at], context))).toEqual(expected);
  expect([...on, ...off].map((context, at) => flagd.resolveBooleanEvaluation('a', !expected[at], context as never).value)).toEqual(
    expected,
  );
});

test.each<[unknown, string]>([
  [{ percent: 101 }, 'from 0 to 100'],
  [{ percent: '10' }, 'from 0 to 100'],
  [{ percent: 0.001 }, 'at most two decimals'],
  [{ percentage: 10 }, 'did you mean "percent"'],
  [{ users: 'ada' }, 'a list of texts'],
  [{ users: [7] }, 'a list of texts'],
  [{ when: {} }, 'at least one attribute'],
  [{ when: [] }, 'at least one condition'],
  [{ when: { plan: undefined } }, 'the condition for plan'],
  [{ when: { plan: { endWith: 'x' } } }, 'did you mean "endsWith"'],
  [{ when: { plan: { startsWith: 1 } } }, 'must be text'],
  [{ values: { on: 1 } }, 'on and off'],
])('rollout(%j) is refused', (options, message) => {
  expect(() => rollout(options as never)).toThrow(message);
});
