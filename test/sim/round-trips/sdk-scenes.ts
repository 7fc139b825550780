import {
  type Client,
  type HeldKey,
  key,
  type Namespace,
  type Policy,
  prefix,
  put,
  putIfAbsent,
  type Session,
  text,
  withPolicy,
} from '@conclave/sdk';
import { firstValueFrom } from 'rxjs';
import { expect } from 'vitest';
import { after, on, opening, type Play, plain, type Scene, type Stage } from './measure.ts';

const ttlSeconds = 60;
const daySeconds = 86_400;
const plainPolicy: Policy = { execute: (attempt, signal = new AbortController().signal) => attempt({ signal }) };

function increment(client: Pick<Namespace, 'stm'>, name: string): Promise<void> {
  return client.stm(async (tx) => tx.put(name, `${Number((await tx.get(name)) ?? 0) + 1}`));
}

const stored = ({ other, name }: Stage) => other.put(name, 'value');
const spaceOf = ({ client, name }: Stage) => client.space(`${name}/`, text());
const policyOf = ({ client }: Stage) => withPolicy(client, plainPolicy);
const grant = ({ client }: Stage) => client.lease.grant({ ttlSeconds });
const newClient = async ({ deployment }: Stage): Promise<Client> => (await deployment.connect()).client;
const member = ({ client }: Stage) => client.maintenance.at('m1');
const addUser = ({ client, name }: Stage) => client.users.add(name, { password: 'first' });
const addRole = ({ client, name }: Stage) => client.roles.add(name);
const permit = ({ client, name }: Stage) => client.roles.grantPermission(name, { type: 'read', target: name });
const addBoth = (stage: Stage) => Promise.all([addUser(stage), addRole(stage)]);
const grantRole = ({ client, name }: Stage) => client.users.grantRole(name, name);

async function holdKey(session: Session, { name }: Stage) {
  const held = session.hold(name, 'value');
  await held.placed();
  return held;
}

async function addLearner({ client, name }: Stage) {
  const { member: learner } = await client.cluster.addLearner([`http://${name}:2380`]);
  return { id: learner.id, [Symbol.asyncDispose]: async () => void (await client.cluster.remove(learner.id)) };
}

/** Connects to the leader, because a write through a follower takes another round trip. */
async function leaderClient({ deployment }: Stage): Promise<Client> {
  return (await deployment.connect({ balancer: () => deployment.leader })).client;
}

/** Measures a call in a cluster of three, after the time for which members must have been connected before one is added. */
function amongThree(play: (client: Client, stage: Stage) => Promise<unknown>): Scene {
  return {
    members: 3,
    async play(stage) {
      await stage.deployment.sleep(6_000);
      await using client = await leaderClient(stage);
      await play(client, stage);
    },
  };
}

/** Enables authentication and disables it again, and measures one of the two. */
function switchAuth(measured: 'enable' | 'disable'): Scene {
  const credentials = { username: 'root', password: 'secret' };
  const play: Play = async ({ client, deployment, count }) => {
    await client.users.add('root', { password: credentials.password });
    await client.users.grantRole('root', 'root');
    await (measured === 'enable' ? count(() => client.auth.enable()) : client.auth.enable());
    await using root = (await deployment.connect({ credentials })).client;
    // Logs in, which is not part of the call.
    await root.auth.status();
    await (measured === 'disable' ? count(() => root.auth.disable()) : root.auth.disable());
    await client.users.delete('root');
  };
  return { play, credentials };
}

const refused = (call: Promise<unknown>) => expect(call).rejects.toMatchObject({ code: 'downgrade-version-invalid' });
const onLease = on(grant);
const onClient = on(newClient);
const onSession = on(({ client }) => client.session());
const onHeldKey =
  (call: (held: HeldKey) => unknown): Play =>
  async (stage) => {
    await using session = await stage.client.session();
    const held = await holdKey(session, stage);
    await stage.count(() => call(held));
  };
const onView = on(({ client, name }) => client.view(prefix(name)));
const onEntryView = on((stage) => spaceOf(stage).view());
const subscribe = (watch: { subscribe(): unknown }): unknown => watch.subscribe();

/** Scenes by the title of their row: the call, and after a colon the case. */
export const sdkScenes: Readonly<Record<string, Scene>> = {
  connect: opening(newClient),
  'Client.sync': on(leaderClient)((client) => client.sync()),
  'Client.drain': onClient((client) => client.drain()),
  'Client.close': onClient((client) => client.close()),

  'client.get': after(stored, ({ client, name }) => client.get(name)),
  'client.list': after(stored, ({ client, name }) => client.list(prefix(name))),
  'client.scan: one page': after(stored, ({ client, name }) => Array.fromAsync(client.scan(prefix(name)))),
  'client.scan: three pages': after(
    ({ other, name }) => Promise.all([1, 2, 3].map((at) => other.put(`${name}/${at}`, 'value'))),
    ({ client, name }) => Array.fromAsync(client.scan(prefix(name), { pageSize: 1 })),
  ),
  'client.put': plain(({ client, name }) => client.put(name, 'value')),
  'client.put: with `once`': plain(({ client, name }) => client.put(name, 'value', { once: true })),
  'client.put: with an id for `once`': plain(({ client, name }) => client.put(name, 'value', { once: name })),
  'client.put: for a minute': plain(({ client, name }) => client.put(name, 'value', { ttlSeconds })),
  'client.put: for a day': plain(({ client, name }) => client.put(name, 'value', { ttlSeconds: daySeconds })),
  'client.delete': after(stored, ({ client, name }) => client.delete(name)),
  'client.delete: with `once`': after(stored, ({ client, name }) => client.delete(name, { once: true })),
  'client.compact': after(stored, ({ client }, { revision }) => client.compact(revision)),
  'Txn.commit': plain(({ client, name }) => client.txn().if(key(name).missing()).then(put(name, 'value')).commit()),
  'Txn.commit: with `once`': plain(({ client, name }) => client.txn().once(name).then(put(name, 'value')).commit()),
  putIfAbsent: plain(({ client, name }) => putIfAbsent(client, name, 'value')),
  'putIfAbsent: for a minute': plain(({ client, name }) => putIfAbsent(client, name, 'value', { ttlSeconds })),
  'putIfAbsent: for a day': plain(({ client, name }) => putIfAbsent(client, name, 'value', { ttlSeconds: daySeconds })),
  'putIfAbsent: the key exists': after(stored, ({ client, name }) => putIfAbsent(client, name, 'value', { ttlSeconds: daySeconds })),

  'client.stm: reads and writes one key': plain(({ client, name }) => increment(client, name)),
  'client.stm: ten calls at once on one key, 2 ms away': {
    roundTripMs: 2,
    play: plain(({ client, name }) => Promise.all(Array.from({ length: 10 }, () => increment(client, name)))),
  },
  'StmTransaction.get: an `stm` that only reads one key': plain(({ client, name }) => client.stm((tx) => tx.get(name))),
  'StmTransaction.get: an `stm` that only reads three keys at once': plain(({ client }) =>
    client.stm((tx) => Promise.all(['a', 'b', 'c'].map((one) => tx.get(one)))),
  ),
  'StmTransaction.getBytes: an `stm` that only reads one key': plain(({ client, name }) => client.stm((tx) => tx.getBytes(name))),
  'StmTransaction.modRevision: an `stm` that only reads one key': plain(({ client, name }) => client.stm((tx) => tx.modRevision(name))),

  'PolicyView.get': plain((stage) => policyOf(stage).get(stage.name)),
  'PolicyView.list': plain((stage) => policyOf(stage).list(prefix(stage.name))),
  'PolicyView.put': plain((stage) => policyOf(stage).put(stage.name, 'value')),
  'PolicyView.delete': after(stored, (stage) => policyOf(stage).delete(stage.name)),
  'PolicyView.stm: reads and writes one key': plain((stage) => increment(policyOf(stage), stage.name)),

  'client.watch: until it is created': plain(({ client, name }) => firstValueFrom(client.watch(name, { notifyCreated: true }))),
  'Watch.requestProgress': on(({ client, name }) => client.watch(name))((watch) => watch.requestProgress(), subscribe),
  'client.view': opening(({ client, name }) => client.view(prefix(name))),
  'View.get: with `maxStaleMs: 0`': onView((view, { name }) => view.get(name, { maxStaleMs: 0 })),
  'View.reach: with `maxStaleMs: 0`': onView((view) => view.reach({ maxStaleMs: 0 })),
  'View.close': onView((view) => view.close()),
  'client.consume: until the first delivery': async (stage) => {
    const { client, name, count } = stage;
    const delivery = Promise.withResolvers<void>();
    const stopping = new AbortController();
    const options = { cursor: `cursors/${name}`, signal: stopping.signal };
    await stored(stage);
    await count(() => Promise.race([client.consume(prefix(name), options, () => void delivery.resolve()), delivery.promise]));
    stopping.abort();
  },

  'Space.get': plain((stage) => spaceOf(stage).get('key')),
  'Space.list': plain((stage) => spaceOf(stage).list()),
  'Space.scan: one page': plain((stage) => Array.fromAsync(spaceOf(stage).scan())),
  'Space.put': plain((stage) => spaceOf(stage).put('key', 'value')),
  'Space.delete': plain((stage) => spaceOf(stage).delete('key')),
  'Space.watch: until it is created': plain((stage) => firstValueFrom(spaceOf(stage).watch('key', { notifyCreated: true }))),
  'EntryWatch.requestProgress': on((stage) => spaceOf(stage).watch())((watch) => watch.requestProgress(), subscribe),
  'Space.view': opening((stage) => spaceOf(stage).view()),
  'EntryView.get: with `maxStaleMs: 0`': onEntryView((view) => view.get('key', { maxStaleMs: 0 })),
  'EntryView.reach: with `maxStaleMs: 0`': onEntryView((view) => view.reach({ maxStaleMs: 0 })),
  'EntryView.close': onEntryView((view) => view.close()),

  'LeaseClient.grant': opening(grant),
  'LeaseClient.timeToLive': onLease(({ id }, { client }) => client.lease.timeToLive(id)),
  'LeaseClient.list': plain(({ client }) => client.lease.list()),
  'LeaseClient.revoke': after(
    ({ other }) => other.lease.grant({ ttlSeconds }),
    ({ client }, { id }) => client.lease.revoke(id),
  ),
  'Lease.renew': onLease((lease) => lease.renew()),
  'Lease.revoke': onLease((lease) => lease.revoke()),

  'client.session': opening(({ client }) => client.session()),
  'client.session: with `from`': async ({ client, other, count }) => {
    const from = await (await other.session()).handOver();
    await using _session = await count(() => client.session({ from }));
  },
  'Session.hold: until the key is placed': onSession(holdKey),
  'Session.handOver': async ({ client, other, count }) => {
    const session = await client.session();
    const from = await count(() => session.handOver());
    await (await other.session({ from })).close();
  },
  'Session.takeBack': onSession(
    (session) => session.takeBack(),
    (session) => session.handOver(),
  ),
  'Session.close': onSession((session) => session.close(), holdKey),
  'Hold.placed: the key is in place': onHeldKey((held) => held.placed()),
  'HeldKey.update': onHeldKey((held) => held.update('new')),
  'Hold.release': onHeldKey((held) => held.release()),

  'AuthClient.status': plain(({ client }) => client.auth.status()),
  'AuthClient.enable: the writes include a login': switchAuth('enable'),
  'AuthClient.disable': switchAuth('disable'),
  'UserClient.add': plain(addUser),
  'UserClient.get': after(addUser, ({ client, name }) => client.users.get(name)),
  'UserClient.list': plain(({ client }) => client.users.list()),
  'UserClient.changePassword': after(addUser, ({ client, name }) => client.users.changePassword(name, 'second')),
  'UserClient.grantRole': after(addBoth, grantRole),
  'UserClient.revokeRole': after(
    (stage) => addBoth(stage).then(() => grantRole(stage)),
    ({ client, name }) => client.users.revokeRole(name, name),
  ),
  'UserClient.delete': after(addUser, ({ client, name }) => client.users.delete(name)),
  'RoleClient.add': plain(addRole),
  'RoleClient.get': after(addRole, ({ client, name }) => client.roles.get(name)),
  'RoleClient.list': plain(({ client }) => client.roles.list()),
  'RoleClient.grantPermission': after(addRole, permit),
  'RoleClient.revokePermission': after(
    (stage) => addRole(stage).then(() => permit(stage)),
    ({ client, name }) => client.roles.revokePermission(name, name),
  ),
  'RoleClient.delete': after(addRole, ({ client, name }) => client.roles.delete(name)),
  'ClusterClient.members': plain(({ client }) => client.cluster.members()),
  'ClusterClient.addLearner': opening(addLearner),
  'ClusterClient.update': on(addLearner)(({ id }, { client }) => client.cluster.update(id, ['http://moved:2380'])),
  'ClusterClient.remove': after(addLearner, ({ client }, { id }) => client.cluster.remove(id)),
  'ClusterClient.add: at the leader of three members': amongThree(async (client, { name, count }) => {
    const added = await count(() => client.cluster.add([`http://${name}:2380`]));
    await client.cluster.remove(added.member.id);
  }),
  'ClusterClient.promote: at the leader of three members or more': amongThree(async (client, { deployment, count }) => {
    const host = deployment.addHost();
    const added = await client.cluster.addLearner([`http://${host.machine.name}:2380`]);
    await host.start();
    await count(() => client.cluster.promote(added.member.id));
  }),
  'MaintenanceClient.moveLeader: at the leader of three members': amongThree(async (client, { deployment, other, count }) => {
    const { memberId } = await other.maintenance.at(deployment.follower.machine.name).status();
    await count(() => client.maintenance.moveLeader(memberId));
  }),
  'MaintenanceClient.validateDowngrade: our server refuses it': plain(({ client }) => refused(client.maintenance.validateDowngrade('3.6'))),
  'MaintenanceClient.enableDowngrade: our server refuses it': plain(({ client }) => refused(client.maintenance.enableDowngrade('3.6'))),
  'MaintenanceClient.cancelDowngrade: none is under way': plain(({ client }) => client.maintenance.cancelDowngrade()),
  'MaintenanceClient.alarms': plain(({ client }) => client.maintenance.alarms()),
  'MaintenanceClient.disarm: no alarm is raised': plain(({ client }) => client.maintenance.disarm()),
  'MemberMaintenance.status': plain((stage) => member(stage).status()),
  'MemberMaintenance.snapshot: a small store': plain((stage) => Array.fromAsync(member(stage).snapshot())),
  'MemberMaintenance.defragment': plain((stage) => member(stage).defragment()),
  'MemberMaintenance.hash': plain((stage) => member(stage).hash()),
  'MemberMaintenance.hashKv': plain((stage) => member(stage).hashKv()),
};
