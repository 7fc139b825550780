// Bundles programs with the built packages, and uses each library that those load on demand.
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { startServer } from '@conclave/server';
import { blocksOf, ScratchDir } from '@conclave/testkit';
import { type BuildOptions, build } from 'esbuild';
import { describe, expect, test } from 'vitest';
import { run } from '../../../release/package/program.ts';

const bannerOfGuide = /--banner:js="(.+)"/.exec(blocksOf('docs/guides/other-stacks.md', ['sh']).join())?.[1] ?? '';

/** Runs the body of an async function as a bundle, in a folder that has only the `installed` packages. */
async function runBundled(body: string, options: BuildOptions, installed = options.external ?? []): Promise<string> {
  using dir = new ScratchDir('bundled');
  mkdirSync(join(dir.path, 'node_modules'));
  for (const name of installed) symlinkSync(resolve('node_modules', name), join(dir.path, 'node_modules', name), 'junction');
  writeFileSync(join(dir.path, 'cart.yaml'), 'limit: 2\nkey: !!binary aGk=\n');
  writeFileSync(join(dir.path, 'cart.env'), 'CART_HOST=db\n');
  const outfile = resolve(dir.path, options.format === 'esm' ? 'service.mjs' : 'service.cjs');
  const stdin = { contents: `(async () => { ${body} })();`, resolveDir: '.' };
  await build({ ...options, stdin, outfile, bundle: true, platform: 'node', logLevel: 'error' });
  return await run(process.execPath, [outfile], { cwd: dir.path });
}

describe.each(['esm', 'cjs'] as const)('a bundle in the format %s', (format) => {
  const banner = { js: format === 'esm' ? bannerOfGuide : '' };

  test('runs the recipes without a banner', async () => {
    await using server = await startServer({ listen: '127.0.0.1:0' });
    const body = `
      const { config, flags, rollout, schedule } = await import('@conclave/recipes');
      const { z } = await import('zod');
      const client = await (await import('@conclave/sdk')).connect('${server.endpoints[0]}');
      const ops = (await import('@conclave/recipes/operations')).operations(client, { by: 'ada' });
      const shop = await flags(client, 'shop');
      await shop.set('new', rollout({ percent: 100 }));
      const schema = z.object({ limit: z.number(), host: z.string(), key: z.any() });
      const { value } = await config(client, 'cart', { schema, file: 'cart.yaml', envFile: 'cart.env', env: { CART_HOST: 'host' }, report: true });
      await new Promise((ran) => schedule(client, 'report', '* * * * * *', () => ran()));
      await ops.config.set('cart', 'limit', 3);
      await ops.access.add('cart');
      console.log([shop.boolean('new', false, { targetingKey: 'ada' }), value.limit, value.key, value.host].join());
      await client.close();`;
    expect(await runBundled(body, { format })).toBe('true,2,hi,db\n');
  });

  test('runs a server, grpc-js and WebSockets as the guide says', async () => {
    const body = `
      const server = await (await import('@conclave/server')).startServer({ listen: '127.0.0.1:0', dataDir: 'data' });
      const client = await (await import('@conclave/sdk')).connect(server.endpoints[0], { grpc: 'grpc-js' });
      await client.users.add('ann', { password: 'secret' });
      const socket = new (await import('ws')).WebSocket('ws://' + server.endpoints[0] + '/v3/watch');
      await new Promise((open) => socket.on('open', open));
      socket.terminate();
      await client.close();
      await server.close();
      console.log('served');`;
    const external = ['lmdb', 'fs-native-extensions'];
    expect(await runBundled(body, { format, banner, external }, [...external, 'bcryptjs'])).toBe('served\n');
  });

  test.each([false, true])('stores data when it is minified, with keepNames %s', async (keepNames) => {
    const body = `
      const { connect } = await import('@conclave/sdk');
      const key = 'long'.repeat(1000);
      for (const isFirst of [true, false]) {
        const server = await (await import('@conclave/server')).startServer({ listen: '127.0.0.1:0', dataDir: 'data' });
        const client = await connect(server.endpoints[0]);
        if (isFirst) await client.put(key, 'stored');
        else console.log((await client.get(key)).value);
        await client.close();
        await server.close();
      }
      console.log((await import('node:fs')).readFileSync('data/member/state/data.mdb').includes(key));`;
    const external = ['lmdb', 'fs-native-extensions'];
    expect(await runBundled(body, { format, banner, external, minify: true, keepNames })).toBe('stored\ntrue\n');
  });

  const metrics = `
    (await import('@conclave/sdk/prom-client')).promMetrics().leaseLost();
    console.log(await (await import('prom-client')).register.metrics());`;

  test.each([
    ['an external', { external: ['prom-client'] }],
    ['a bundled', { banner }],
  ])('has its metrics in the registry of %s prom-client', async (_, options) => {
    expect(await runBundled(metrics, { format, ...options })).toContain('conclave_client_leases_lost_total{client="default"} 1');
  });

  test('asks for a client of Prometheus if none is installed', async () => {
    await expect(runBundled(metrics, { format, external: ['prom-client'] }, [])).rejects.toThrow('install @prometheus-io/client or');
  });
});
