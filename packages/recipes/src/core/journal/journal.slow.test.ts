// Tests of the journal and the list of changes, with flags as the recipe.
import { flags, rollout } from '@conclave/recipes';
import { type ChangeList, type FlagList, operations } from '@conclave/recipes/operations';
import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, it, test } from 'vitest';

const flag = 'conclave/flags/1/shop/flag/a';
const byHand = JSON.stringify(rollout({ percent: 7 }));
const lines = ({ changes }: ChangeList): string[] =>
  changes.map(({ action, by, edits }) => `${action} ${edits.map(({ name }) => name)} ${by}`);

onEveryTarget('the journal', (target) => {
  const compact = async (): Promise<void> => await target.client.compact((await target.client.put('noise', '')).revision);

  it('records a change in its own transaction, outlives compaction, and undoes the change', async () => {
    const client = (await target.connect({ identity: { application: 'cli', host: 'laptop', pid: 5 } })).namespace(target.space);
    const ops = operations(client, { by: 'ada' });
    const before = new Date();
    await ops.flags.set('shop', 'a', rollout({ percent: 10 }));
    const { revision } = await ops.flags.setPercent('shop', 'a', 90, { by: 'bob', reason: 'sale' });
    expect((await client.list(prefix('conclave/journal/1/flags/shop/'))).kvs.at(-1)?.modRevision).toBe(BigInt(revision));
    await compact();

    const list = await ops.changes.list({ since: before });
    expect(JSON.parse(JSON.stringify(list))).toStrictEqual(list);
    expect(list.changes).toMatchObject([
      {
        revision,
        kind: 'flag',
        subject: 'shop',
        by: 'bob',
        reason: 'sale',
        isRecorded: true,
        process: { application: 'cli', host: 'laptop', pid: 5 },
      },
      { by: 'ada', reason: null, edits: [{ name: 'a', key: flag, old: null }] },
    ]);
    await expect(ops.changes.undo(list.changes[1]?.revision ?? '')).rejects.toMatchObject({ code: 'conflict' });
    await ops.changes.undo(revision, { reason: 'too early' });
    expect((await ops.flags.list()).flags).toMatchObject([{ percent: 10 }]);
    expect((await ops.changes.list({ limit: 1 })).changes).toMatchObject([{ action: 'undo', undoes: revision, by: 'ada' }]);
    await expect(ops.changes.undo(revision)).rejects.toMatchObject({ code: 'conflict' });
    await expect(ops.changes.undo(999_999_999)).rejects.toThrow('has a change at revision 999999999');
  });

  it('shows the changes of other clients while the history lasts, also a key that came and went, and undoes them', async () => {
    const { namespace } = target;
    const ops = operations(namespace, { by: 'ada' });
    await ops.flags.set('shop', 'a', rollout({ percent: 10 }));
    const { revision } = await namespace.put(flag, byHand);
    await namespace.put('conclave/flags/1/shop/kill/b', '');
    await namespace.delete('conclave/flags/1/shop/kill/b');
    await target.client.put('noise', '');
    const list = await ops.changes.list();
    expect(lines(list)).toEqual(['write b null', 'write b null', 'write a null', 'set a ada']);
    expect(lines(await ops.changes.list({ recordedOnly: true }))).toEqual(['set a ada']);
    expect(list.changes[2]).toMatchObject({ isRecorded: false, at: null, edits: [{ value: byHand }] });
    await ops.changes.undo(revision);
    expect((await ops.flags.list()).flags).toMatchObject([{ percent: 10 }]);
    await compact();
    expect(lines(await ops.changes.list())).toEqual(['undo a ada', 'set a ada']);
    expect(lines(await ops.changes.list({ before: revision }))).toEqual(['set a ada']);
  });

  it('follows recorded and other changes, each once', async () => {
    const ops = operations(target.namespace, { by: 'ada' });
    await ops.flags.set('shop', 'a', rollout());
    let now: string[] = [];
    const feed = ops.changes.watch({ limit: 3 }).subscribe((list) => {
      now = lines(list);
    });
    await eventually('the first list', () => now.length === 1);
    await ops.flags.kill('shop', 'a');
    await target.namespace.put(flag, byHand);
    await ops.flags.revive('shop', 'a');
    await eventually('the last change', () => now[0] === 'revive a ada');
    expect(now).toEqual(['revive a ada', 'write a null', 'kill a ada']);
    feed.unsubscribe();
  });

  it('refuses an undo after the value has come back, or was set as part of another', async () => {
    const ops = operations(target.namespace);
    const first = await ops.config.set('cart', 'db.host', 'a');
    await ops.config.set('cart', 'db.host', 'b');
    await ops.config.set('cart', 'db.host', 'a');
    await expect(ops.changes.undo(first.revision)).rejects.toMatchObject({ code: 'conflict' });
    const unset = await ops.config.unset('cart', 'db.host');
    const whole = await ops.config.set('cart', 'db', { host: 'c' });
    await expect(ops.changes.checkUndo(unset.revision)).rejects.toMatchObject({ code: 'conflict' });
    await ops.changes.undo(whole.revision);
    await ops.changes.undo(unset.revision);
  });

  it('undoes nothing for a change that wrote nothing', async () => {
    const ops = operations(target.namespace);
    await ops.flags.set('shop', 'a', rollout());
    await ops.flags.kill('shop', 'a');
    await ops.changes.undo((await ops.flags.import('other', { flags: {} })).revision);
    expect((await ops.flags.list()).flags).toMatchObject([{ state: 'killed' }]);
  });

  it('redacts an entry, which keeps its place, author and time, also in a feed', async () => {
    const ops = operations(target.namespace, { by: 'ada' });
    const { revision } = await ops.flags.set('shop', 'a', rollout({ users: ['private'] }));
    await ops.flags.kill('shop', 'a');
    let now: ChangeList | undefined;
    const feed = ops.changes.watch().subscribe((list) => {
      now = list;
    });
    await eventually('the value', () => JSON.stringify(now ?? '').includes('private'));
    await ops.changes.redact(revision);
    await eventually('the value is gone', () => !JSON.stringify(now).includes('private'));
    expect(now?.changes).toMatchObject([{ action: 'kill' }, { revision, by: 'ada', edits: [{ name: 'a', hidden: 'secret' }] }]);
    expect((await target.namespace.list(prefix('conclave/journal/'))).kvs.map(({ value }) => value).join()).not.toContain('private');
    await expect(ops.changes.redact(1)).rejects.toThrow('has no change at revision 1');
    feed.unsubscribe();
  });

  it('reports invalid and huge entries, and does not undo keys outside the scope of an entry', async () => {
    const { namespace } = target;
    const ops = operations(namespace);
    await ops.flags.set('bank', 'a', rollout());
    const bad = ['{', 'null', '{"at":"never","action":"x","edits":[]}', `${'['.repeat(9_000)}${']'.repeat(9_000)}`, 'x'.repeat(600_000)];
    for (const [at, text] of bad.entries()) await namespace.put(`conclave/journal/1/flags/shop/${at}`, text);
    const edits = [{ key: 'conclave/flags/1/bank/kill/a', old: 'killed', value: null }];
    const forged = await namespace.put('conclave/journal/1/flags/shop/9', JSON.stringify({ at: new Date(), action: 'revive', edits }));
    const { changes, problems } = await ops.changes.list();
    expect(changes).toMatchObject([{ subject: 'bank', action: 'set' }]);
    expect(problems.map(({ code }) => code)).toEqual(['too-large', 'too-large', 'invalid-value', 'invalid-value', 'invalid-value']);
    await expect(ops.changes.undo(forged.revision)).rejects.toMatchObject({ code: 'invalid-argument' });
  });

  it('leaves very large values out, and undoes them from the history while it lasts', async () => {
    const ops = operations(target.namespace);
    const large = (letter: string) => rollout({ values: { on: letter.repeat(150_000), off: '' } });
    await ops.flags.set('shop', 'a', large('a'));
    const { revision } = await ops.flags.set('shop', 'a', large('b'));
    expect((await ops.changes.list({ limit: 1 })).changes[0]?.edits).toMatchObject([{ old: null, value: null, hidden: 'too-large' }]);
    const undone = await ops.changes.undo(revision);
    expect((await target.namespace.get(flag))?.value).toContain('aaa');
    await compact();
    await expect(ops.changes.undo(undone.revision)).rejects.toMatchObject({
      code: 'compacted',
      message: expect.stringContaining('set the value again'),
    });
  });
});

onEveryTarget('flags with the permissions of earlier releases', (target) => {
  it('are changed without a record and with a warning, and the lists name what is missing', async () => {
    const { client } = target;
    await operations(client).flags.set('bank', 'a', rollout());
    await client.roles.add('shop');
    for (const start of ['conclave/flags/1/shop/', 'conclave/flag-changes/1/shop/'])
      await client.roles.grantPermission('shop', { type: 'readwrite', target: prefix(start) });
    for (const name of ['shop', 'root']) {
      await client.users.add(name, { password: 'secret' });
      await client.users.grantRole(name, name);
    }
    await client.auth.enable();
    using warnings = captureWarnings();
    const user = await target.connect({ credentials: { username: 'shop', password: 'secret' } });
    await using shop = await flags(user, 'shop');
    await shop.set('a', rollout({ percent: 10 }), { by: 'ada', reason: 'try' });
    await shop.setPercent('a', 20);
    await shop.rollBack('a');
    await shop.import({ flags: { b: rollout() } });
    const killed = await shop.kill('b');
    expect((await shop.history('a')).at(-1)).toMatchObject({ by: 'ada', reason: 'try' });
    await eventually('the warning', () => JSON.stringify(warnings.all).includes('prefix conclave/journal/1/flags/shop/'));

    const ops = operations(user);
    const expected = {
      flags: [{ project: 'shop', percent: 10 }, { state: 'killed' }],
      problems: [{ code: 'permission-denied', key: 'conclave/flags/1/' }],
    };
    expect(await ops.flags.list()).toMatchObject(expected);
    for await (const first of ops.flags.watch()) {
      expect(first).toMatchObject(expected);
      break;
    }
    const { changes, problems } = await ops.changes.list();
    expect(changes.map(({ isRecorded }) => isRecorded)).toEqual([false, false, false, false, false]);
    expect(problems).toContainEqual(expect.objectContaining({ key: 'conclave/journal/1/flags/' }));
    await ops.changes.undo(killed);
    await expect(ops.flags.kill('bank', 'a')).rejects.toMatchObject({
      code: 'permission-denied',
      message: expect.stringContaining('grant readwrite'),
    });

    // With permission to read the journal, the write of the entry is refused instead.
    const root = await target.connect({ credentials: { username: 'root', password: 'secret' } });
    await root.roles.grantPermission('shop', { type: 'read', target: prefix('conclave/journal/') });
    await ops.flags.setPercent('shop', 'a', 30);
    expect((await ops.flags.list({ project: 'shop' })).flags).toMatchObject([{ percent: 30 }, { state: 'enabled' }]);
    for (const feed of [ops.flags.watch({ project: 'bank' }), ops.locks.watch({ name: 'a' })])
      await expect(feed[Symbol.asyncIterator]().next()).rejects.toMatchObject({ code: 'permission-denied' });

    // etcd checks the permission of a watch only at its start.
    if (target.name !== 'conclave-server') return;
    const lists = ops.flags.watch({ project: 'shop' })[Symbol.asyncIterator]();
    await lists.next();
    await root.roles.revokePermission('shop', prefix('conclave/flags/1/shop/'));
    const rest = async (): Promise<void> => {
      while ((await lists.next()).done !== true);
    };
    await expect(rest()).rejects.toMatchObject({ code: 'permission-denied' });
  });
});

test('keeps 500 entries a scope, and lists them by time and page by page', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client);
  await c.run(ops.flags.set('bank', 'a', rollout()));
  await c.run(client.put(flag, byHand));
  const toggle = async (times: number): Promise<void> => {
    for (let at = 0; at < times; at++) await (at % 2 === 0 ? ops.flags.kill('shop', 'a') : ops.flags.revive('shop', 'a'));
  };
  await c.run(toggle(510));
  expect((await c.run(client.list(prefix('conclave/journal/1/flags/shop/'), { countOnly: true }))).count).toBe(500);
  await c.advance(600_000);
  const since = new Date(c.runtime.wall());
  await c.run(client.put(flag, JSON.stringify(rollout())));
  await c.run(toggle(2));
  expect(lines(await c.run(ops.changes.list({ since: since.toISOString() })))).toEqual(['revive a null', 'kill a null', 'write a null']);
  const page = await c.run(ops.changes.list({ limit: 120 }));
  const next = await c.run(ops.changes.list({ limit: 120, before: page.changes.at(-1)?.revision }));
  const revisions = [...page.changes, ...next.changes].map(({ revision }) => Number(revision));
  expect(revisions).toEqual(Array.from({ length: 240 }, (_, at) => Number(page.revision) - at));
  expect(page.hasMore).toBe(true);
  expect(await c.run(ops.changes.list({ subject: 'bank' }))).toMatchObject({ changes: [{ isRecorded: true }], hasMore: false });
});

test('a feed says when it may be old, and catches up after the history was compacted', async () => {
  await using c = await cluster();
  const client = await c.client();
  const other = await c.client();
  const [lists, histories]: [FlagList[], ChangeList[]] = [[], []];
  operations(client)
    .flags.watch()
    .subscribe((list) => lists.push(list));
  operations(client)
    .changes.watch()
    .subscribe((list) => histories.push(list));
  await c.advance(2_000);
  c.isolate(client);
  await c.run(operations(other).flags.set('shop', 'a', rollout()));
  await c.run(other.compact((await c.run(other.put('noise', ''))).revision));
  await c.advance(15_000);
  c.heal();
  await c.advance(20_000);
  expect(lists.map(({ isSynced, flags: all }) => `${isSynced} ${all.length}`)).toEqual(['true 0', 'false 0', 'true 1']);
  expect(histories.map(({ isSynced, changes }) => `${isSynced} ${changes.length}`)).toEqual(['true 0', 'false 0', 'true 1']);
});

test('refuses bad options with their cure, and fails when the store is down', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client);
  await expect(ops.changes.list({ since: '10m' })).rejects.toThrow('since must be a valid Date');
  await expect(ops.changes.list({ limit: 0 })).rejects.toThrow('limit must be a whole number');
  await expect(ops.changes.list({ kind: 'flags' as never })).rejects.toThrow('kind must be one of');
  await expect(ops.flags.kill('shop', 'a', { reason: 'x'.repeat(2_001) })).rejects.toThrow('at most 2000 characters');
  await expect(ops.changes.list({ signal: AbortSignal.abort() })).rejects.toMatchObject({ code: 'cancelled' });
  c.isolate(client);
  await expect(c.run(ops.changes.list())).rejects.toMatchObject({ code: expect.stringMatching(/deadline-exceeded|unavailable/) });
  await expect(c.run(ops.flags.watch()[Symbol.asyncIterator]().next())).rejects.toMatchObject({
    code: expect.stringMatching(/deadline-exceeded|unavailable/),
  });
});
