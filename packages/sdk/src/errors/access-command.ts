/**
 * Finds the options of `conclave access add` that grant the keys of a refused call. The recipes own these layouts, and the tests of
 * their `access/` folder check that the command helps.
 */

/** User and namespace with which a client has connected. */
export interface Caller {
  readonly username: string;
  readonly namespace: string;
}

/** Key, or the start of a range, in the whole store. */
export interface RefusedKey {
  readonly key: string;
  readonly isWrite: boolean;
}

const operator = '--operator';
/** Keys that every service may use, and those that it may read. */
const commonKeys = /^conclave\/(session\/|once\/txn|flag-reports\/1\/)/;
const readableKeys = /^conclave\/((services|flags|flag-changes)\/1|config\/1\/shared)\//;
/** Keys that belong to a named job or part of the kit. The capture group is the escaped name. */
const namedKeys =
  /^conclave\/(?:(?:barrier|latch|counter|ids|queue|rate-limit|shards)\/1|semaphores\/1\/(?:places|limits)|schedule\/(?:queue|jobs|control|runs)|once\/(?:queue|done))\/([^/]+)/;
const nodeCronKeys = /^conclave\/node-cron\/1\/([^:]+):/;
const settingsKeys = /^conclave\/(config\/1\/(?:environment|service|instance|secret|schema|process)|last-good\/1)\/([^/]+)\/([^/]*)/;
/** Names that need no quotes in a shell, and that `conclave access` accepts. */
const plainName = /^(?!root$|conclave(\/|$)|-)[\p{L}\p{N}_@%+=,.-]+(\/[\p{L}\p{N}_@%+=,.-]+)*$/u;

/** Returns the command that grants the keys, without the options that the user has already. Undefined if there is none. */
export function accessCommandFor({ username, namespace }: Caller, keys: readonly RefusedKey[]): string | undefined {
  const service = serviceOf(username);
  const isNameable = plainName.test(service) && (namespace === '' || plainName.test(namespace.replace(/\/$/, '')));
  if (!isNameable || !keys.every(({ key }) => key.startsWith(namespace))) return undefined;
  const options = new Set(keys.flatMap(({ key, isWrite }) => optionFor(service, { key: key.slice(namespace.length), isWrite }) ?? []));
  if (![...options].every((option) => option === operator || plainName.test(option.replace(/^\S+ /, '')))) return undefined;
  const words = options.has(operator) ? [operator] : [...options].slice(0, 6);
  return ['conclave access add', service, ...words, ...(namespace === '' ? [] : ['--namespace', namespace])].join(' ');
}

/** Returns the prefix that the role of a service covers, if a refused key has a name of the user's choice without that prefix. */
export function missingPrefixFor({ username, namespace }: Caller, keys: readonly RefusedKey[]): string | undefined {
  const service = serviceOf(username);
  const lacksPrefix = (key: string): boolean => {
    const name = key.startsWith('conclave/') ? nameIn(key) : key.replace(/^\0$/, '');
    return name !== '' && !`${name}/`.startsWith(`${service}/`);
  };
  const isMissing = keys.some(({ key }) => key.startsWith(namespace) && lacksPrefix(key.slice(namespace.length)));
  return isMissing && plainName.test(service) ? `${service}/` : undefined;
}

/** A rotation names the users of `cart` as `cart.2`, `cart.3` and so on. */
function serviceOf(username: string): string {
  return username.replace(/\.([2-9]|[1-9]\d+)$/, '');
}

/** Returns undefined for a key that the role of a service covers without an option. */
function optionFor(service: string, { key, isWrite }: RefusedKey): string | undefined {
  if (commonKeys.test(key) || (!isWrite && readableKeys.test(key))) return undefined;
  const [, registered] = /^conclave\/services\/1\/([^/]+)\/instances\//.exec(key) ?? [];
  if (registered !== undefined) return unescaped(registered) === service ? undefined : operator;
  const [, layer, environment = '', owner = ''] = settingsKeys.exec(key) ?? [];
  if (layer !== undefined) {
    const isOwn = layer.endsWith('environment') || unescaped(owner) === service;
    const isAllowed = isOwn && (!isWrite || /secret|schema|process|last-good/.test(layer));
    return isAllowed ? `--env ${unescaped(environment)}` : operator;
  }
  const name = nameIn(key);
  if (name === '' || (isWrite && key.startsWith('conclave/semaphores/1/limits/'))) return operator;
  return `${name}/`.startsWith(`${service}/`) ? undefined : `--shared ${name}`;
}

/** Returns the name of the lock, job or part of the kit that a key belongs to, or an empty text. */
function nameIn(key: string): string {
  if (!key.startsWith('conclave/')) return /^(.*?)(\/~read)?\/[^/]*$/s.exec(key)?.[1] ?? '';
  return nodeCronKeys.exec(key)?.[1] ?? unescaped(namedKeys.exec(key)?.[1] ?? '');
}

function unescaped(part: string): string {
  return part.replaceAll('%2F', '/').replaceAll('%25', '%');
}
