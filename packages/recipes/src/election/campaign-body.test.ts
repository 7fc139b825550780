import { campaign, tryCampaign } from '@conclave/recipes';
import { expect, test } from 'vitest';

test.each([campaign, tryCampaign])('refuses a body after the options, which it would never run (%#)', async (elect) => {
  await expect(Reflect.apply(elect, undefined, [undefined, 'boss', { fixed: true }, () => 1])).rejects.toThrow('use lead for that');
  expect(await elect(undefined, 'boss', { fixed: true })).toMatchObject({ isHeld: true });
});
