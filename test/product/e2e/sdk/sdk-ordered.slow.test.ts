// Tests of the `ordered` option, on clusters with a lagging member.
import { type Client, connect } from '@conclave/sdk';
import { etcdBinary, eventually, launchCluster, testTargets } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const isBuilt = testTargets().find(({ name }) => name === 'conclave-server')?.skip === undefined;

describe.each([
  { kind: 'conclave', skip: !isBuilt, title: isBuilt ? 'conclave-server' : 'conclave-server (skipped: it is not built)' },
  {
    kind: 'etcd',
    skip: etcdBinary('3.5', 'etcd') === undefined,
    title: etcdBinary('3.5', 'etcd') === undefined ? 'etcd 3.5 (skipped: ETCD_BIN_DIR does not hold it)' : 'etcd 3.5',
  },
] as const)('three members of $title', ({ kind, skip }) => {
  test.skipIf(skip)(
    'a client with ordered: true never reads an older revision than before',
    async () => {
      await using cluster = await launchCluster({ kind, hasLinks: true });
      const leader = await cluster.leader();
      const [lagging, ...others] = cluster.members.filter(({ name }) => name !== leader.name);
      if (lagging === undefined) return expect.unreachable();
      await using writer = await connect({ endpoints: leader.endpoint });
      await writer.put('k', '0');
      await using reader = await connect({ endpoints: lagging.endpoint });
      await eventually('the member has the first value', async () => (await reader.get('k', { serializable: true }))?.value === '0');
      cluster.links?.partition([lagging.name], [leader.name, ...others.map(({ name }) => name)]);
      await writer.put('k', '1');
      const endpoints = [lagging.endpoint, leader.endpoint];
      const values = async (client: Client): Promise<(string | undefined)[]> => {
        await eventually(
          'both endpoints are ready',
          () =>
            new Promise<boolean>((resolve) => {
              client.status().subscribe((status) => resolve(status.endpoints.every(({ state }) => state === 'ready')));
            }),
        );
        const seen: (string | undefined)[] = [];
        for (let n = 0; n < 20; n++) seen.push((await client.get('k', { serializable: true }))?.value);
        return seen;
      };
      await using plain = await connect({ endpoints });
      expect(new Set((await values(plain)).slice(2))).toEqual(new Set(['0', '1']));
      await using ordered = await connect({ endpoints, ordered: true });
      // The first reads may return the old value, but not after the client has read the new one.
      expect(new Set((await values(ordered)).slice(2))).toEqual(new Set(['1']));
      // A client that has never read the new value may still read the old one.
      await using alone = await connect({ endpoints: lagging.endpoint, ordered: true });
      expect((await alone.get('k', { serializable: true }))?.value).toBe('0');
      cluster.links?.heal();
    },
    60_000,
  );
});
