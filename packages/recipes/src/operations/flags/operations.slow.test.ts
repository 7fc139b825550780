import { flags, rollout } from '@conclave/recipes';
import { type FlagList, operations } from '@conclave/recipes/operations';
import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, it, test } from 'vitest';

const yaml = `# Flags of the shop
metadata: { team: shop }
flags:
  color:
    state: ENABLED
    variants: { on: grün, off: grau }
    defaultVariant: off
    targeting:
      if: [{ $ref: staff }, on, null]
  size:
    state: DISABLED
    description: Items on a page
    variants: { 10: 10 }
    defaultVariant: "10"
    metadata: { team: search }
$evaluators:
  staff:
    ends_with: [{ var: email }, "@shop.example"]
`;

onEveryTarget('operations on flags', (target) => {
  it('lists and follows all projects with their states, evaluates them for a context, and reports bad keys', async () => {
    const { namespace } = target;
    const ops = operations(namespace, { by: 'ada' });
    let now: FlagList | undefined;
    const feed = ops.flags.watch({ context: { email: 'eve@shop.example' } }).subscribe((list) => {
      now = list;
    });
    await ops.flags.import('a/b', yaml);
    await ops.flags.set('shop', 'killed', rollout({ percent: 100 }));
    await ops.flags.kill('shop', 'killed');
    const bad = {
      'shop/flag/null': 'null',
      'shop/flag/text': '{',
      'shop/flag/huge': 'x'.repeat(600_000),
      'shop/flag/deep': '['.repeat(5_000),
      '%zz/flag/a': '',
      stray: '',
    };
    for (const [key, value] of Object.entries(bad)) await namespace.put(`conclave/flags/1/${key}`, value);
    await eventually('all problems', () => now?.problems.length === 6);
    expect(now?.flags.map(({ project, name, state, killedBy, evaluation }) => [project, name, state, killedBy, evaluation?.value])).toEqual(
      [
        ['a/b', 'color', 'enabled', null, 'grün'],
        ['a/b', 'size', 'disabled', null, null],
        ['shop', 'killed', 'killed', 'ada', false],
        ['shop', 'null', 'invalid', null, null],
        ['shop', 'text', 'invalid', null, null],
      ],
    );
    expect(now?.evaluators).toMatchObject([{ project: 'a/b', name: 'staff' }]);
    expect(JSON.parse(JSON.stringify(now))).toStrictEqual(now);
    expect(await ops.flags.list({ prefix: 's' })).toMatchObject({ flags: [{ name: 'size' }], evaluators: [{ name: 'staff' }] });
    expect(await ops.flags.list({ name: 'color' })).toMatchObject({ flags: [{ name: 'color' }], evaluators: [] });
    expect(await ops.flags.list({ context: { email: 'eve@shop.example' } })).toMatchObject({ flags: now?.flags });
    feed.unsubscribe();
  });

  it('previews an import, writes it in one transaction, and exports what it has read', async () => {
    const ops = operations(target.namespace);
    await ops.flags.set('shop', 'old', rollout());
    await ops.flags.set('shop', 'size', rollout());
    const preview = await ops.flags.import('shop', yaml, { preview: true, prune: true });
    expect(preview.differences.map(({ action, name }) => `${action} ${name}`)).toEqual([
      'add staff',
      'add color',
      'change size',
      'remove old',
    ]);
    expect((await ops.flags.list()).flags).toHaveLength(2);
    const done = await ops.flags.import('shop', yaml, { overwrite: true, prune: true, ifRevision: preview.revision });
    expect(done.differences).toEqual(preview.differences);
    expect((await ops.flags.list()).flags).toMatchObject([
      { revision: done.revision, definition: { metadata: { team: 'shop' } } },
      { revision: done.revision, definition: { metadata: { team: 'search' } } },
    ]);
    await expect(ops.flags.import('shop', yaml, { ifRevision: preview.revision })).rejects.toMatchObject({ code: 'conflict' });

    const killed = await ops.flags.kill('shop', 'color');
    const { file } = await ops.flags.export('shop');
    expect(file).toMatchObject({ flags: { color: { state: 'DISABLED' } }, $evaluators: { staff: {} } });
    expect((await ops.flags.import('shop', JSON.stringify(file, undefined, '\t'), { prune: true })).differences).toEqual([]);
    await expect(ops.flags.export('shopp')).rejects.toThrow('did you mean "shop"');
    await ops.changes.undo(killed.revision);
    const restored = await ops.flags.import('shop', file, { overwrite: true });
    expect(restored.differences).toMatchObject([{ name: 'color', action: 'kill' }]);
    await ops.flags.revive('shop', 'color');
    expect((await ops.flags.list()).flags[0]?.state).toBe('enabled');
    await ops.changes.undo(done.revision);
    expect(await ops.flags.list()).toMatchObject({ flags: [{ name: 'old' }, { name: 'size', percent: 0 }], evaluators: [] });
  });

  it('imports 1,000 flags at once', async () => {
    const ops = operations(target.namespace);
    const flag = { state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' } as const;
    await ops.flags.import('shop', { flags: Object.fromEntries(Array.from({ length: 1_000 }, (_, at) => [`f${at}`, flag])) });
    expect((await ops.changes.list()).changes.map(({ edits }) => edits.length)).toEqual([1_000]);
  });

  it('rolls back to the previous definition or to a revision, also after a compaction and a removal', async () => {
    await using shop = await flags(target.namespace, 'shop');
    const percent = (): number | null | undefined => shop.list()[0]?.percent;
    const first = await shop.set('a', rollout({ percent: 1 }));
    await expect(shop.rollBack('a')).rejects.toThrow('nothing to roll back to');
    await shop.setPercent('a', 2);
    await shop.setPercent('a', 3);
    await shop.setPercent('a', 3);
    await shop.rollBack('a');
    expect(percent()).toBe(2);
    await shop.set('a', undefined);
    await target.client.compact((await target.client.put('noise', '')).revision);
    await shop.rollBack('a');
    expect(percent()).toBe(2);
    await shop.rollBack('a', { to: first, by: 'ada' });
    expect(percent()).toBe(1);
    await shop.setPercent('a', 1);
    await target.client.compact((await target.client.put('noise', '')).revision);
    await shop.rollBack('a', { by: 'ada' });
    expect(percent()).toBe(2);
    expect((await shop.history('a'))[0]).toMatchObject({ did: 'set', by: 'ada' });
    await expect(shop.rollBack('a', { to: first - 2n })).rejects.toMatchObject({ code: 'compacted' });
  });

  it('gives the second of two editors a conflict, and names a mistyped flag', async () => {
    const ops = operations(target.namespace);
    const { revision: ifRevision } = await ops.flags.set('shop', 'checkout', rollout());
    await ops.flags.set('shop', 'other', rollout());
    await ops.flags.setPercent('shop', 'checkout', 10, { ifRevision });
    await expect(ops.flags.setPercent('shop', 'checkout', 20, { ifRevision })).rejects.toMatchObject({ code: 'conflict' });
    for (const change of ['kill', 'revive', 'remove', 'rollBack'] as const)
      await expect(ops.flags[change]('shop', 'chekout')).rejects.toThrow('did you mean "checkout"');
    expect((await ops.flags.history('shop', { name: 'checkout' })).changes).toHaveLength(2);
    for (const change of ['kill', 'revive', 'kill'] as const)
      await ops.flags[change]('shop', 'checkout', { ifRevision: (await ops.flags.list()).flags[0]?.revision });
  });

  it('keeps following, exporting and killing beside values that are nested too deeply', async () => {
    const ops = operations(target.namespace);
    await using shop = await flags(target.namespace, 'shop');
    await shop.set('a', rollout({ percent: 100 }));
    const deep = `${'['.repeat(20_000)}${']'.repeat(20_000)}`;
    await target.namespace.put('conclave/flag-changes/1/shop/flag/a', deep);
    await target.namespace.put('conclave/flags/1/shop/evaluator/deep', deep);
    await target.namespace.put('conclave/flags/1/shop/flag/deep', JSON.stringify(rollout()).replace('"fractional":', `"if":${deep},"x":`));
    await shop.kill('a', { by: deep });
    expect(shop.state.issues).toHaveLength(2);
    expect((await ops.flags.list()).flags).toMatchObject([{ state: 'killed' }]);

    const { file, problems } = await ops.flags.export('shop');
    expect([Object.keys(file.flags), problems.length]).toEqual([['a'], 2]);
    await shop.import(JSON.stringify(file).replace('"cbor"', '"text"'), { overwrite: true });
    await shop.revive('a');
    expect(shop.boolean('a', false)).toBe(true);
  });

  it('writes nothing of a file with a fault, and names each fault', async () => {
    const ops = operations(target.namespace);
    const good = rollout();
    const file = { flags: { good, a: { ...good, defaultVariant: 'x' }, b: { ...good, targeting: { $ref: 'none' } } } };
    for (const preview of [true, false])
      await expect(ops.flags.import('shop', file, { preview })).rejects.toMatchObject({
        code: 'invalid-value',
        message: expect.stringMatching(/flag a .* flag b /),
      });
    const unreadable = [
      ['', 'is empty'],
      ['flags.json', 'not its path'],
      ['{"flags": {\n"a": {},\n"a": {}}}', 'line 3'],
      ['{"flags": {},}', 'not valid JSON'],
      ['flags:\n  a: [', 'not valid YAML'],
      ['{"flags": [{}]}', 'needs the field "key"'],
      ['{"flags": {"a": null}}', 'must be an object'],
      ['{"flags": {"a": {"state": "ENABLED", "variants": {"on": true}, "targeting": {"fractionalEvaluation": []}}}}', 'by fractional'],
      ['{"flags": {"": {}}}', 'needs a name'],
    ] as const;
    for (const [text, message] of unreadable) await expect(ops.flags.import('shop', text)).rejects.toThrow(message);
    expect((await target.namespace.list(prefix(''))).count).toBe(0);
  });
});

test('a file reads the same in every encoding, with any line ends, and as a list', async () => {
  await using shop = await flags(undefined, 'shop', { fixed: {} });
  await shop.import(yaml);
  const { file } = shop.export();
  const json = JSON.stringify(file, undefined, 2);
  for (const text of [yaml, json].map((one) => one.replaceAll('\n', '\r\n'))) {
    const marked = `\uFEFF${text}`;
    for (const saved of [marked, Buffer.from(marked), Buffer.from(marked, 'utf16le'), Buffer.from(marked, 'utf16le').swap16()])
      expect((await shop.import(saved, { prune: true })).differences).toEqual([]);
  }
  await expect(shop.import(Buffer.from(yaml, 'latin1'))).rejects.toThrow('line 6: the text is not valid UTF-8');
  const list = Object.entries(file.flags).map(([key, flag]) => ({ key, ...flag }));
  expect((await shop.import(JSON.stringify({ flags: list }))).differences).toEqual([]);
});

test('flags starts with lazy while the store is down, and takes timeoutMs and signal', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  await c.run(operations(client).flags.set('shop', 'a', rollout({ percent: 100 })));
  c.isolate(client);
  const before = c.runtime.monotonic();
  await expect(c.run(flags(client, 'shop', { timeoutMs: 500 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
  expect(c.runtime.monotonic() - before).toBeLessThan(600);
  const stop = new AbortController();
  client.runtime.timer(100, () => stop.abort());
  await expect(c.run(flags(client, 'shop', { signal: stop.signal }))).rejects.toMatchObject({ code: 'cancelled' });

  const shutdown = new AbortController();
  const shop = await c.run(flags(client, 'shop', { lazy: true, signal: shutdown.signal }));
  expect([shop.boolean('a', false), shop.state.isSynced]).toEqual([false, false]);
  expect(() => shop.export()).toThrow('not loaded yet');
  c.heal();
  await c.advance(20_000);
  expect([shop.boolean('a', false), shop.state.isSynced]).toEqual([true, true]);
  shutdown.abort();
  expect(shop.state.isSynced).toBe(false);
});

test('setRules keeps the places of users, previews without writing, and names the rule that is wrong', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client).flags;
  const flagOf = async () => (await c.run(ops.list())).flags[0];
  await c.run(ops.set('shop', 'a', { description: 'Sale', state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' }));
  const split = (percent: number, rest = 100 - percent) => ({
    shares: [
      { variant: 'on', percent },
      { variant: 'off', percent: rest },
    ],
    splitBy: 'company',
  });
  const rules = [{ conditions: [], result: split(10) }];
  expect(await c.run(ops.setRules('shop', 'a', rules, { preview: true }))).toEqual({
    revision: '0',
    audience: 'On for 10 % of users (split by company); off for everyone else.',
  });
  expect((await flagOf())?.audience).toBe('On for everyone.');
  await c.run(ops.setRules('shop', 'a', rules));
  expect((await flagOf())?.definition).toEqual({ description: 'Sale', ...rollout({ percent: 10, splitBy: 'company' }) });

  const refused = (given: unknown, message: string) => expect(c.run(ops.setRules('shop', 'a', given as never))).rejects.toThrow(message);
  await refused([{ conditions: [], result: split(10, 80) }], 'the last rule: the percentages add up to 90');
  await refused(
    [{ conditions: [{ operator: 'is', values: ['de'] }], result: { variant: 'on' } }, ...rules],
    'rule 1: a condition needs the name',
  );
  await refused([{ conditions: [], result: { variant: 'no' } }], '"no" is not among the variants');
  await refused([...rules, ...rules], 'each rule needs a condition');
  await refused([null], 'must be a list of');

  await c.run(ops.set('shop', 'a', rollout({ percent: 20 })));
  expect((await flagOf())?.description).toBe('Sale');
  await c.run(ops.setDescription('shop', 'a', ''));
  expect((await flagOf())?.definition).toEqual(rollout({ percent: 20 }));
});

test('keeps a description out of the metadata that callers get, and carries it through a file and the history', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client).flags;
  const flag = { description: 'Sale', state: 'ENABLED', variants: { on: true }, defaultVariant: 'on', metadata: { team: 'web' } } as const;
  await c.run(ops.set('shop', 'a', flag));
  const shop = await c.run(flags(client, 'shop'));
  expect(shop.details('a', false).flagMetadata).toEqual({ team: 'web' });
  expect((await c.run(shop.history('a')))[0]?.flag).toEqual(flag);
  const { file } = await c.run(ops.export('shop'));
  expect(file.flags).toEqual({ a: flag });
  expect((await c.run(ops.import('shop', file))).differences).toEqual([]);
  await c.run(ops.setDescription('shop', 'a', 'Winter sale'));
  expect((await c.run(ops.history('shop'))).changes[0]?.edits[0]?.summary).toMatch(/^description/);
});

test('marks only an enabled flag that gives false to everyone as off for all', async () => {
  await using c = await cluster({ size: 1 });
  const ops = operations(await c.client()).flags;
  const flags = {
    plain: false,
    nobody: rollout({ percent: 0 }),
    some: rollout({ percent: 10 }),
    listed: rollout({ users: ['ada'], percent: 0 }),
    on: true,
    word: 'off',
    killed: false,
  };
  await c.run(ops.import('shop', { flags }));
  await c.run(ops.kill('shop', 'killed'));
  const marked = (await c.run(ops.list())).flags.filter(({ isOffForAll }) => isOffForAll);
  expect(marked.map(({ name }) => name)).toEqual(['nobody', 'plain']);
});
