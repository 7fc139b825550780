// Runs the guide "From git to production" with narrow roles, on `conclave serve` and on etcd.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { config } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { blocksOf, etcdBinary, eventually, launchEtcd, ScratchDir, ServeCluster, systemHas } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import { type Ended, inProcess } from './conclave.ts';

const page = 'docs/guides/from-git.md';
const schema = z.object({ limit: z.number(), http: z.object({ timeoutMs: z.number() }), login: z.string().default('') });

async function succeed(words: readonly string[]): Promise<string> {
  const ended = await inProcess([...words, '--timeout', '60s']).ended;
  expect(ended).toMatchObject({ code: 0 });
  return ended.stdout.trim();
}

async function startCart(url: string) {
  const client = await connect(url, { deadlineMs: 60_000 });
  onTestFinished(() => client.close());
  const settings = await config(client, 'cart', {
    schema,
    defaults: { limit: 1, http: { timeoutMs: 100 } },
    secret: ['login'],
    report: true,
  });
  await eventually('the report', () => settings.state.isReported);
  return { settings, [Symbol.asyncDispose]: () => client.close() };
}

async function followGuide(asRoot: readonly string[]): Promise<void> {
  using dir = new ScratchDir('from-git');
  const add = (line: string) => succeed(['access', 'add', ...line.split(' '), ...asRoot]);
  const env: Record<string, string> = {
    PRODUCTION: await add('deploy --operator --namespace production'),
    REVIEW: await add('review --read-only --namespace production'),
    STAGING: await add('deploy --operator --namespace staging'),
    COMMIT: '1f3a',
  };
  const cartUrl = await add('cart --namespace production');
  await using first = await startCart(cartUrl);
  await using second = await startCart(cartUrl);
  await using staging = await startCart(await add('cart --namespace staging'));
  const inProduction = (line: string) => succeed([...line.split(' '), '--url', `${env['PRODUCTION']}`]);
  for (const line of ['config set cart limit 10', 'config set cart login hunter2', 'flags create shop dark']) await inProduction(line);

  const blocks = [...blocksOf(page, ['sh'])];
  /** Runs the next block within this process, without the time of its soaks. Only its last line may fail. */
  const next = async (code = 0): Promise<string> => {
    const all: Ended[] = [];
    for (const line of `${blocks.shift()}`.trim().replace('--soak 1m', '--soak 0s').split('\n')) {
      const words = [...line.matchAll(/'[^']*'|\S+/g)].map(([word]) =>
        word
          .replaceAll("'", '')
          .replace(/"\$(\w+)"/, (_, name) => `${env[name]}`)
          .replace(/^\w+\.(?:yaml|json)$/, (name) => join(dir.path, name)),
      );
      const [, name = '', value = ''] = /^(\w+)=(.*)/.exec(`${words[1]}`) ?? [];
      if (words[0] === 'export') env[name] = value;
      else all.push(await inProcess([...words.slice(1), '--timeout', '60s'], { env }).ended);
    }
    expect(all).toMatchObject(all.map((_, at) => ({ code: at === all.length - 1 ? code : 0 })));
    const output = all.map(({ stdout, stderr }) => stdout + stderr).join('');
    expect(output).not.toContain('hunter2');
    return output;
  };
  const limitIs = (limit: number) =>
    eventually(`the limit ${limit}`, () => [first, second].every((one) => one.settings.value.limit === limit));

  expect(await next()).toContain('Left out as secret: login.');
  writeFileSync(join(dir.path, 'cart.yaml'), `${blocksOf(page, ['yaml'])[0]}`);
  expect(await next()).toContain('limit: 10 → 20');
  await next();
  await eventually('the import in staging', () => staging.settings.value.limit === 20);
  expect(await inProduction('config export cart')).toBe('limit: 10');
  expect(await next()).toContain('Stage 2 of 2');
  await limitIs(20);
  expect(second.settings.value).toEqual({ limit: 20, http: { timeoutMs: 800 }, login: 'hunter2' });
  await next();
  await next(13);
  const withoutAge = (text: string): string => text.replace(/by ada, [^:]+:/, 'by ada:').trim();
  expect(withoutAge(await next(6))).toContain(withoutAge(`${blocksOf(page, ['text'])[0]}`));
  await limitIs(5);
  await next();
  await limitIs(20);
  await next();
  await limitIs(5);
  expect(blocks).toEqual([]);
}

test.runIf(systemHas('posix'))('the guide works on conclave serve', async () => {
  await using cluster = new ServeCluster();
  await cluster.start(1);
  const { secretFile, address } = cluster.machines[0]!;
  await followGuide(['--secret-file', secretFile, '--url', address]);
});

test.runIf(systemHas('posix') && etcdBinary('3.5', 'etcd') !== undefined)('the guide works on etcd 3.5', async () => {
  await using etcd = await launchEtcd({ version: '3.5' });
  await using client = await connect(etcd.address, { deadlineMs: 60_000 });
  await client.users.add('root', { password: 'secret' });
  await client.users.grantRole('root', 'root');
  await client.auth.enable();
  await followGuide(['--url', `etcd://root:secret@${etcd.address}`]);
});
