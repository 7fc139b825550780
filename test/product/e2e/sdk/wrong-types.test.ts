// Passes values of every type for each argument and option of the SDK.
import * as sdk from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { loopback } from '@conclave/wire';
import { expect, test } from 'vitest';

const values: unknown[] = [undefined, null, 7, 'text', true, new Date(0), {}, [null], () => undefined];
const request = ['deadlineMs', 'signal'];
const nothing = (): undefined => undefined;

/** An object, its method, valid arguments, and the names of the options in the first plain object among them. */
type Call = readonly [owner: object, method: string, args: readonly unknown[], options?: readonly string[]];

async function callsOf(client: sdk.Client): Promise<Call[]> {
  const session = await client.session();
  const view = await client.view(sdk.prefix('v/'), { indexes: { all: () => 'x' } });
  const space = client.space('s/', sdk.json());
  const lease = await client.lease.grant({ ttlSeconds: 60 });
  const offline = { lazy: true, runtime: client.runtime, transport: loopback({ runtime: client.runtime }).transport };
  const { users, roles, maintenance } = client;
  return [
    [
      sdk,
      'connect',
      // A text is a valid address. Without the second argument, a real client would try to reach it after the test.
      [{ endpoints: 'nowhere', ...offline }, offline],
      [
        ...request,
        'endpoints',
        'tls',
        'credentials',
        'sync',
        'log',
        'middleware',
        'metrics',
        'identity',
        'namespace',
        'keepaliveMs',
        'runtime',
      ],
    ],
    [sdk, 'prefix', ['a']],
    [sdk, 'range', ['a', 'b']],
    [sdk, 'key', ['a']],
    [sdk, 'json', [undefined]],
    [sdk, 'message', [undefined]],
    [sdk.key('a').value, 'equals', ['b']],
    [client, 'put', ['a', 'b', {}], [...request, 'lease', 'prevKv']],
    [client, 'get', ['a', {}], [...request, 'revision']],
    [client, 'list', ['a', {}], [...request, 'limit', 'sort']],
    [client, 'scan', ['a', {}], [...request, 'pageSize', 'order']],
    [client, 'delete', ['a', {}], request],
    [client, 'compact', [1, {}], request],
    [client, 'stm', [nothing, {}], [...request, 'guards', 'isolation', 'attemptsMax']],
    [client, 'watch', ['a', {}], ['signal', 'startRevision', 'overflow', 'ignore', 'bufferedEventsMax']],
    [client, 'view', ['a', {}], [...request, 'indexes', 'staleAfterMs']],
    [client, 'consume', ['c', { cursor: 'cursor' }, nothing], ['signal', 'cursor', 'guards', 'eventsMax']],
    [client, 'session', [{}], [...request, 'ttlSeconds', 'from']],
    [client, 'space', ['a', sdk.text]],
    [client, 'namespace', ['a']],
    [client.txn(), 'if', [undefined]],
    [client.txn(), 'then', [undefined]],
    [client.txn(), 'commit', [{}], request],
    [client.txn(), 'once', ['marker', {}], ['ttlSeconds']],
    [client.lease, 'grant', [{ ttlSeconds: 60 }], [...request, 'ttlSeconds', 'id']],
    [client.lease, 'timeToLive', [lease.id, {}], request],
    [client.lease, 'revoke', [1n, {}], request],
    [session, 'hold', ['h', 'v', {}], ['ifTaken']],
    [view, 'get', ['v/1']],
    [view, 'reach', [{}], [...request, 'atLeast', 'maxStaleMs']],
    [space, 'put', ['a', 1, {}], ['lease']],
    [space, 'get', ['a', {}]],
    [space, 'list', [undefined, {}]],
    [space, 'scan', [undefined, {}]],
    [space, 'watch', [undefined, {}]],
    [space, 'view', [undefined, {}], ['indexes']],
    [view, 'by', ['all', 'x']],
    [session.hold('k', 'v'), 'update', ['w', {}], request],
    [session.hold('l', 'v'), 'placed', [{}], request],
    [await client.session(), 'handOver', [{}]],
    [await client.session(), 'takeBack', [{}]],
    [client.cluster, 'addLearner', [undefined]],
    [maintenance, 'validateDowngrade', ['3.5']],
    [maintenance.at('nowhere'), 'snapshot', [{}]],
    [maintenance.at('nowhere'), 'inspect', [{}]],
    [users, 'changePassword', ['nobody', 'secret']],
    [users, 'add', ['ada', { noPassword: true }]],
    [users, 'grantRole', ['ada', 'reader']],
    [roles, 'add', ['reader']],
    [roles, 'grantPermission', ['reader', { type: 'read', target: 'a' }], ['type', 'target']],
    [client.cluster, 'members', [{}], request],
    [client.cluster, 'update', [1n, ['http://127.0.0.1:1']]],
    [maintenance, 'disarm', [{}]],
    [maintenance, 'at', ['nowhere']],
    [client, 'drain', [{}], ['signal', 'timeoutMs']],
  ];
}

function* variantsOf([, , args, options = []]: Call, value: unknown): Generator<[string, unknown[]]> {
  for (const at of args.keys()) yield [`argument ${at + 1}`, args.with(at, value)];
  const at = args.findIndex((one) => one?.constructor === Object);
  for (const name of options) yield [name, args.with(at, { ...(args[at] as object), [name]: value })];
}

/** Makes the call, and uses its result, because some arguments are read only then. */
async function use([owner, method]: Call, args: unknown[]): Promise<void> {
  const returned = Object(Reflect.apply(Reflect.get(owner, method), owner, args));
  const result = Object(await ('commit' in returned ? returned.commit() : returned));
  if (Symbol.asyncIterator in result) await result[Symbol.asyncIterator]().next();
  await result.close?.();
}

test('no argument or option of a wrong type gives a bare TypeError', async () => {
  using _warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const faults = new Map<string, string>();
  for (const call of await c.run(() => callsOf(client)))
    for (const value of values) {
      for (const [place, args] of variantsOf(call, value))
        use(call, args).catch((error: unknown) => sdk.isConclaveError(error) || faults.set(`${call[1]}, ${place}`, String(error)));
      await c.advance(20);
    }
  expect([...faults]).toEqual([]);
});
