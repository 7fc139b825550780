// Recipes call the middleware of their client in the asynchronous context of their caller. So a span around a lock becomes the
// parent of all requests of the lock.
import { AsyncLocalStorage } from 'node:async_hooks';
import { campaign, lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { testTargets } from '@conclave/testkit';
import { expect, it } from 'vitest';

const targets = testTargets();

it.for(targets)('middleware runs in the asynchronous context of the caller of a recipe, on $title', async ({ start, skip }, context) => {
  if (skip !== undefined) context.skip(skip);
  await using server = await start();
  const storage = new AsyncLocalStorage<string>();
  const seen: [string, string | undefined][] = [];
  await using client = await connect({
    endpoints: server.address,
    middleware: [
      ({ kind, method }, next) => {
        if (kind === 'unary') seen.push([method, storage.getStore()]);
        next();
      },
    ],
  });
  const held = await storage.run('locking', () => lock(client, 'jobs'));
  await storage.run('unlocking', () => held.release());
  const leadership = await storage.run('campaigning', () => campaign(client, 'scheduler', { value: 'me' }));
  await storage.run('resigning', () => leadership.resign());
  const contextsOf = (wanted: string): readonly (string | undefined)[] =>
    seen.filter(([method]) => method === wanted).map(([, store]) => store);
  expect(contextsOf('LeaseGrant')).toEqual(['locking', 'campaigning']);
  expect(contextsOf('Txn')).toEqual(['locking', 'unlocking', 'campaigning']);
  expect(contextsOf('LeaseRevoke').at(-1)).toBe('resigning');
  expect(new Set(seen.map(([, store]) => store))).toEqual(new Set(['locking', 'unlocking', 'campaigning', 'resigning']));
});
