import { type Client, connect, prefix, put, putIfAbsent, withPolicy } from '@conclave/sdk';
import { scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';

/** Policy whose fallback would hide a refusal. */
const forgiving = {
  execute: <T>(attempt: (context: { signal: AbortSignal }) => Promise<T>) => attempt(new AbortController()).catch(() => 0),
};

/** Calls with options that plain JavaScript, or widened types, can get wrong. */
const calls: readonly (readonly [name: string, call: (client: Client, options: object) => Promise<unknown>])[] = [
  ['put', (client, options) => client.put('k', 'v', options)],
  ['put', (client, options) => client.put('k', 'v', { ttlSeconds: 5, ...options })],
  [
    'put',
    (client, options) =>
      client
        .txn()
        .then(put('k', 'v', options))
        .commit(),
  ],
  ['putIfAbsent', (client, options) => putIfAbsent(client, 'k', 'v', options)],
  ['get', (client, options) => client.get('k', options)],
  ['get', (client, options) => withPolicy<number>(client, forgiving).get('k', options)],
  ['list', (client, options) => client.list('k', options)],
  ['delete', (client, options) => client.delete('k', options)],
  ['compact', (client, options) => client.compact(1, options)],
  ['commit', (client, options) => client.txn().commit(options)],
  ['commit', (client, options) => withPolicy<number>(client, forgiving).txn().commit(options)],
  ['scan', async (client, options) => client.scan('k', options)],
  ['stm', (client, options) => client.stm(() => undefined, options)],
  ['watch', async (client, options) => client.watch(prefix(''), options)],
  ['requestProgress', (client, options) => client.watch('k').requestProgress(options)],
  ['view', (client, options) => client.view('k', options)],
  ['consume', (client, options) => client.consume('k', { cursor: 'c', ...options }, () => undefined)],
  ['session', (client, options) => client.session({ lazy: true, ...options })],
  ['sync', (client, options) => client.sync(options)],
  ['readable', (client, options) => client.context.readable(options)],
  ['drain', (client, options) => client.drain(options)],
  ['lease.grant', (client, options) => client.lease.grant({ ttlSeconds: 1, ...options })],
  ['lease.revoke', (client, options) => client.lease.revoke(1, options)],
  ['lease.timeToLive', (client, options) => client.lease.timeToLive(1, options)],
  ['lease.list', (client, options) => client.lease.list(options)],
  ['an administrative call', (client, options) => client.users.list(options)],
  ['cluster.members', (client, options) => client.cluster.members(options)],
  ['hashKv', (client, options) => client.maintenance.at('a:1').hashKv(options)],
  ['inspect', (client, options) => client.maintenance.at('a:1').inspect(options)],
  ['snapshot', async (client, options) => client.maintenance.at('a:1').snapshot(options)],
];

// Time stands still, so a call that reached the store would never end.
test.each(calls)('%s refuses an unknown option', async (name, call) => {
  await using client = (await scriptedClient()).client;
  await expect(call(client, { singal: 1 })).rejects.toMatchObject({
    code: 'invalid-argument',
    outcome: 'not-applied',
    message: `${name} has no option "singal": did you mean "signal"?`,
  });
});

test.each([
  [{ timeout: 5 }, 'connect has no option "timeout": did you mean "deadlineMs"?'],
  [
    { credentials: { username: 'ann', password: 'hush', pass: 'hush' } },
    'connect({ credentials }) has no option "pass": did you mean "password"?',
  ],
  [{ tls: { serverName: 'etcd' } }, 'connect({ tls }) has no option "serverName": did you mean "servername"?'],
])('connect refuses %o', async (options, message) => {
  await expect(connect('a:1', { lazy: true, ...(options as object) })).rejects.toMatchObject({ code: 'invalid-argument', message });
});
