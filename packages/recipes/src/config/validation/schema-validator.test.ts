import { config } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { notedCluster } from '../../../test/noted-cluster.ts';

test('looks for secrets once, however many issues a value has', async () => {
  await using it = await notedCluster();
  const schema = z.object({ limits: z.record(z.string(), z.number()).default({}) });
  const limits = Object.fromEntries(Array.from({ length: 10_000 }, (_, at) => [`tenant${at}`, { max: 1 }]));
  await it.store.run(async () => {
    await using settings = await config(it.client, 'cart', { schema });
    const error = await settings.set('limits', limits, { layer: 'service' }).catch((caught) => caught);
    expect(error.details.issues).toHaveLength(10_000);
  });
});
