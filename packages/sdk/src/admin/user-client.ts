import { Auth } from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { KnownOptions } from '../known-options.ts';
import { change, nothing, read, request } from './call.ts';

/** How a user authenticates: with a password, or only with a client certificate that contains its name. */
export type Credential = { readonly password: string } | { readonly noPassword: true };

const credentialFields = new KnownOptions<{ readonly password?: string; readonly noPassword?: boolean }>('users.add', {
  password: true,
  noPassword: true,
});

export interface User {
  readonly name: string;
  /** Names of the user's roles. */
  readonly roles: readonly string[];
}

/** Manages users and their roles. Available as `client.users`. */
export class UserClient {
  readonly #engine: Engine;

  /** @internal */
  constructor(engine: Engine) {
    this.#engine = engine;
  }

  /**
   * Adds a user without roles.
   *
   * @throws ConclaveError `user-exists`, `user-empty`, `permission-denied`, …
   * @example
   * ```ts
   * await client.users.add('ann', { password: 'secret' });
   * await client.users.add('billing', { noPassword: true });
   * ```
   */
  async add(name: string, credential: Credential, options?: RequestOptions): Promise<void> {
    const { password, noPassword }: { readonly password?: string; readonly noPassword?: boolean } = credential ?? {};
    if (password === undefined && noPassword !== true) throw invalidArgument('a user needs a password, or noPassword: true');
    credentialFields.check(credential);
    const known = password === undefined ? { options: { noPassword: true } } : { password };
    await request(this.#engine, addProcedure, { name, ...known }, options);
  }

  /**
   * Deletes a user.
   *
   * @throws ConclaveError `user-not-found`, `invalid-auth-management` for `root` while it is needed, …
   * @example
   * ```ts
   * await client.users.delete('ann');
   * ```
   */
  delete(name: string, options?: RequestOptions): Promise<void> {
    return request(this.#engine, deleteProcedure, { name }, options);
  }

  /**
   * Returns a user with its roles.
   *
   * @throws ConclaveError `user-not-found`, `permission-denied`, …
   * @example
   * ```ts
   * const { roles } = await client.users.get('ann');
   * ```
   */
  async get(name: string, options?: RequestOptions): Promise<User> {
    return { name, roles: await request(this.#engine, getProcedure, { name }, options) };
  }

  /**
   * Lists the names of all users.
   *
   * @throws ConclaveError `permission-denied`, `unavailable`, …
   * @example
   * ```ts
   * const names = await client.users.list();
   * ```
   */
  list(options?: RequestOptions): Promise<readonly string[]> {
    return request(this.#engine, listProcedure, {}, options);
  }

  /**
   * Changes the password of a user. Existing tokens of the user become invalid.
   *
   * @throws ConclaveError `user-not-found`, `permission-denied`, …
   * @example
   * ```ts
   * await client.users.changePassword('ann', 'better secret');
   * ```
   */
  changePassword(name: string, password: string, options?: RequestOptions): Promise<void> {
    return request(this.#engine, changePasswordProcedure, { name, password }, options);
  }

  /**
   * Replaces a user's password by its bcrypt hash. Check the version first: etcd 3.4 sets the empty password instead.
   *
   * @hidden
   * @example
   * ```ts
   * await client.users.changePasswordHash('ann', '$2b$04$HI3/00gMJIPVA7KGX1e08OKux8PfCs9y9WkkAP86v9YWR8Yj4c1G2');
   * ```
   */
  changePasswordHash(name: string, hash: string, options?: RequestOptions): Promise<void> {
    return request(this.#engine, changePasswordProcedure, { name, hashedPassword: Buffer.from(hash).toString('base64') }, options);
  }

  /**
   * Grants a role to a user. Does not fail if the user already has it.
   *
   * @throws ConclaveError `user-not-found`, `role-not-found`, …
   * @example
   * ```ts
   * await client.users.grantRole('ann', 'reader');
   * ```
   */
  grantRole(name: string, role: string, options?: RequestOptions): Promise<void> {
    return request(this.#engine, grantRoleProcedure, { user: name, role }, options);
  }

  /**
   * Revokes a role from a user.
   *
   * @throws ConclaveError `user-not-found`, `role-not-granted`, `invalid-auth-management`, …
   * @example
   * ```ts
   * await client.users.revokeRole('ann', 'reader');
   * ```
   */
  revokeRole(name: string, role: string, options?: RequestOptions): Promise<void> {
    return request(this.#engine, revokeRoleProcedure, { name, role }, options);
  }
}

const { userAdd, userDelete, userGet, userList, userChangePassword, userGrantRole, userRevokeRole } = Auth.methods;

const addProcedure = change(userAdd, nothing);
const deleteProcedure = change(userDelete, nothing);
const getProcedure = read(userGet, ({ roles }): readonly string[] => roles);
const listProcedure = read(userList, ({ users }): readonly string[] => users);
const changePasswordProcedure = change(userChangePassword, nothing);
const grantRoleProcedure = change(userGrantRole, nothing);
const revokeRoleProcedure = change(userRevokeRole, nothing);
