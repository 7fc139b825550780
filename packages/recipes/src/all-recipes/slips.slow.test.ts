// Puts each slip of a hand into each line of a YAML file, and runs the two imports of the guide's pipeline, in virtual time.
import { isDeepStrictEqual } from 'node:util';
import { config, flags } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { isConclaveError } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';

const indentOf = (line: string): number => line.search(/\S/);

/** Returns the files that one slip makes of a file, by a description of the slip. */
function slipsOf(text: string): Map<string, string> {
  const lines = text.split('\n');
  const slips = new Map<string, string>();
  for (const [at, line] of lines.entries()) {
    const next = lines.findIndex((other, later) => later > at && indentOf(other) <= indentOf(line));
    const block = lines.slice(at, next < 0 ? undefined : next);
    const add = (slip: string, count: number, changed: readonly string[]): void => {
      const file = lines.toSpliced(at, count, ...changed).join('\n');
      if (file !== text && ![...slips.values()].includes(file)) slips.set(`${line.trim()} (${slip})`, file);
    };
    for (const shift of [-4, -2, -1, 1, 2, 4, 6, -indentOf(line)].filter((one) => indentOf(line) + one >= 0)) {
      const shifted = block.map((one) => ' '.repeat(indentOf(one) + shift) + one.trimStart());
      add(`line by ${shift}`, 1, shifted.slice(0, 1));
      add(`block by ${shift}`, block.length, shifted);
    }
    add('twice', 0, block);
    add('no colon', 1, [line.replace(':', '')]);
    add('no space', 1, [line.replace(/([:-]) /, '$1')]);
  }
  return slips;
}

interface Pipeline {
  load(text: string, options: { readonly allowNew?: true; readonly prune?: true; readonly wait: true }): Promise<unknown>;
  /** Returns what is stored. */
  read(): Promise<unknown>;
}

/** Returns the slips that pass both imports, and leave something else in the store. */
async function unnoticed(text: string, { load, read }: Pipeline): Promise<string[]> {
  await load(text, { prune: true, wait: true });
  const meant = await read();
  const slips = slipsOf(text);
  expect(slips.size).toBeGreaterThan(100);
  const found: string[] = [];
  for (const [slip, file] of slips) {
    try {
      await load(file, { allowNew: true, wait: true });
      await load(file, { prune: true, wait: true });
      if (!isDeepStrictEqual(await read(), meant)) found.push(slip);
    } catch (error) {
      if (!isConclaveError(error, 'invalid-argument') && !isConclaveError(error, 'invalid-value')) throw error;
    }
    if (!isDeepStrictEqual(await read(), meant)) await load(text, { prune: true, wait: true });
  }
  return found;
}

const flagsFile = `flags:
  dark: true
  color:
    state: ENABLED
    variants:
      red: '#c00'
      blue: '#00c'
    defaultVariant: red
    metadata:
      team: shop
  size: 20
  banner:
    value: Sale
    description: Text on top
  checkout:
    rollout:
      users:
        - ada
        - bob
      when:
        country: de
      percent: 50
  payments: false`;

test('the pipeline notices every slip in a file of flags that a name proves', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false, identity: { application: 'cart' } });
  const defaults = { dark: false, color: '', size: 1, banner: '', checkout: false, payments: true };
  await c.run(flags(client, 'shop', { defaults, report: true }));
  const ops = operations(client).flags;
  const pipeline: Pipeline = {
    load: (text, options) => c.run(ops.import('shop', text, options)),
    read: async () => (await c.run(ops.export('shop'))).file,
  };
  // Each of these is a valid file too: another list of users, another variant, attribute or metadata, or a further field at the top.
  expect(await unnoticed(flagsFile, pipeline)).toMatchInlineSnapshot(`
    [
      "blue: '#00c' (line by -2)",
      "defaultVariant: red (line by 2)",
      "team: shop (line by -2)",
      "- ada (line by -2)",
      "- ada (line by -1)",
      "- ada (twice)",
      "- bob (line by 1)",
      "- bob (line by 2)",
      "- bob (line by 4)",
      "- bob (line by 6)",
      "- bob (twice)",
      "percent: 50 (line by 2)",
    ]
  `);
});

const settingsFile = `limit: 20
db:
  host: db.example
  pool:
    min: 2
    max: 50
  timeoutMs: 800
hosts:
  - a.example
  - b.example
labels:
  team: shop
region: eu
isOpen: false`;

test('the pipeline notices every slip in a file of settings that a name proves', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const pool = z.object({ min: z.number(), max: z.number() }).partial();
  const db = z.object({ host: z.string(), pool, timeoutMs: z.number() }).partial();
  const labels = z.record(z.string(), z.string());
  const schema = z.object({ limit: z.number(), db, hosts: z.array(z.string()), labels, region: z.string(), isOpen: z.boolean() }).partial();
  await c.run(config(client, 'cart', { schema, report: true }));
  await c.advance(1_000);
  const ops = operations(client).config;
  const pipeline: Pipeline = {
    load: (text, options) => c.run(ops.import('cart', { name: 'cart.yaml', text }, options)),
    read: async () => (await c.run(ops.export('cart'))).text,
  };
  // The schema accepts each of these: another list of hosts, or a further label.
  expect(await unnoticed(settingsFile, pipeline)).toMatchInlineSnapshot(`
    [
      "- a.example (line by -2)",
      "- a.example (line by -1)",
      "- a.example (twice)",
      "- b.example (line by 1)",
      "- b.example (line by 2)",
      "- b.example (line by 4)",
      "- b.example (line by 6)",
      "- b.example (twice)",
      "region: eu (line by 2)",
    ]
  `);
});
