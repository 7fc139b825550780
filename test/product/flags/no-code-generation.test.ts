// Flags in a process that may not generate code. The process uses the built packages.
import { execFile } from 'node:child_process';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { flags, rollout } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { launchServer, ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';

const program = `
  import { flags } from '@conclave/recipes';
  import { connect } from '@conclave/sdk';
  const [endpoints, cache] = process.argv.slice(1);
  const client = await connect({ endpoints });
  const shop = await flags(client, 'shop', { cache, defaults: { size: 1 } });
  const variants = { a: 'A', b: 'B' };
  await shop.set('size', 20);
  await shop.set('empty', { state: 'ENABLED', variants, defaultVariant: 'b', targeting: {}, metadata: { team: 'cart' } });
  await shop.set('disabled', { state: 'DISABLED', variants, defaultVariant: 'a' });
  await shop.setEvaluator('staff', { ends_with: [{ var: 'email' }, '@shop.example'] });
  await shop.import({ flags: { color: 'red', killed: true } });
  await shop.kill('killed');
  await shop.kill('killed rule');
  const fixed = await flags(undefined, 'shop', { fixed: { dark: true, sizes: ['s'] } });
  const user = { targetingKey: 'ada' };
  const seen = {
    values: [shop.value('size'), shop.snapshot().string('color', ''), fixed.boolean('dark', false), fixed.object('sizes', [])],
    details: [shop.details('empty', '', user), shop.details('disabled', ''), shop.details('size', ''), shop.details('absent', 0)],
    killed: [shop.boolean('killed', true), shop.boolean('killed rule', true, user)],
    rule: shop.details('rule', false, user),
    listed: shop.list(user).length,
  };
  await Promise.all([shop.close(), fixed.close()]);
  await client.close();
  console.log(JSON.stringify(seen));
`;

test('flags without rules work where code generation is forbidden, and a rule gives its value or an error', async () => {
  await using server = await launchServer();
  await using client = await connect({ endpoints: server.address });
  using dir = new ScratchDir('flags');
  await using shop = await flags(client, 'shop');
  for (const name of ['rule', 'killed rule']) await shop.set(name, rollout({ users: ['ada'], percent: 10 }));
  const options = ['--disallow-code-generation-from-strings', '--input-type=module', '--eval', program];
  const { stdout } = await promisify(execFile)(process.execPath, [...options, server.address, join(dir.path, 'cache.json')], {
    cwd: resolve(import.meta.dirname, '../../..'),
  });
  const { rule, ...seen } = JSON.parse(stdout);
  expect(seen).toMatchObject({
    values: [20, 'red', true, ['s']],
    details: [
      { value: 'B', variant: 'b', reason: 'STATIC', flagMetadata: { team: 'cart' } },
      { value: '', reason: 'DISABLED' },
      { value: '', errorCode: 'TYPE_MISMATCH' },
      { value: 0, errorCode: 'FLAG_NOT_FOUND' },
    ],
    killed: [false, false],
    listed: 7,
  });
  expect(rule).toMatchObject(rule.value ? { reason: 'TARGETING_MATCH' } : { reason: 'ERROR', errorCode: 'PARSE_ERROR' });
});
