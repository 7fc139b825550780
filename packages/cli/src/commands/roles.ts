import type { AccessChange } from '@conclave/recipes/internal';
import type { ConclaveError, Permission, PermissionType, RequestOptions, Target } from '@conclave/sdk';
import { showPolled } from '../cluster/waiting.ts';
import { type Command, confirmOptions, dryRunOption, reasonOption, watchOption } from '../command.ts';
import { connectionOf } from '../connection.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { table, type View } from '../output/layout.ts';
import { count, tinted } from '../output/text.ts';
import { textOf } from './key-input.ts';

/** Permission as plain data. Bytes that are not UTF-8 appear as `\xff`. */
interface ShownPermission {
  readonly type: PermissionType;
  readonly scope: 'key' | 'prefix' | 'range';
  readonly key: string;
  /** First key after a range. Null for other scopes, and for a range without an end. */
  readonly end: string | null;
}

interface ShownRole {
  readonly name: string;
  readonly permissions: readonly ShownPermission[];
}

interface KeysInput {
  readonly name: string;
  readonly key: string;
  readonly prefix?: boolean;
  readonly to?: string;
}

const roleArgument = { '<name>': { help: 'Name of the role', parse: parseAccountName } };
const keyArgument = { '<key>': 'Key of the whole store, or the start of a prefix or range' };
const keyOptions = {
  '--prefix': 'All keys that begin with the key',
  '--to <end>': "The keys from the key to before this one. With '', all that follow",
};

const add: Command<{ name: string }> = {
  name: 'add',
  summary: 'Add a role, without permissions',
  examples: [['Add a role for a service', 'conclave roles add shop']],
  arguments: roleArgument,
  options: { ...reasonOption, ...dryRunOption },
  async run({ name }, cli) {
    const { roles: store } = await cli.connect();
    const taken = new Failure('conflict', `the role "${name}" exists already`);
    if (cli.options.dryRun === true && (await store.list(cli.request)).includes(name)) throw taken;
    if (cli.isDryRun(`This adds the role "${name}".`, { name })) return;
    await store.add(name, cli.request).catch((error: ConclaveError) => {
      throw error.code === 'role-exists' ? taken : error;
    });
    await record({ action: 'add', of: 'role', name }, cli);
    cli.show({ name }, `Added the role "${name}".`);
  },
};

const grant: Command<KeysInput & { type: PermissionType }> = {
  name: 'grant',
  summary: 'Let a role read or write keys',
  details: ['A grant for exactly the same keys replaces the earlier one, and asks first.'],
  examples: [
    ['Let a role use its own keys', 'conclave roles grant shop readwrite shop/ --prefix'],
    ['Let it read everything', "conclave roles grant shop read '' --prefix"],
  ],
  arguments: { ...roleArgument, '<type>': { help: 'Type of the permission', choices: ['read', 'write', 'readwrite'] }, ...keyArgument },
  options: { ...keyOptions, ...reasonOption, ...confirmOptions },
  complete: completeRole,
  async run(input, cli) {
    const { name, type } = input;
    const target = await targetOf(input, cli);
    const permission = await shown({ type, target });
    const keys = keysOf(permission);
    const replaced = (await readRole(name, cli)).permissions.find((one) => keysOf(one) === keys && one.type !== type);
    const plan = `This gives "${name}" ${type} for ${keys}${replaced === undefined ? '' : `, in place of ${replaced.type}`}.`;
    const data = { name, permission, replaced: replaced ?? null };
    if (replaced === undefined ? cli.isDryRun(plan, data) : !(await cli.confirm('Replace it?', plan, data))) return;
    await (await cli.connect()).roles.grantPermission(name, { type, target }, cli.request);
    await record({ action: 'grant', of: 'role', name, old: replaced && `${replaced.type} for ${keys}`, value: `${type} for ${keys}` }, cli);
    cli.show({ name, permission }, `"${name}" may ${type.replace('dw', 'd and w')} ${keys}.`);
    if (permission.scope === 'key' && /[/*]$/.test(input.key))
      cli.terminal.warn('this is one key only: for all keys below it, pass --prefix');
  },
};

const revoke: Command<KeysInput> = {
  name: 'revoke',
  summary: 'Take a permission from a role',
  details: ['Name the keys exactly as they were granted.'],
  examples: [['Take a prefix away', 'conclave roles revoke shop shop/ --prefix']],
  arguments: { ...roleArgument, ...keyArgument },
  options: { ...keyOptions, ...reasonOption, ...confirmOptions },
  complete: completeRole,
  async run(input, cli) {
    const { name } = input;
    const target = await targetOf(input, cli);
    const keys = keysOf(await shown({ type: 'read', target }));
    const { permissions } = await readRole(name, cli);
    const permission = permissions.find((one) => keysOf(one) === keys);
    if (permission === undefined)
      throw new Failure(
        'not-found',
        `"${name}" has no permission for exactly ${keys}`,
        ...permissions.map((one) => `It has ${one.type} for ${keysOf(one)}.`),
      );
    const plan = `This takes ${permission.type} for ${keys} from "${name}", which ${await holdersOf(name, cli)}.`;
    if (!(await cli.confirm('Take it?', plan, { name, permission }))) return;
    await (await cli.connect()).roles.revokePermission(name, target, cli.request);
    await record({ action: 'revoke', of: 'role', name, old: `${permission.type} for ${keys}` }, cli);
    cli.show({ name, permission }, `Took ${permission.type} for ${keys} from "${name}".`);
  },
};

const remove: Command<{ name: string }> = {
  name: 'remove',
  summary: 'Remove a role, also from its users',
  examples: [['Remove a role', 'conclave roles remove shop']],
  arguments: roleArgument,
  options: { ...reasonOption, ...confirmOptions },
  complete: completeRole,
  async run({ name }, cli) {
    if (name === 'root') throw new Failure('usage', 'the role root is built in, and cannot be removed');
    const role = await readRole(name, cli);
    const plan = [`This removes the role "${name}", which ${await holdersOf(name, cli)}.`, permissionTable([role])];
    if (!(await cli.confirm('Remove it?', plan, { role }))) return;
    await (await cli.connect()).roles.delete(name, cli.request);
    await record({ action: 'remove', of: 'role', name }, cli);
    cli.show({ name }, `Removed the role "${name}".`);
  },
};

export const roles: Command<{ name?: string }> = {
  name: 'roles',
  summary: 'List, add and remove roles, and grant them permissions',
  details: ['With authentication, this needs the role root. A user may show its own roles.'],
  examples: [
    ['Which roles are there, and what do they allow?', 'conclave roles'],
    ['Only one', 'conclave roles shop'],
  ],
  arguments: { '[name]': { help: 'Show only this role', parse: parseAccountName } },
  options: watchOption,
  verbs: [add, grant, revoke, remove],
  complete: completeRole,
  async run({ name }, cli) {
    const { roles: store } = await cli.connect();
    const all = { list: (options: RequestOptions) => store.list(options), get: (one: string) => readRole(one, cli) };
    await showPolled(cli, {
      read: async () => ({ roles: name === undefined ? await readAll(all, cli) : [await readRole(name, cli)] }),
      view: (list) => permissionTable(list.roles),
    });
  },
};

/** Records a change of a user or a role in the journal, after it was made. */
export async function record(change: AccessChange, cli: Context): Promise<void> {
  await (await cli.operations()).access.record(change, cli.change);
}

interface Accounts<T> {
  list(options: RequestOptions): Promise<readonly string[]>;
  get(name: string, options: RequestOptions): Promise<T>;
}

/** Reads all users or roles, some at a time. Leaves out those that are removed meanwhile. */
export async function readAll<T>(accounts: Accounts<T>, cli: Context): Promise<T[]> {
  const names = await accounts.list(cli.request);
  const all: T[] = [];
  const skipRemoved = (error: { code?: string; kind?: string }) =>
    /not-found$/.test(error.code ?? error.kind ?? '') ? [] : Promise.reject(error);
  for (let at = 0; at < names.length; at += 32) {
    const batch = names.slice(at, at + 32).map((name) => accounts.get(name, cli.request).then((one) => [one], skipRemoved));
    for (const found of await Promise.all(batch)) all.push(...found);
  }
  return all;
}

export async function readRole(name: string, cli: Context): Promise<ShownRole> {
  // The role root need not be stored, and allows everything whatever is.
  if (name === 'root') return { name, permissions: [{ type: 'readwrite', scope: 'prefix', key: '', end: null }] };
  const { roles: store } = await cli.connect();
  try {
    return { name, permissions: await Promise.all((await store.get(name, cli.request)).permissions.map(shown)) };
  } catch (error) {
    throw Object(error).code === 'role-not-found' ? notFound('role', name, await store.list(cli.request).catch(() => [])) : error;
  }
}

export function permissionTable(all: readonly ShownRole[]): View {
  const rows = all.flatMap(({ name, permissions }) => {
    if (name === 'root') return [[name, 'readwrite', 'all keys, and all administration']];
    return permissions.length === 0 ? [[name, null, tinted('dim', 'none')]] : permissions.map((one) => [name, one.type, keysOf(one)]);
  });
  return table(['ROLE', 'ACCESS', 'KEYS'], rows, 'There is no role.');
}

export function parseAccountName(text: string): string {
  if (text === '') throw new Error('it is empty: is a variable unset?');
  return text;
}

export async function completeRole(typed: readonly string[], cli: Context): Promise<readonly string[]> {
  return typed.length > 0 ? [] : await (await cli.connect()).roles.list(cli.request);
}

async function holdersOf(role: string, cli: Context): Promise<string> {
  const names = (await readAll((await cli.connect()).users, cli)).filter((user) => user.roles.includes(role)).map(({ name }) => name);
  return names.length === 0 ? 'no user has' : `belongs to ${names.length > 10 ? count(names.length, 'user') : names.join(', ')}`;
}

async function targetOf({ key, prefix: isPrefix = false, to }: KeysInput, cli: Context): Promise<Target> {
  if (isPrefix && to !== undefined) throw new Failure('usage', 'pass --prefix or --to, not both');
  if (key === '' && !isPrefix && to === undefined) throw new Failure('usage', "the key is empty: for all keys, pass '' --prefix");
  if (to && Buffer.compare(Buffer.from(key), Buffer.from(to)) >= 0) throw new Failure('usage', '--to must come after the key');
  const { fromKey, prefix, range } = await import('@conclave/sdk');
  const { namespace } = connectionOf(cli.options, cli.terminal.host.env).options;
  if (namespace !== undefined) cli.terminal.warn(`permissions name keys of the whole store, so the namespace ${namespace} is not added`);
  return isPrefix ? prefix(key) : to === undefined ? key : to === '' ? fromKey(key) : range(key, to);
}

async function shown({ type, target }: Permission): Promise<ShownPermission> {
  const { scopeOf } = await import('@conclave/recipes/internal');
  const { scope, start, end } = scopeOf(target);
  return { type, scope, key: textOf(start), end: scope === 'range' && end !== undefined ? textOf(end) : null };
}

function keysOf({ scope, key, end }: ShownPermission): string {
  if (scope === 'key') return `the key "${key}"`;
  if (scope === 'prefix') return key === '' ? 'all keys' : `the prefix "${key}"`;
  return `the keys from "${key}" ${end === null ? 'on' : `to before "${end}"`}`;
}
