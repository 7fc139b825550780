import { Random } from '@conclave/testing';
import { expect, test } from 'vitest';
import type { Endpoint } from './endpoint.ts';
import { WriteRoute } from './write-route.ts';

test.for([1, 2, 3, 4])('most writes find a member that is a fifth quicker, although times vary by far more (seed %i)', (seed) => {
  const random = new Random(seed);
  const route = new WriteRoute();
  const ready = [{}, {}, {}] as [Endpoint, Endpoint, Endpoint];
  let found = 0;
  for (let count = 0; count < 10_000; count++) {
    const write = {};
    const endpoint = route.pick(ready, ready[0], true);
    const isQuickest = endpoint === ready[2];
    if (isQuickest) found++;
    route.begin(write, endpoint);
    route.end(write, (isQuickest ? 4 : 5) * (0.6 + 0.8 * random.next()) * (random.chance(0.05) ? 3 : 1));
  }
  expect(found).toBeGreaterThan(8_000);
});
