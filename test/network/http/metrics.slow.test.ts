import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type ConclaveServer, startCluster, startServer } from '@conclave/server';
import { inProcessPeers, type PeerNetwork, type PeerPacket } from '@conclave/server/internal';
import { eventually, freePort, ScratchDir, systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { ask, base64, linesOf, open, type Sample, Scrape } from './http-client.ts';
import { httpTargets, startOurs } from './targets.ts';

const [a, b, c, z] = ['a', 'b', 'c', 'z'].map(base64);

for (const { version, title, isSkipped, start } of httpTargets) {
  describe.skipIf(isSkipped)(`metrics on ${title}`, () => {
    test('count keys, leases, watches and calls', async () => {
      await using server = await start();
      const url = server.clientUrl;
      await ask(`${url}/v3/kv/put`, { key: a });
      const before = await Scrape.of(url);
      const watch = await open(`${url}/v3/watch`, { create_request: { key: a, range_end: z } });
      await linesOf(watch)();
      await ask(`${url}/v3/kv/txn`, { success: [a, b, c].map((key) => ({ request_put: { key } })) });
      await ask(`${url}/v3/kv/range`, { key: a });
      await ask(`${url}/v3/kv/range`, {});
      await ask(`${url}/v3/kv/deleterange`, { key: b });
      for (const path of ['grant', 'keepalive', 'revoke']) await ask(`${url}/v3/lease/${path}`, { ID: 1, TTL: 600 });
      await ask(`${url}/v3/kv/compaction`, { revision: 3, physical: true });
      await ask(`${url}/health`);
      const growth = {
        etcd_mvcc_put_total: 3,
        etcd_mvcc_delete_total: 1,
        // The health check reads a key. In etcd, so does the compaction.
        etcd_mvcc_range_total: version === undefined ? 2 : 3,
        etcd_mvcc_txn_total: 1,
        etcd_debugging_mvcc_keys_total: 1,
        etcd_debugging_mvcc_current_revision: 2,
        etcd_debugging_mvcc_compact_revision: 4,
        etcd_debugging_mvcc_db_compaction_keys_total: 1,
        etcd_debugging_mvcc_watch_stream_total: 1,
        etcd_debugging_mvcc_watcher_total: 1,
        etcd_debugging_mvcc_events_total: 4,
        etcd_debugging_lease_granted_total: 1,
        etcd_debugging_lease_renewed_total: 1,
        etcd_debugging_lease_revoked_total: 1,
        etcd_server_health_success: 1,
        etcd_server_proposals_failed_total: 0,
        etcd_network_client_grpc_received_bytes_total: 48,
        grpc_server_started_total: 9,
        grpc_server_handled_total: 8,
      };
      const grown = async (): Promise<object> => {
        const after = await Scrape.of(url);
        return Object.fromEntries(Object.keys(growth).map((name) => [name, after.sum(name) - before.sum(name)]));
      };
      await expect.poll(grown, { timeout: 60_000 }).toEqual(growth);
      watch.destroy();
      const handled = async (labels: Sample['labels']): Promise<number> => (await Scrape.of(url)).sum('grpc_server_handled_total', labels);
      expect(await handled({ grpc_method: 'Range', grpc_code: 'InvalidArgument' })).toBe(1);
      await eventually('the end of the watch', async () => (await handled({ grpc_method: 'Watch', grpc_code: 'Canceled' })) === 1);
      expect(before.select('grpc_server_handling_seconds_count')).toEqual([]);
    });

    if (version === undefined) return;
    test('have the types, labels and buckets of ours', async () => {
      await using etcd = await start(['--metrics=extensive']);
      await using server = await startOurs(['--metrics=extensive']);
      for (const path of ['put', 'range']) await ask(`${etcd.clientUrl}/v3/kv/${path}`, { key: a });
      const theirs = shapesOf(await Scrape.of(etcd.clientUrl));
      const ours = shapesOf(await Scrape.of(server.clientUrl));
      const shared = [...ours.keys()].filter((name) => theirs.has(name));
      expect(shared.length).toBeGreaterThan(55);
      expect(shared.filter((name) => ours.get(name) !== theirs.get(name))).toEqual(['etcd_server_apply_duration_seconds']);
    });
  });
}

test('a member that receives a snapshot counts its keys again', async () => {
  const runtime = systemRuntime();
  const network = inProcessPeers(runtime);
  let deaf = 0n;
  const peerNetwork: PeerNetwork = {
    ...network,
    async open(self) {
      const peers = await network.open(self);
      const send = peers.send.bind(peers);
      return Object.assign(peers, { send: (packet: PeerPacket) => void (packet.to === deaf || send(packet)) });
    },
  };
  await using cluster = await startCluster({ runtime, peerNetwork, listen: true, snapshotCatchUpEntries: 1 });
  const leader = await cluster.leader();
  const follower = cluster.members.find((member) => member !== leader)!;
  const metric = async (name: string): Promise<number> => (await Scrape.of(`http://${follower.endpoints[0]}`)).sum(name);
  await eventually('the first count', async () => (await metric('etcd_debugging_mvcc_keys_total')) === 0);
  deaf = follower.memberId;
  const kv = `http://${leader.endpoints[0]}/v3/kv`;
  for (const key of [a, b, c]) await ask(`${kv}/put`, { key });
  // Makes the keys durable, so that the next entry drops them from the log.
  await ask(`${kv}/compaction`, { revision: 4, physical: true });
  await ask(`${kv}/put`, { key: z });
  deaf = 0n;
  await eventually('the second count', async () => (await metric('etcd_debugging_mvcc_keys_total')) === 4);
  expect(await metric('etcd_snap_db_save_total_duration_seconds_count')).toBeGreaterThan(0);
});

function familiesOf({ text }: Scrape): { name: string; help: string; type: string }[] {
  return [...text.matchAll(/^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)/gm)].map(([, name = '', help = '', type = '']) => ({ name, help, type }));
}

function labelsOf(scrape: Scrape, name: string): string[] {
  return Object.keys((scrape.select(name)[0] ?? scrape.select(`${name}_count`)[0])?.labels ?? {}).sort();
}

function shapesOf(scrape: Scrape): Map<string, string> {
  const boundsOf = (name: string): unknown[] => [...new Set(scrape.select(`${name}_bucket`).map(({ labels }) => labels['le']))];
  return new Map(familiesOf(scrape).map(({ name, type }) => [name, JSON.stringify([type, labelsOf(scrape, name), boundsOf(name)])]));
}

const failed = 'Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded';
const watches = { grpc_service: 'etcdserverpb.Watch', grpc_type: 'bidi_stream' };
const leases = { grpc_service: 'etcdserverpb.Lease', grpc_type: 'bidi_stream' };

/**
 * The series that the panels and alerts of etcd 3.7's contrib/mixin select, and whether a healthy member under load has them above
 * zero. Prometheus itself provides `up`, and the labels `job` and `instance`.
 */
const dashboard: readonly (readonly [users: string, name: string, labels: Sample['labels'], isPositive: boolean])[] = [
  ['Up, etcdNoLeader', 'etcd_server_has_leader', {}, true],
  ['RPC rate', 'grpc_server_started_total', { grpc_type: 'unary' }, true],
  ['RPC rate, etcdHighNumberOfFailedGRPCRequests', 'grpc_server_handled_total', { grpc_type: 'unary', grpc_code: failed }, false],
  ['Active streams', 'grpc_server_started_total', watches, true],
  ['Active streams', 'grpc_server_handled_total', watches, true],
  ['Active streams', 'grpc_server_started_total', leases, true],
  ['Active streams', 'grpc_server_handled_total', leases, true],
  ['DB size, etcdExcessiveDatabaseGrowth', 'etcd_mvcc_db_total_size_in_bytes', {}, true],
  ['etcdDatabaseHighFragmentationRatio', 'etcd_mvcc_db_total_size_in_use_in_bytes', {}, true],
  ['etcdDatabaseQuotaLowSpace', 'etcd_server_quota_backend_bytes', {}, true],
  ['Disk sync duration, etcdHighFsyncDurations', 'etcd_disk_wal_fsync_duration_seconds_bucket', { le: '.Inf' }, true],
  ['Disk sync duration, etcdHighCommitDurations', 'etcd_disk_backend_commit_duration_seconds_bucket', { le: '.Inf' }, true],
  ['Memory', 'process_resident_memory_bytes', {}, true],
  ['Client traffic in', 'etcd_network_client_grpc_received_bytes_total', {}, true],
  ['Client traffic out', 'etcd_network_client_grpc_sent_bytes_total', {}, true],
  ['Peer traffic in', 'etcd_network_peer_received_bytes_total', { From: '.+' }, true],
  ['Peer traffic out', 'etcd_network_peer_sent_bytes_total', { To: '.+' }, true],
  ['Raft proposals, etcdHighNumberOfFailedProposals', 'etcd_server_proposals_failed_total', {}, false],
  ['Raft proposals', 'etcd_server_proposals_pending', {}, false],
  ['Raft proposals', 'etcd_server_proposals_committed_total', {}, true],
  ['Raft proposals', 'etcd_server_proposals_applied_total', {}, true],
  ['Leader elections, etcdHighNumberOfLeaderChanges', 'etcd_server_leader_changes_seen_total', {}, true],
  ['Peer round trip time, etcdMemberCommunicationSlow', 'etcd_network_peer_round_trip_time_seconds_bucket', { To: '.+', le: '.Inf' }, true],
  ['etcdMembersDown', 'etcd_network_peer_sent_failures_total', { To: '.+' }, false],
  ['etcdGRPCRequestsSlow', 'grpc_server_handling_seconds_bucket', { grpc_type: 'unary', grpc_method: 'Put', le: '.Inf' }, true],
];

describe('metrics of a cluster of three in one process', () => {
  let dir: ScratchDir;
  let members: ConclaveServer[];
  const urlOf = (member: ConclaveServer | undefined): string => `http://${member?.endpoints[0]}`;

  beforeAll(async () => {
    dir = new ScratchDir('metrics');
    const initialCluster: Record<string, string[]> = {};
    for (const name of ['m1', 'm2', 'm3']) initialCluster[name] = [`http://127.0.0.1:${await freePort()}`];
    const shared = { initialCluster, listen: '127.0.0.1:0', metrics: 'extensive' } as const;
    members = await Promise.all(
      Object.entries(initialCluster).map(([name, peerUrls]) =>
        startServer({ ...shared, name, peerUrls, listenPeers: peerUrls, dataDir: join(dir.path, name) }),
      ),
    );
  });
  afterAll(async () => {
    await Promise.all(members.map((member) => member.close()));
    dir[Symbol.dispose]();
  });

  test("every panel and alert of etcd's dashboard finds its series on every member", async () => {
    for (const url of members.map(urlOf)) {
      await ask(`${url}/v3/kv/put`, { key: a });
      await ask(`${url}/v3/lease/keepalive`, { ID: 1 });
      (await open(`${url}/v3/watch`, { create_request: { key: a } })).destroy();
      const missing = async (): Promise<unknown[]> => {
        const scrape = await Scrape.of(url);
        return dashboard.filter(([, name, labels, isPositive]) => !(scrape.sum(name, labels) >= Number(isPositive)));
      };
      await expect.poll(missing, { timeout: 60_000 }).toEqual([]);
    }
  });

  test('each member counts its own calls', async () => {
    await ask(`${urlOf(members[1])}/v3/maintenance/defragment`, {});
    const scrapes = await Promise.all(members.map((member) => Scrape.of(urlOf(member))));
    expect(scrapes.map((scrape) => scrape.sum('grpc_server_started_total', { grpc_method: 'Defragment' }))).toEqual([0, 1, 0]);
    expect(scrapes.map((scrape) => scrape.sum('etcd_disk_backend_defrag_duration_seconds_count'))).toEqual([0, 1, 0]);
  });

  // After a change, `vitest -u` writes the table.
  test.runIf(systemHas('linux'))('the reference lists every metric', async () => {
    const scrape = await Scrape.of(urlOf(members[0]));
    const rows = familiesOf(scrape).map(
      ({ name, help, type }) => `| \`${name}\` | ${type} | ${labelsOf(scrape, name).join(', ')} | ${help} |\n`,
    );
    const page = join(import.meta.dirname, '../../../docs/reference/metrics.md');
    const head = '| metric | type | labels | |\n|---|---|---|---|\n';
    await expect(readFileSync(page, 'utf8').split(head)[0] + head + rows.join('')).toMatchFileSnapshot(page);
  });

  test('an expired lease and a lost member show', async () => {
    await ask(`${urlOf(members[0])}/v3/lease/grant`, { TTL: 1 });
    await eventually('an expired lease', async () => {
      const { body } = await ask(`${urlOf(members[0])}/v3/lease/leases`, {});
      const scrapes = body.includes('leases') ? [] : await Promise.all(members.map((member) => Scrape.of(urlOf(member))));
      return scrapes.some((scrape) => scrape.sum('etcd_debugging_server_lease_expired_total') === 1);
    });
    const url = urlOf(members[0]);
    const lost = members[2]!.memberId.toString(16);
    const failures = async (): Promise<number> => (await Scrape.of(url)).sum('etcd_network_peer_sent_failures_total', { To: lost });
    const before = await failures();
    await members[2]!.close();
    await eventually('repeated failures', async () => (await failures()) > before + 4);
    const scrape = await Scrape.of(url);
    expect(scrape.sum('etcd_network_active_peers', { Remote: lost })).toBe(0);
    expect(scrape.sum('etcd_network_disconnected_peers_total', { Remote: lost })).toBeGreaterThan(0);
  });
});
