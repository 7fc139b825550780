/**
 * Changes of users and roles in the log. The body of an `authChange` entry is one byte, the position of the procedure in
 * {@link changeNames}, followed by its request. The request has the bcrypt hash in `hashedPassword`, and never a password.
 */
import { Auth, compareBytes, KeyRange, type MessageType, type Permission, type Role } from '@conclave/protocol';
import { refusal } from '../refusal.ts';
import { type Account, type AuthTable, root, sortedNames } from './auth-table.ts';

/** Positions are stored, so the order must not change. */
const changeNames = [
  'authEnable',
  'authDisable',
  'userAdd',
  'userDelete',
  'userChangePassword',
  'userGrantRole',
  'userRevokeRole',
  'roleAdd',
  'roleDelete',
  'roleGrantPermission',
  'roleRevokePermission',
] as const;

export type ChangeName = (typeof changeNames)[number];

export type ChangeRequests = { readonly [Name in ChangeName]: ReturnType<(typeof Auth.methods)[Name]['input']['decode']> };

type Codec<T> = Pick<MessageType<T>, 'decode'> & { encode(request: T): Uint8Array };

const methods: { readonly [Name in ChangeName]: { readonly input: Codec<ChangeRequests[Name]> } } = Auth.methods;

const encoder = new TextEncoder();

/** Returns the body of an entry. */
export function encodeAuthChange<Name extends ChangeName>(name: Name, request: ChangeRequests[Name]): Uint8Array {
  const message = methods[name].input.encode(request);
  const body = new Uint8Array(1 + message.length);
  body[0] = changeNames.indexOf(name);
  body.set(message, 1);
  return body;
}

/** @throws StatusError for a change that is refused, before anything is written */
export function applyAuthChange(table: AuthTable, body: Uint8Array): void {
  const name = changeNames[body[0]!];
  if (name === undefined) throw new Error(`an entry has the unknown change of users ${body[0]}`);
  // Copied, because the table keeps views of the request.
  applyNamed(table, name, new Uint8Array(body.subarray(1)));
}

function applyNamed<Name extends ChangeName>(table: AuthTable, name: Name, message: Uint8Array): void {
  changes[name](table, methods[name].input.decode(message));
}

const changes: { readonly [Name in ChangeName]: (table: AuthTable, request: ChangeRequests[Name]) => void } = {
  authEnable(table) {
    const account = table.users.get(root);
    if (account === undefined) throw refusal('root-user-missing');
    if (!account.roles.includes(root)) throw refusal('root-role-missing');
    table.enable();
  },

  authDisable(table) {
    if (table.isEnabled) table.disable();
  },

  userAdd(table, { name, hashedPassword, options = { noPassword: false } }) {
    if (name === '') throw refusal('user-empty');
    if (table.users.has(name)) throw refusal('user-exists');
    table.putUser({ name: encoder.encode(name), password: encoder.encode(hashedPassword), roles: [], options, since: table.revision + 1 });
  },

  userDelete(table, { name }) {
    if (table.isEnabled && name === root) throw refusal('invalid-auth-management');
    table.deleteUser(userNamed(table, name));
  },

  userChangePassword(table, { name, hashedPassword }) {
    const account = userNamed(table, name);
    const password = encoder.encode(account.options?.noPassword ? '' : hashedPassword);
    table.putUser({ ...account, password, since: table.revision + 1 });
  },

  userGrantRole(table, { user, role }) {
    const account = userNamed(table, user);
    // The role root has its meaning without being added.
    if (role !== root && !table.roles.has(role)) throw refusal('role-not-found');
    if (!account.roles.includes(role)) table.putUser({ ...account, roles: sortedNames([...account.roles, role]) });
  },

  userRevokeRole(table, { name, role }) {
    if (table.isEnabled && name === root && role === root) throw refusal('invalid-auth-management');
    const account = userNamed(table, name);
    if (!account.roles.includes(role)) throw refusal('role-not-granted');
    table.putUser({ ...account, roles: account.roles.filter((other) => other !== role) });
  },

  roleAdd(table, { name }) {
    if (name === '') throw refusal('role-empty');
    if (table.roles.has(name)) throw refusal('role-exists');
    table.putRole({ name: encoder.encode(name), keyPermission: [] });
  },

  roleDelete(table, { role }) {
    if (table.isEnabled && role === root) throw refusal('invalid-auth-management');
    table.deleteRole(roleNamed(table, role));
  },

  roleGrantPermission(table, { name, perm }) {
    if (perm === undefined) throw refusal('permission-not-given');
    if (perm.key.length === 0 || KeyRange.fromWire(perm.key, perm.rangeEnd).isEmpty()) throw refusal('invalid-auth-management');
    const role = roleNamed(table, name);
    const granted = role.keyPermission.map((other) => (isSameRange(other, perm) ? perm : other));
    if (!granted.includes(perm)) granted.push(perm);
    table.putRole({ ...role, keyPermission: granted.sort((a, b) => compareBytes(a.key, b.key)) });
  },

  roleRevokePermission(table, request) {
    const role = roleNamed(table, request.role);
    const keyPermission = role.keyPermission.filter((other) => !isSameRange(other, request));
    if (keyPermission.length === role.keyPermission.length) throw refusal('permission-not-granted');
    table.putRole({ ...role, keyPermission });
  },
};

/** @throws StatusError `user-not-found` */
export function userNamed(table: AuthTable, name: string): Account {
  const account = table.users.get(name);
  if (account === undefined) throw refusal('user-not-found');
  return account;
}

/** @throws StatusError `role-not-found` */
export function roleNamed(table: AuthTable, name: string): Readonly<Role> {
  const role = table.roles.get(name);
  if (role === undefined) throw refusal('role-not-found');
  return role;
}

function isSameRange(a: Permission, b: Pick<Permission, 'key' | 'rangeEnd'>): boolean {
  return compareBytes(a.key, b.key) === 0 && compareBytes(a.rangeEnd, b.rangeEnd) === 0;
}
