// Tests that no writer deletes a secret by setting an object above it.
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { z } from 'zod';

const text = z.string().optional();
const schema = z.object({ db: z.object({ host: text, login: text, password: text }).prefault({}) });
const service = { layer: 'service' } as const;
const refusalFor = (path: string) => ({
  code: 'invalid-value',
  outcome: 'not-applied',
  message: expect.stringMatching(`^nothing was written: ${path}: the change would delete this secret`),
});

onEveryTarget('an object above a secret', (target) => {
  test.each([
    { way: 'in the code', name: 'login', secret: ['db.login'], isMarked: false },
    { way: 'by its name', name: 'password', secret: [], isMarked: false },
    { way: 'by an operator', name: 'login', secret: [], isMarked: true },
  ])('is refused by write and by the operations, if the secret is marked $way', async ({ name, secret, isMarked }) => {
    await using settings = await config(target.namespace, 'cart', { schema, secret, report: true });
    await eventually('the store has the reports', () => settings.state.isReported);
    const ops = operations(target.namespace);
    await ops.config.set('cart', `db.${name}`, 'hunter2', { secret: isMarked });
    await expect(settings.write('db', { host: 'new' }, service)).rejects.toMatchObject(refusalFor(`db.${name}`));
    await expect(ops.config.set('cart', 'db', { host: 'new' })).rejects.toMatchObject(refusalFor(`db.${name}`));
    await settings.write('db', { host: 'new', [name]: 'hunter3' }, service);
    expect(settings.value.db).toEqual({ host: 'new', [name]: 'hunter3' });
    await settings.write('db', undefined, service);
    expect(settings.value.db).toEqual({});
  });

  test('may drop a part that only this change makes secret', async () => {
    const ops = operations(target.namespace);
    await ops.config.set('cart', 'db.host', 'old');
    await ops.config.set('cart', 'db', { login: 'hunter2' }, { secret: true });
    expect((await ops.config.get('cart')).settings).toMatchObject([{ path: 'db.login', hidden: 'secret' }]);
  });
});
