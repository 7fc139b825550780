// Checks the output of `helm template`.
import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { ScratchDir } from '@conclave/testkit';
import { beforeAll, describe, expect, test } from 'vitest';
import { parse, parseAllDocuments } from 'yaml';
import { versions } from '../versions.ts';
import { installTools, run, tool } from './tools.ts';

async function render(values: object, chart = 'deploy/helm') {
  using dir = new ScratchDir('values');
  writeFileSync(`${dir.path}/values.json`, JSON.stringify({ image: 'v1', ...values }));
  const text = await run(tool('helm'), 'template', 'store', chart, '--namespace', 'shop', '--values', `${dir.path}/values.json`);
  const objects = parseAllDocuments(text).map((document) => document.toJS());
  const specOf = (kind: string) => objects.find((object) => object.kind === kind).spec;
  return { text, objects, specOf, pod: specOf('StatefulSet').template };
}

const on = { enabled: true };
const monitoring = { podMonitor: on, prometheusRule: on };
const everything = { ...monitoring, clientService: on, dashboard: on };

describe('the chart', () => {
  beforeAll(() => installTools(['helm']), 1_200_000);

  test('keeps the digits of numbers wherever Kubernetes takes a text', async () => {
    const big = 8_000_000_000;
    const values = { args: [big, 0, 0.5, false], extraEnv: [{ name: 'A', value: big }], podLabels: { a: big }, user: 1_000_680_000 };
    const { pod } = await render(values);
    expect(pod.spec.containers[0].args.slice(-4)).toEqual(['8000000000', '0', '0.5', 'false']);
    expect(pod.spec.containers[0].env).toContainEqual({ name: 'A', value: '8000000000' });
    expect(pod.metadata.labels.a).toBe('8000000000');
    expect(pod.spec.securityContext).toMatchObject({ runAsUser: 1_000_680_000, fsGroup: 1_000_680_000 });
  });

  test('warns about unknown values, and about none of its own', async () => {
    const { text } = await render({ ...everything, replicaCount: 5, dashboard: { host: 'a' }, volumes: { data: { class: 'a' } } });
    expect(text.match(/(?<=ignores the value )\S+/g)).toEqual(['replicaCount.', 'dashboard.host.', 'volumes.data.class.']);
  });

  test('has the same defaults with the values of its first version', async () => {
    using chart = new ScratchDir('chart');
    cpSync('deploy/helm', chart.path, { recursive: true });
    writeFileSync(`${chart.path}/values.yaml`, await run('git', 'show', `${versions['0.3.0']}:deploy/helm/values.yaml`));
    for (const values of [{}, monitoring, everything]) expect((await render(values, chart.path)).text).toBe((await render(values)).text);
  });

  test('keeps the pods of its first version, so that a new chart alone restarts none', async () => {
    using chart = new ScratchDir('chart');
    await run('sh', '-c', `git archive ${versions['0.3.0']}:deploy/helm | tar -x -C "$0"`, chart.path);
    expect((await render({})).pod).toEqual((await render({}, chart.path)).pod);
  });

  test('labels and annotates all objects, and keeps its selectors', async () => {
    const labels = { team: 'a', 'app.kubernetes.io/name': 'other' };
    const { objects, text } = await render({ ...everything, labels, annotations: { owner: 'ada' } });
    for (const { metadata } of objects) expect(metadata).toMatchObject({ labels: { team: 'a' }, annotations: { owner: 'ada' } });
    expect(text).not.toContain('"other"');
  });

  test('adds strictSpread to a placement', async () => {
    const placement = { nodeSelector: { disk: 'ssd' }, tolerations: [{ operator: 'Exists' }], priorityClassName: 'high' };
    const apart = (...keys: string[]) => ({
      podAntiAffinity: { requiredDuringSchedulingIgnoredDuringExecution: keys.map((topologyKey) => ({ topologyKey })) },
    });
    const { pod, specOf } = await render({
      ...placement,
      strictSpread: true,
      affinity: apart('rack'),
      topologySpreadConstraints: [{ maxSkew: 2 }],
    });
    expect(pod.spec).toMatchObject({ ...placement, affinity: apart('rack', 'kubernetes.io/hostname') });
    expect(pod.spec.topologySpreadConstraints).toEqual([{ maxSkew: 2, labelSelector: specOf('StatefulSet').selector }]);
  });

  test('leaves user and group to the platform with auto', async () => {
    expect((await render({ ...everything, user: 'auto' })).text).not.toMatch(/runAsUser|runAsGroup|fsGroup:/);
  });

  test.each([
    [{ user: 0 }, 'user must be a number above 0'],
    [{ extraEnv: { A: 'b' } }, 'must be lists of objects'],
    [{ prometheusRule: on }, 'set podMonitor.enabled=true'],
  ])('refuses %j', async (values, message) => {
    await expect(render(values)).rejects.toThrow(message);
  });

  test('has no rules for a dashboard that it does not run', async () => {
    expect((await render(monitoring)).specOf('PrometheusRule').groups).toMatchObject([{ name: 'conclave-server' }]);
  });

  test('has all alert rules, which fire only for the jobs of its monitors', async () => {
    const { objects, specOf } = await render(everything);
    const source = JSON.stringify(parse(readFileSync('deploy/alerts.yaml', 'utf8')), (key, value) => (key === 'expr' ? undefined : value));
    expect(specOf('PrometheusRule')).toMatchObject(JSON.parse(source));
    const monitors = objects.filter(({ kind }) => kind === 'PodMonitor');
    const [members, dashboard] = monitors.map(({ spec }) => spec.podMetricsEndpoints[0].relabelings[0].replacement);
    const alert = `ALERTS{alertname="ConclaveNoLeader",alertstate="firing",job="${members}",namespace="shop",severity="critical"}`;
    const faults = [`etcd_server_has_leader{job="${members}"}`, 'etcd_server_has_leader{job="kube-etcd"}', 'up{job="kube-etcd"}'];
    const scenario = {
      input_series: [{ series: `up{job="${dashboard}"}`, values: '1x20' }, ...faults.map((series) => ({ series, values: '0x20' }))],
      interval: '1m',
      promql_expr_test: [{ expr: 'ALERTS', eval_time: '20m', exp_samples: [{ labels: alert, value: 1 }] }],
    };
    using dir = new ScratchDir('rules');
    writeFileSync(`${dir.path}/rules.json`, JSON.stringify(specOf('PrometheusRule')));
    writeFileSync(`${dir.path}/tests.json`, JSON.stringify({ rule_files: ['rules.json'], tests: [scenario] }));
    await run('promtool', 'test', 'rules', `${dir.path}/tests.json`);
  });
});
