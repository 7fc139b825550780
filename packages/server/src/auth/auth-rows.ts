/**
 * Users and roles as rows of the table `meta`. No row exists before the first change, so a cluster without users stores the same
 * as a release without them.
 *
 * ```
 * auth/enabled       one byte, 1; missing while authentication is disabled
 * auth/revision      auth revision, u64 big endian
 * auth/user/<name>   authpb.User, with the bcrypt hash of the password
 * auth/role/<name>   authpb.Role
 * auth/since/<name>  auth revision that added the user or last changed the password, u64 big endian
 * ```
 */
import { prefixEnd, Role, User } from '@conclave/protocol';
import type { Row } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';

/** Users and roles, as a backup holds them. */
export interface AuthState {
  readonly isEnabled: boolean;
  readonly revision: number;
  readonly users: readonly User[];
  readonly roles: readonly Role[];
}

/** Auth revision before any user or role was changed. */
export const firstAuthRevision = 1;

const encoder = new TextEncoder();

export const enabledKey: Uint8Array = encoder.encode('auth/enabled');
export const revisionKey: Uint8Array = encoder.encode('auth/revision');

/** Returns the key of a row about a user or a role. */
export function namedKey(kind: 'user' | 'role' | 'since', name: Uint8Array): Uint8Array {
  const prefix = encoder.encode(`auth/${kind}/`);
  const key = new Uint8Array(prefix.length + name.length);
  key.set(prefix);
  key.set(name, prefix.length);
  return key;
}

/** Returns copies of the stored users and roles, ordered by name. */
export function readAuthState(source: Pick<Store, 'get' | 'scan'>): AuthState {
  const valuesOf = (kind: 'user' | 'role'): Uint8Array[] => {
    const prefix = namedKey(kind, new Uint8Array(0));
    return Array.from(source.scan('meta', prefix, prefixEnd(prefix)), ({ value }) => new Uint8Array(value));
  };
  return {
    isEnabled: source.get('meta', enabledKey) !== undefined,
    revision: decodeRevision(source.get('meta', revisionKey)),
    users: valuesOf('user').map((value) => User.decode(value)),
    roles: valuesOf('role').map((value) => Role.decode(value)),
  };
}

/** Returns the rows of `meta` that hold a state, in no particular order. */
export function authRows({ isEnabled, revision, users, roles }: AuthState): Row[] {
  return [
    ...(isEnabled ? [{ key: enabledKey, value: Uint8Array.of(1) }] : []),
    ...(revision > firstAuthRevision ? [{ key: revisionKey, value: encodeRevision(revision) }] : []),
    ...roles.map((role) => ({ key: namedKey('role', role.name), value: Role.encode(role) })),
    ...users.map((user) => ({ key: namedKey('user', user.name), value: User.encode(user) })),
  ];
}

export function encodeRevision(revision: number): Uint8Array {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(revision));
  return bytes;
}

/** Returns {@link firstAuthRevision} for a missing row. */
export function decodeRevision(row: Uint8Array | undefined): number {
  return row === undefined ? firstAuthRevision : Number(new DataView(row.buffer, row.byteOffset, row.byteLength).getBigUint64(0));
}
