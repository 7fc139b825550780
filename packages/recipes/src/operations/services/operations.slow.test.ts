import { discover, goEndpoints, register } from '@conclave/recipes';
import { operations, type ServiceDetails, type ServiceList } from '@conclave/recipes/operations';
import { prefix } from '@conclave/sdk';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';

const home = 'conclave/services/1/cart/';
const isoTime = expect.stringMatching(/^\d{4}-.*Z$/);
const refused = (message: string): object => ({ code: 'invalid-argument', message: expect.stringContaining(message) });

onEveryTarget('the operations on services', (target) => {
  test('list each instance with its process, its state and who has set it', async () => {
    const identity = { application: 'cart', host: 'web-3', pid: 41 };
    const client = (await target.connect({ identity })).namespace(target.space);
    const nameless = (await target.connect({ identity: false })).namespace(target.space);
    const { services } = operations(client, { by: 'ada' });
    const check = (): Promise<never> => Promise.reject(new Error('no database'));
    await register(client, 'cart', { address: 'a:1', zone: 'eu', drainMs: 0 });
    await register(client, 'cart', { address: 'b:1', weight: 2, drainMs: 0 });
    await register(client, 'cart', { address: 'c:1', health: { check, failureThreshold: 1 } });
    await register(nameless, 'a/b%', { address: 'd:1', state: 'starting' });
    await client.put('conclave/services/1/gone/overrides/x', '{"weight":0}');
    await services.drain('cart', 'b:1', { reason: 'slow disk' });
    await services.weight('cart', 'b:1', 0.5, { by: 'bob' });
    await eventually('the check has failed', async () => (await services.get('cart')).instances[2]?.state === 'down');

    const list = await services.list();
    expect(JSON.parse(JSON.stringify(list))).toStrictEqual(list);
    expect(list).toMatchObject({ isSynced: true, problems: [] });
    expect(list.services).toMatchObject([
      { name: 'a/b%', available: 0, instances: [{ setBy: 'instance', whyNoCalls: { cause: 'state' }, process: null, since: null }] },
      { name: 'cart', available: 1, unusedOverrides: [] },
      { name: 'gone', available: 0, instances: [], unusedOverrides: [{ id: 'x', values: { weight: 0 }, notes: { weight: null } }] },
    ]);
    const drained = { cause: 'operator', message: 'is draining (set by the operator ada: slow disk)' };
    expect(list.services[1]?.instances).toMatchObject([
      { id: 'a:1', state: 'up', zone: 'eu', whyNoCalls: null, process: identity, since: isoTime, health: null, hasLease: true },
      {
        state: 'draining',
        setBy: 'operator',
        weight: 0.5,
        own: { state: 'up', weight: 2 },
        whyNoCalls: drained,
        override: { notes: { state: { by: 'ada', reason: 'slow disk', at: isoTime }, weight: { by: 'bob', reason: null } } },
      },
      { setBy: 'health', health: { state: 'failing', reason: 'no database', since: isoTime } },
    ]);
    await using cart = await discover(client, 'cart');
    expect(cart.explain().map(({ whyNoCalls }) => whyNoCalls)).toEqual(list.services[1]?.instances.map(({ whyNoCalls }) => whyNoCalls));
    expect(cart.explain()[0]).toMatchObject({ process: identity, since: isoTime });
  });

  test('change overrides through the journal, which undoes them after a compaction', async () => {
    const { namespace, client } = target;
    const ops = operations(namespace, { by: 'ada' });
    const key = `${home}overrides/a/1`;
    await namespace.put(`${home}instances/a/1`, '{"address":"a:1"}');
    await namespace.put(key, '{"zone":"us","future":1}');
    const drain = await ops.services.drain('cart', 'a/1', { reason: 'deploy' });
    expect(JSON.parse((await namespace.get(key))?.value ?? '')).toMatchObject({ zone: 'us', future: 1, state: 'draining' });
    await ops.services.drain('cart', 'a/1', { reason: 'deploy' });
    await expect(ops.services.weight('cart', 'a/1', 3, { ifRevision: 0 })).rejects.toMatchObject({ code: 'conflict' });
    const restore = await ops.services.restore('cart', 'a/1', { ifRevision: drain.revision });
    await ops.services.restore('cart', 'a/1');
    expect(await namespace.get(key)).toBeUndefined();
    await client.compact((await client.put('noise', '')).revision);
    expect((await ops.changes.list({ kind: 'override' })).changes).toMatchObject([
      { action: 'restore', revision: restore.revision },
      { action: 'drain', subject: 'cart', by: 'ada', reason: 'deploy', at: isoTime, edits: [{ name: 'a/1' }] },
    ]);
    await expect(ops.changes.undo(drain.revision)).rejects.toMatchObject({ code: 'conflict' });
    await ops.changes.undo(restore.revision);
    expect((await ops.services.get('cart')).instances).toMatchObject([{ state: 'draining', zone: 'us' }]);
    await ops.changes.undo(drain.revision);
    expect((await namespace.get(key))?.value).toBe('{"zone":"us","future":1}');

    await namespace.put(key, 'down');
    const repair = await ops.services.weight('cart', 'a/1', 0);
    await expect(ops.changes.undo(repair.revision)).rejects.toMatchObject({ code: 'invalid-value' });
    await ops.services.weight('cart', 'a/1', null);
    expect(await namespace.get(key)).toBeUndefined();
  });

  test('refuse mistyped names and bad values, and write nothing', async () => {
    const { namespace } = target;
    const { services } = operations(namespace);
    const { revision } = await namespace.put(`${home}instances/web-17`, '{"address":"a:1"}');
    await expect(services.get('cars')).rejects.toMatchObject(refused('did you mean "cart"?'));
    await expect(services.drain('cars', 'web-17')).rejects.toMatchObject(refused('did you mean "cart"?'));
    await expect(services.restore('cart', 'wep-17')).rejects.toMatchObject(refused('did you mean "web-17"?'));
    await expect(services.drain('cart', 'a:1')).rejects.toMatchObject(refused('known ids are "web-17"'));
    for (const weight of [-1, Number.NaN, '2', undefined])
      await expect(services.weight('cart', 'web-17', weight as number)).rejects.toMatchObject(refused('weight must be a number'));
    await expect(services.drain('cart', 'web-17', { reson: '' } as never)).rejects.toMatchObject(refused('did you mean "reason"?'));
    await expect(services.list({ layouts: { cart: 'go' as never } })).rejects.toMatchObject(refused('layouts.cart must be a layout'));
    expect((await namespace.list(prefix(''), { minModRevision: revision + 1n })).kvs).toEqual([]);
  });

  test('follow all services or one, also in another layout', async () => {
    const { namespace } = target;
    const { services } = operations(namespace);
    const [all, one]: [ServiceList[], ServiceDetails[]] = [[], []];
    const feeds = [
      services.watch({ layouts: { go: goEndpoints } }).subscribe((list) => all.push(list)),
      services.watchOne('go', { layout: goEndpoints }).subscribe((service) => one.push(service)),
    ];
    const shows = (text: string): Promise<unknown> =>
      eventually(text, () => [all.at(-1)?.services[0], one.at(-1)].every((go) => `${go?.available} of ${go?.instances.length}` === text));
    await shows('0 of 0');
    await using _ = await register(namespace, 'go', { address: 'a:1', layout: goEndpoints, drainMs: 0 });
    await shows('1 of 1');
    await expect(services.drain('go', 'a:1')).rejects.toMatchObject(refused('needs the option layout'));
    await services.drain('go', 'a:1', { layout: goEndpoints });
    await shows('0 of 1');
    await namespace.put(`${home}instances/b:1`, '{"address":"b:1"}');
    const names = async (filter: object): Promise<string[]> =>
      (await services.list({ ...filter, layouts: { go: goEndpoints } })).services.map(({ name }) => name);
    expect(await names({})).toEqual(['cart', 'go']);
    expect(await names({ prefix: 'ca' })).toEqual(['cart']);
    expect(await names({ name: 'go' })).toEqual(['go']);
    for (const feed of feeds) feed.unsubscribe();
  });

  test('report invalid and huge records, and show no login', async () => {
    const { namespace } = target;
    const ops = operations(namespace);
    const deep = `{"address":"a","metadata":${'['.repeat(3_000)}${']'.repeat(3_000)}}`;
    const bad = ['{', 'null', '[]', '{"address":1}', deep, `{"address":"${'x'.repeat(1_000_000)}"}`];
    for (const [at, text] of bad.entries())
      for (const folder of ['instances', 'overrides']) await namespace.put(`${home}${folder}/${at}`, text);
    for (const key of [`${home}override/a`, 'conclave/services/1/%zz/instances/a', `${home}policies/a`]) await namespace.put(key, '{}');
    const odd = '{"address":"a","wieght":2,"since":"never","pid":{},"health":[],"metadata":{"__proto__":1e999}}';
    await namespace.put(`${home}instances/__proto__`, odd);
    await namespace.put(`${home}instances/http://ada:hunter2@a?token=hunter2`, '{"address":"http://ada:hunter2@a?token=hunter2"}');
    await ops.services.drain('cart', 'http://a?token=***');
    const list = await ops.services.list();
    expect(JSON.parse(JSON.stringify(list))).toStrictEqual(list);
    expect(JSON.stringify(list)).not.toContain('hunter2');
    expect(list.problems).toHaveLength(2 * bad.length + 3);
    expect(list.services[0]?.instances).toMatchObject([
      { id: '__proto__', since: null, process: null, health: null, hasLease: false },
      { id: 'http://a?token=***', state: 'draining' },
    ]);
    await namespace.put(`${home}overrides/__proto__`, '{"address":"http://ada:hunter3@a"}');
    await ops.services.restore('cart', '__proto__');
    expect(JSON.stringify(await ops.changes.list({ limit: 2 }))).not.toContain('hunter3');
  });
});

onEveryTarget('services with the permissions of earlier releases', (target) => {
  test('register with a health check, are listed, and are drained without a record', async () => {
    const { client } = target;
    await client.put('conclave/services/1/bank/instances/a', '{"address":"a:1"}');
    await client.roles.add('cart');
    for (const start of [home, 'conclave/session/'])
      await client.roles.grantPermission('cart', { type: 'readwrite', target: prefix(start) });
    for (const name of ['cart', 'root']) {
      await client.users.add(name, { password: 'secret' });
      await client.users.grantRole(name, name);
    }
    await client.auth.enable();
    using warnings = captureWarnings();
    const user = await target.connect({ credentials: { username: 'cart', password: 'secret' } });
    const { services } = operations(user, { by: 'ada' });
    await using _ = await register(user, 'cart', { address: 'a:1', health: () => true, drainMs: 0 });
    await using cart = await discover(user, 'cart');
    await eventually('the instance is up', () => cart.instances[0]?.state === 'up');
    expect(await services.list()).toMatchObject({ services: [{ name: 'cart' }], problems: [{ code: 'permission-denied' }] });
    expect(await services.get('cart')).toMatchObject({ available: 1, problems: [] });
    expect(warnings.codes()).toEqual([]);
    await services.drain('cart', 'a:1');
    await eventually('the caller names the operator', () => cart.explain()[0]?.whyNoCalls?.message.includes('ada'));
    await eventually('the warning is emitted', () => warnings.codes().length > 0);
    expect(warnings.codes()).toEqual(['CONCLAVE_CHANGE_NOT_RECORDED']);
    await expect(services.drain('cart', 'a:2')).rejects.toMatchObject(refused('"a:1"'));
    await expect(services.drain('bank', 'a')).rejects.toMatchObject({ code: 'permission-denied' });
  });
});
