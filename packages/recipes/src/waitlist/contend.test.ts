import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { contend } from './contend.ts';
import { lockKind, type QueueKind } from './kind.ts';
import { leave } from './place.ts';

test('a rule that admits three places has three of twenty contenders at their turn, in order of arrival', async () => {
  await using store = await cluster();
  const client = await store.client();
  const kind: QueueKind = { ...lockKind, rule: { aheadMax: 64, blockers: (ahead) => (ahead.length < 3 ? [] : ahead) } };
  const tokens: bigint[] = [];
  let [active, most] = [0, 0];
  const contenders = Array.from({ length: 20 }, async (_, at) => {
    const { place } = await contend({ client, kind, name: 'pool' }, '', {});
    tokens.push(place.token);
    most = Math.max(most, ++active);
    await new Promise<void>((resolve) => client.runtime.timer(1_000 + 137 * at, resolve));
    active--;
    await leave(place);
  });
  await store.run(Promise.all(contenders));
  expect(most).toBe(3);
  expect(tokens.slice(3)).toEqual(tokens.toSorted((one, other) => Number(one - other)).slice(3));
});
