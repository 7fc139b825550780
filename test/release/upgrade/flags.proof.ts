// Processes of the last release and of today share flags.
import { join } from 'node:path';
import { flags, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { eventually, launchServer, ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

test('processes of the last release and of today read the flags, records and caches of each other', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  using dir = new ScratchDir('flags');
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const caches = [join(dir.path, 'old.json'), join(dir.path, 'new.json')] as const;
  const theirs = await earlier.flags(old, 'shop', { cache: caches[0] });
  const ours = await flags(client, 'shop', { cache: caches[1] });
  const ops = operations(client, { by: 'ada' });
  const users = Array.from({ length: 500 }, (_, at) => ({ targetingKey: `user ${at}` }));
  const reached = (shop: typeof ours): object[] => users.filter((user) => shop.boolean('a', false, user));

  const targeting = {
    fractional: [
      ['on', 10],
      ['off', 90],
    ],
  };
  await theirs.set('a', { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'off', targeting }, { by: 'bob' });
  const first = reached(theirs);
  await ours.set('a', rollout({ percent: 50, users: ['user 1'] }), { by: 'ada', reason: 'sale' });
  await eventually('the earlier release has the change', () => reached(theirs).length > 200);
  expect(reached(theirs)).toEqual(reached(ours));
  expect(reached(ours)).toEqual(expect.arrayContaining(first));

  const killed = await theirs.kill('a', { by: 'bob' });
  expect((await ops.flags.list()).flags).toMatchObject([{ state: 'killed', killedBy: 'bob' }]);
  await ops.changes.undo(killed);
  await eventually('both have the undo', () => reached(theirs).length > 200 && reached(ours).length > 200);
  expect((await ops.changes.list()).changes.map(({ action }) => action)).toEqual(['undo', 'kill', 'set', 'set']);
  for (const shop of [theirs, ours]) {
    expect((await shop.history('a')).map(({ did, by }) => `${did} ${by}`)).toEqual(['revive ada', 'kill bob', 'set ada', 'set bob']);
    expect(shop.state.issues).toEqual([]);
    await shop.close();
  }

  await server[Symbol.asyncDispose]();
  await using theirsAgain = await earlier.flags(old, 'shop', { cache: caches[1] });
  await using oursAgain = await flags(client, 'shop', { cache: caches[0] });
  expect([reached(theirsAgain), reached(oursAgain)]).toEqual([reached(ours), reached(ours)]);
});

test('the operations of the last release and of today read the reports of flags of both', async ({ skip }) => {
  const more = "export { operations } from '@conclave/recipes/operations';";
  const earlier = (await loadRecipes<{ operations: typeof operations }>(lastRelease, more)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address, identity: { application: 'old' } });
  await using client = await connect({ endpoints: server.address, identity: { application: 'new' } });
  await operations(client).flags.import('shop', { flags: { dark: rollout(), size: rollout(), unused: rollout() } });
  const options = { defaults: { dark: false, size: 20, banner: 'hello' }, report: true };
  await using _theirs = await earlier.flags(old, 'shop', options);
  await using _ours = await flags(client, 'shop', options);
  await eventually('both have reported', async () => (await client.list(prefix('conclave/flag-reports/'))).count === 2, 60_000);

  const applications = ['new', 'old'];
  for (const ops of [earlier.operations(old), operations(client)]) {
    const list = await ops.flags.list();
    expect(list.flags.find(({ name }) => name === 'dark')?.declaredBy).toEqual(applications);
    expect(list.mismatches).toMatchObject([
      { name: 'banner', kind: 'missing', applications },
      { name: 'size', kind: 'other-type', applications },
      { name: 'unused', kind: 'undeclared' },
    ]);
    expect(list.problems).toEqual([]);
  }
});

test('a rollout of the last release is no difference for an import, and that release evaluates one of today', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  await using theirs = await earlier.flags(old, 'shop');
  const options = { when: { id: 42, roles: { not: 'guest' } } };
  await theirs.set('beta', earlier.rollout(options));
  const imported = await operations(client).flags.import('shop', { flags: { beta: { rollout: options } } });
  expect(imported.differences).toEqual([]);
  await operations(client).flags.set('shop', 'gamma', rollout(options));
  await eventually('the earlier release has the rollout', () => theirs.boolean('gamma', false, { id: '42', roles: ['staff'] }));
  expect(theirs.boolean('gamma', true, { id: 42, roles: ['guest'] })).toBe(false);
  expect(theirs.state.issues).toEqual([]);
});
