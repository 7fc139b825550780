import { Auth } from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { withJsonForm } from '../json-form.ts';
import { change, nothing, read, request } from './call.ts';

export interface AuthStatus {
  readonly enabled: boolean;
  /** Number of changes to users, roles and permissions. */
  readonly authRevision: bigint;
}

/** Turns authentication on and off. Available as `client.auth`. */
export class AuthClient {
  readonly #engine: Engine;

  /** @internal */
  constructor(engine: Engine) {
    this.#engine = engine;
  }

  /**
   * Enables authentication: from now on, every call needs credentials. Requires a user `root` with the role `root`.
   *
   * @throws ConclaveError `root-user-missing`, `root-role-missing`, …
   * @example
   * ```ts
   * await client.users.add('root', { password: 'secret' });
   * await client.roles.add('root');
   * await client.users.grantRole('root', 'root');
   * await client.auth.enable();
   * ```
   */
  enable(options?: RequestOptions): Promise<void> {
    return request(this.#engine, enableProcedure, {}, options);
  }

  /**
   * Disables authentication: from now on, calls need no credentials. Users and roles are kept.
   *
   * @throws ConclaveError `permission-denied`, …
   * @example
   * ```ts
   * await client.auth.disable();
   * ```
   */
  disable(options?: RequestOptions): Promise<void> {
    return request(this.#engine, disableProcedure, {}, options);
  }

  /**
   * Returns whether authentication is enabled.
   *
   * @throws ConclaveError `unimplemented` before 3.5, `unavailable`, …
   * @example
   * ```ts
   * const { enabled } = await client.auth.status();
   * ```
   */
  status(options?: RequestOptions): Promise<AuthStatus> {
    return request(this.#engine, statusProcedure, {}, options);
  }
}

const { authEnable, authDisable, authStatus } = Auth.methods;

const enableProcedure = change(authEnable, nothing);
const disableProcedure = change(authDisable, nothing);
const statusProcedure = read(
  authStatus,
  ({ enabled, authRevision }): AuthStatus => withJsonForm({ enabled, authRevision: BigInt(authRevision) }),
);
