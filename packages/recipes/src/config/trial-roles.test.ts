// Tests of trials with narrow roles, on each server.
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, prefix } from '@conclave/sdk';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeAll, expect, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({ limit: z.number().default(1) });
const below = (start: string): string => `conclave/config/1/${start}/`;
const layer = below('service/default/cart');
const read = ['shared', 'environment/default', ...['instance', 'schema', 'process'].map((kind) => `${kind}/default/cart`)].map(below);
const options = { stages: [1], soakMs: 0 };

onEveryTarget('a trial with narrow roles', (target) => {
  let root: Client;
  let limit: () => number;
  let users = 0;

  async function operatorWith(readable: readonly string[], writable: readonly string[]) {
    const username = `operator-${users++}`;
    await root.roles.add(username);
    for (const start of readable) await root.roles.grantPermission(username, { type: 'read', target: prefix(start) });
    for (const start of writable) await root.roles.grantPermission(username, { type: 'readwrite', target: prefix(start) });
    await root.users.add(username, { password: 'secret' });
    await root.users.grantRole(username, username);
    return operations(await target.connect({ credentials: { username, password: 'secret' }, deadlineMs: 60_000 }));
  }

  beforeAll(async () => {
    const { client } = target;
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    root = await target.connect({ credentials: { username: 'root', password: 'secret' }, deadlineMs: 60_000 });
    const { credentials } = await operations(root).access.add('cart');
    const cart = await target.connect({ credentials: credentials!, deadlineMs: 60_000 });
    const settings = await config(cart, 'cart', { schema, report: true, verify: (value) => value.limit !== 66 });
    await eventually('the report', () => settings.state.isReported);
    limit = () => settings.value.limit;
  });

  test('completes, fails, and is ended by others, for an operator who writes only the layer of the service', async () => {
    using warnings = captureWarnings();
    const { trials } = await operatorWith(read, [layer]);
    const start = (value: number, soakMs = 0) => trials.start('cart', { limit: value }, { ...options, soakMs });
    expect((await trials.plan('cart', { limit: 2 }, options)).problems).toEqual([]);
    expect((await (await start(2)).result).outcome).toBe('completed');
    expect((await (await start(66)).result).outcome).toBe('failed');
    const promoted = await start(3, 600_000);
    const { revision } = await trials.promote('cart');
    expect(await promoted.result).toMatchObject({ outcome: 'completed', revision });
    const aborted = await start(4, 600_000);
    await trials.abort('cart');
    expect((await aborted.result).outcome).toBe('aborted');
    await eventually('the process has the promoted value', () => limit() === 3);
    expect(warnings.codes()).toEqual(['CONCLAVE_CHANGE_NOT_RECORDED']);
  });

  test.each([...read, layer])('is refused with the cure before anything is written, without the permission for %s', async (missing) => {
    const isLayer = missing === layer;
    const { trials } = await operatorWith(isLayer ? [...read, layer] : read.filter((one) => one !== missing), isLayer ? [] : [layer]);
    const { revision } = await root.list(prefix(layer));
    const message = `the user may not run a trial of cart: grant ${isLayer ? 'read and write' : 'read'} permission for ${missing}`;
    await expect(trials.start('cart', { limit: 5 }, options)).rejects.toMatchObject({ code: 'permission-denied', message });
    const written = await root.list(prefix('conclave/'), { minModRevision: revision + 1n });
    expect(written.kvs.filter(({ key }) => !key.startsWith(below('process')) && !key.startsWith('conclave/last-good/'))).toEqual([]);
  });
});
