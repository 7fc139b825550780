import { AuthenticateResponse, RangeResponse } from '@conclave/protocol';
import type { Logger } from '@conclave/sdk';
import { type ScriptedClient, scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';

/** Returns the endpoints that receive reads. */
async function readFrom({ client, script, runtime }: ScriptedClient): Promise<readonly string[]> {
  await runtime.run(new Promise<void>((resolve) => void runtime.timer(5_000, resolve)));
  const before = script.calls.length;
  for (let call = 0; call < 12; call++) await runtime.run(client.get('k'));
  return [...new Set(script.calls.slice(before).map(({ address }) => address))].sort();
}

async function clientOf(clusters: Record<string, bigint>, log?: Logger): Promise<ScriptedClient> {
  return await scriptedClient({
    endpoints: Object.keys(clusters),
    ...(log !== undefined && { log }),
    prepare: (script) => {
      script.clusterOf = (address) => clusters[address] ?? 0n;
      script.onCall = (call) => call.reply(RangeResponse.encode({ header: { revision: 1 } }));
    },
  });
}

test('does not use an endpoint of another cluster, and logs it once', async () => {
  const warnings: unknown[] = [];
  const log: Logger = { debug() {}, info() {}, warn: (fields) => void warnings.push(fields), error() {} };
  const scripted = await clientOf({ 'a:1': 0xfeedn, 'b:2': 0xbeefn, 'c:3': 0xfeedn }, log);
  expect(await readFrom(scripted)).toEqual(['a:1', 'c:3']);
  const objection = 'is a member of another cluster (beef) than a:1 (feed), and not used: take it out of the endpoints';
  expect(scripted.client.state).toMatchObject({ state: 'degraded', reason: `b:2 failed: ${objection}` });
  expect(warnings).toMatchObject([{ code: 'CONCLAVE_ENDPOINTS_DISAGREE', endpoint: 'b:2', reason: objection }]);
  await scripted.client.close();
});

test('does not fall back to an endpoint of another cluster', async () => {
  const { client, script, runtime } = await clientOf({ 'a:1': 1n, 'b:2': 2n });
  await runtime.run(client.get('k'));
  script.reach = (address) => address === 'b:2';
  for (const connection of script.to('a:1')) connection.break();
  await expect(runtime.run(client.get('k', { deadlineMs: 3_000 }))).rejects.toMatchObject({
    code: 'unavailable',
    message: expect.stringContaining('another cluster'),
  });
  await client.close();
});

test('follows a cluster that was created again at the same endpoints', async () => {
  const clusters = { 'a:1': 1n, 'b:2': 1n, 'c:3': 1n };
  const scripted = await clientOf(clusters);
  expect(await readFrom(scripted)).toEqual(['a:1', 'b:2', 'c:3']);
  Object.assign(clusters, { 'a:1': 2n, 'b:2': 2n, 'c:3': 2n });
  scripted.script.cut();
  expect(await readFrom(scripted)).toEqual(['a:1', 'b:2', 'c:3']);
  expect(scripted.client.state.state).toBe('ready');
  await scripted.client.close();
});

test('uses a member that does not report its cluster', async () => {
  const scripted = await clientOf({ 'a:1': 0n, 'b:2': 1n });
  expect(await readFrom(scripted)).toHaveLength(2);
  await scripted.client.close();
});

test.each<[Record<string, bigint>, string[]]>([
  [{ 'a:1': 1n, 'b:2': 2n, 'c:3': 3n }, ['a:1']],
  [{ 'a:1': 1n, 'b:2': 2n, 'c:3': 2n }, ['b:2', 'c:3']],
])('with the endpoints %o, every client uses %o from the first call on', async (clusters, chosen) => {
  const { client, script, runtime } = await clientOf(clusters);
  await runtime.run(Promise.all([client.get('k'), client.get('k'), client.get('k'), client.get('k')]));
  expect([...new Set(script.calls.map(({ address }) => address))].sort()).toEqual(chosen);
  await client.close();
});

test('asks for the cluster again with a token, if the server requires one', async () => {
  const { client, script, runtime } = await scriptedClient({
    endpoints: 'a:1,b:2',
    credentials: { username: 'ann', password: 'secret' },
    prepare: (prepared) => {
      prepared.clusterOf = (address, token) => (token === undefined ? 0n : address === 'a:1' ? 1n : 2n);
      prepared.onCall = (call) =>
        call.reply(
          call.path.endsWith('/Authenticate')
            ? AuthenticateResponse.encode({ token: 't' })
            : RangeResponse.encode({ header: { revision: 1 } }),
        );
    },
  });
  const before = script.calls.length;
  for (let call = 0; call < 4; call++) await runtime.run(client.get('k'));
  expect(new Set(script.calls.slice(before).map(({ address }) => address))).toEqual(new Set(['a:1']));
  await client.close();
});

test('connecting waits at most 100 ms for a silent endpoint', async () => {
  const { client, runtime } = await scriptedClient({
    endpoints: 'a:1,b:2',
    prepare: (script) => {
      script.reach = (address) => (address === 'b:2' ? 'silent' : true);
    },
  });
  expect(runtime.monotonic()).toBe(100);
  await client.close();
});
