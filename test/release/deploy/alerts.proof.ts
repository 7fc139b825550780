// Checks deploy/alerts.yaml with promtool, and against the metrics that real processes serve.
import { spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { dashboard } from '@conclave/dashboard';
import { lock, register, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { blocksOf, eventually, ScratchDir, ServeCluster, testTargets } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { parse } from 'yaml';

interface Rule {
  readonly alert: string;
  readonly expr: string;
}

/** Values of some series, one a minute, and the label sets with which an alert fires after 20 minutes. */
type Case = readonly [alert: string, title: string, series: Readonly<Record<string, string>>, firing: readonly string[]];

const file = resolve('deploy/alerts.yaml');
const groups: readonly { name: string; rules: readonly Rule[] }[] = parse(readFileSync(file, 'utf8')).groups;

function promtool(words: readonly string[], input = ''): void {
  const { status, stdout, stderr, error } = spawnSync('promtool', words, { input, encoding: 'utf8' });
  if (error !== undefined) throw new Error('this needs promtool: apt-get install prometheus', { cause: error });
  expect(status, stdout + stderr).toBe(0);
}

/** Returns the metrics in the rules of a group that a page lacks. Prometheus itself adds `up`. */
function missingIn(page: string, group: string): string[] {
  const expressions = groups.find(({ name }) => name === group)?.rules.map(({ expr }) => expr) ?? [];
  const bare = expressions.join(' ').replace(/\{.*?\}|\[.*?\]|\b(by|on) \(.*?\)|\w+\(|\b(max|avg|and|or|unless|offset \w+|up)\b/g, ' ');
  const names = bare.match(/[a-z]\w+/g) ?? [];
  expect(names.length).toBeGreaterThan(4);
  return names.filter((name) => !new RegExp(`^${name}[{ ]`, 'm').test(page));
}

const board = 'job="conclave-dashboard",instance="d"';
const member = (name: string): string => `job="etcd",instance="${name}"`;
const a = member('a');
const critical = `${board},area="services",code="service-down",severity="critical",subject="cart"`;
const warning = `${board},area="queues",code="dead-letters",severity="warning",subject="mails"`;
const storeUp = { [`conclave_store_up{${board}}`]: '1x20' };
const storeDown = { [`conclave_store_up{${board}}`]: '0x20' };
const ofMembers = (metric: string, values: readonly string[], labels = '') =>
  Object.fromEntries(values.map((one, at) => [`${metric}{${member('abc'.charAt(at))}${labels}}`, one]));
const members = (...values: string[]) => ofMembers('up', values);
const flushes = (fast: number) => ({
  [`etcd_disk_wal_fsync_duration_seconds_bucket{${a},le="0.128"}`]: `0+${fast}x20`,
  [`etcd_disk_wal_fsync_duration_seconds_bucket{${a},le="0.512"}`]: '0+1000x20',
  [`etcd_disk_wal_fsync_duration_seconds_bucket{${a},le="+Inf"}`]: '0+1000x20',
});
const quota = (used: number, limit: string) => ({
  [`etcd_mvcc_db_total_size_in_use_in_bytes{${a}}`]: `${used}x20`,
  [`etcd_server_quota_backend_bytes{${a}}`]: `${limit} `.repeat(21).trim(),
});
const backups = (failing: string, late: string) => ({
  [`conclave_serve_backup_failing{${a}}`]: failing,
  [`conclave_serve_backup_late{${a}}`]: late,
});
const serving = (...values: string[]) => ofMembers('conclave_serve_state', values, ',state="serving"');
const revisions = (...values: string[]) => ({
  ...ofMembers('etcd_debugging_mvcc_current_revision', values),
  ...ofMembers('etcd_server_has_leader', ['1x20', '1x20', '0x20']),
});
const outage = ['job="etcd",severity="critical"'];

const cases: readonly Case[] = [
  ['ConclaveDashboardDown', 'refused', { [`up{${board}}`]: '0x20' }, [`${board},severity="critical"`]],
  ['ConclaveDashboardDown', 'not configured', {}, ['severity="critical"']],
  ['ConclaveDashboardDown', 'restarting', { [`up{${board}}`]: '1x18 0 0' }, []],
  ['ConclaveStoreDown', 'down', storeDown, [`${board},severity="critical"`]],
  ['ConclaveStoreDown', 'one failed sample', { [`conclave_store_up{${board}}`]: '1x19 0' }, []],
  ['ConclaveCriticalFinding', 'lasting', { ...storeUp, [`conclave_doctor_findings{${critical}}`]: '_x17 1 1 1 1' }, [critical]],
  ['ConclaveCriticalFinding', 'new', { ...storeUp, [`conclave_doctor_findings{${critical}}`]: '_x19 1 1' }, []],
  ['ConclaveCriticalFinding', 'in an outage', { ...storeDown, [`conclave_doctor_findings{${critical}}`]: '1x20' }, []],
  ['ConclaveWarningFinding', 'lasting', { [`conclave_doctor_findings{${warning}}`]: '3x20' }, [warning]],
  ['ConclaveWarningFinding', 'new', { [`conclave_doctor_findings{${warning}}`]: '_x10 3x10' }, []],
  [
    'ConclaveNotChecked',
    'blind',
    {
      ...storeUp,
      [`conclave_doctor_area_checked{${board},area="jobs"}`]: '0x20',
      [`conclave_sample_ok{${board},source="doctor"}`]: '0x20',
    },
    [`${board},area="jobs",severity="warning"`, `${board},source="doctor",severity="warning"`],
  ],
  ['ConclaveNotChecked', 'in an outage', { ...storeDown, [`conclave_sample_ok{${board},source="jobs"}`]: '0x20' }, []],
  ['ConclaveMemberDown', 'down and restarting', members('0x20', '1x18 0 0', '1x20'), [`${a},severity="warning"`]],
  ['ConclaveMajorityDown', 'two of three', members('0x20', '0x20', '1x20'), ['job="etcd",severity="critical"']],
  ['ConclaveMajorityDown', 'one of three', members('0x20', '1x20', '1x20'), []],
  ['ConclaveMembersGone', 'all', members('1x5 stale', '1x5 stale'), outage],
  ['ConclaveMembersGone', 'beside another cluster', { ...members('1x5 stale'), 'up{job="kube-etcd"}': '1x20' }, outage],
  ['ConclaveMembersGone', 'replaced', members('1x5 stale', '_x7 1x13'), []],
  ['ConclaveMembersGone', 'restarting', members('1x18 stale'), []],
  ['ConclaveMembersGone', 'never scraped', {}, []],
  ['ConclaveClusterNotServing', 'all stopped', serving('1x9 0x10', '1x9 0x10', '1x9 0x10'), outage],
  ['ConclaveClusterNotServing', 'one heals', serving('0x20', '1x20', '1x20'), []],
  ['ConclaveClusterNotServing', 'restarting', serving('1x18 0 0'), []],
  ['ConclaveDataLost', 'begun empty', revisions('900x9 1+1x10', '900x9 1+1x10'), outage],
  ['ConclaveDataLost', 'one heals', revisions('900x9 1x10', '900x20'), []],
  ['ConclaveDataLost', 'restored', revisions('900x5 1x5 1000000900x8'), []],
  ['ConclaveDataLost', 'a survivor that is behind', revisions('900x9 stale', '900x9 stale', '890x20'), []],
  ['ConclaveNoLeader', 'lasting', { [`etcd_server_has_leader{${a}}`]: '1x17 0 0 0' }, [`${a},severity="critical"`]],
  ['ConclaveNoLeader', 'an election', { [`etcd_server_has_leader{${a}}`]: '1x19 0' }, []],
  ['ConclaveLeaderUnstable', 'often', { [`etcd_server_leader_changes_seen_total{${a}}`]: '0+1x20' }, ['job="etcd",severity="warning"']],
  ['ConclaveLeaderUnstable', 'a rolling restart', { [`etcd_server_leader_changes_seen_total{${a}}`]: '1x9 2 3 4x8' }, []],
  ['ConclaveWritesFailing', 'lasting', { [`etcd_server_proposals_failed_total{${a}}`]: '0+5x20' }, [`${a},severity="warning"`]],
  ['ConclaveWritesFailing', 'once', { [`etcd_server_proposals_failed_total{${a}}`]: '0x18 50 50' }, []],
  ['ConclaveDiskSlow', 'slow', flushes(900), [`${a},severity="warning"`]],
  ['ConclaveDiskSlow', 'fast', flushes(995), []],
  ['ConclaveMemberBehind', 'standing aside', { [`conclave_disk_slow{${a}}`]: '1x20' }, [`${a},severity="warning"`]],
  ['ConclaveMemberBehind', 'lagging', { [`conclave_apply_lag_seconds{${a}}`]: '0+60x20' }, [`${a},severity="warning"`]],
  ['ConclaveMemberBehind', 'a spike', { [`conclave_disk_slow{${a}}`]: '0x19 1' }, []],
  ['ConclaveQuotaNear', 'near', quota(85, '100'), [`${a},severity="warning"`]],
  ['ConclaveQuotaNear', 'without a quota', quota(85, 'Inf'), []],
  [
    'ConclaveAlarm',
    'one of two kinds',
    {
      [`etcd_debugging_server_alarms{${a},alarm_type="NOSPACE"}`]: '0x19 1',
      [`etcd_debugging_server_alarms{${a},alarm_type="CORRUPT"}`]: '0x20',
    },
    ['job="etcd",alarm_type="NOSPACE",severity="critical"'],
  ],
  [
    'ConclaveMachineNotServing',
    'waiting',
    { [`conclave_serve_state{${a},state="serving"}`]: '0x20', [`conclave_serve_state{${a},state="healing"}`]: '0x20' },
    [`${a},state="serving",severity="warning"`],
  ],
  ['ConclaveMachineUnreachable', 'lasting', { [`conclave_serve_unreachable_machines{${a}}`]: '1x20' }, [`${a},severity="warning"`]],
  ['ConclaveBackupFailing', 'failing', backups('1x20', '0x20'), ['job="etcd",severity="warning"']],
  ['ConclaveBackupFailing', 'late', backups('0x20', '1x20'), ['job="etcd",severity="warning"']],
  ['ConclaveBackupFailing', 'working', backups('0x20', '0x20'), []],
];

test('the alert rules are valid, and each fires for its fault only', () => {
  promtool(['check', 'rules', '--lint-fatal', file]);
  const alerts = groups.flatMap(({ rules }) => rules.map(({ alert }) => alert));
  expect(new Set(cases.filter(([, , , firing]) => firing.length > 0).map(([alert]) => alert))).toEqual(new Set(alerts));
  const tests = cases.map(([alert, title, series, firing]) => ({
    name: `${alert}: ${title}`,
    interval: '1m',
    input_series: Object.entries(series).map(([name, values]) => ({ series: name, values })),
    promql_expr_test: [
      {
        expr: `ALERTS{alertname="${alert}",alertstate="firing"}`,
        eval_time: '20m',
        exp_samples: firing.map((labels) => ({ labels: `ALERTS{alertname="${alert}",alertstate="firing",${labels}}`, value: 1 })),
      },
    ],
  }));
  using dir = new ScratchDir('alerts');
  writeFileSync(join(dir.path, 'tests.json'), JSON.stringify({ rule_files: [file], tests }));
  promtool(['test', 'rules', join(dir.path, 'tests.json')]);
});

test('the chart has a copy of the alert rules', () => {
  expect(readFileSync('deploy/helm/alerts.yaml', 'utf8'), 'run: cp deploy/alerts.yaml deploy/helm').toBe(readFileSync(file, 'utf8'));
});

test('the scrape configuration of the guide is valid', () => {
  const [yaml = ''] = blocksOf('docs/guides/upkeep.md', ['yaml']);
  expect(yaml).toContain('job_name: conclave-dashboard');
  using dir = new ScratchDir('scrape');
  writeFileSync(join(dir.path, 'prometheus.yaml'), yaml);
  promtool(['check', 'config', '--syntax-only', join(dir.path, 'prometheus.yaml')]);
});

const targets = testTargets().filter(({ skip }) => skip === undefined);

test.each(targets.slice(0, 2))('the dashboard serves valid metrics, and all that its rules name, on $name', async ({ start }) => {
  await using server = await start();
  await using client = await connect(server.address);
  const name = 'a "name" \\ with\na break';
  const ops = operations(client);
  await (await queue(client, name)).add('an item');
  await using _held = await lock(client, name);
  await register(client, 'cart', { address: '127.0.0.1:1' });
  await schedule(client, 'report', '0 0 1 1 *', () => undefined);
  await ops.jobs.run('report');
  await eventually('the job has run', async () => (await ops.jobs.get('report')).job.runs[0]?.result === 'succeeded');
  await client.put('conclave/services/1/stray', 'a key that causes a finding');
  const token = crypto.randomUUID();
  const handler = dashboard(client, { token });
  onTestFinished(handler.close);
  const request = new Request('http://localhost/?route=metrics', { headers: { authorization: `Bearer ${token}` } });
  const page = await eventually('all sources are read', async () => {
    const text = await (await handler.fetch(request)).text();
    return !/^conclave_sample_ok.* 0$/m.test(text) && text;
  });
  promtool(['check', 'metrics'], page);
  expect(missingIn(page, 'conclave-dashboard')).toEqual([]);
  const documented = readFileSync('docs/reference/metrics.md', 'utf8');
  expect([...page.matchAll(/^# TYPE (\w+)/gm)].filter(([, metric]) => !documented.includes(`\`${metric}\``))).toEqual([]);
  expect((await ops.cluster.status()).members[0]?.requests).toBeGreaterThan(10);
});

test('conclave serve serves all metrics that the rules for the server name', async () => {
  using folder = new ScratchDir('backups');
  await using cluster = new ServeCluster({ args: ['--backup-dir', folder.path] });
  const [machine] = await cluster.add(1);
  await machine!.start();
  await cluster.whole([machine!]);
  const [host, port] = machine!.address.split(':');
  const scrape = async (): Promise<string> => await (await fetch(`http://${host}:${Number(port) + 2}/metrics`)).text();
  await expect.poll(async () => missingIn(await scrape(), 'conclave-server'), { timeout: 60_000 }).toEqual([]);
  // The names that come from etcd break the conventions that promtool checks, and dashboards for etcd depend on them.
  promtool(['check', 'metrics'], (await scrape()).replace(/^(# \w+ )?etcd_.*\n/gm, ''));
});
