import {
  AlarmRequest_AlarmAction,
  Auth,
  Cluster,
  type DeleteRangeRequest,
  Election,
  Health,
  KeyRange,
  KV,
  type LeaderKey,
  Lease,
  Lock,
  Maintenance,
  type MethodDescriptor,
  type PutRequest,
  type RequestOp,
  type TxnRequest,
  Watch,
  type WatchRequest,
} from '@conclave/protocol';

type Use = 'read' | 'write';
type WireRange = Pick<KeyRange, 'key' | 'rangeEnd'>;

const noBytes = new Uint8Array(0);

/** A condition on the caller of a request. The role root meets all but `never`. */
export type Need =
  | { readonly kind: 'never' | 'login' | 'root' }
  /** The caller is the named user, or has the named role. */
  | { readonly kind: 'user' | 'role'; readonly name: string }
  | { readonly kind: 'keys'; readonly use: Use; readonly range: WireRange }
  /** The caller may use all keys that are attached to a lease, or to any lease. */
  | { readonly kind: 'lease'; readonly use: Use; readonly id: bigint | 'all' };

/** Returns the needs of a request while authentication is enabled. Without any, the caller's credentials are not looked at. */
export type Rule<I> = (request: I) => readonly Need[];

type Method<I> = Pick<MethodDescriptor<I, unknown>, 'path'> & { readonly input: { decode(bytes: Uint8Array): I } };

type ServiceRules<M> = { readonly [Name in keyof M]: M[Name] extends Method<infer I> ? Rule<I> : never };

const nobody = (): Need[] => [{ kind: 'never' }];
const anyone = (): Need[] => [];
export const anyUser = (): Need[] => [{ kind: 'login' }];
export const rootOnly = (): Need[] => [{ kind: 'root' }];

/** The rule of every procedure, by path. Rules of streams apply to each message of the client. */
const rules: ReadonlyMap<string, unknown> = new Map([
  ...rows(KV, { range: toRead, rangeStream: toRead, put: toPut, deleteRange: toDelete, txn: toTransact, compact: rootOnly }),
  ...rows(Watch, { watch: toWatch }),
  ...rows(Lease, {
    leaseGrant: anyUser,
    leaseRevoke: ({ id }) => [lease('write', id)],
    leaseKeepAlive: ({ id }) => [lease('write', id)],
    leaseTimeToLive: (request) => (request.keys ? [lease('read', request.id)] : anyUser()),
    leaseLeases: () => [lease('read', 'all')],
  }),
  ...rows(Cluster, { memberList: anyUser, memberAdd: rootOnly, memberRemove: rootOnly, memberUpdate: rootOnly, memberPromote: rootOnly }),
  ...rows(Maintenance, {
    status: anyUser,
    alarm: ({ action }) => (action === AlarmRequest_AlarmAction.GET ? anyUser() : rootOnly()),
    defragment: rootOnly,
    hash: rootOnly,
    hashKv: rootOnly,
    snapshot: rootOnly,
    moveLeader: rootOnly,
    downgrade: rootOnly,
  }),
  ...rows(Auth, {
    authenticate: anyone,
    authStatus: anyone,
    authEnable: rootOnly,
    authDisable: rootOnly,
    userGet: ({ name }) => [{ kind: 'user', name }],
    userList: rootOnly,
    userAdd: rootOnly,
    userDelete: rootOnly,
    userChangePassword: rootOnly,
    userGrantRole: rootOnly,
    userRevokeRole: rootOnly,
    roleGet: ({ role }) => [{ kind: 'role', name: role }],
    roleList: rootOnly,
    roleAdd: rootOnly,
    roleDelete: rootOnly,
    roleGrantPermission: rootOnly,
    roleRevokePermission: rootOnly,
  }),
  // The key of a new contender may depend on a lease that is not granted yet. The txn that writes it is checked at apply.
  ...rows(Lock, { lock: toSeeContenders, unlock: ({ key }) => [keys('write', KeyRange.single(key))] }),
  ...rows(Election, { campaign: toSeeContenders, leader: toSeeContenders, observe: toSeeContenders, proclaim: toLead, resign: toLead }),
  ...rows(Health, { check: anyone, watch: anyone }),
]);

/** Returns the rule of a procedure. A procedure without a rule is denied to every caller, also to root. */
export function ruleOf<I>({ path }: Method<I>): Rule<I> {
  return (rules.get(path) as Rule<I> | undefined) ?? nobody;
}

function rows<M extends Readonly<Record<string, Method<unknown>>>>(
  { methods }: { readonly methods: M },
  ofService: NoInfer<ServiceRules<M>>,
): [string, unknown][] {
  return Object.entries(methods).map(([name, { path }]) => [path, ofService[name]]);
}

function keys(use: Use, range: WireRange): Need {
  return { kind: 'keys', use, range };
}

function lease(use: Use, id: bigint | 'all'): Need {
  return { kind: 'lease', use, id };
}

function toRead({ key, rangeEnd }: WireRange): Need[] {
  return [keys('read', { key, rangeEnd })];
}

function toChange(range: WireRange, isAlsoRead: boolean): Need[] {
  return isAlsoRead ? [keys('write', range), keys('read', range)] : [keys('write', range)];
}

/** Guards the lease too: its holder could no longer renew or revoke it once a stranger's key is attached. */
function toPut(request: PutRequest): Need[] {
  const needs = toChange({ key: request.key, rangeEnd: noBytes }, request.prevKv);
  if (request.lease !== 0n) needs.push(lease('write', request.lease));
  return needs;
}

function toDelete({ key, rangeEnd, prevKv }: DeleteRangeRequest): Need[] {
  return toChange({ key, rangeEnd }, prevKv);
}

/**
 * Includes both branches, so that a refusal does not reveal the result of the conditions. Runs before the caller and the size of
 * the txn are checked, so it must not copy needs from one level of nesting to the next.
 */
function toTransact(request: TxnRequest): Need[] {
  const needs = anyUser();
  const txns = [request];
  const leases = new Set<bigint | 'all'>();
  const add = (more: readonly Need[]): void => {
    // Each need for a lease reads the store.
    for (const need of more) if (need.kind !== 'lease' || (!leases.has(need.id) && leases.add(need.id))) needs.push(need);
  };
  const addOperation = ({ requestRange, requestPut, requestDeleteRange, requestTxn }: RequestOp): void => {
    if (requestRange) add(toRead(requestRange));
    if (requestPut) add(toPut(requestPut));
    if (requestDeleteRange) add(toDelete(requestDeleteRange));
    if (requestTxn) txns.push(requestTxn);
  };
  for (const { compare, success, failure } of txns) {
    for (const condition of compare) add(toRead(condition));
    for (const operation of success) addOperation(operation);
    for (const operation of failure) addOperation(operation);
  }
  return needs;
}

/** Lets a client cancel its watches and ask for their progress after its token has expired. */
function toWatch({ createRequest }: WatchRequest): Need[] {
  if (createRequest === undefined) return anyone();
  const { key, rangeEnd } = createRequest;
  // An empty key watches the lowest key.
  return toRead({ key: key.length === 0 ? Uint8Array.of(0) : key, rangeEnd });
}

function toSeeContenders({ name }: { readonly name: Uint8Array }): Need[] {
  const prefix = new Uint8Array(name.length + 1);
  prefix.set(name);
  prefix[name.length] = '/'.charCodeAt(0);
  return [keys('read', KeyRange.prefix(prefix))];
}

function toLead({ leader }: { readonly leader: LeaderKey | undefined }): Need[] {
  return leader === undefined ? anyUser() : toChange(KeyRange.single(leader.key), true);
}
