import { randomBytes } from 'node:crypto';
import { type Client, ConclaveError, isConclaveError, type Namespace, type Permission, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import type { KeyNeed } from '../../core/key-needs.ts';
import { filterRules, type NameFilter, Selection } from '../../core/listings/name-filter.ts';
import { type ChangeOptions, changeTable, OperationTable, type Operator, readTable } from '../../core/operator.ts';
import { aBoolean, type CallOptions, oneOf, requestOf, rule } from '../../core/options.ts';
import { holdingTime } from '../../core/time.ts';
import { type AccessChange, recordAccess } from './changes.ts';
import { type AccessKind, describeRole, needsOf } from './role.ts';
import { scopeOf } from './scope.ts';

/** Role and users of a service or a person. */
export interface Access {
  readonly name: string;
  readonly kind: AccessKind;
  /** Environments whose settings a service may read. */
  readonly environments: readonly string[];
  /** Names, other than its own, under which a service may use locks, jobs and the kit. */
  readonly shared: readonly string[];
  /** Name of the role in the store. */
  readonly role: string;
  /** Names of its users, oldest first. There are two during a rotation. */
  readonly users: readonly string[];
}

export interface AccessOptions extends ChangeOptions {
  /** Default: `service`. */
  readonly kind?: AccessKind | undefined;
  /** Environments whose settings the service may read. Default: `['default']`, as in `config`. */
  readonly environments?: readonly string[] | undefined;
  /** Further names under which the service may use locks, jobs and the kit. Default: none. */
  readonly shared?: readonly string[] | undefined;
  /** Changes nothing, and returns what would change. Default: false. */
  readonly preview?: boolean | undefined;
}

export interface AccessResult {
  readonly access: Access;
  /** New user, as the option of `connect`. Null if no user was added. The password cannot be read again. */
  readonly credentials: { readonly username: string; readonly password: string } | null;
  /** Permissions that were added to the role, such as `read on the prefix "conclave/flags/1/"`. */
  readonly granted: readonly string[];
  /** Permissions that the role has lost, in the same form. */
  readonly revoked: readonly string[];
}

interface NewPassword {
  readonly password: string;
  /** Missing unless the members are known to accept a hash, as etcd does since 3.5. */
  readonly hash?: string;
}

/** Marks the roles that are managed here, so that those made by hand stay untouched. */
const roleStart = 'access:';
const nameCharactersMax = 200;
/** Each name adds about 30 permissions, and each permission takes a request. */
const namesMax = 100;
const passwordBytes = 32;
const bcryptCostMin = 4;
/** Tells Conclave's server that a password is random, and needs no slow hash. */
const passwordPrefix = 'cvpw1_';
/**
 * Number of requests that are sent together. Each change outdates all JWTs, and makes etcd hash the passwords of pending logins again.
 * Changes in a row would keep every client from logging in for longer than its leases last.
 */
const batchSize = 512;

const aListOfNames = rule(
  `a list of up to ${namesMax} names`,
  (value) => Array.isArray(value) && value.length <= namesMax && value.every((one) => typeof one === 'string'),
);
const listTable = new OperationTable<NameFilter & CallOptions>('access.list', filterRules);
const addTable = new OperationTable<AccessOptions>('access.add', {
  kind: oneOf('service', 'operator', 'read-only'),
  environments: aListOfNames,
  shared: aListOfNames,
  preview: aBoolean,
  ...authorshipRules,
});

/**
 * Narrow roles and their users, on any etcd. With authentication, every call needs the role `root`. Each change is
 * recorded in the journal afterwards, without its password.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { access } = operations(client);
 * const { credentials } = await access.add('cart', { environments: ['prod'], shared: ['orders'] });
 * console.log(credentials?.username, (await access.list()).entries);
 * console.log((await access.rotate('cart')).credentials?.username); // cart.2
 * await access.finishRotation('cart');
 * console.log((await access.get('cart')).users);
 * await access.remove('cart');
 * ```
 */
export class AccessOperations {
  readonly #operator: Operator;
  readonly #namespace: Namespace;
  readonly #whole: Client | undefined;

  /** @internal */
  constructor(operator: Operator, client: Client | undefined) {
    this.#operator = operator;
    this.#namespace = operator.client;
    this.#whole = client;
  }

  /** Returns the services and people that `add` has given access to this namespace. */
  async list(filter: NameFilter & CallOptions = {}): Promise<{ readonly entries: readonly Access[] }> {
    const checked = listTable.check(filter);
    const selection = new Selection(checked, 'an access');
    const request = requestOf(checked);
    const names = (await this.#names(request)).filter((name) => selection.has(name));
    const userNames = await this.#client.users.list(request);
    const entries = await inBatches(names, async (name) => (await this.#read(name, userNames, request))?.access);
    return { entries: entries.filter((entry) => entry !== undefined) };
  }

  /** Returns the access of one name. @throws ConclaveError `invalid-argument` if there is none */
  async get(name: string, options: CallOptions = {}): Promise<Access> {
    const request = requestOf(readTable.check(options));
    assertAccessName(name, 'the name');
    const found = await this.#read(name, await this.#client.users.list(request), request);
    if (found !== undefined) return found.access;
    const elsewhere = await this.elsewhere(name, request);
    if (elsewhere.places !== null) throw unknownNameError(`"${name}" has no access here, but has access ${elsewhere.places}`, {});
    const suggestion = nearest(name, await this.#names(request));
    throw unknownNameError(`"${name}" has no access${suggestion === undefined ? '' : `: did you mean "${suggestion}"?`}`, { suggestion });
  }

  /**
   * Creates a role, and a user with a random password. If they exist, gives the role exactly the permissions that the options ask
   * for, and keeps the password. A call that has failed can be repeated.
   *
   * @throws ConclaveError `invalid-argument`, `permission-denied`, …
   */
  async add(name: string, options: AccessOptions = {}): Promise<AccessResult> {
    const checked = addTable.check(options);
    const request = requestOf(checked);
    const needs = checkedNeeds(name, checked);
    const { roles, users } = this.#client;
    const role = this.#roleOf(name);
    if ((checked.kind ?? 'service') === 'service') await this.#assertNoNamespace([name, ...(checked.shared ?? [])], request);
    const userNames = await users.list(request);
    const before = await this.#read(name, userNames, request);
    const had = byKeys(before?.permissions ?? []);
    const wanted = byKeys(needs.map((need) => this.#permissionOf(need)));
    const toGrant = [...wanted].filter(([keys, { type }]) => had.get(keys)?.type !== type).map(([, permission]) => permission);
    const toRevoke = [...had].filter(([keys]) => !wanted.has(keys)).map(([, permission]) => permission);
    const narrowed = [...had].filter(([keys, { type }]) => type !== 'read' && wanted.get(keys)?.type === 'read').map(([, one]) => one);
    const changes = { granted: toGrant.map(textOf), revoked: [...toRevoke, ...narrowed].map(textOf) };
    const access = { name, ...describeRole(name, needs), role, users: before?.access.users ?? [] };
    if (checked.preview === true) return { access, credentials: null, ...changes };

    const password = access.users.length > 0 ? undefined : await this.#newPassword(request);
    if (before === undefined) await roles.add(role, request);
    // Grants first, so that a running service never lacks a permission that it has both before and after.
    await inBatches(toGrant, (permission) => roles.grantPermission(role, permission, request));
    await inBatches(toRevoke, ({ target }) => roles.revokePermission(role, target, request));
    if (password === undefined) {
      const change = { action: 'change', of: 'access', name, old: before && summaryOf(before.access), value: summaryOf(access) } as const;
      if (toGrant.length + toRevoke.length > 0) await recordAccess(this.#operator, change, checked);
      return { access, credentials: null, ...changes };
    }
    // Without a role, no earlier call has come as far as adding a user.
    const taken = before === undefined ? userNames : await this.#removeUnfinishedUser(access, userNames, request);
    const added = await this.#addUser(access, { taken, password }, request);
    await recordAccess(this.#operator, { action: 'add', of: 'access', name, value: summaryOf(added.access) }, checked);
    return { ...added, ...changes };
  }

  /**
   * Adds a second user with the same role and a new password. Both work until `finishRotation`.
   *
   * @throws ConclaveError `conflict` during a rotation, `invalid-argument`, …
   */
  async rotate(name: string, options: ChangeOptions = {}): Promise<AccessResult> {
    const checked = changeTable.check(options);
    const request = requestOf(checked);
    const access = await this.get(name, request);
    if (access.users.length > 1) {
      const message = `the password of "${name}" is being rotated already, to the user "${access.users.at(-1)}": finish that rotation first`;
      throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
    }
    const taken = await this.#removeUnfinishedUser(access, await this.#client.users.list(request), request);
    const password = await this.#newPassword(request);
    const added = await this.#addUser(access, { taken, password }, request);
    await recordAccess(
      this.#operator,
      { action: 'rotate', of: 'access', name, old: usersOf(access), value: usersOf(added.access) },
      checked,
    );
    return { ...added, granted: [], revoked: [] };
  }

  /** Deletes all users but the newest, whose clients are refused from then on. Returns what is left. */
  async finishRotation(name: string, options: ChangeOptions = {}): Promise<Access> {
    const checked = changeTable.check(options);
    const request = requestOf(checked);
    const access = await this.get(name, request);
    for (const user of access.users.slice(0, -1)) await this.#client.users.delete(user, request);
    const left = { ...access, users: access.users.slice(-1) };
    if (access.users.length > 1)
      await recordAccess(this.#operator, { action: 'rotate', of: 'access', name, old: usersOf(access), value: usersOf(left) }, checked);
    return left;
  }

  /** Deletes the users and the role. The keys of the service stay. */
  async remove(name: string, options: ChangeOptions = {}): Promise<void> {
    const checked = changeTable.check(options);
    const request = requestOf(checked);
    const access = await this.get(name, request);
    const { role, users } = access;
    // The role goes last, because a repeated call finds the users through it.
    for (const user of users) await this.#client.users.delete(user, request);
    await this.#client.roles.delete(role, request);
    await recordAccess(this.#operator, { action: 'remove', of: 'access', name, old: summaryOf(access) }, checked);
  }

  /**
   * Records a change that the command has made through the SDK. Warns if the journal refuses it.
   *
   * @hidden
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * await client.roles.add('auditors');
   * await operations(client).access.record({ action: 'add', of: 'role', name: 'auditors' });
   * ```
   */
  async record(change: AccessChange, options: ChangeOptions = {}): Promise<void> {
    await recordAccess(this.#operator, change, changeTable.check(options));
  }

  /**
   * Tells in which other namespaces a name has access, or anybody if the name is undefined, and whether also in this one. For the command.
   *
   * @hidden
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * console.log((await operations(client).access.elsewhere('ada')).places); // null
   * ```
   */
  async elsewhere(
    name: string | undefined,
    options: CallOptions = {},
  ): Promise<{ readonly places: string | null; readonly isAlsoHere: boolean }> {
    const roles = await this.#client.roles.list(requestOf(readTable.check(options)));
    const wanted = roles.filter((role) => role.startsWith(roleStart) && (name === undefined || role.endsWith(`:${name}`)));
    const namespaces = new Set(wanted.map(namespaceOf).sort());
    const isAlsoHere = namespaces.delete(this.#prefix.toString());
    const places = namespaces.delete('') ? ['without a namespace'] : [];
    const quoted = [...namespaces].map((one) => JSON.stringify(one));
    if (quoted.length > 0) places.push(`in the ${quoted.length === 1 ? 'namespace' : 'namespaces'} ${quoted.join(', ')}`);
    return { places: places.join(' and ') || null, isAlsoHere };
  }

  get #client(): Client {
    if (this.#whole !== undefined) return this.#whole;
    throw invalidArgument('a namespace cannot manage users: pass its client too, as in operations(namespace, { client })');
  }

  get #prefix(): Buffer {
    return Buffer.from(this.#namespace.context.prefix);
  }

  /** Roles belong to the whole store, so their names contain the namespace. */
  #roleOf(name: string): string {
    return this.#prefix.length === 0 ? roleStart + name : `${roleStart}${this.#prefix.toString()}:${name}`;
  }

  async #names(request: RequestOptions): Promise<readonly string[]> {
    const start = this.#roleOf('');
    const roles = await this.#client.roles.list(request);
    return roles.filter((role) => role.startsWith(start) && !role.includes(':', start.length)).map((role) => role.slice(start.length));
  }

  /** Throws if the locks below one of these names would cover a namespace in which somebody has access. */
  async #assertNoNamespace(names: readonly string[], request: RequestOptions): Promise<void> {
    const roles = await this.#client.roles.list(request);
    for (const name of names) {
      const start = `${roleStart}${this.#prefix.toString()}${name}/`;
      const role = roles.find((one) => one.startsWith(start) && one.includes(':', start.length));
      if (role === undefined) continue;
      throw invalidArgument(`the name "${name}" would give access to all keys of the namespace "${namespaceOf(role)}": choose another`);
    }
  }

  async #read(
    name: string,
    userNames: readonly string[],
    request: RequestOptions,
  ): Promise<{ readonly access: Access; readonly permissions: readonly Permission[] } | undefined> {
    const role = this.#roleOf(name);
    const stored = await this.#client.roles.get(role, request).catch(undefinedIf('role-not-found'));
    if (stored === undefined) return undefined;
    const namesakes = userNames
      .filter((user) => numberOf(user, name) > 0)
      .sort((one, other) => numberOf(one, name) - numberOf(other, name));
    const found = await inBatches(namesakes, (user) => this.#client.users.get(user, request).catch(undefinedIf('user-not-found')));
    const users = found.flatMap((user) => (user?.roles.includes(role) === true ? [user.name] : []));
    const needs = stored.permissions.flatMap((permission) => this.#needOf(permission) ?? []);
    return { access: { name, ...describeRole(name, needs), role, users }, permissions: stored.permissions };
  }

  /** Deletes a user that an interrupted call has left without a role, and whose password is lost. Returns the names that remain. */
  async #removeUnfinishedUser({ name, users }: Access, userNames: readonly string[], request: RequestOptions): Promise<readonly string[]> {
    for (let number = numberOf(users.at(-1) ?? '', name) + 1; userNames.includes(userOf(name, number)); number++) {
      const user = await this.#client.users.get(userOf(name, number), request);
      if (user.roles.length > 0) continue;
      await this.#client.users.delete(user.name, request);
      return userNames.filter((other) => other !== user.name);
    }
    return userNames;
  }

  /** Makes a random password. Nobody can guess it, so it gets the cheapest hash, with which a whole fleet can log in within a TTL. */
  async #newPassword(request: RequestOptions): Promise<NewPassword> {
    const { maintenance, state, runtime } = this.#client;
    const password = passwordPrefix + randomBytes(passwordBytes).toString('base64url');
    const asked = state.endpoints.filter(({ failure }) => failure === undefined);
    const answers = await Promise.allSettled(asked.map(({ address }) => maintenance.at(address).status(request)));
    const takesHash = answers.every((one) => one.status === 'fulfilled' && !/^3\.[0-4]\./.test(one.value.version));
    if (answers.length === 0 || !takesHash) return { password };
    const { hashSync } = await holdingTime(runtime, import('bcryptjs'));
    return { password, hash: hashSync(password, bcryptCostMin) };
  }

  /** Adds the user with the next free number. A user of that name that was made by hand, or for another namespace, is skipped. */
  async #addUser(
    access: Access,
    { taken, password: { password, hash } }: { readonly taken: readonly string[]; readonly password: NewPassword },
    request: RequestOptions,
  ): Promise<Pick<AccessResult, 'access' | 'credentials'>> {
    const { name, role, users } = access;
    let number = numberOf(users.at(-1) ?? '', name) + 1;
    while (taken.includes(userOf(name, number))) number++;
    const username = userOf(name, number);
    // Sends the password itself, because etcd takes a user that is added with only a hash to have the empty password.
    await this.#client.users.add(username, { password }, request);
    if (hash !== undefined) await this.#client.users.changePasswordHash(username, hash, request);
    await this.#client.users.grantRole(username, role, request);
    return { access: { ...access, users: [...users, username] }, credentials: { username, password } };
  }

  #permissionOf({ type, scope, key }: KeyNeed): Permission {
    const bytes = Buffer.concat([this.#prefix, Buffer.from(key)]);
    return { type, target: scope === 'key' ? bytes : prefix(bytes) };
  }

  /** Reverses `#permissionOf`. Returns undefined for a permission that it cannot have made. */
  #needOf({ type, target }: Permission): KeyNeed | undefined {
    const { scope, start } = scopeOf(target);
    const { length } = this.#prefix;
    if (type === 'write' || scope === 'range' || !this.#prefix.equals(start.subarray(0, length))) return undefined;
    return { type, scope, key: Buffer.from(start.subarray(length)).toString() };
  }
}

/** Returns the namespace in the name of a role, or an empty text. */
function namespaceOf(role: string): string {
  return role.slice(roleStart.length, role.lastIndexOf(':'));
}

/** Describes an access for the journal, such as `service in prod, sharing orders, user cart`. */
function summaryOf(access: Access): string {
  const { kind, environments, shared } = access;
  const role = environments.length === 0 ? kind : `${kind} in ${environments.join(' and ')}`;
  return [role, ...(shared.length === 0 ? [] : [`sharing ${shared.join(' and ')}`]), usersOf(access)].join(', ');
}

function usersOf({ users }: Access): string {
  return users.length === 0 ? 'no user' : `${users.length === 1 ? 'user' : 'users'} ${users.join(' and ')}`;
}

function checkedNeeds(name: string, { kind = 'service', environments, shared = [] }: AccessOptions): readonly KeyNeed[] {
  assertAccessName(name, 'the name');
  // conclave serve adds and deletes these users, one for each secret.
  if (/^root-[0-9a-f]{12}$/.test(name)) throw invalidArgument(`the name "${name}" is reserved: choose another`);
  if (kind !== 'service' && (environments?.length ?? 0) + shared.length > 0)
    throw invalidArgument(`environments and shared names apply only to a service, because the kind ${kind} covers all keys`);
  for (const one of shared) assertAccessName(one, 'the shared name');
  if (environments?.some((one) => one === '' || !one.isWellFormed()))
    throw invalidArgument('an environment needs a name that is valid text, and not empty');
  return needsOf(kind, { service: name, environments: [...new Set(environments ?? ['default'])], names: [...new Set([name, ...shared])] });
}

function assertAccessName(name: string, subject: string): void {
  if (typeof name !== 'string' || name === '' || name.length > nameCharactersMax)
    throw invalidArgument(`${subject} must be text of 1 to ${nameCharactersMax} characters`);
  const quoted = `${subject} ${JSON.stringify(name)}`;
  if (name === 'root' || name.split('/')[0] === 'conclave') throw invalidArgument(`${quoted} is reserved: choose another`);
  // etcdctl separates user and password with a colon.
  if (/[\s:*\p{C}]/u.test(name)) throw invalidArgument(`${quoted} must not contain a space, a colon, a star or a control character`);
  if (name.split('/').includes('')) throw invalidArgument(`${quoted} has a stray slash: write cart, which also covers the names below it`);
}

/** The users of `cart` are `cart`, `cart.2`, `cart.3` and so on. */
function userOf(name: string, number: number): string {
  return number === 1 ? name : `${name}.${number}`;
}

/** Reverses {@link userOf}. Returns 0 for any other user. */
function numberOf(user: string, name: string): number {
  const number = user === name ? 1 : Number(user.slice(name.length + 1));
  return Number.isSafeInteger(number) && number > 0 && userOf(name, number) === user ? number : 0;
}

/** Indexes permissions by their keys. A role has one permission for each key or range. */
function byKeys(permissions: readonly Permission[]): ReadonlyMap<string, Permission> {
  return new Map(
    permissions.map((permission) => {
      const { scope, start, end } = scopeOf(permission.target);
      return [`${scope} ${start.join()} ${end?.join()}`, permission];
    }),
  );
}

function textOf({ type, target }: Permission): string {
  const { scope, start } = scopeOf(target);
  if (scope === 'prefix' && start.length === 0) return `${type} on all keys`;
  return `${type} on ${scope === 'range' ? 'a range from' : `the ${scope}`} ${JSON.stringify(Buffer.from(start).toString())}`;
}

function undefinedIf(code: 'role-not-found' | 'user-not-found'): (error: unknown) => undefined {
  return (error) => {
    if (!isConclaveError(error, code)) throw error;
  };
}

async function inBatches<Item, Result>(items: readonly Item[], send: (item: Item) => Promise<Result>): Promise<Result[]> {
  const results: Result[] = [];
  for (let at = 0; at < items.length; at += batchSize) {
    const sent = items.slice(at, at + batchSize).map(send);
    // No request may still be under way when the caller repeats a failed call.
    await Promise.allSettled(sent);
    results.push(...(await Promise.all(sent)));
  }
  return results;
}
