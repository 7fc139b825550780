import { sep } from 'node:path';
import { config, discover, flags } from '@conclave/recipes';
import type { Client, Namespace } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { z } from 'zod';

type Open = (client: Namespace, name: string, cache: string) => Promise<{ close(): Promise<void> }>;

const schema = z.object({ limit: z.number().default(1) });
const recipes = Object.entries<Open>({
  config: (client, name, cache) => config(client, name, { schema, cache }),
  flags: (client, name, cache) => flags(client, name, { cache }),
  discover: (client, name, cache) => discover(client, name, { cache }),
});
const refusal = { code: 'invalid-argument', message: expect.stringMatching(/cache .*cache\.json.*a file of its own/) };

let c: Awaited<ReturnType<typeof cluster>>;
let client: Client;
let dir: ScratchDir;
let cache: string;

beforeEach(async () => {
  c = await cluster({ size: 1 });
  client = await c.client({ log: false });
  dir = new ScratchDir('cache');
  cache = [dir.path, 'cache.json'].join(sep);
});
afterEach(async () => {
  await c.close();
  dir[Symbol.dispose]();
});

test.for(recipes)('the cache of %s is refused for any other content until it is closed', async ([recipe, open]) => {
  const first = await c.run(open(client, 'cart', cache));
  const respelt = [dir.path, '.', 'cache.json'].join(sep);
  for (const [other, openOther] of recipes)
    await expect(c.run(openOther(client, other === recipe ? 'mail' : 'cart', respelt))).rejects.toMatchObject(refusal);
  await expect(c.run(open(client.namespace('test/'), 'cart', cache))).rejects.toMatchObject(refusal);
  await c.run(first.close());
  await c.run((await c.run(open(client, 'mail', cache))).close());
});

test.for(recipes)('%s shares its cache with the same content, which keeps it until the last client closes', async ([, open]) => {
  const other = await c.client({ log: false });
  const first = await c.run(open(client, 'cart', cache));
  const second = await c.run(open(other, 'cart', cache));
  await c.run(first.close());
  await expect(c.run(open(client, 'mail', cache))).rejects.toMatchObject(refusal);
  await c.run(other.close());
  const third = await c.run(open(client, 'mail', cache));
  await c.run(Promise.all([second.close(), third.close()]));
});

test.for(recipes)('a failed start of %s frees its cache', async ([, open]) => {
  const cutOff = await c.client({ log: false });
  c.isolate(cutOff);
  await expect(c.run(open(cutOff, 'cart', cache))).rejects.toMatchObject({ code: 'deadline-exceeded' });
  await c.run((await c.run(open(client, 'mail', cache))).close());
});

test('settings share their cache with another instance and with fixed values, but not with another environment', async () => {
  const first = await c.run(config(client, 'cart', { schema, cache, instance: 'a' }));
  const second = await c.run(config(client, 'cart', { schema, cache, instance: 'b' }));
  await c.run(config(client, 'mail', { schema, cache, fixed: {} }));
  await expect(c.run(config(client, 'cart', { schema, cache, environment: 'prod' }))).rejects.toMatchObject(refusal);
  await c.run(Promise.all([first.close(), second.close()]));
});
