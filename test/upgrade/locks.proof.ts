// Processes of an earlier release and of today share locks and elections.
import * as today from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { loadRecipes, recipeReleases } from './release.ts';

test.for(recipeReleases)('processes of %s and of today hold a lock one at a time', async (commit, { skip }) => {
  const earlier = (await loadRecipes(commit)) ?? skip(`the checkout lacks ${commit}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const tokens: bigint[] = [];
  let holders = 0;
  const body = async ({ token }: today.Lock): Promise<void> => {
    expect(++holders).toBe(1);
    tokens.push(token);
    await client.put('work', `${token}`);
    holders--;
  };
  await Promise.all(Array.from({ length: 20 }, () => [earlier.lock(old, 'shared', body), today.lock(client, 'shared', body)]).flat());
  expect(tokens).toHaveLength(40);
  expect(tokens).toEqual(tokens.toSorted((one, other) => Number(one - other)));
});
