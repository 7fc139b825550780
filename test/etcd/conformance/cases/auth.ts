import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { readFileSync } from 'node:fs';
import type { Permission } from '@conclave/protocol';
import type { Case } from '../case.ts';
import { bytes, methods, text } from '../context.ts';
import { asRoot, Login, may, span } from '../users.ts';

const shownPermission = ({ permType, key, rangeEnd }: Permission): string => `${permType} ${text(key)}..${text(rangeEnd)}`;

const administration: readonly Case[] = [
  asRoot({
    name: 'auth: enabling needs the user root with the role root, which then cannot be taken away',
    async run(t, root) {
      await root.ok(methods.authEnable, {});
      await root.fails(methods.userDelete, { name: 'root' }, 'invalid-auth-management');
      await root.fails(methods.roleDelete, { role: 'root' }, 'invalid-auth-management');
      await root.fails(methods.userRevokeRole, { name: 'root', role: 'root' }, 'invalid-auth-management');
      await root.ok(methods.authDisable, {});
      await t.ok(methods.authDisable, {});
      await t.fails(methods.authenticate, { name: 'root', password: 'root' }, 'authentication-not-enabled');
      await t.ok(methods.userDelete, { name: 'root' });
      await t.fails(methods.authEnable, {}, 'root-user-missing');
      await t.ok(methods.userAdd, { name: 'root', password: 'root' });
      await t.fails(methods.authEnable, {}, 'root-role-missing');
      await t.ok(methods.userGrantRole, { user: 'root', role: 'root' });
      await t.ok(methods.authEnable, {});
    },
  }),
  asRoot({
    name: 'auth: users and roles are listed by the bytes of their names, and a deleted role is taken from its users',
    async run(_t, root) {
      const names = ['x'.repeat(3_000), 'y/z', '\ufeffa', '😀'];
      for (const name of names.toReversed()) {
        await root.ok(methods.userAdd, { name, options: { noPassword: true } });
        await root.ok(methods.roleAdd, { name });
        await root.ok(methods.userGrantRole, { user: '😀', role: name });
      }
      assert.deepEqual((await root.ok(methods.userList, {})).users, ['root', ...names]);
      assert.deepEqual((await root.ok(methods.roleList, {})).roles, names);
      assert.deepEqual((await root.ok(methods.userGet, { name: '😀' })).roles, names);
      await root.ok(methods.roleDelete, { role: '😀' });
      await root.ok(methods.userRevokeRole, { name: '😀', role: '\ufeffa' });
      assert.deepEqual((await root.ok(methods.userGet, { name: '😀' })).roles, names.slice(0, 2));
    },
  }),
  asRoot({
    name: 'auth: empty, repeated and unknown names are refused',
    async run(_t, root) {
      await root.addUser('ann');
      await root.fails(methods.userAdd, { name: '' }, 'user-empty');
      await root.fails(methods.roleAdd, { name: '' }, 'role-empty');
      await root.fails(methods.userAdd, { name: 'ann' }, 'user-exists');
      await root.fails(methods.roleAdd, { name: 'ann' }, 'role-exists');
      await root.fails(methods.userGet, { name: 'bob' }, 'user-not-found');
      await root.fails(methods.userDelete, { name: 'bob' }, 'user-not-found');
      await root.fails(methods.userChangePassword, { name: 'bob', password: 'p' }, 'user-not-found');
      await root.fails(methods.userGrantRole, { user: 'bob', role: 'bob' }, 'user-not-found');
      await root.fails(methods.userRevokeRole, { name: 'bob', role: 'ann' }, 'user-not-found');
      await root.fails(methods.userGrantRole, { user: 'ann', role: 'bob' }, 'role-not-found');
      await root.fails(methods.userRevokeRole, { name: 'ann', role: 'bob' }, 'role-not-granted');
      await root.fails(methods.roleGet, { role: 'root' }, 'role-not-found');
      await root.fails(methods.roleDelete, { role: 'bob' }, 'role-not-found');
      await root.fails(methods.roleGrantPermission, { name: 'bob', perm: may.read('a') }, 'role-not-found');
      await root.fails(methods.roleRevokePermission, { role: 'bob', ...span('a') }, 'role-not-found');
    },
  }),
  asRoot({
    name: 'auth: permissions are ordered by key, replaced by a grant of the same range, and revoked by their exact range',
    since: '3.5.8',
    async run(_t, root) {
      const shown = async (role: string) => (await root.ok(methods.roleGet, { role })).perm.map(shownPermission);
      await root.addUser('ann', may.use('z', '\0'), may.read('a', 'c'), may.read('a'), may.write('a', 'c'));
      assert.deepEqual(await shown('ann'), ['1 a..c', '0 a..', '2 z..0x00']);
      await root.fails(methods.roleRevokePermission, { role: 'ann', ...span('a', 'b') }, 'permission-not-granted');
      await root.ok(methods.roleRevokePermission, { role: 'ann', ...span('a') });
      assert.deepEqual(await shown('ann'), ['1 a..c', '2 z..0x00']);
      await root.fails(methods.roleGrantPermission, { name: 'ann' }, 'permission-not-given');
      for (const perm of [may.read(''), may.read('', '\0'), may.read('b', 'a'), may.read('a', 'a')]) {
        await root.fails(methods.roleGrantPermission, { name: 'ann', perm }, 'invalid-auth-management');
      }
    },
  }),
  asRoot({
    name: 'auth: the auth revision rises with each change and with disabling, and the revision of the keys does not',
    since: '3.5',
    async run(t, root) {
      const { authRevision, enabled } = await root.ok(methods.authStatus, {});
      assert.equal(enabled, true);
      await root.addUser('ann', may.read('a'));
      await root.ok(methods.userGrantRole, { user: 'ann', role: 'ann' });
      await root.fails(methods.roleAdd, { name: 'ann' }, 'role-exists');
      assert.equal((await root.ok(methods.roleDelete, { role: 'ann' })).header?.revision, t.base);
      await root.ok(methods.authDisable, {});
      await t.ok(methods.authEnable, {});
      assert.equal((await (await Login.of(t, 'root')).ok(methods.authStatus, {})).authRevision, authRevision + 6);
    },
  }),
  asRoot({
    name: 'auth: the status needs no login, and the role root shows a permission for all keys',
    since: '3.7',
    async run(t, root) {
      await root.ok(methods.roleAdd, { name: 'root' });
      const { perm } = await root.ok(methods.roleGet, { role: 'root' });
      assert.deepEqual(perm.map(shownPermission), ['2 ..0x00']);
      assert.equal((await t.ok(methods.authStatus, {})).enabled, true);
    },
  }),
];

/** Hash of `known` in the form that our server writes, which etcd must accept from a backup. */
const knownHash = '$2b$05$OVUPQ1nI00K9G.o99E2dROpGo5mxuz2pBlKBz6ZLDOFTQAF8hvdNe';

const logins: readonly Case[] = [
  asRoot({
    name: 'login: a wrong password and an unknown user get the same error, whatever token the call has',
    since: '3.5.30',
    async run(t, root) {
      await root.ok(methods.userAdd, { name: 'ann', password: 'pä\0ss😀' });
      for (const name of ['ann', 'bob', '']) {
        for (const password of ['', 'pä']) await root.fails(methods.authenticate, { name, password }, 'authentication-failed');
      }
      await new Login(t, 'nonsense').ok(methods.authenticate, { name: 'ann', password: 'pä\0ss😀' });
    },
  }),
  asRoot({
    name: 'login: a password may be given as its hash, has at most 72 bytes, and is refused for a user without one',
    since: '3.5.10',
    async run(t, root) {
      await root.ok(methods.userAdd, { name: 'ann', password: 'ä'.repeat(36) });
      await Login.of(t, 'ann', 'ä'.repeat(36));
      assert.equal(
        await root.end(methods.userAdd, { name: 'bob', password: 'ä'.repeat(37) }),
        '2 bcrypt: password length exceeds 72 bytes',
      );
      await root.ok(methods.userChangePassword, { name: 'ann', hashedPassword: btoa(knownHash) });
      await Login.of(t, 'ann', 'known');
      await root.ok(methods.userChangePassword, { name: 'ann' });
      await t.fails(methods.authenticate, { name: 'ann' }, 'authentication-failed');
      await root.ok(methods.userAdd, { name: 'bob', options: { noPassword: true } });
      await root.ok(methods.userChangePassword, { name: 'bob', password: 'bob' });
      await t.fails(methods.authenticate, { name: 'bob', password: 'bob' }, 'no-password-user');
    },
  }),
  asRoot({
    name: 'login: a user added with only a hash has the empty password',
    async run(t, root) {
      await root.ok(methods.userAdd, { name: 'ann', hashedPassword: btoa(knownHash) });
      await Login.of(t, 'ann', '');
    },
  }),
  asRoot({
    name: 'login: a simple token follows changes of roles, and ends with the password, the user, or authentication',
    async run(t, root) {
      const ann = await root.addUser('ann');
      const bob = await root.addUser('bob');
      await root.ok(methods.userGrantRole, { user: 'ann', role: 'root' });
      await t.ok(methods.range, span('a'), { metadata: { authorization: `${ann.token}` } });
      await root.ok(methods.userChangePassword, { name: 'ann', password: 'other' });
      await ann.fails(methods.range, span('a'), 'invalid-auth-token');
      await root.ok(methods.userDelete, { name: 'bob' });
      await root.ok(methods.userAdd, { name: 'bob', password: 'bob' });
      await bob.fails(methods.range, span('a'), 'invalid-auth-token');
      await root.ok(methods.authDisable, {});
      await t.ok(methods.authEnable, {});
      await root.fails(methods.range, span('a'), 'invalid-auth-token');
    },
  }),
  asRoot({
    name: 'login: a token may follow the word Bearer',
    since: '3.7',
    async run(t, root) {
      await t.ok(methods.range, span('a'), { metadata: { authorization: `Bearer ${root.token}` } });
    },
  }),
];

/** Any file serves as a secret. */
const secretFile = import.meta.filename;
const withJwt = { authToken: `jwt,priv-key=${secretFile},sign-method=HS256,ttl=1h` };

function signed(claims: object, bits = 256, secret: Uint8Array = readFileSync(secretFile)): string {
  const content = [{ alg: `HS${bits}`, typ: 'JWT' }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString('base64url'))
    .join('.');
  return `${content}.${createHmac(`sha${bits}`, secret).update(content).digest('base64url')}`;
}

const jwts: readonly Case[] = [
  asRoot({
    name: 'jwt: has the user and the auth revision, and after any change serves for administration but not for keys',
    since: '3.5.2',
    settings: withJwt,
    async run(_t, root) {
      const { exp } = JSON.parse(Buffer.from(root.token?.split('.')[1] ?? '', 'base64url').toString());
      assert.ok(Math.abs(exp - Date.now() / 1000 - 3_600) < 600);
      assert.equal(root.token, signed({ exp, revision: (await root.ok(methods.authStatus, {})).authRevision, username: 'root' }));
      await root.ok(methods.put, span('a'));
      await (await root.addUser('ann', may.read('a'))).ok(methods.range, span('a'));
      await root.fails(methods.put, span('a'), 'auth-revision-old');
      await root.fails(methods.range, span('a'), 'auth-revision-old');
    },
  }),
  asRoot({
    name: 'jwt: of another issuer needs the right key and method, a user and a revision, and must be valid now',
    since: '3.5.8',
    settings: withJwt,
    async run(t) {
      const claims = { username: 'root', revision: 1e18 };
      await new Login(t, signed(claims)).ok(methods.put, span('a'));
      const unsigned = `${Buffer.from('{"alg":"none"}').toString('base64url')}.${signed(claims).split('.')[1]}.`;
      const flaws = [{ exp: 1 }, { nbf: 2 ** 33 }, { username: undefined }, { username: 7 }, { revision: undefined }, { revision: '7' }];
      const flawed = flaws.map((flaw) => signed({ ...claims, ...flaw }));
      for (const token of [...flawed, unsigned, signed(claims, 512), signed(claims, 256, bytes('other')), 'a.b.c']) {
        await new Login(t, token).fails(methods.put, span('a'), 'invalid-auth-token');
      }
      await new Login(t, signed({ username: '', revision: 0 })).end(methods.put, span('a'));
      const stranger = new Login(t, signed({ ...claims, username: 'stranger' }));
      await stranger.fails(methods.put, span('a'));
      await stranger.fails(methods.userList, {}, 'user-not-found');
      await stranger.ok(methods.leaseGrant, { ttl: 60 });
    },
  }),
  asRoot({
    name: 'jwt: still serves for administration after the password has changed',
    settings: withJwt,
    async run(_t, root) {
      await root.ok(methods.userChangePassword, { name: 'root', password: 'root' });
      await root.ok(methods.userList, {});
    },
  }),
];

export const authCases: readonly Case[] = [...administration, ...logins, ...jwts];
