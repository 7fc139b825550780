import { KV, prefixEnd, type RequestOp, type TxnRequest } from '@conclave/protocol';
import { toText } from '../kv/text.ts';
import { accessCommandFor, type Caller, missingPrefixFor } from './access-command.ts';
import { ConclaveError } from './conclave-error.ts';

interface Keys {
  readonly key: Uint8Array;
  readonly rangeEnd?: Uint8Array;
}

type Need = readonly [access: 'read' | 'write', keys: Keys];

interface Call {
  readonly path: string;
  readonly request: Uint8Array;
  readonly caller: Caller | undefined;
}

const namedMax = 6;
const keyCharactersMax = 200;

/** Adds the keys of a refused call, and the permissions that they need, to `permission-denied`, and the fix to `user-empty`. */
export function withPermissionsOfCall(error: ConclaveError, { path, request, caller }: Call): ConclaveError {
  const { range, put, deleteRange, txn } = KV.methods;
  if (error.code === 'user-empty' && [range, put, deleteRange, txn].some((method) => method.path === path))
    return extended(error, 'authentication is enabled. Pass the option credentials, or a client certificate');
  if (error.code !== 'permission-denied') return error;
  if (path === range.path) return withNeeds(error, [['read', range.input.decode(request)]], caller);
  if (path === put.path) return withNeeds(error, needsOfWrite(put.input.decode(request)), caller);
  if (path === deleteRange.path) return withNeeds(error, needsOfWrite(deleteRange.input.decode(request)), caller);
  if (path === txn.path) return withNeeds(error, needsOfTxn(txn.input.decode(request)), caller);
  return error;
}

/** Adds the keys of a refused watch, and the permission that they need, to `permission-denied`. */
export function withPermissionToRead(error: ConclaveError, keys: Keys): ConclaveError {
  return error.code === 'permission-denied' ? withNeeds(error, [['read', keys]]) : error;
}

function needsOfWrite(request: Keys & { readonly prevKv: boolean }): Need[] {
  return request.prevKv
    ? [
        ['read', request],
        ['write', request],
      ]
    : [['write', request]];
}

/** Returns the permissions that a transaction needs. The server checks both branches, whichever is taken. */
function needsOfTxn({ compare, success, failure }: TxnRequest): Need[] {
  return [...compare.map((keys): Need => ['read', keys]), ...[...success, ...failure].flatMap(needsOfOperation)];
}

function needsOfOperation({ requestRange, requestPut, requestDeleteRange, requestTxn }: RequestOp): Need[] {
  if (requestRange !== undefined) return [['read', requestRange]];
  if (requestTxn !== undefined) return needsOfTxn(requestTxn);
  const write = requestPut ?? requestDeleteRange;
  return write === undefined ? [] : needsOfWrite(write);
}

function withNeeds(error: ConclaveError, needs: readonly Need[], caller?: Caller): ConclaveError {
  const accessByKeys = new Map<string, string>();
  for (const [access, keys] of needs) {
    const name = nameOf(keys);
    accessByKeys.set(name, (accessByKeys.get(name) ?? access) === access ? access : 'readwrite');
  }
  const named = [...accessByKeys].map(([keys, access]) => `${access} on ${keys}`);
  if (named.length === 0) return error;
  const more = named.length > namedMax ? `, and ${named.length - namedMax} more` : '';
  const permissions = named.slice(0, namedMax);
  const needed = `this needs the permission ${permissions.join(', ')}${more}`;
  const refused = needs.map(([access, { key }]) => ({ key: toText(key).slice(0, 2 * keyCharactersMax), isWrite: access === 'write' }));
  const accessCommand = caller && accessCommandFor(caller, refused);
  const prefix = caller && missingPrefixFor(caller, refused);
  const start = prefix === undefined ? 'Grant' : `If this user is a service, begin its own names with "${prefix}". Otherwise grant`;
  const byHand = `${start} it to a role of this user, as with "conclave roles grant"`;
  if (accessCommand === undefined)
    return extended(error, `${needed}. ${byHand}, or repeat "conclave access add" with --shared or --env`, { permissions });
  const caveat = accessCommand.includes(' --operator')
    ? 'which is for people, and allows all keys'
    : 'adding the options that it had before';
  return extended(error, `${needed}. ${byHand}, or run "${accessCommand}", ${caveat}`, {
    permissions,
    accessCommand,
    ...(prefix !== undefined && { namePrefix: prefix }),
  });
}

function extended({ code, message, outcome, grpcCode }: ConclaveError, more: string, details?: Record<string, unknown>): ConclaveError {
  return new ConclaveError({ code, message: `${message}: ${more}`, outcome, grpcCode, details });
}

function nameOf({ key, rangeEnd }: Keys): string {
  const quoted = (bytes: Uint8Array): string => JSON.stringify(toText(bytes).slice(0, keyCharactersMax));
  if (rangeEnd === undefined || rangeEnd.length === 0) return `the key ${quoted(key)}`;
  if (rangeEnd.length === 1 && rangeEnd[0] === 0) return key.length === 1 && key[0] === 0 ? 'all keys' : `all keys from ${quoted(key)}`;
  if (Buffer.compare(prefixEnd(key), rangeEnd) === 0) return `the prefix ${quoted(key)}`;
  return `the keys from ${quoted(key)} to ${quoted(rangeEnd)}`;
}
