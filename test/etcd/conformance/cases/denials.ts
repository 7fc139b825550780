// Callers without rights, and with too few, try every procedure in every nested form. Each attempt must end with the bare error and
// without a response, both while the keys are missing and while they exist, and must change nothing.
import assert from 'node:assert/strict';
import {
  AlarmRequest_AlarmAction,
  AlarmType,
  allKeys,
  Election,
  type Init,
  Lock,
  type MethodDescriptor,
  type RequestOp,
  type WatchCreateRequest,
  wireErrors,
} from '@conclave/protocol';
import type { Case } from '../case.ts';
import { bytes, type Context, methods, op } from '../context.ts';
import { asRoot, Login, may, span } from '../users.ts';

const codeNames = { 'user-empty': 'InvalidArgument', 'invalid-auth-token': 'Unauthenticated', 'permission-denied': 'PermissionDenied' };

interface Attempt {
  readonly path: string;
  run(caller: Login, denial: keyof typeof codeNames, t: Context): Promise<void>;
}

/** Rights of the caller with too few. The key `s` is secret. */
const tooFew = [may.use('mine'), may.read('r', 's'), may.write('w', 'x')];
/** Leases with the attached keys `mine` and `s/leased`, `r/leased`, and `w/leased`. */
const secretLease = 71n;
const readableLease = 72n;
const writableLease = 73n;

const wider = [span('s'), span('s', 't'), span('mine', '\0'), span('mine', 'minf'), span('r', 's\0'), allKeys()];
const unreadable = [...wider, span('w')];
const readForms = [{ countOnly: true }, { keysOnly: true }, { serializable: true }, { revision: 1 }, { revision: 2 ** 40 }];
const reads = [...unreadable, ...readForms.map((form) => ({ ...span('s'), ...form }))];
const deletes = [...wider, span('r'), { ...span('w'), prevKv: true }];
const puts = [
  span('r'),
  ...[{}, { ignoreValue: true }, { ignoreLease: true }, { lease: 99n }].map((form) => ({ ...span('s'), ...form })),
  { ...span('w'), prevKv: true },
  ...[secretLease, readableLease].map((lease) => ({ ...span('mine'), lease })),
];
const operations: readonly Init<RequestOp>[] = [
  ...reads.map((requestRange) => ({ requestRange })),
  ...puts.map((requestPut) => ({ requestPut })),
  ...deletes.map((requestDeleteRange) => ({ requestDeleteRange })),
];

/** Puts each operation into the branch that runs and into the one that does not, beside an operation that is allowed. */
function nested(inner: readonly Init<RequestOp>[]): Init<RequestOp>[] {
  return inner.flatMap((one) => [op.txn([], [op.get('mine'), one]), op.txn([], [op.get('mine')], [one])]);
}

const flat = [...nested(operations), ...unreadable.flatMap((keys) => [op.txn([keys], []), op.txn([keys], [op.put('mine', '')])])];
const txns = (ops: readonly Init<RequestOp>[]) => tries(methods.txn, ...ops.map(({ requestTxn = {} }) => requestTxn));

function tries<I, O>(method: MethodDescriptor<I, O>, ...requests: readonly Init<I>[]): Attempt {
  return {
    path: method.path,
    run: async (caller, denial) => void (await Promise.all(requests.map((request) => caller.fails(method, request, denial)))),
  };
}

/** Restricts an attempt to the callers that are not logged in. */
function withoutLogin({ path, run }: Attempt): Attempt {
  return { path, run: (caller, denial, t) => (denial === 'permission-denied' ? Promise.resolve() : run(caller, denial, t)) };
}

/** Lock and Election have the status UNKNOWN for all errors. */
function contends<I, O>(method: MethodDescriptor<I, O>, ...requests: readonly Init<I>[]): Attempt {
  return {
    path: method.path,
    async run(caller, denial) {
      for (const request of requests) assert.equal(await caller.end(method, request), `2 ${wireErrors[denial].message}`);
    },
  };
}

function watches(...requests: readonly Init<WatchCreateRequest>[]): Attempt {
  return {
    path: methods.watch.path,
    async run(caller, denial, t) {
      using watch = t.watch(caller.options);
      const reason = `rpc error: code = ${codeNames[denial]} desc = ${wireErrors[denial].message}`;
      for (const request of requests) {
        const { watchId, canceled, cancelReason, events } = await watch.create({ ...request, startRevision: t.base, prevKv: true });
        assert.deepEqual([watchId, canceled, cancelReason, events], [-1n, true, reason, []]);
      }
    },
  };
}

const queues = ['s', 'r', 'w'].map((name) => ({ name: bytes(name), lease: writableLease }));
const leaders = queues.map(({ name, lease }) => ({ leader: { name, key: name, rev: 1, lease } }));

const groups: readonly { readonly name: string; readonly since: string; readonly attempts: readonly Attempt[] }[] = [
  {
    name: 'keys and txns of three levels',
    since: '3.5.30',
    attempts: [
      tries(methods.range, ...reads),
      tries(methods.put, ...puts),
      tries(methods.deleteRange, ...deletes),
      tries(methods.compact, { revision: 1 }, { revision: 2 ** 40 }),
      txns(flat),
      txns(nested(flat)),
      txns(nested(nested(flat))),
    ],
  },
  {
    name: 'leases and watches',
    since: '3.5.30',
    attempts: [
      withoutLogin(tries(methods.leaseGrant, { ttl: 60 }, { ttl: 60, id: secretLease })),
      withoutLogin(tries(methods.leaseTimeToLive, { id: secretLease }, { id: 99n })),
      tries(methods.leaseTimeToLive, { id: secretLease, keys: true }, { id: writableLease, keys: true }),
      tries(methods.leaseRevoke, { id: secretLease }, { id: readableLease }),
      tries(methods.leaseKeepAlive, { id: secretLease }, { id: readableLease }),
      tries(methods.leaseLeases, {}),
      watches(span('s'), span('w'), span('r', 's\0'), span(''), span('', '\0')),
    ],
  },
  {
    name: 'range streams, and a watch from a readable key to the end',
    since: '3.7',
    attempts: [tries(methods.rangeStream, ...reads), watches(...unreadable)],
  },
  {
    name: 'users and roles',
    since: '3.4',
    attempts: [
      tries(methods.authEnable, {}),
      tries(methods.authDisable, {}),
      tries(methods.userList, {}),
      tries(methods.roleList, {}),
      tries(methods.userGet, { name: 'root' }, { name: 'missing' }),
      tries(methods.roleGet, { role: 'root' }, { role: 'missing' }),
      ...['few', 'missing'].flatMap((name) => [
        tries(methods.userAdd, { name, password: 'p' }),
        tries(methods.userDelete, { name }),
        tries(methods.userChangePassword, { name, password: 'p' }),
        tries(methods.userGrantRole, { user: name, role: 'root' }),
        tries(methods.userRevokeRole, { name, role: name }),
        tries(methods.roleAdd, { name }),
        tries(methods.roleDelete, { role: name }),
        tries(methods.roleGrantPermission, { name, perm: may.use('s') }),
        tries(methods.roleRevokePermission, { role: name, ...span('mine') }),
      ]),
    ],
  },
  {
    name: 'members',
    since: '3.5.30',
    attempts: [
      withoutLogin(tries(methods.memberList, {}, { linearizable: true })),
      tries(methods.memberAdd, { peerUrls: ['http://127.0.0.1:0'], isLearner: true }),
      tries(methods.memberUpdate, { id: 1n, peerUrls: ['http://127.0.0.1:0'] }),
      tries(methods.memberRemove, { id: 1n }),
      tries(methods.memberPromote, { id: 1n }),
    ],
  },
  {
    name: 'maintenance',
    // etcd 3.5 refuses with other texts.
    since: '3.7',
    attempts: [
      withoutLogin(tries(methods.status, {})),
      withoutLogin(tries(methods.alarm, {})),
      tries(methods.alarm, { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE }),
      tries(methods.alarm, { action: AlarmRequest_AlarmAction.DEACTIVATE, alarm: AlarmType.NOSPACE }),
      tries(methods.defragment, {}),
      tries(methods.hash, {}),
      tries(methods.hashKv, {}),
      tries(methods.snapshot, {}),
      tries(methods.moveLeader, { targetId: 1n }),
      tries(methods.downgrade, { version: '3.6' }),
    ],
  },
  {
    name: 'locks and elections',
    since: '3.5',
    attempts: [
      contends(Lock.methods.lock, ...queues),
      contends(Lock.methods.unlock, span('s'), span('r')),
      contends(Election.methods.campaign, ...queues),
      contends(Election.methods.proclaim, ...leaders),
      contends(Election.methods.resign, ...leaders),
      contends(Election.methods.leader, { name: bytes('s') }, { name: bytes('w') }),
      // etcd ends this stream without an error, we with the reason.
      {
        path: Election.methods.observe.path,
        run: async (caller) => void (await caller.end(Election.methods.observe, { name: bytes('s') })),
      },
    ],
  },
];

export const attemptedPaths: ReadonlySet<string> = new Set(groups.flatMap(({ attempts }) => attempts.map(({ path }) => path)));

export const denialCases: readonly Case[] = groups.map(({ name, since, attempts }) =>
  asRoot({
    name: `denials: ${name}`,
    since,
    async run(t, root) {
      const none = await root.addUser('none');
      const few = await root.addUser('few', ...tooFew);
      for (const id of [secretLease, readableLease, writableLease]) await root.ok(methods.leaseGrant, { id, ttl: 600 });
      const leased = { mine: secretLease, 's/leased': secretLease, 'r/leased': readableLease, 'w/leased': writableLease };
      await root.ok(methods.txn, { success: Object.entries(leased).map(([key, lease]) => op.put(key, 'secret', { lease })) });
      for (const { run } of attempts) await run(few, 'permission-denied', t);
      await root.ok(methods.txn, { success: ['s', 'r', 'w'].map((key) => op.put(key, 'secret')) });
      const before = await stateOf(root);
      assert.equal(t.relative(before.keys.header?.revision), 2);
      for (const { run } of attempts) {
        await run(new Login(t), 'user-empty', t);
        await run(new Login(t, 'nonsense'), 'invalid-auth-token', t);
        await run(none, 'permission-denied', t);
        await run(few, 'permission-denied', t);
      }
      assert.deepEqual(await stateOf(root), before);
    },
  }),
);

async function stateOf(root: Login) {
  return {
    keys: await root.ok(methods.range, allKeys()),
    leases: new Set((await root.ok(methods.leaseLeases, {})).leases.map(({ id }) => id)),
    users: await root.ok(methods.userList, {}),
    roles: await root.ok(methods.userGet, { name: 'few' }),
    rights: await root.ok(methods.roleGet, { role: 'few' }),
    members: await root.ok(methods.memberList, {}),
    alarms: await root.ok(methods.alarm, {}),
  };
}
