import { type FlagCondition, type FlagContext, flags, rollout } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { notedCluster } from '../../../test/noted-cluster.ts';

test.each<[FlagCondition, FlagContext, boolean, number]>([
  [{ customer: { not: [42] } }, { customer: '42' }, false, 0],
  [{ isStaff: { not: true } }, { isStaff: 'true' }, true, 1],
  [{ 'customer.id': '42' }, { customer: { id: 42 } }, true, 0],
  [{ isStaff: true }, { isStaff: 'true' }, false, 1],
  [{ teams: { contains: 42 } }, { teams: ['42'] }, true, 0],
  [{ teams: { contains: 42 } }, { teams: '42' }, true, 0],
  [{ customer: { not: [42] } }, { customer: 42 }, false, 0],
  [{ customer: [42, '42'] }, { customer: '42' }, true, 0],
  [{ customer: 42 }, { customer: 'guest' }, false, 0],
  [{ 'customer.id': 42 }, {}, false, 0],
])('the condition %j for %j is %s, with %i warnings', async (when, context, result, warnings) => {
  await using n = await notedCluster();
  const shop = await n.store.run(flags(n.client, 'shop', { fixed: { sale: rollout({ when }) } }));
  expect([1, 2].map(() => shop.boolean('sale', false, context))).toEqual([result, result]);
  expect(n.warnings).toEqual(Array(warnings).fill(expect.stringMatching(/^CONCLAVE_FLAG_TYPES_DIFFER: the flag sale/)));
});
