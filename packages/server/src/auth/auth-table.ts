import { compareBytes, KeyRange, Permission_Type, Role, User } from '@conclave/protocol';
import type { Store } from '../storage/backend/store.ts';
import { decodeRevision, enabledKey, encodeRevision, firstAuthRevision, namedKey, readAuthState, revisionKey } from './auth-rows.ts';
import { RangeUnion } from './range-union.ts';

/** Name of the role that may do everything, and of the user who must have it while authentication is enabled. */
export const root = 'root';

/** A user, as of the auth revision at which the credentials were checked. The name is empty for a caller without any. */
export interface Identity {
  readonly user: string;
  readonly authRevision: number;
}

export interface Account extends Readonly<User> {
  /** Auth revision that added the user or last changed the password. Identities of earlier revisions are void. */
  readonly since: number;
}

/** The two checks of a write: by the member that receives the request, and by every member that applies its entry. */
export type Stage = 'request' | 'apply';

/** The keys that all roles of a user grant together. */
export interface Grants {
  readonly read: RangeUnion;
  readonly write: RangeUnion;
}

/** Called during apply. Must not throw, or write other tables than `local`. */
interface AuthListener {
  /** Called after each change, and after a snapshot replaced the table. `hasSkipped` is set if that has skipped changes. */
  changed?(hasSkipped: boolean): void;
  loggedIn?(identity: Identity, tokenDigest: Uint8Array): void;
}

const decoder = new TextDecoder('utf-8', { ignoreBOM: true });

/** Users and roles: a replicated table, the same on every member. Stored in `meta`, and kept whole in memory. */
export class AuthTable {
  readonly #store: Store;
  readonly #listeners = new Set<AuthListener>();
  readonly #users = new Map<string, Account>();
  readonly #roles = new Map<string, Role>();
  /** Computed on first use, and dropped at each change. */
  readonly #grants = { request: new Map<Account, Grants>(), apply: new Map<Account, Grants>() };
  #isEnabled = false;
  #revision = firstAuthRevision;

  constructor(store: Store) {
    this.#store = store;
    this.reload();
  }

  get isEnabled(): boolean {
    return this.#isEnabled;
  }

  /** Rises with each change of a user or a role, and when authentication is disabled. */
  get revision(): number {
    return this.#revision;
  }

  get users(): ReadonlyMap<string, Account> {
    return this.#users;
  }

  get roles(): ReadonlyMap<string, Readonly<Role>> {
    return this.#roles;
  }

  grantsOf(account: Account, stage: Stage): Grants {
    let grants = this.#grants[stage].get(account);
    if (grants === undefined) {
      grants = { read: this.#granted(account, Permission_Type.READ, stage), write: this.#granted(account, Permission_Type.WRITE, stage) };
      this.#grants[stage].set(account, grants);
    }
    return grants;
  }

  /** Returns whether the user of an identity still exists, with the same password. */
  isCurrent({ user, authRevision }: Identity): boolean {
    const account = this.#users.get(user);
    return account !== undefined && account.since <= authRevision;
  }

  /** Adds a listener. Returns a function that removes it. */
  listen(listener: AuthListener): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** Reads the table again after a snapshot replaced the store. */
  reload(): void {
    const { isEnabled, revision, users, roles } = readAuthState(this.#store);
    const hasSkipped = revision !== this.#revision;
    this.#isEnabled = isEnabled;
    this.#revision = revision;
    this.#users.clear();
    this.#roles.clear();
    for (const role of roles) this.#roles.set(decoder.decode(role.name), role);
    for (const user of users) {
      const since = decodeRevision(this.#store.get('meta', namedKey('since', user.name)));
      this.#users.set(decoder.decode(user.name), { ...user, since });
    }
    this.#changed(hasSkipped);
  }

  // ---- writes: apply only -----------------------------------------------------------------------------------------------------

  /** Leaves the revision as it is, as etcd does. */
  enable(): void {
    this.#isEnabled = true;
    this.#store.put('meta', enabledKey, Uint8Array.of(1));
    this.#changed();
  }

  disable(): void {
    this.#isEnabled = false;
    this.#store.delete('meta', enabledKey);
    this.#advance();
  }

  putUser(account: Account): void {
    this.#writeUser(account);
    this.#advance();
  }

  deleteUser({ name }: Account): void {
    this.#users.delete(decoder.decode(name));
    this.#store.delete('meta', namedKey('user', name));
    this.#store.delete('meta', namedKey('since', name));
    this.#advance();
  }

  putRole(role: Role): void {
    this.#roles.set(decoder.decode(role.name), role);
    this.#store.put('meta', namedKey('role', role.name), Role.encode(role));
    this.#advance();
  }

  /** Deletes a role, and takes it from all users. */
  deleteRole(role: Role): void {
    const name = decoder.decode(role.name);
    this.#roles.delete(name);
    this.#store.delete('meta', namedKey('role', role.name));
    for (const account of this.#users.values()) {
      if (account.roles.includes(name)) this.#writeUser({ ...account, roles: account.roles.filter((other) => other !== name) });
    }
    this.#advance();
  }

  /** Passes a simple token on to the listeners. Tokens are not part of this table. */
  logIn({ user, authRevision }: Identity, tokenDigest: Uint8Array): void {
    for (const listener of this.#listeners) listener.loggedIn?.({ user, authRevision }, tokenDigest);
  }

  #writeUser(account: Account): void {
    this.#users.set(decoder.decode(account.name), account);
    this.#store.put('meta', namedKey('user', account.name), User.encode(account));
    this.#store.put('meta', namedKey('since', account.name), encodeRevision(account.since));
  }

  #advance(): void {
    this.#store.put('meta', revisionKey, encodeRevision(++this.#revision));
    this.#changed();
  }

  #changed(hasSkipped = false): void {
    this.#grants.request.clear();
    this.#grants.apply.clear();
    for (const listener of this.#listeners) listener.changed?.(hasSkipped);
  }

  /**
   * etcd 3.4 stores permissions with an empty key, which grant nothing, and a restore brings them here. Older members take them
   * for ranges from the first key, and every member must apply an entry alike. So only the check of the request leaves them out.
   */
  #granted({ roles }: Account, type: number, stage: Stage): RangeUnion {
    const permissions = roles
      .flatMap((name) => this.#roles.get(name)?.keyPermission ?? [])
      .filter(({ key }) => key.length > 0 || stage === 'apply')
      .filter(({ permType }) => permType === type || permType === Permission_Type.READWRITE);
    return new RangeUnion(permissions.map(({ key, rangeEnd }) => KeyRange.fromWire(key, rangeEnd)));
  }
}

/** Returns names in the order of their UTF-8 bytes, in which etcd lists and searches them. */
export function sortedNames(names: Iterable<string>): string[] {
  const encoder = new TextEncoder();
  return Array.from(names, (name) => encoder.encode(name))
    .sort(compareBytes)
    .map((name) => decoder.decode(name));
}
