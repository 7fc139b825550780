/**
 * The errors of etcd v3 servers: their keys, their form on the wire, and what a client may conclude from them. The server
 * looks errors up by key and the SDK by message, so no message text exists elsewhere.
 *
 * The messages never change, because clients compare with them byte for byte.
 */

import { StatusCode } from '@conclave/wire/status';

/**
 * Tells how a client can recover from an error.
 *
 * - `never`: repeating the request fails in the same way.
 * - `unavailable`: the request may succeed later, or on another member. Repeating it is safe if it is idempotent or the
 *   outcome is `not-applied`.
 * - `reauthenticate`: the request succeeds with a new token. It was refused before it had any effect.
 * - `other-member`: another member can serve the request. This one cannot in its current role.
 *
 * @public
 */
export type RetryClass = 'never' | 'unavailable' | 'reauthenticate' | 'other-member';

/**
 * Tells whether a failed write was applied. `unknown` means that it may have been applied, or may still be.
 *
 * @public
 */
export type WireOutcome = 'not-applied' | 'unknown';

/**
 * Key of a {@link WireError}.
 *
 * @public
 */
export type WireErrorKey =
  | 'key-empty'
  | 'key-not-found'
  | 'value-provided'
  | 'lease-provided'
  | 'too-many-operations'
  | 'duplicate-key'
  | 'invalid-sort-option'
  | 'request-too-large'
  | 'invalid-client-api-version'
  | 'compacted'
  | 'future-revision'
  | 'no-space'
  | 'too-many-requests'
  | 'range-stream-sort'
  | 'range-stream-filters'
  | 'lease-not-found'
  | 'lease-exists'
  | 'lease-ttl-too-large'
  | 'not-primary-lessor'
  | 'watch-canceled'
  | 'watch-range-empty'
  | 'watch-id-duplicate'
  | 'member-exists'
  | 'peer-urls-exist'
  | 'member-urls-invalid'
  | 'member-not-found'
  | 'not-enough-started-members'
  | 'member-not-learner'
  | 'learner-not-ready'
  | 'too-many-learners'
  | 'cluster-id-mismatch'
  | 'not-supported-for-learner'
  | 'root-user-missing'
  | 'root-role-missing'
  | 'user-exists'
  | 'user-empty'
  | 'user-not-found'
  | 'role-exists'
  | 'role-empty'
  | 'role-not-found'
  | 'role-not-granted'
  | 'permission-not-granted'
  | 'permission-not-given'
  | 'permission-denied'
  | 'authentication-failed'
  | 'no-password-user'
  | 'authentication-not-enabled'
  | 'invalid-auth-management'
  | 'invalid-auth-token'
  | 'auth-revision-old'
  | 'no-leader'
  | 'leader-changed'
  | 'not-leader'
  | 'not-capable'
  | 'server-stopped'
  | 'request-timeout'
  | 'request-timeout-leader-failure'
  | 'request-timeout-connection-lost'
  | 'request-timeout-applied-index'
  | 'leader-transfer-timeout'
  | 'unhealthy-cluster'
  | 'unavailable'
  | 'request-canceled'
  | 'deadline-exceeded'
  | 'corrupt-cluster'
  | 'bad-leader-transferee'
  | 'unknown-method'
  | 'downgrade-version-format'
  | 'downgrade-version-invalid'
  | 'cluster-version-unavailable'
  | 'downgrade-in-progress'
  | 'downgrade-not-in-progress'
  | 'session-expired'
  | 'election-no-leader'
  | 'election-not-leader'
  | 'leader-key-missing'
  | 'response-too-large'
  | 'too-many-deletions'
  | 'too-many-lease-keys'
  | 'too-many-watches';

/**
 * An error that a server can return.
 *
 * @public
 */
export interface WireError {
  /** Stable name in kebab case. */
  readonly key: WireErrorKey;
  /** gRPC status code. */
  readonly code: StatusCode;
  /** Exact message on the wire. */
  readonly message: string;
  readonly retry: RetryClass;
  readonly outcome: WireOutcome;
}

type Row = readonly [code: StatusCode, message: string, retry?: RetryClass, outcome?: WireOutcome];

const {
  CANCELLED,
  UNKNOWN,
  INVALID_ARGUMENT,
  DEADLINE_EXCEEDED,
  NOT_FOUND,
  PERMISSION_DENIED,
  RESOURCE_EXHAUSTED,
  FAILED_PRECONDITION,
  OUT_OF_RANGE,
  UNIMPLEMENTED,
  UNAVAILABLE,
  DATA_LOSS,
  UNAUTHENTICATED,
} = StatusCode;

// A row without a class is a definite refusal: repeating it does not help and nothing was applied.
const rows: Readonly<Record<WireErrorKey, Row>> = {
  // Keys, values and transactions.
  'key-empty': [INVALID_ARGUMENT, 'etcdserver: key is not provided'],
  'key-not-found': [INVALID_ARGUMENT, 'etcdserver: key not found'],
  'value-provided': [INVALID_ARGUMENT, 'etcdserver: value is provided'],
  'lease-provided': [INVALID_ARGUMENT, 'etcdserver: lease is provided'],
  'too-many-operations': [INVALID_ARGUMENT, 'etcdserver: too many operations in txn request'],
  'duplicate-key': [INVALID_ARGUMENT, 'etcdserver: duplicate key given in txn request'],
  'invalid-sort-option': [INVALID_ARGUMENT, 'etcdserver: invalid sort option'],
  'request-too-large': [INVALID_ARGUMENT, 'etcdserver: request is too large'],
  'invalid-client-api-version': [INVALID_ARGUMENT, 'etcdserver: invalid client api version'],
  compacted: [OUT_OF_RANGE, 'etcdserver: mvcc: required revision has been compacted'],
  'future-revision': [OUT_OF_RANGE, 'etcdserver: mvcc: required revision is a future revision'],
  // etcd checks the quota again when it applies a request, and then applies it and still returns this error. The two
  // cases look the same, so the outcome is unknown.
  'no-space': [RESOURCE_EXHAUSTED, 'etcdserver: mvcc: database space exceeded', 'never', 'unknown'],
  // Returned before the request is proposed, so the outcome is certain. etcd's code intends ResourceExhausted but sends
  // Unknown, and clients recognise the message. Repeat only after a pause, because the server is overloaded.
  'too-many-requests': [UNKNOWN, 'etcdserver: too many requests', 'unavailable', 'not-applied'],
  'range-stream-sort': [UNIMPLEMENTED, 'RangeStream does not support custom sort orders'],
  'range-stream-filters': [UNIMPLEMENTED, 'RangeStream does not support revision filters'],

  // Leases.
  'lease-not-found': [NOT_FOUND, 'etcdserver: requested lease not found'],
  'lease-exists': [FAILED_PRECONDITION, 'etcdserver: lease already exists'],
  'lease-ttl-too-large': [OUT_OF_RANGE, 'etcdserver: too large lease TTL'],
  'not-primary-lessor': [UNKNOWN, 'not a primary lessor', 'other-member'],

  // Watches. The last two are sent in WatchResponse.cancel_reason, which has no status code.
  'watch-canceled': [CANCELLED, 'etcdserver: watch canceled', 'unavailable', 'unknown'],
  'watch-range-empty': [UNKNOWN, 'mvcc: watcher range is empty'],
  'watch-id-duplicate': [UNKNOWN, 'mvcc: duplicate watch ID provided on the WatchStream'],

  // Membership.
  'member-exists': [FAILED_PRECONDITION, 'etcdserver: member ID already exist'],
  'peer-urls-exist': [FAILED_PRECONDITION, 'etcdserver: Peer URLs already exists'],
  'member-urls-invalid': [INVALID_ARGUMENT, 'etcdserver: given member URLs are invalid'],
  'member-not-found': [NOT_FOUND, 'etcdserver: member not found'],
  // etcd's code intends FailedPrecondition but sends Unknown, as for too-many-requests.
  'not-enough-started-members': [UNKNOWN, 'etcdserver: re-configuration failed due to not enough started members'],
  'member-not-learner': [FAILED_PRECONDITION, 'etcdserver: can only promote a learner member'],
  'learner-not-ready': [FAILED_PRECONDITION, 'etcdserver: can only promote a learner member which is in sync with leader'],
  'too-many-learners': [FAILED_PRECONDITION, 'etcdserver: too many learner members in cluster'],
  'cluster-id-mismatch': [FAILED_PRECONDITION, 'etcdserver: cluster ID mismatch'],
  'not-supported-for-learner': [FAILED_PRECONDITION, 'etcdserver: rpc not supported for learner', 'other-member'],

  // Users, roles and tokens.
  'root-user-missing': [FAILED_PRECONDITION, 'etcdserver: root user does not exist'],
  'root-role-missing': [FAILED_PRECONDITION, 'etcdserver: root user does not have root role'],
  'user-exists': [FAILED_PRECONDITION, 'etcdserver: user name already exists'],
  'user-empty': [INVALID_ARGUMENT, 'etcdserver: user name is empty'],
  'user-not-found': [FAILED_PRECONDITION, 'etcdserver: user name not found'],
  'role-exists': [FAILED_PRECONDITION, 'etcdserver: role name already exists'],
  'role-empty': [INVALID_ARGUMENT, 'etcdserver: role name is empty'],
  'role-not-found': [FAILED_PRECONDITION, 'etcdserver: role name not found'],
  'role-not-granted': [FAILED_PRECONDITION, 'etcdserver: role is not granted to the user'],
  'permission-not-granted': [FAILED_PRECONDITION, 'etcdserver: permission is not granted to the role'],
  'permission-not-given': [INVALID_ARGUMENT, 'etcdserver: permission not given'],
  'permission-denied': [PERMISSION_DENIED, 'etcdserver: permission denied'],
  'authentication-failed': [INVALID_ARGUMENT, 'etcdserver: authentication failed, invalid user ID or password'],
  'no-password-user': [UNKNOWN, 'auth: authentication failed, password was given for no password user'],
  'authentication-not-enabled': [FAILED_PRECONDITION, 'etcdserver: authentication is not enabled'],
  'invalid-auth-management': [INVALID_ARGUMENT, 'etcdserver: invalid auth management'],
  'invalid-auth-token': [UNAUTHENTICATED, 'etcdserver: invalid auth token', 'reauthenticate'],
  'auth-revision-old': [INVALID_ARGUMENT, 'etcdserver: revision of auth store is old', 'reauthenticate'],

  // Leadership and availability. Even `no leader` does not prove that a write was not applied: the request may have been
  // proposed while there was a leader.
  'no-leader': [UNAVAILABLE, 'etcdserver: no leader', 'unavailable', 'unknown'],
  'leader-changed': [UNAVAILABLE, 'etcdserver: leader changed', 'unavailable', 'unknown'],
  'not-leader': [FAILED_PRECONDITION, 'etcdserver: not leader', 'other-member'],
  'not-capable': [FAILED_PRECONDITION, 'etcdserver: not capable'],
  'server-stopped': [UNAVAILABLE, 'etcdserver: server stopped', 'unavailable', 'unknown'],
  'request-timeout': [UNAVAILABLE, 'etcdserver: request timed out', 'unavailable', 'unknown'],
  'request-timeout-leader-failure': [
    UNAVAILABLE,
    'etcdserver: request timed out, possibly due to previous leader failure',
    'unavailable',
    'unknown',
  ],
  'request-timeout-connection-lost': [
    UNAVAILABLE,
    'etcdserver: request timed out, possibly due to connection lost',
    'unavailable',
    'unknown',
  ],
  'request-timeout-applied-index': [
    UNAVAILABLE,
    'etcdserver: request timed out, waiting for the applied index took too long',
    'unavailable',
    'unknown',
  ],
  'leader-transfer-timeout': [UNKNOWN, 'etcdserver: request timed out, leader transfer took too long', 'unavailable', 'unknown'],
  // Returned before a membership change is proposed. Lasts until the missing members are back.
  'unhealthy-cluster': [UNAVAILABLE, 'etcdserver: unhealthy cluster'],
  // etcd's Raft drops proposals with this message while there is no leader or leadership is being transferred.
  unavailable: [UNKNOWN, 'raft proposal dropped', 'unavailable', 'not-applied'],
  'request-canceled': [CANCELLED, 'etcdserver: request canceled', 'unavailable', 'unknown'],
  'deadline-exceeded': [DEADLINE_EXCEEDED, 'etcdserver: context deadline exceeded', 'unavailable', 'unknown'],
  // The members have different data, so no response proves whether a request was applied.
  'corrupt-cluster': [DATA_LOSS, 'etcdserver: corrupt cluster', 'never', 'unknown'],
  'bad-leader-transferee': [FAILED_PRECONDITION, 'etcdserver: bad leader transferee'],
  'unknown-method': [UNKNOWN, 'etcdserver: unknown method'],

  // Downgrades.
  'downgrade-version-format': [INVALID_ARGUMENT, 'etcdserver: wrong downgrade target version format'],
  'downgrade-version-invalid': [INVALID_ARGUMENT, 'etcdserver: invalid downgrade target version'],
  'cluster-version-unavailable': [FAILED_PRECONDITION, 'etcdserver: cluster version not found during downgrade'],
  'downgrade-in-progress': [FAILED_PRECONDITION, 'etcdserver: cluster has a downgrade job in progress'],
  'downgrade-not-in-progress': [FAILED_PRECONDITION, 'etcdserver: no inflight downgrade job'],

  // Lock and election services, whose errors have no specific status code. `session-expired` means that the session's key
  // was written and then deleted with its lease, so no lock is held.
  'session-expired': [UNKNOWN, 'mutex: session is expired'],
  'election-no-leader': [UNKNOWN, 'election: no leader'],
  'election-not-leader': [UNKNOWN, 'election: not leader'],
  'leader-key-missing': [UNKNOWN, '"leader" field must be provided'],

  // Limits that only Conclave's server has. On the wire, a semicolon and the remedy follow the message. A response can turn out
  // too large after its request has written; the server then states the outcome in a trailer.
  'response-too-large': [RESOURCE_EXHAUSTED, 'etcdserver: response is too large', 'never', 'unknown'],
  'too-many-deletions': [FAILED_PRECONDITION, 'etcdserver: too many keys to delete in one request'],
  'too-many-lease-keys': [FAILED_PRECONDITION, 'etcdserver: too many keys attached to the lease'],
  'too-many-watches': [RESOURCE_EXHAUSTED, 'etcdserver: too many watches on the stream'],
};

function toWireError([key, row]: [string, Row]): [WireErrorKey, WireError] {
  const [code, message, retry = 'never', outcome = 'not-applied'] = row;
  // Object.entries loses the key type.
  const known = key as WireErrorKey;
  return [known, Object.freeze({ key: known, code, message, retry, outcome })];
}

/**
 * All errors by key.
 *
 * @public
 */
export const wireErrors: Readonly<Record<WireErrorKey, WireError>> = Object.freeze(
  Object.fromEntries(Object.entries(rows).map(toWireError)) as Record<WireErrorKey, WireError>,
);

const byMessage: ReadonlyMap<string, WireError> = new Map(Object.values(wireErrors).map((row) => [row.message, row]));

// Alternative messages: errors of Go packages that some etcd versions return unchanged, with UNKNOWN.
const untranslated: ReadonlyMap<string, WireError> = new Map([
  ['raft: stopped', wireErrors['server-stopped']],
  ['etcdserver: request cancelled', wireErrors['request-canceled']],
  ['auth: revision in header is old', wireErrors['auth-revision-old']],
  ['auth: permission denied', wireErrors['permission-denied']],
  ['auth: user name is empty', wireErrors['user-empty']],
  ['auth: invalid auth token', wireErrors['invalid-auth-token']],
]);

// gRPC's own message for a request above the server's size limit. No handler has seen the request.
const aboveReceiveLimit = /^grpc: received message (after decompression )?larger than max/;

const remedy = /; (?:the limit is|Conclave has no) .*/;

// Format in which Go prints a status. Servers put it into the cancel reason of a watch that could not be created.
const printedStatus = /^rpc error: code = \w+ desc = /;

/**
 * Finds the error for a status that a server returned.
 *
 * The message decides, because servers may send an error with another code than the table's, as etcd does for two of
 * them, and all known messages differ. A message without the `etcdserver: ` prefix may have another origin, so its code
 * must match too. If the result is undefined, only the code is known.
 *
 * @param code - the gRPC status code. Undefined for a message without one, such as a watch's cancel reason.
 * @example
 * ```ts
 * findWireError(3, 'etcdserver: key not found')?.key; // 'key-not-found'
 * ```
 * @public
 */
export function findWireError(code: number | undefined, message: string): WireError | undefined {
  const text = message.replace(printedStatus, '');
  if (code === RESOURCE_EXHAUSTED && aboveReceiveLimit.test(text)) return wireErrors['request-too-large'];
  if (code === undefined || code === UNKNOWN) {
    const meant = untranslated.get(text);
    if (meant !== undefined) return meant;
  }
  const row = byMessage.get(text.replace(remedy, ''));
  if (row === undefined || code === undefined || row.message.startsWith('etcdserver: ')) return row;
  return row.code === code ? row : undefined;
}
